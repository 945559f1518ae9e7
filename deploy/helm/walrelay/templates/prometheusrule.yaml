{{- if .Values.prometheusRule.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote .Release.Name }}
  labels: {{ merge (include "walrelay.labels" . | fromYaml) .Values.prometheusRule.labels | toJson }}
spec:
  {{- $runbook := .Values.prometheusRule.runbookURL | default "docs/operate/runbook.md" }}
  {{- $spec := .Files.Get "rules.yaml" | replace "runbook: docs/operate/runbook.md" (print "runbook: " $runbook) | fromYaml }}
  {{- /* If no relay was ever scraped, OutboxNobodyLeads has no series from which to take the namespace. */}}
  {{- $namespace := dict "namespace" (printf "{{ or $labels.namespace %q }}" .Release.Namespace) }}
  {{- range $group := $spec.groups }}
    {{- range $group.rules }}
      {{- $_ := merge .labels ($.Values.prometheusRule.alertLabels | default dict) $namespace }}
    {{- end }}
  {{- end }}
  {{- toYaml $spec | nindent 2 }}
{{- end }}
