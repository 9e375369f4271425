{{- /* A StatefulSet's name has at most 52 characters, and a Service's is a DNS label. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,40}$" .Release.Name) }}
{{- fail "the release name must begin with a letter, and have no dot and at most 41 characters" }}
{{- end }}
{{- $labels := include "quorate.labels" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-config
  labels: { {{ $labels }} }
data:
  quorate.toml: |
    {{- include "quorate.config" . | nindent 4 }}
  node.sh: |
    {{- .Files.Get "files/node.sh" | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-pods
  labels: { {{ $labels }} }
spec:
  clusterIP: None
  # A node must be reachable to catch up before it is ready, and to hand over while it terminates.
  publishNotReadyAddresses: true
  selector: { {{ $labels }} }
  ports:
    - {name: sidecar, port: 2305}
    - {name: api, port: 8470}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-router
  labels: { {{ $labels }} }
spec:
  selector: { {{ $labels }}, app.kubernetes.io/component: supervisor }
  ports:
    - {name: router, port: 8480, targetPort: router}
    {{- range .Values.router.tcp }}
    - {name: tcp-{{ int .port }}, port: {{ int .port }}, targetPort: tcp-{{ int .port }}}
    {{- end }}
{{- range list "supervisor" "node" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $.Release.Name }}-{{ . }}
  labels: { {{ $labels }} }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { {{ $labels }}, app.kubernetes.io/component: {{ . }} }
{{- end }}
