{{- $name := include "palisade.name" . -}}
{{- $redisPort := include "palisade.redisPort" . -}}
# Which pods belong together. Its names lead to the pods' own addresses, which change.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  {{- include "palisade.metadata" . | nindent 2 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "palisade.selector" . | nindent 4 }}
  ports:
    - name: peer
      port: 7201
    - name: http
      port: 7101
    {{- with $redisPort }}
    - name: redis
      port: {{ . }}
    {{- end }}
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "palisade.metadata" . | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "palisade.selector" . | nindent 4 }}
  ports:
    - name: http
      port: 7101
      targetPort: http
    {{- with $redisPort }}
    - name: redis
      port: {{ . }}
    {{- end }}
{{- range $pod := until (max 5 .Values.replicaCount | int) }}
---
{{- if eq $pod 0 }}
# One for each pod, also for those of a larger cluster. The address stays the same when the pod is replaced, so that nodes and
# clients find it at once, however long names are cached.
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $pod }}
  {{- include "palisade.metadata" $ | nindent 2 }}
spec:
  # Nodes must find each other before the first of them is ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $pod }}
  ports:
    - name: peer
      port: 7201
    - name: http
      port: 7101
    {{- with $redisPort }}
    - name: redis
      port: {{ . }}
    {{- end }}
{{- end }}
