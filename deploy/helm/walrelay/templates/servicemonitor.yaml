{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "walrelay.name" . | quote }}
  labels: {{ merge (include "walrelay.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  selector:
    matchLabels: {{ include "walrelay.labels" . }}
  endpoints:
    - port: http
      interval: {{ .Values.serviceMonitor.interval }}
      # The alerts group by job, which must differ between releases with the same name.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ .Release.Namespace }}/{{ include "walrelay.name" . }}}
{{- end }}
