{{- if .Values.prometheusRule.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ merge (include "walrelay.labels" . | fromYaml) .Values.prometheusRule.labels | toJson }}
spec:
  {{- .Files.Get "rules.yaml" | nindent 2 }}
{{- end }}
