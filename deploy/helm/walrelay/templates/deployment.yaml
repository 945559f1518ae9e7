{{- $secrets := include "walrelay.secrets" . | fromJson -}}
{{- $several := or .Values.pipelines .Values.env.OUTBOX_TABLES (gt (int .Values.shards) 1) -}}
apiVersion: apps/v1
kind: Deployment
{{ include "walrelay.metadata" . }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{ include "walrelay.labels" . }}
  strategy:
    # A standby reports ready, so a rollout always leaves a pod that can take over.
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  template:
    metadata:
      labels: {{ include "walrelay.podLabels" (dict "values" .Values "name" (include "walrelay.name" .)) }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "walrelay.pod" (dict "values" .Values "secrets" $secrets) | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      topologySpreadConstraints:
        {{- $selector := dict "matchLabels" (include "walrelay.labels" . | fromYaml) }}
        {{- range .Values.topologySpreadConstraints }}
        - {{ set (deepCopy .) "labelSelector" (.labelSelector | default $selector) | toJson }}
        {{- else }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ include "walrelay.labels" . }}
        {{- end }}
      {{- if .Values.sidecars }}
      initContainers:
        {{- include "walrelay.sidecars" . | trim | nindent 8 }}
      {{- end }}
      containers:
        - name: walrelay
          {{- include "walrelay.container" . | nindent 10 }}
          env:
            {{- include "walrelay.containerEnv" (dict "root" . "secrets" $secrets) | trim | nindent 12 }}
          ports:
            - {name: http, containerPort: 8080}
          # During a PostgreSQL or Kafka outage the relay is healthy but not ready, and recovers
          # without a restart. Liveness therefore uses /healthz.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /readyz{{ if and $several (not .Values.requireAllPipelines) }}/replica{{ end }}, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
