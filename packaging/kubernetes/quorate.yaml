# Three supervisors that share a PostgreSQL database. Before `kubectl apply`:
#
#   1. Enter your storage nodes in the ConfigMap, and your image in the StatefulSet.
#   2. kubectl create secret generic quorate-database --from-literal=url='postgres://quorate:…@db.example.com/quorate'
#   3. kubectl create secret tls quorate-api --cert=api.pem --key=api.key
#      for the names quorate and quorate.NAMESPACE.svc
#
# Then: kubectl exec quorate-0 -- quorate status
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
data:
  quorate.toml: |
    # `name` and `database.url` come from the environment.
    # While the database is down, a starting supervisor waits for it instead of restarting.
    start_timeout = "1h"

    [server]
    listen = "0.0.0.0:8470"
    tls_certificate = "/etc/quorate-api/tls.crt"
    tls_key = "/etc/quorate-api/tls.key"
    probes = "0.0.0.0:8471"

    [consensus]
    expected_supervisors = 3

    [[virtual_storage]]
    name = "default"

    [[virtual_storage.node]]
    storage = "g1"
    address = "tcp://g1.storage.example.com:9999"

    [[virtual_storage.node]]
    storage = "g2"
    address = "tcp://g2.storage.example.com:9999"

    [[virtual_storage.node]]
    storage = "g3"
    address = "tcp://g3.storage.example.com:9999"
---
# The API and the live page, over TLS. Only supervisors that are ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  selector: {app.kubernetes.io/name: quorate}
  ports:
    - {name: api, port: 8470, targetPort: api}
---
# Probes and metrics, without credentials. Each supervisor has a name here: quorate-0.quorate-probes
apiVersion: v1
kind: Service
metadata:
  name: quorate-probes
  labels: {app.kubernetes.io/name: quorate}
spec:
  clusterIP: None
  # Metrics of a supervisor that is not ready are needed most.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: quorate}
  ports:
    - {name: probes, port: 8471, targetPort: probes}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  # Change `expected_supervisors` with it.
  replicas: 3
  serviceName: quorate-probes
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorate}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8471"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      # Variables such as QUORATE_PORT would look like settings.
      enableServiceLinks: false
      # Longer than `graceful_stop_timeout`, which is 1m by default.
      terminationGracePeriodSeconds: 75
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          # Two supervisors on one machine would fail together, and with them the quorum.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: quorate}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: quorate}
      containers:
        - name: quorate
          image: quorate:0.1.6
          env:
            - name: QUORATE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: QUORATE_DATABASE__URL
              valueFrom: {secretKeyRef: {name: quorate-database, key: url}}
          ports:
            - {name: api, containerPort: 8470}
            - {name: probes, containerPort: 8471}
          # Only /livez may restart a supervisor: it asks neither the database nor the nodes.
          livenessProbe:
            httpGet: {path: /livez, port: probes}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz, port: probes}
            periodSeconds: 5
            timeoutSeconds: 2
            failureThreshold: 2
          # No CPU limit: a throttled supervisor withholds its votes.
          resources:
            requests: {cpu: 250m, memory: 128Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/quorate, readOnly: true}
            - {name: api-certificate, mountPath: /etc/quorate-api, readOnly: true}
            - {name: run, mountPath: /run/quorate}
      volumes:
        - name: config
          configMap: {name: quorate}
        - name: api-certificate
          secret: {secretName: quorate-api, defaultMode: 0440}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
