{{/*
Whether the memory request is the default limit. That is safe only for a cluster that has had it from its start, so the secret with
the generated keys records it. A cluster with keys of its own may have any amount of stored state, and `helm template` cannot tell.
*/}}
{{- define "laneway.limitsMemory" -}}
{{- if not .Values.keys.existingSecret }}
{{- $keys := lookup "v1" "Secret" .Release.Namespace (printf "%s-keys" (include "laneway.name" .)) }}
{{- if or (and .Release.IsInstall (not $keys)) (dig "metadata" "annotations" "laneway/limits-memory" "" $keys) }}true{{ end }}
{{- end }}
{{- end }}

{{/* The nodes' resources, as JSON. Only an explicit limit may shrink them. */}}
{{- define "laneway.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- $request := ($resources.requests).memory }}
{{- $hasSize := or ($resources.limits).memory (hasKey .Values.env "LANEWAY_MEMORY_BYTES_MAX") }}
{{- if and $request (not $hasSize) (include "laneway.limitsMemory" .) }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "laneway.name" .) }}
{{- $installed := dig "resources" "limits" "memory" "" (first .spec.template.spec.containers) }}
{{- if or (not $installed) (lt (include "laneway.bytes" $request | int64) (include "laneway.bytes" $installed | int64)) }}
{{- fail (printf "the nodes' memory would shrink from %v to %v, which may not hold their stored state: set resources.limits.memory to the size that you want" ($installed | default "no limit") $request) }}
{{- end }}
{{- end }}
{{- $_ := set $resources "limits" (set ($resources.limits | default dict) "memory" $request) }}
{{- end }}
{{- toJson $resources }}
{{- end }}

{{/* A Kubernetes quantity in bytes. */}}
{{- define "laneway.bytes" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $unit := regexFind "[A-Za-z]*$" (toString .) }}
{{- mulf (trimSuffix $unit (toString .)) (get $units $unit) | int64 }}
{{- end }}
