apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "palisade.name" . }}
  {{- include "palisade.metadata" . | nindent 2 }}
spec:
  # Three nodes serve while one is down.
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "palisade.selector" . | nindent 6 }}
