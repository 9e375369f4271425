{{- $labels := printf "{%s, app.kubernetes.io/component: supervisor}" (include "quorate.labels" .) }}
{{- $hasLowPorts := false }}
{{- range .Values.router.tcp }}
{{- if lt (int .port) 1024 }}{{ $hasLowPorts = true }}{{ end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-supervisor
  labels: {{ $labels }}
spec:
  replicas: {{ int .Values.supervisors.replicas }}
  serviceName: {{ .Release.Name }}-pods
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        checksum/config: {{ include "quorate.config" . | sha256sum | quote }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "8471"
    spec:
      {{- include "quorate.pod" (dict "all" .Values "own" .Values.supervisors "labels" $labels "user" 10001 "hasLowPorts" $hasLowPorts) | nindent 6 }}
      # Longer than preStop and `graceful_stop_timeout`.
      terminationGracePeriodSeconds: 90
      containers:
        - name: supervisor
          image: {{ quote .Values.image }}
          command: [/usr/bin/quorate, serve, --config, /etc/quorate/config/quorate.toml]
          env:
            - name: QUORATE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: QUORATE_DATABASE__URL
              valueFrom: {secretKeyRef: {name: {{ quote .Values.databaseSecret }}, key: url}}
            {{- range .Values.supervisors.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: api, containerPort: 8470}
            - {name: probes, containerPort: 8471}
            - {name: router, containerPort: 8480}
            {{- range .Values.router.tcp }}
            - {name: tcp-{{ int .port }}, containerPort: {{ int .port }}}
            {{- end }}
          # /readyz only gates the start: in a database outage it fails on all routers, although they still serve.
          startupProbe:
            httpGet: {path: /readyz, port: probes}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1800
          readinessProbe:
            httpGet: {path: /livez, port: probes}
            # Not minReadySeconds, which a parallel StatefulSet ignores before Kubernetes 1.34.
            initialDelaySeconds: {{ int .Values.settleSeconds }}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 2
          livenessProbe:
            httpGet: {path: /livez, port: probes}
            timeoutSeconds: 5
          lifecycle:
            # New connections arrive until every machine has removed the endpoint.
            preStop:
              exec: {command: [sleep, "5"]}
          resources: {{ toJson .Values.supervisors.resources }}
          securityContext: {{ include "quorate.restricted" . }}
          volumeMounts:
            - {name: run, mountPath: /run/quorate}
            - {name: config, mountPath: /etc/quorate/config}
            - {name: tls, mountPath: /etc/quorate/tls}
            - {name: database, mountPath: /etc/quorate/database}
            {{- if .Values.router.tlsSecret }}
            - {name: router, mountPath: /etc/quorate/router}
            {{- end }}
            {{- if .Values.router.clientCaSecret }}
            - {name: clients, mountPath: /etc/quorate/clients}
            {{- end }}
      volumes:
        - {name: run, emptyDir: {}}
        - {name: config, configMap: {name: {{ .Release.Name }}-config}}
        - {name: tls, secret: {secretName: {{ quote .Values.tlsSecret }}, defaultMode: 0440}}
        - {name: database, secret: {secretName: {{ quote .Values.databaseSecret }}, defaultMode: 0440}}
        {{- with .Values.router.tlsSecret }}
        - {name: router, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
        {{- with .Values.router.clientCaSecret }}
        # The Secret may also hold the CA's key.
        - {name: clients, secret: {secretName: {{ quote . }}, defaultMode: 0440, items: [{key: ca.crt, path: ca.crt}]}}
        {{- end }}
