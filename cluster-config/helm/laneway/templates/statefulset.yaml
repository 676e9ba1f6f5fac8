{{- $name := include "laneway.name" . }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
{{- include "laneway.checkStorageSize" . }}
{{- include "laneway.checkStandby" . }}
{{- $archiveSecrets := include "laneway.archiveSecrets" . | fromYaml }}
{{- $pause := ternary .Values.preStopSeconds 5 (hasKey .Values "preStopSeconds") | int }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "laneway.labels" . | nindent 4 }}
  annotations:
    # As it was written: Kubernetes may respell the size in the claim template.
    laneway/storage-size: {{ .Values.storage.size | quote }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ if .Values.standby }}1{{ else }}{{ .Values.nodes }}{{ end }}
  # Pod N is node N.
  ordinals:
    start: 1
  # No node is ready until the others run.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "laneway.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ include "laneway.podLabels" (list . (include "laneway.labels" . | fromYaml)) }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- with include "laneway.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      # The broker does not call Kubernetes. EKS mounts a token of its own for a role.
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      terminationGracePeriodSeconds: {{ add 30 $pause }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      securityContext: {{ include "laneway.podSecurityContext" . }}
      {{- if .Values.onePerHost }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "laneway.selector" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "laneway.selector" . | nindent 14 }}
      containers:
        - name: laneway
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if .Values.maintenance }}
          command: [sleep, infinity]
          {{- else }}
          args: [{{ if .Values.standby }}standby{{ else }}serve{{ end }}, --log-format, json]
          # Replaying a large log can take minutes.
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            periodSeconds: 5
            failureThreshold: 360
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
          # Not /readyz, which fails on every node when one partition is down.
          readinessProbe:
            httpGet: { path: /readyz/node, port: http, scheme: {{ $scheme }} }
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 2
          {{- if $pause }}
          # Kubernetes stops a pod while new connections still reach it.
          lifecycle:
            preStop:
              exec:
                command: [sleep, {{ quote $pause }}]
          {{- end }}
          {{- end }}
          env:
            - name: LANEWAY_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            {{- if and .Values.zoneLabel (not (hasKey .Values.env "LANEWAY_ZONE")) }}
            - name: LANEWAY_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ .Values.zoneLabel }}']
            {{- end }}
            {{- range $key, $value := mergeOverwrite (include "laneway.env" . | fromYaml) .Values.env }}
            - name: {{ $key }}
              {{- /* toJson keeps a large number out of exponent notation. */}}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
            {{- end }}
          envFrom: {{ toJson .Values.envFrom }}
          ports:
            - { name: http, containerPort: 6632 }
            - { name: peer, containerPort: 7632 }
            {{- if .Values.tyo.enabled }}
            - { name: tyo, containerPort: 17352 }
            {{- end }}
          resources: {{ include "laneway.resources" . }}
          securityContext: {{ include "laneway.securityContext" . }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/laneway }
            - { name: keys, mountPath: /etc/laneway/keys, readOnly: true }
            {{- if .Values.tls.enabled }}
            - { name: tls, mountPath: /etc/laneway/tls, readOnly: true }
            {{- end }}
            {{- range $kind, $_ := $archiveSecrets }}
            - { name: archive-{{ $kind }}, mountPath: /etc/laneway/archive-{{ $kind }}, readOnly: true }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: keys
          secret:
            secretName: {{ .Values.keys.existingSecret | default (printf "%s-keys" $name) }}
            defaultMode: 0440
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ .Values.tls.existingSecret | default (printf "%s-tls" $name) }}
            defaultMode: 0440
        {{- end }}
        {{- range $kind, $secret := $archiveSecrets }}
        - name: archive-{{ $kind }}
          secret:
            secretName: {{ $secret.name | quote }}
            defaultMode: 0440
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
