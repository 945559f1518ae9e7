{{- if .Values.prometheusRule.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "walrelay.name" . | quote }}
  labels: {{ merge (include "walrelay.labels" . | fromYaml) .Values.prometheusRule.labels | toJson }}
spec:
  {{- $runbook := .Values.prometheusRule.runbookURL | default "docs/operate/runbook.md" }}
  {{- /* If no relay was ever scraped, OutboxNobodyLeads has no series from which to take the namespace. The expression sets it,
         because Prometheus before 3.11 does not restore the state of an alert with a templated label after a restart. */}}
  {{- $never := "absent(max_over_time(outbox_led[1d]))" }}
  {{- $rules := .Files.Get "rules.yaml" | replace $never (printf "label_replace(%s, 'namespace', '%s', '', '')" $never .Release.Namespace) }}
  {{- $spec := $rules | replace "runbook: docs/operate/runbook.md" (print "runbook: " $runbook) | fromYaml }}
  {{- range $group := $spec.groups }}
    {{- range $group.rules }}
      {{- $_ := merge .labels ($.Values.prometheusRule.alertLabels | default dict) }}
    {{- end }}
  {{- end }}
  {{- toYaml $spec | nindent 2 }}
{{- end }}
