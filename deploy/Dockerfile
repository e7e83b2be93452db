# From the root of the checkout:  docker build -f deploy/Dockerfile -t activebroker:local .

# Filters run only under the minor version of Python that deployed them.
ARG PYTHON=3.14

FROM python:${PYTHON}-slim AS build
WORKDIR /src
COPY pyproject.toml README.md LICENSE ./
COPY activebroker activebroker
COPY derivation derivation
COPY predicate_extract predicate_extract
COPY ray_deploy ray_deploy
# What your filters import, as in --build-arg PACKAGES="scipy==1.16.2 shapely".
ARG PACKAGES=""
ARG EXTRAS="http,kafka,mqtt,nats,postgresql,s3,delta,webhook,protobuf,confinement"
RUN python -m venv /opt/activebroker \
    && /opt/activebroker/bin/pip install --no-cache-dir ".[${EXTRAS}]" ${PACKAGES}

FROM python:${PYTHON}-slim
# Confinement loads libseccomp, which no wheel has. KubeRay's probes run wget.
RUN apt-get update \
    && apt-get install -y --no-install-recommends libseccomp2 wget \
    && rm -rf /var/lib/apt/lists/*
RUN useradd --uid 10001 --user-group --no-create-home activebroker \
    && install -d -o activebroker -g activebroker -m 0700 /var/lib/activebroker
COPY --from=build /opt/activebroker /opt/activebroker
ENV PATH=/opt/activebroker/bin:$PATH
ENV ACTIVEBROKER_ADDRESS=tcp://127.0.0.1:7400
USER 10001:10001
VOLUME /var/lib/activebroker
EXPOSE 7400 7480
HEALTHCHECK --interval=30s --timeout=15s --start-period=60s CMD ["activebroker", "ping"]
ENTRYPOINT ["activebroker"]
# The name is fixed: a container's host name changes, and logs wait for their broker by name.
CMD ["broker", "--name", "broker", "--listen", "tcp://0.0.0.0:7400", "--data", "/var/lib/activebroker"]
