{{- if .Values.backups.claim }}
{{- $backups := .Values.backups }}
{{- $labels := printf "{%s, app.kubernetes.io/component: backup}" (include "quorate.labels" .) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{ $labels }}
spec:
  schedule: {{ quote $backups.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: {{ int $backups.deadlineSeconds }}
      template:
        metadata:
          labels: {{ $labels }}
        spec:
          {{- include "quorate.pod" (dict "all" .Values "own" $backups "labels" $labels "user" 10001) | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              image: {{ quote .Values.image }}
              command: [/usr/bin/quorate, repo, backup, --all]
              args:
                - --under=/backups
                - --keep={{ int $backups.keep }}
                - --ca=/etc/quorate/tls/ca.crt
                - --certificate=/etc/quorate/tls/tls.crt
                - --key=/etc/quorate/tls/tls.key
              env:
                - name: QUORATE_SERVER
                  value: {{ include "quorate.servers" . }}
              resources: {{ toJson $backups.resources }}
              securityContext: {{ include "quorate.restricted" . }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tls, mountPath: /etc/quorate/tls}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: {{ quote $backups.claim }}}}
            - {name: tls, secret: {secretName: {{ quote .Values.tlsSecret }}, defaultMode: 0440}}
{{- end }}
