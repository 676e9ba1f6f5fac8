{{/* A release's name may have dots and begin with a digit, and a service's may not. A service that a cluster did accept keeps its name. */}}
{{- define "laneway.name" -}}
{{- $name := ternary .Release.Name (printf "%s-laneway" .Release.Name) (contains "laneway" .Release.Name) | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- if and (regexMatch "^[0-9]" $name) (not (lookup "v1" "Service" .Release.Namespace $name)) -}}
{{- $name = printf "laneway-%s" (trimSuffix "-laneway" $name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* Kubernetes forbids a new size in a StatefulSet's claim template. This stops the upgrade before it changes anything. */}}
{{- define "laneway.checkStorageSize" -}}
{{- $name := include "laneway.name" . }}
{{- $size := .Values.storage.size }}
{{- $installed := dig "metadata" "annotations" "laneway/storage-size" $size (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
{{- if ne $installed $size }}
{{- $kubectl := printf "kubectl -n %s" .Release.Namespace }}
{{- $patch := dict "spec" (dict "resources" (dict "requests" (dict "storage" $size))) | toJson }}
{{- $lines := list (printf "storage.size changes from %s to %s. Volumes can only grow. Run these commands, which stop no pod, then upgrade again:" $installed $size) }}
{{- range until (int .Values.nodes) }}
{{- $lines = append $lines (printf "%s patch pvc data-%s-%d -p '%s'" $kubectl $name (add1 .) $patch) }}
{{- end }}
{{- fail (append $lines (printf "%s delete statefulset %s --cascade=orphan" $kubectl $name) | join "\n  ") }}
{{- end }}
{{- end }}

{{- define "laneway.selector" -}}
app.kubernetes.io/name: laneway
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "laneway.labels" -}}
{{ include "laneway.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Takes the root and a pod's own labels, which selectors rely on. */}}
{{- define "laneway.podLabels" -}}
{{- $labels := last . }}
{{- range $key, $value := (first .).Values.podLabels }}
{{- if hasKey $labels $key }}{{ fail (printf "podLabels cannot set %s, which the chart sets" $key) }}{{ end }}
{{- $_ := set $labels $key (ternary $value (toJson $value) (kindIs "string" $value)) }}
{{- end }}
{{- toJson $labels }}
{{- end }}

{{/* Takes defaults and the fields that replace them. The defaults are not in values.yaml, which --reuse-values ignores. */}}
{{- define "laneway.override" -}}
{{- $fields := first . }}
{{- range $key, $value := last . }}
{{- $_ := set $fields $key $value }}
{{- if has (toJson $value) (list "null" `""`) }}{{ $_ = unset $fields $key }}{{ end }}
{{- end }}
{{- toJson $fields }}
{{- end }}

{{- define "laneway.podSecurityContext" -}}
{{- $user := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- $volumes := dict "fsGroup" 10001 "fsGroupChangePolicy" "OnRootMismatch" }}
{{- include "laneway.override" (list (merge $user $volumes) .Values.podSecurityContext) }}
{{- end }}

{{- define "laneway.securityContext" -}}
{{- $defaults := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- include "laneway.override" (list $defaults .Values.securityContext) }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "laneway.domain" -}}
{{ include "laneway.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The archive's secrets by kind. An upgrade with --reuse-values has no `archive` at all. */}}
{{- define "laneway.archiveSecrets" -}}
{{- $archive := .Values.archive | default dict }}
{{- if $archive.url }}
{{- range $kind, $file := dict "credentials" "credentials" "key" "archive.key" "ca" "ca.crt" }}
{{- with get $archive (printf "%sSecret" $kind) }}
{{ $kind }}: { name: {{ quote . }}, file: {{ $file }} }
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The name of the nodes' service account, or nothing. An upgrade with --reuse-values may have no `serviceAccount` at all. */}}
{{- define "laneway.serviceAccount" -}}
{{- $account := .Values.serviceAccount | default dict }}
{{- if and $account.annotations (not $account.create) }}
{{- fail "serviceAccount.annotations needs serviceAccount.create=true; annotate an existing account yourself" }}
{{- end }}
{{- if $account.name }}{{ $account.name }}{{ else if $account.create }}{{ include "laneway.name" . }}{{ end }}
{{- end }}

{{- define "laneway.checkStandby" -}}
{{- if and .Values.standby (not (and (.Values.archive | default dict).url .Values.keys.existingSecret)) }}
{{- fail "a standby needs archive.url, and the keys of the cluster that it follows in keys.existingSecret" }}
{{- end }}
{{- end }}

{{/* The variables that are the same on every node. */}}
{{- define "laneway.env" -}}
{{- $name := include "laneway.name" . }}
{{- $domain := include "laneway.domain" . }}
{{- $nodes := list }}
{{- range until (int .Values.nodes) }}
{{- $nodes = append $nodes (printf "%d=%s-%d.%s:7632" (add1 .) $name (add1 .) $domain) }}
{{- end }}
LANEWAY_NAME: {{ $name }}
LANEWAY_NODES: {{ join "," $nodes }}
LANEWAY_PARTITIONS: {{ .Values.partitions }}
LANEWAY_PEER_LISTEN: 0.0.0.0:7632
LANEWAY_MASTER_KEY_FILE: /etc/laneway/keys/master.key
LANEWAY_ENCRYPTION_KEY_FILE: /etc/laneway/keys/encryption.key
LANEWAY_HTTP_API_KEYS: {{ .Values.keys.apiKeys }}
{{- if .Values.tyo.enabled }}
LANEWAY_TYO_LISTEN: 0.0.0.0:17352
{{- end }}
{{- $archive := .Values.archive | default dict }}
{{- if $archive.url }}
{{- range $key := list "url" "endpoint" "region" "interval" "baseEvery" "retain" }}
{{- with get $archive $key }}
LANEWAY_ARCHIVE_{{ snakecase $key | upper }}: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}
{{- range $kind, $secret := include "laneway.archiveSecrets" . | fromYaml }}
LANEWAY_ARCHIVE_{{ upper $kind }}_FILE: /etc/laneway/archive-{{ $kind }}/{{ $secret.file }}
{{- end }}
{{- if .Values.tls.enabled }}
LANEWAY_TLS_CERT_FILE: /etc/laneway/tls/tls.crt
LANEWAY_TLS_KEY_FILE: /etc/laneway/tls/tls.key
LANEWAY_TLS_CA_FILE: /etc/laneway/tls/ca.crt
LANEWAY_TLS_PEER_NAME: {{ $name }}-{node}.{{ $domain }}
# For `laneway ctl` inside the pod.
LANEWAY_URL: https://localhost:6632
LANEWAY_CA_FILE: /etc/laneway/tls/ca.crt
{{- end }}
{{- end }}
