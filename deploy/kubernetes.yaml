# Three durable brokers. They need the secret "activebroker" with the entry "key", the TLS secret
# "activebroker-tls", and the image of deploy/Dockerfile. See docs/operate/deployment.md.
apiVersion: v1
kind: Service
metadata:
  name: activebroker
spec:
  clusterIP: None
  # A broker is ready only after it has found the others by their names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: activebroker
  ports:
    - name: fabric
      port: 7400
    - name: https
      port: 7480
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: activebroker
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: activebroker
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: activebroker
spec:
  serviceName: activebroker
  replicas: 3
  # After a restart of all, the first broker waits for the second.
  podManagementPolicy: Parallel
  # One pod at a time; `activebroker finalize` ends the upgrade.
  updateStrategy:
    type: RollingUpdate
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: activebroker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: activebroker
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: activebroker
      containers:
        - name: broker
          image: activebroker:local
          # AWS_ACCESS_KEY_ID and so on, for logs and backups in an object store.
          envFrom:
            - secretRef:
                name: activebroker-store
                optional: true
          env:
            - name: ACTIVEBROKER_KEY
              valueFrom:
                secretKeyRef:
                  name: activebroker
                  key: key
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # It stands in brackets below, which IPv6 needs and IPv4 may have.
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DOMAIN
              value: activebroker.$(NAMESPACE).svc
            # For the readiness probe, and for commands in `kubectl exec`.
            - name: ACTIVEBROKER_ADDRESS
              value: tcp://[$(POD_IP)]:7400
          args:
            - broker
            - --name=$(POD)
            - --listen=tcp://[$(POD_IP)]:7400
            - --advertise=tcp://$(POD).$(DOMAIN):7400
            - --join=tcp://activebroker-0.$(DOMAIN):7400,tcp://activebroker-1.$(DOMAIN):7400,tcp://activebroker-2.$(DOMAIN):7400
            - --data=/var/lib/activebroker
            # For the page, HTTP clients, and the metrics of deploy/prometheus/alerts.yml.
            - --http=[$(POD_IP)]:7480
            - --http-certificate=/etc/activebroker/tls/tls.crt
            - --http-private-key=/etc/activebroker/tls/tls.key
            - --http-hosts=activebroker,$(DOMAIN),$(POD).$(DOMAIN)
          ports:
            - name: fabric
              containerPort: 7400
            - name: https
              containerPort: 7480
          # No liveness probe: a broker that fails exits, and one that waits for the others is well.
          readinessProbe:
            exec:
              command: [activebroker, ping]
            periodSeconds: 15
            timeoutSeconds: 15
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/activebroker
            - name: tmp
              mountPath: /tmp
            - name: tls
              mountPath: /etc/activebroker/tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: activebroker-tls
            defaultMode: 0440
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
