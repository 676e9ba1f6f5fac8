{{- /* The values of an older release, kept by --reuse-values, have no `outbox`. */}}
{{- if (.Values.outbox).enabled }}
{{- $name := include "laneway.name" . }}
{{- $env := dict "LANEWAY_OUTBOX_LISTEN" "0.0.0.0:6640" }}
{{- $_ := set $env "LANEWAY_URL" (printf "%s://%s.%s.svc.%s:6632" (ternary "https" "http" .Values.tls.enabled) $name .Release.Namespace .Values.clusterDomain) }}
{{- if .Values.tls.enabled }}
{{- $_ = set $env "LANEWAY_CA_FILE" "/etc/laneway/tls/ca.crt" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-outbox
  labels: {{- include "laneway.labels" . | nindent 4 }}
spec:
  replicas: {{ ternary 0 (dig "replicas" 1 .Values.outbox) .Values.maintenance }}
  # Another name than the nodes', so that their services and disruption budget do not select a relay.
  selector:
    matchLabels:
      app.kubernetes.io/name: laneway-outbox
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  template:
    metadata:
      labels: {{ include "laneway.podLabels" (list . (dict "app.kubernetes.io/name" "laneway-outbox" "app.kubernetes.io/instance" .Release.Name)) }}
      annotations: {{ toJson .Values.outbox.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      # It finishes its batch, which takes at most 60 s.
      terminationGracePeriodSeconds: 70
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      securityContext: {{ include "laneway.podSecurityContext" . }}
      containers:
        - name: relay
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [outbox, relay, --log-format, json]
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            timeoutSeconds: 5
          env:
            {{- range $key, $value := mergeOverwrite $env (.Values.outbox.env | default dict) }}
            - { name: {{ $key }}, value: {{ quote $value }} }
            {{- end }}
          envFrom:
            - secretRef:
                name: {{ required "outbox.existingSecret must name a secret with LANEWAY_OUTBOX_DATABASE" .Values.outbox.existingSecret | quote }}
          ports:
            - { name: metrics, containerPort: 6640 }
          resources: {{ toJson .Values.outbox.resources }}
          securityContext: {{ include "laneway.securityContext" . }}
          volumeMounts:
            {{- if .Values.tls.enabled }}
            - { name: tls, mountPath: /etc/laneway/tls, readOnly: true }
            {{- end }}
            {{- range .Values.outbox.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ .Values.tls.existingSecret | default (printf "%s-tls" $name) }}
            # Not the nodes' private key.
            items: [{ key: ca.crt, path: ca.crt }]
        {{- end }}
        {{- range .Values.outbox.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
