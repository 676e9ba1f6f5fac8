{{- /* The CA is generated once. An upgrade keeps the certificate, unless its names or tls.revision have changed. */}}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "laneway.name" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $names := list "localhost" $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) }}
{{- $names = concat $names (list (printf "*.%s" (include "laneway.domain" .))) .Values.tls.extraNames }}
{{- $revision := .Values.tls.revision | default 1 | int }}
{{- $inputs := list $revision $names | toJson | sha256sum }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name) }}
{{- $tls := $installed.data }}
{{- $ca := (lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name)).data }}
{{- if not (or $ca $tls) }}
{{- $generated := genCA (printf "%s-ca" $name) 3650 }}
{{- $ca = dict "ca.crt" (b64enc $generated.Cert) "ca.key" (b64enc $generated.Key) }}
{{- end }}
{{- /* The CA's key may be missing, and an operator may have put in a certificate of another CA. */}}
{{- $canSign := and $ca (or (not $tls) (eq (get $tls "ca.crt") (get $ca "ca.crt"))) }}
{{- if ne $inputs (dig "metadata" "annotations" "laneway/inputs" "" $installed) }}
{{- if $canSign }}
{{- $issued := genSignedCert $name (list "127.0.0.1") $names 825 (buildCustomCert (get $ca "ca.crt") (get $ca "ca.key")) }}
{{- $tls = dict "ca.crt" (get $ca "ca.crt") "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) }}
{{- else if ne $revision 1 }}
{{- fail (printf "tls.revision cannot renew %s-tls, because the chart lacks the key of its CA: replace the CA as docs/security.md describes" $name) }}
{{- end }}
{{- end }}
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-tls
  labels: {{- include "laneway.labels" . | nindent 4 }}
  annotations:
    laneway/inputs: {{ quote $inputs }}
data: {{- toYaml $tls | nindent 2 }}
{{- if $ca }}
---
# No pod mounts this secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-ca
  labels: {{- include "laneway.labels" . | nindent 4 }}
  annotations:
    # Clients go on trusting this CA after a reinstall.
    helm.sh/resource-policy: keep
data: {{- toYaml $ca | nindent 2 }}
{{- end }}
{{- end }}
