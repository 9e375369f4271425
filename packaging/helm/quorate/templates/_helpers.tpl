{{- define "quorate.labels" -}}
app.kubernetes.io/part-of: quorate, app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* Each pod's DNS name is POD.DOMAIN. */}}
{{- define "quorate.domain" -}}
{{ .Release.Name }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quorate.servers" -}}
{{ range until 3 }}{{ if . }},{{ end }}https://{{ $.Release.Name }}-supervisor-{{ . }}.{{ include "quorate.domain" $ }}:8470{{ end }}
{{- end }}

{{- define "quorate.restricted" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/* What all pods share. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# Variables such as QUORATE_ROUTER_PORT would look like settings.
enableServiceLinks: false
imagePullSecrets: {{ toJson .all.imagePullSecrets }}
nodeSelector: {{ toJson .own.nodeSelector }}
tolerations: {{ toJson .own.tolerations }}
securityContext:
  runAsNonRoot: true
  runAsUser: {{ int .user }}
  runAsGroup: {{ int .user }}
  fsGroup: {{ int .user }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
  {{- if .hasLowPorts }}
  # Kubernetes gives NET_BIND_SERVICE only to root. Every Pod Security level allows this sysctl.
  sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]
  {{- end }}
{{- if .all.antiAffinity }}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{ .labels }}
{{- end }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{ .labels }}
{{- end }}

{{- define "quorate.config" -}}
# `name` and `database.url` come from the environment.
start_timeout = "1h"
consensus.expected_supervisors = {{ int .Values.supervisors.replicas }}

[health]
tls_ca = "/etc/quorate/tls/ca.crt"
tls_cert = "/etc/quorate/tls/tls.crt"
tls_key = "/etc/quorate/tls/tls.key"

[server]
socket = "/run/quorate/quorate.sock"
listen = "0.0.0.0:8470"
probes = "0.0.0.0:8471"
tls_certificate = "/etc/quorate/tls/tls.crt"
tls_key = "/etc/quorate/tls/tls.key"
tls_client_ca = "/etc/quorate/tls/ca.crt"
token = [{ name = "nodes", role = "admin", certificate_name = "quorate-node" }]

[router]
listen = "0.0.0.0:8480"
{{- with .Values.router }}
{{- if eq .plaintext (not (empty .tlsSecret)) }}
{{- fail "set either router.tlsSecret or router.plaintext=true" }}
{{- else if .plaintext }}
plaintext = true
{{- else }}
tls_certificate = "/etc/quorate/router/tls.crt"
tls_key = "/etc/quorate/router/tls.key"
{{- end }}
{{- if .clientCaSecret }}
{{- if not .tlsSecret }}{{ fail "router.clientCaSecret needs router.tlsSecret" }}{{ end }}
tls_client_ca = "/etc/quorate/clients/ca.crt"
{{- end }}
path_key = {{ toJson .pathKey }}
{{- with .defaultPath }}
default_path = {{ toJson . }}
{{- end }}
create = {{ .create }}
reads = {{ toJson .reads }}
writes = {{ toJson .writes }}
{{- end }}
{{- include "quorate.listenerTables" . }}

[[virtual_storage]]
name = "default"
default_replication_factor = 3
# The replication factor needs three nodes here. The others join by themselves, so scaling restarts nothing.
node = [
{{- range until 3 }}
    { storage = "{{ $.Release.Name }}-node-{{ . }}", address = "tls://{{ $.Release.Name }}-node-{{ . }}.{{ include "quorate.domain" $ }}:2305" },
{{- end }}
]
{{- end }}
