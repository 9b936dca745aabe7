{{- define "palisade.name" -}}
{{ .Values.fullnameOverride | default .Release.Name | trunc 40 | trimSuffix "-" }}
{{- end }}

{{- /* Selects the pods. It cannot change while a StatefulSet exists. */}}
{{- define "palisade.selector" -}}
app.kubernetes.io/name: {{ include "palisade.name" . }}
{{- end }}

{{- define "palisade.metadata" -}}
namespace: {{ .Release.Namespace }}
labels:
  {{- include "palisade.selector" . | nindent 2 }}
{{- end }}

{{- define "palisade.peerTls" }}{{ .Values.secrets.peerTls | default (printf "%s-peer-tls" (include "palisade.name" .)) }}{{ end }}
{{- define "palisade.httpTls" }}{{ .Values.secrets.httpTls | default (printf "%s-http-tls" (include "palisade.name" .)) }}{{ end }}
{{- define "palisade.tokens" }}{{ .Values.secrets.tokens | default (printf "%s-tokens" (include "palisade.name" .)) }}{{ end }}

{{- define "palisade.image" -}}
{{ .Values.image.repository }}:{{ include "palisade.text" (.Values.image.tag | default .Chart.AppVersion) }}
{{- end }}

{{- /* The domain of all services. */}}
{{- define "palisade.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- /* A value as text. Helm would print the number 1000000 as 1e+06. */}}
{{- define "palisade.text" }}{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}{{ end }}

{{- /*
`helm upgrade --reuse-values` ignores values.yaml, and keeps the values of the first install, also through 0.8.0. So the values below,
which that install may lack, have their defaults here too.
*/}}

{{- /* `required` or `preferred`. Without the value, a release keeps what it has. Releases up to 0.8.0 had `preferred` by default. */}}
{{- define "palisade.antiAffinity" -}}
{{- if .Values.antiAffinity -}}
{{ .Values.antiAffinity }}
{{- else -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "palisade.name" .) -}}
{{- $rules := dig "spec" "template" "spec" "affinity" "podAntiAffinity" dict $running -}}
{{- $isNew := and .Release.IsInstall (not $running) -}}
{{ if or $isNew $rules.requiredDuringSchedulingIgnoredDuringExecution }}required{{ else }}preferred{{ end }}
{{- end }}
{{- end }}

{{- /* Not empty if the release has its own deadline for the bootstrap. */}}
{{- define "palisade.limitsBootstrap" }}{{ if not (kindIs "invalid" .Values.bootstrapMinutes) }}true{{ end }}{{ end }}

{{- /* The port for Redis clients, or nothing. */}}
{{- define "palisade.redisPort" -}}
{{- if (.Values.settings).PALISADE_LISTEN_REDIS -}}
{{ regexFind "[0-9]+$" (toString .Values.settings.PALISADE_LISTEN_REDIS) }}
{{- else if (.Values.redis).enabled -}}
7301
{{- end }}
{{- end }}

{{- /* How many seconds a pod waits before it stops. With fewer than three nodes, the majority needs every pod. */}}
{{- define "palisade.stopWait" -}}
{{ if lt (int .Values.replicaCount) 3 }}0{{ else }}{{ dig "waitSeconds" 120 (.Values.safeStop | default dict) | int }}{{ end }}
{{- end }}

{{- define "palisade.podSecurityContext" -}}
{{- $given := dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 }}
{{- if hasKey .Values "podSecurityContext" }}{{ $given = .Values.podSecurityContext }}{{ end }}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- range $field, $value := $given }}
  {{- if not (kindIs "invalid" $value) }}{{ $_ := set $context $field $value }}{{ end }}
{{- end }}
{{- toYaml $context }}
{{- end }}

{{- define "palisade.securityContext" -}}
{{- $own := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- mergeOverwrite $own (.Values.securityContext | default dict) | toYaml }}
{{- end }}
