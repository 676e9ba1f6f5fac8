apiVersion: v1
kind: Service
metadata:
  name: {{ include "laneway.name" . }}
  labels: {{- include "laneway.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "laneway.selector" . | nindent 4 }}
  {{- if .Values.tyo.enabled }}
  # A Socket.IO polling session lives on one node.
  sessionAffinity: ClientIP
  {{- end }}
  ports:
    - { name: api, port: 6632, targetPort: http }
    {{- if .Values.tyo.enabled }}
    - { name: tyo, port: 17352, targetPort: tyo }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "laneway.name" . }}-peers
  labels: {{- include "laneway.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "laneway.selector" . | nindent 4 }}
  ports:
    - { name: api, port: 6632, targetPort: http }
    - { name: peer, port: 7632, targetPort: peer }
