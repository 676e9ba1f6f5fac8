{{- /* Generated once: an upgrade looks the secret up and keeps it. */}}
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
    {{- if include "laneway.limitsMemory" . }}
    laneway/limits-memory: "true"
    {{- end }}
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace (printf "%s-keys" $name)).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  master.key: {{ randBytes 32 | sha256sum | b64enc }}
  encryption.key: {{ randBytes 32 | sha256sum | b64enc }}
  {{- end }}
{{- end }}
