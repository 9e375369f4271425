{{/* Rejects listeners that are unsafe, or with which pods would not start. */}}
{{- define "quorate.checkListeners" -}}
{{- $router := .Values.router }}
{{- $nodes := .Values.nodes }}
{{- $owners := dict "8470" "the API" "8471" "the probes" "8480" "the gRPC router" }}
{{- range $index, $_ := $router.tcp }}
  {{- $name := printf "router.tcp[%d]" $index }}
  {{- $port := toString (int .port) }}
  {{- if not $nodes.files }}
    {{- fail "router.tcp needs nodes.files=true" }}
  {{- else if hasKey $owners $port }}
    {{- fail (printf "%s.port %s is already used by %s" $name $port (get $owners $port)) }}
  {{- else if not (or .path $router.defaultPath) }}
    {{- fail (printf "%s names no repository: set its path, or router.defaultPath" $name) }}
  {{- else if and .tls (not $router.tlsSecret) }}
    {{- fail (printf "%s.tls needs router.tlsSecret" $name) }}
  {{- else if not (or .programAuthenticates (and .tls $router.clientCaSecret)) }}
    {{- fail (print $name " would admit every client, and the program sees each as 127.0.0.1: set tls=true and router.clientCaSecret, "
      "or programAuthenticates=true if the program demands credentials from local clients, too") }}
  {{- else if and .programPort (not (contains (print "{port:" .programPort "}") (join " " $nodes.command))) }}
    {{- fail (printf "%s.programPort needs {port:%s} in nodes.command" $name .programPort) }}
  {{- end }}
  {{- $_ = set $owners $port $name }}
{{- end }}
{{- end }}

{{- define "quorate.listenerTables" -}}
{{- include "quorate.checkListeners" . }}
{{- range .Values.router.tcp }}

[[router.tcp]]
listen = "0.0.0.0:{{ int .port }}"
{{- with .path }}
path = {{ toJson . }}
{{- end }}
{{- with .programPort }}
port = {{ toJson . }}
{{- end }}
tls = {{ .tls | default false }}
program_authenticates = {{ .programAuthenticates | default false }}
proxy_protocol = {{ .proxyProtocol | default false }}
{{- with .connections }}
connections = {{ int . }}
{{- end }}
{{- end }}
{{- end }}
