"""A real nginx in front of HTTP ports."""

import os
import shutil
import socket
import subprocess
from contextlib import ExitStack, contextmanager

import pytest
from brokers_for_tests import until
from ports_for_tests import free_port

NGINX = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")


@contextmanager
def nginx(folder, urls, options="", host="$host", path="/", tls=()):
    """It serves the ports below `path`; by HTTPS if `tls` has a certificate and its key."""
    if NGINX is None and not os.environ.get("CI"):
        pytest.skip("no nginx")
    address = "127.0.0.1", free_port()
    kinds = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"
    paths = "".join(f"{kind}_temp_path {kind};" for kind in kinds)
    servers = "".join(f"server {url.removeprefix('http://').rstrip('/')};" for url in urls)
    secure = " ssl; ssl_certificate {}; ssl_certificate_key {}".format(*tls) if tls else ""
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {paths}"
        f"upstream ports {{ {servers} }} server {{ listen 127.0.0.1:{address[1]}{secure}; "
        f"location {path} {{ proxy_pass http://ports{'/' * (path != '/')}; "
        f"proxy_set_header Host {host}; {options} }} }} }}"
    )

    def listens():
        with socket.socket() as probe:
            return not probe.connect_ex(address)

    with ExitStack() as stack:
        command = NGINX, "-p", folder, "-c", "nginx.conf", "-e", "error.log"
        stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)
        until(listens, "nginx")
        yield f"http{'s' * bool(tls)}://127.0.0.1:{address[1]}{path.rstrip('/')}"
