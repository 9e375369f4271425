{{- $labels := printf "{%s, app.kubernetes.io/component: node}" (include "quorate.labels" .) }}
{{- $domain := include "quorate.domain" . }}
{{- $nodes := .Values.nodes }}
{{- $script := "/etc/quorate/config/node.sh" }}
{{- $resources := deepCopy ($nodes.resources | default dict) }}
{{- with $nodes.fuseResource }}
{{- if not $nodes.files }}{{ fail "nodes.fuseResource needs nodes.files=true" }}{{ end }}
{{- $resources = merge $resources (dict "limits" (dict . 1)) }}
{{- end }}
{{- $programFlags := list }}
{{- range .Values.router.tcp }}
{{- $programFlags = append $programFlags (empty .programPort | ternary "--tcp" (print "--expose=" .programPort)) }}
{{- end }}
{{- with $nodes.ready }}
{{- if not $nodes.files }}{{ fail "nodes.ready needs nodes.files=true" }}{{ end }}
{{- if not (regexMatch `^/\S*$|\{(listen|port|port:.+)\}` .) }}
{{- fail "nodes.ready must be an HTTP path such as /healthz, or a command with {listen}, {port} or {port:NAME}" }}
{{- end }}
{{- $programFlags = append $programFlags (print "--ready=" .) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-node
  labels: {{ $labels }}
spec:
  replicas: {{ int $nodes.replicas }}
  serviceName: {{ .Release.Name }}-pods
  # OrderedReady would deadlock after a full outage: the first node may need the others to catch up.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        checksum/script: {{ .Files.Get "files/node.sh" | sha256sum | quote }}
    spec:
      {{- include "quorate.pod" (dict "all" .Values "own" $nodes "labels" $labels "user" $nodes.user) | nindent 6 }}
      # After preStop, sidecar and service take at most a minute.
      terminationGracePeriodSeconds: {{ add $nodes.stopWaitSeconds $nodes.drainSeconds 90 }}
      initContainers:
        - name: install
          image: {{ quote .Values.image }}
          command: [cp, -f, /usr/bin/quorate, /opt/quorate/quorate]
          resources: {{ toJson $nodes.resources }}
          securityContext: {{ include "quorate.restricted" . }}
          volumeMounts:
            - {name: binary, mountPath: /opt/quorate}
      containers:
        # One container, because the service must end with its sidecar, and kubelet restarts containers separately.
        - name: node
          image: {{ quote $nodes.image }}
          command: [sh, {{ $script }}, start]
          args:
            - --name=$(POD_NAME)
            - --listen=0.0.0.0:2305
            - --probes=0.0.0.0:8471
            - --data=/data/quorate
            {{- if $nodes.files }}
            - --files
            {{- range $programFlags | uniq | sortAlpha }}
            - {{ toJson . }}
            {{- end }}
            - --user={{ int $nodes.user }}:{{ int $nodes.user }}
            # The fingerprint of the command and its executable lacks these.
            - --service-version={{ toJson (list $nodes.image $nodes.env) | sha256sum }}
            {{- else }}
            - {{ print "--service-version=" ($nodes.version | default $nodes.image) | quote }}
            - {{ print "--service=" $nodes.address | quote }}
            {{- end }}
            - --join
            - --advertise=tls://$(POD_NAME).{{ $domain }}:2305
            {{- range concat ($nodes.sidecarArgs | default list) (list "--" "sh" $script "own-cas") $nodes.command }}
            - {{ toJson . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: QUORATE_SERVER
              value: {{ include "quorate.servers" . }}
            {{- range $nodes.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: sidecar, containerPort: 2305}
            - {name: probes, containerPort: 8471}
          # Fails only while the sidecar or the service hangs, so no outage of others restarts a node.
          livenessProbe:
            httpGet: {path: /livez, port: probes}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: {{ div (add $nodes.livenessSeconds 9) 10 }}
            # A node that hangs has nothing to hand over.
            terminationGracePeriodSeconds: 30
          # Readiness paces updates and evictions, and routes nothing.
          readinessProbe:
            exec: {command: [sh, {{ $script }}, ready, "{{ int $nodes.drainSeconds }}"{{ if $nodes.files }}, "{{ int $nodes.trialSeconds }}"{{ end }}]}
            # Not minReadySeconds, which a parallel StatefulSet ignores before Kubernetes 1.34.
            initialDelaySeconds: {{ int .Values.settleSeconds }}
            periodSeconds: 5
            timeoutSeconds: 60
            failureThreshold: 2
          lifecycle:
            preStop:
              exec: {command: [sh, {{ $script }}, stop, "{{ int $nodes.drainSeconds }}", "{{ int $nodes.stopWaitSeconds }}"]}
          resources: {{ toJson $resources }}
          {{- if $nodes.files }}
          # Kubernetes gives capabilities only to root. The program runs as nodes.user, without any.
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            readOnlyRootFilesystem: true
            {{- if $nodes.fuseResource }}
            capabilities: {drop: [ALL], add: [SYS_ADMIN, SYS_CHROOT, SETUID, SETGID, KILL]}
            # The default profile forbids mounts.
            appArmorProfile: {type: Unconfined}
            {{- else }}
            privileged: true
            {{- end }}
          {{- else }}
          securityContext: {{ include "quorate.restricted" . }}
          {{- end }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: binary, mountPath: /opt/quorate, readOnly: true}
            - {name: run, mountPath: /run/quorate}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/quorate/config}
            - {name: tls, mountPath: /etc/quorate/tls}
            {{- if $nodes.secret }}
            - {name: service, mountPath: /etc/quorate/service}
            {{- end }}
      volumes:
        - {name: binary, emptyDir: {}}
        - {name: run, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: {{ .Release.Name }}-config}}
        - {name: tls, secret: {secretName: {{ quote .Values.tlsSecret }}, defaultMode: 0440}}
        {{- with $nodes.secret }}
        - {name: service, secret: {secretName: {{ quote . }}, defaultMode: 0440}}
        {{- end }}
  # One volume: the service's data and the sidecar's log must be lost or restored together.
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $nodes.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ $nodes.storage }}}
