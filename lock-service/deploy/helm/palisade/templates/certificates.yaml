{{- if .Values.certManager.enabled -}}
{{- $name := include "palisade.name" . -}}
{{- $issuer := .Values.certManager.httpIssuer -}}
# Each CA signs for one purpose only, because nodes accept every certificate of the peers' CA.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  {{- include "palisade.metadata" . | nindent 2 }}
spec:
  selfSigned: {}
{{- range $use := ternary (list "peer") (list "peer" "http") (not (empty $issuer)) }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $use }}-ca
  {{- include "palisade.metadata" $ | nindent 2 }}
spec:
  isCA: true
  commonName: Palisade {{ $use }}
  secretName: {{ $name }}-{{ $use }}-ca
  duration: 87600h
  # With the same key, a renewed CA and the old one accept the same certificates.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed, kind: Issuer}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-{{ $use }}
  {{- include "palisade.metadata" $ | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-{{ $use }}-ca}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-peer
  {{- include "palisade.metadata" . | nindent 2 }}
spec:
  secretName: {{ include "palisade.peerTls" . }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth, client auth]
  dnsNames: ["*.{{ include "palisade.domain" . }}"]
  issuerRef: {name: {{ $name }}-peer, kind: Issuer}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-http
  {{- include "palisade.metadata" . | nindent 2 }}
spec:
  secretName: {{ include "palisade.httpTls" . }}
  privateKey: {algorithm: ECDSA, size: 256}
  usages: [digital signature, server auth]
  dnsNames:
    - "*.{{ include "palisade.domain" . }}"
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - localhost
  {{- range .Values.certManager.hosts }}
    {{- if not (regexMatch "^[0-9.]+$|:" .) }}
    - {{ . | quote }}
    {{- end }}
  {{- end }}
  ipAddresses:
    - 127.0.0.1
  {{- range .Values.certManager.hosts }}
    {{- if regexMatch "^[0-9.]+$|:" . }}
    - {{ . | quote }}
    {{- end }}
  {{- end }}
  issuerRef:
    {{- $issuer | default (dict "name" (printf "%s-http" $name) "kind" "Issuer") | toYaml | nindent 4 }}
{{- end }}
