apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "laneway.name" . }}
  labels: {{- include "laneway.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "laneway.selector" . | nindent 6 }}
