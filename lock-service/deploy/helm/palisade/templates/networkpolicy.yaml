{{- if .Values.networkPolicy.enabled -}}
# Only nodes may connect to the port for peers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "palisade.name" . }}
  {{- include "palisade.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "palisade.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 7201
      from:
        - podSelector:
            matchLabels:
              {{- include "palisade.selector" . | nindent 14 }}
    - ports:
        - port: 7101
        {{- with include "palisade.redisPort" . }}
        - port: {{ . }}
        {{- end }}
    {{- if .Values.networkPolicy.clients }}
      from:
        {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
    # Pods that ask whether they may stop, the backup job, and Prometheus.
    - ports:
        - port: 7101
      from:
        - podSelector:
            matchLabels:
              {{- include "palisade.selector" . | nindent 14 }}
      {{- if (.Values.backup).enabled }}
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "palisade.name" . }}-backup
      {{- end }}
      {{- if .Values.networkPolicy.prometheus }}
        {{- toYaml .Values.networkPolicy.prometheus | nindent 8 }}
      {{- else if .Values.serviceMonitor.enabled }}
        - namespaceSelector: {}
          podSelector:
            matchExpressions:
              - {key: app.kubernetes.io/name, operator: In, values: [prometheus, prometheus-agent]}
      {{- end }}
    {{- end }}
{{- end }}
