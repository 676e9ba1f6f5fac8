{{- /* Generated once: an upgrade looks the secrets up and keeps them. */}}
{{- $name := include "laneway.name" . }}
{{- if not .Values.keys.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-keys
  labels: {{- include "laneway.labels" . | nindent 4 }}
  annotations:
    # The volumes outlive the release, and need these keys.
    helm.sh/resource-policy: keep
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace (printf "%s-keys" $name)).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  master.key: {{ randBytes 32 | sha256sum | b64enc }}
  encryption.key: {{ randBytes 32 | sha256sum | b64enc }}
  {{- end }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-tls
  labels: {{- include "laneway.labels" . | nindent 4 }}
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name)).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- $service := printf "%s.%s" $name .Release.Namespace }}
  {{- $names := list "localhost" $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
  {{- $names = concat $names (list (printf "*.%s" (include "laneway.domain" .))) .Values.tls.extraNames }}
  {{- $ca := genCA (printf "%s-ca" $name) 3650 }}
  {{- $certificate := genSignedCert $name (list "127.0.0.1") $names 825 $ca }}
  ca.crt: {{ $ca.Cert | b64enc }}
  tls.crt: {{ $certificate.Cert | b64enc }}
  tls.key: {{ $certificate.Key | b64enc }}
  {{- end }}
{{- end }}
