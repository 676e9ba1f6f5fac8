{{- /* An upgrade with --reuse-values may have no `podMonitor` at all. */}}
{{- $monitor := .Values.podMonitor | default dict }}
{{- if $monitor.enabled }}
{{- if and .Values.keys.apiKeys (not $monitor.tokenSecret) }}
{{- fail "podMonitor.tokenSecret is required with API keys: without a key, no series names a queue" }}
{{- end }}
{{- $name := include "laneway.name" . }}
{{- $jobs := dict "laneway" "prometheus" "laneway-queues" "detailed" }}
{{- if .Values.standby }}
{{- $jobs = dict "laneway-standby" "prometheus" }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (include "laneway.labels" . | fromYaml) ($monitor.labels | default dict) | toJson }}
spec:
  selector:
    matchLabels: {{- include "laneway.selector" . | nindent 6 }}
  podMetricsEndpoints:
    {{- range $job, $page := $jobs }}
    - port: http
      path: /metrics/{{ $page }}
      {{- with $monitor.tokenSecret }}
      authorization:
        credentials: { name: {{ quote . }}, key: token }
      {{- end }}
      {{- if $.Values.tls.enabled }}
      scheme: https
      tlsConfig:
        # A pod is scraped at its address, which the certificate does not name.
        serverName: localhost
        ca:
          secret: { name: {{ $.Values.tls.existingSecret | default (printf "%s-tls" $name) | quote }}, key: ca.crt }
      {{- end }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $job }} }
        {{- if eq $page "detailed" }}
        # Any one node reports all queues. Prometheus merges equal targets, so it scrapes once, through the service.
        - { action: replace, targetLabel: __address__, replacement: "{{ $name }}.{{ $.Release.Namespace }}.svc:6632" }
        - { action: labeldrop, regex: pod }
        {{- end }}
    {{- end }}
{{- if (.Values.outbox).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-outbox
  labels: {{ merge (include "laneway.labels" . | fromYaml) ($monitor.labels | default dict) | toJson }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: laneway-outbox
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        - { action: replace, targetLabel: job, replacement: laneway-outbox }
{{- end }}
{{- end }}
