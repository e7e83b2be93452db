# A Ray cluster for a RayFabric, for KubeRay 1.5.1 or later. NOT RUN: no test applies this manifest.
# It needs the secret "ray-token" with the entry "token", and an image that has activebroker[ray]:
#   docker build -f deploy/Dockerfile --build-arg EXTRAS=ray --build-arg PACKAGES="ray[default]==2.61.0" -t activebroker-ray:local .
# See docs/guide/ray.md.
#
# Each broker has a pod and a volume of its own, since SQLite's write-ahead log is not safe on a network file system.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: activebroker-atlanta}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: activebroker-dallas}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: activebroker-houston}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Gi}}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: activebroker}
spec:
  minAvailable: 2  # Kubernetes allows no maxUnavailable for the pods of a RayCluster
  selector:
    matchLabels: {app.kubernetes.io/component: broker}
---
apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: activebroker
spec:
  rayVersion: "2.61.0"  # as in the image
  enableInTreeAutoscaling: true
  autoscalerOptions:
    version: v2  # which reads label selectors
    env: &environment
      - {name: RAY_AUTH_MODE, value: token}
      - name: RAY_AUTH_TOKEN
        valueFrom:
          secretKeyRef: {name: ray-token, key: token}
      - {name: RAY_USAGE_STATS_ENABLED, value: "0"}
      - {name: RAY_worker_niceness, value: "0"}
      - {name: RAY_max_kill_memory_buffer_bytes, value: "33554432"}  # a full pod loses only its newest actor
      - {name: HOME, value: /tmp}  # for the caches of pip and of models; the image's user has none
  headGroupSpec:
    rayStartParams: {num-cpus: "0"}
    template:
      spec:
        containers:
          - name: ray
            image: activebroker-ray:local
            env: *environment
            resources:
              limits: {cpu: "1", memory: 2Gi}
  workerGroupSpecs:
    # For Placement(labels={"broker": NAME}). They offer no CPUs, so no RayPlace takes any.
    - &broker
      groupName: atlanta
      labels: {broker: atlanta}
      replicas: 1
      minReplicas: 1
      maxReplicas: 1
      rayStartParams: {num-cpus: "0"}
      template:
        metadata: &metadata
          labels: {app.kubernetes.io/component: broker}
        spec: &pod
          terminationGracePeriodSeconds: 60
          affinity:
            podAntiAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
                - weight: 100
                  podAffinityTerm:
                    topologyKey: kubernetes.io/hostname
                    labelSelector:
                      matchLabels: {app.kubernetes.io/component: broker}
          volumes: [{name: data, persistentVolumeClaim: {claimName: activebroker-atlanta}}]
          securityContext: {fsGroup: 10001}
          containers:
            - name: ray
              image: activebroker-ray:local
              env: *environment
              resources:
                limits: {cpu: "1", memory: 2Gi}
              volumeMounts:
                - {name: data, mountPath: /var/lib/activebroker}  # for RayFabric(data=...)
    - <<: *broker
      groupName: dallas
      labels: {broker: dallas}
      template:
        metadata: *metadata
        spec:
          <<: *pod
          volumes: [{name: data, persistentVolumeClaim: {claimName: activebroker-dallas}}]
    - <<: *broker
      groupName: houston
      labels: {broker: houston}
      template:
        metadata: *metadata
        spec:
          <<: *pod
          volumes: [{name: data, persistentVolumeClaim: {claimName: activebroker-houston}}]
    # For RayPlace(labels={"role": "filter"}).
    - groupName: filters
      replicas: 0
      minReplicas: 0
      maxReplicas: 8
      labels: {role: filter}
      rayStartParams: {}
      template:
        spec:
          terminationGracePeriodSeconds: 60
          containers:
            - name: ray
              image: activebroker-ray:local
              env: *environment
              resources:
                limits: {cpu: "4", memory: 8Gi}
