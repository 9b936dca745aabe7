{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "palisade.name" . }}
  {{- include "palisade.metadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "palisade.selector" . | nindent 6 }}
      app.kubernetes.io/component: nodes
  endpoints:
    {{- range list "palisade" "palisade-schedules" }}
    - port: http
      {{- if eq . "palisade-schedules" }}
      path: /metrics/jobs
      params:
        scheduled: ["true"]
      {{- end }}
      scheme: https
      interval: {{ $.Values.serviceMonitor.interval }}
      authorization:
        credentials:
          name: {{ $.Values.serviceMonitor.tokenSecret.name | default (printf "%s-prometheus" (include "palisade.name" $)) }}
          key: {{ $.Values.serviceMonitor.tokenSecret.key }}
      tlsConfig:
        # Prometheus connects to the pods' addresses, which are not in the certificate.
        serverName: {{ include "palisade.name" $ }}.{{ $.Release.Namespace }}.svc
        ca:
          secret:
            name: {{ include "palisade.httpTls" $ }}
            key: ca.crt
      relabelings:
        # The alerts in lock-service/deploy/prometheus expect it.
        - targetLabel: job
          replacement: {{ . }}
        # Keeps the alerts of several releases in one Prometheus apart.
        - targetLabel: cluster
          replacement: {{ $.Release.Namespace }}/{{ include "palisade.name" $ }}
    {{- end }}
{{- end }}
