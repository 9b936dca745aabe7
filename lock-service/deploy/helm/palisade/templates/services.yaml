{{- $name := include "palisade.name" . -}}
{{- $redisPort := include "palisade.redisPort" . -}}
{{- /* All ports use TLS. Without appProtocol, a service mesh would guess the protocol from the name of a port. */ -}}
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
      appProtocol: tls
    - name: http
      port: 7101
      appProtocol: https
    {{- with $redisPort }}
    - name: redis
      port: {{ . }}
      appProtocol: tls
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
      appProtocol: https
      targetPort: http
    {{- with $redisPort }}
    - name: redis
      port: {{ . }}
      appProtocol: tls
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
      appProtocol: tls
    - name: http
      port: 7101
      appProtocol: https
    {{- with $redisPort }}
    - name: redis
      port: {{ . }}
      appProtocol: tls
    {{- end }}
{{- end }}
