{{- if .Values.podDisruptionBudget.enabled -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "walrelay.metadata" . }}
spec:
  maxUnavailable: 1
  # Allow a node drain during a Kafka outage, when no relay is ready.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "walrelay.labels" . }}
{{- end }}
