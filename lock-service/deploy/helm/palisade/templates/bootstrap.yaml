{{- if include "palisade.limitsBootstrap" . -}}
{{- $name := printf "%s-bootstrap" (include "palisade.name" .) -}}
{{- $minutes := int .Values.bootstrapMinutes -}}
{{- $until := "1970-01-01T00:00:00Z" -}}
{{- if and .Release.IsInstall $minutes -}}
  {{- $until = dateInZone "2006-01-02T15:04:05Z" (now | dateModify (printf "%dm" $minutes)) "UTC" -}}
{{- else if .Release.IsUpgrade -}}
  {{- /* An upgrade never extends the time. It ends it if a pod is ready, because the cluster then exists. */ -}}
  {{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "palisade.name" .) -}}
  {{- if not (dig "status" "readyReplicas" 0 $running) -}}
    {{- $until = dig "data" "until" $until (lookup "v1" "ConfigMap" .Release.Namespace $name) -}}
  {{- end -}}
{{- end -}}
# Until this time, pods without data may bootstrap a cluster. It is not in the StatefulSet, so that a change restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "palisade.metadata" . | nindent 2 }}
data:
  until: {{ $until | quote }}
{{- end }}
