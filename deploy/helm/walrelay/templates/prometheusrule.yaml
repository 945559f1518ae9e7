{{- if .Values.prometheusRule.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ merge (include "walrelay.labels" . | fromYaml) .Values.prometheusRule.labels | toJson }}
spec:
  {{- $runbook := .Values.prometheusRule.runbookURL | default "docs/runbook.md" }}
  {{- .Files.Get "rules.yaml" | replace "runbook: docs/runbook.md" (print "runbook: " $runbook) | nindent 2 }}
{{- end }}
