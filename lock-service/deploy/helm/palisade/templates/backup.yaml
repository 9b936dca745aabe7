{{- if (.Values.backup).enabled -}}
{{- $name := include "palisade.name" . -}}
{{- $domain := include "palisade.domain" . -}}
{{- /* `helm upgrade --reuse-values` ignores values.yaml, so the defaults are here too. */ -}}
{{- $backup := .Values.backup -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  {{- include "palisade.metadata" . | nindent 2 }}
spec:
  schedule: {{ $backup.schedule | default "30 2 * * *" | quote }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # A job that hangs or cannot start must not prevent the next one.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            # With the nodes' label, the services and the disruption budget would count this pod as a node.
            app.kubernetes.io/name: {{ $name }}-backup
            {{- with .Values.podLabels }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          {{- with .Values.imagePullSecrets }}
          imagePullSecrets:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.nodeSelector }}
          nodeSelector:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.tolerations }}
          tolerations:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- include "palisade.podSecurityContext" . | nindent 12 }}
          containers:
            - name: backup
              image: {{ include "palisade.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [backup-palisade]
              workingDir: /var/backups/palisade
              env:
                - name: PALISADE_ENDPOINTS
                  value: {{ range $i := until (int .Values.replicaCount) }}{{ if $i }},{{ end }}https://{{ $name }}-{{ $i }}.{{ $domain }}:7101{{ end }}
                - name: PALISADE_CA
                  value: /etc/palisade/http/ca.crt
                - name: PALISADE_TOKEN_FILE
                  value: /etc/palisade/backup/token
                - name: KEEP_DAYS
                  value: {{ $backup.keepDays | default 30 | int | quote }}
              # The verification loads the whole lock table, as a node does.
              resources:
                {{- toYaml .Values.resources | nindent 16 }}
              securityContext:
                {{- include "palisade.securityContext" . | nindent 16 }}
              volumeMounts:
                - {name: backups, mountPath: /var/backups/palisade}
                - {name: http-ca, mountPath: /etc/palisade/http, readOnly: true}
                - {name: token, mountPath: /etc/palisade/backup, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ $backup.existingClaim | default (printf "%s-backup" $name) | quote }}
            - name: http-ca
              secret:
                secretName: {{ include "palisade.httpTls" . }}
                items: [{key: ca.crt, path: ca.crt}]
            - name: token
              secret:
                secretName: {{ ($backup.tokenSecret).name | default (printf "%s-backup" $name) }}
                items: [{key: {{ ($backup.tokenSecret).key | default "token" }}, path: token}]
                defaultMode: 0440
{{- if not $backup.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backup
  {{- include "palisade.metadata" . | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClass }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size | default "10Gi" }}
{{- end }}
{{- end }}
