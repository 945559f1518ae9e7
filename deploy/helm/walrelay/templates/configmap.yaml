apiVersion: v1
kind: ConfigMap
{{ include "walrelay.metadata" . }}
data:
  {{- range $variable, $value := include "walrelay.env" . | fromJson }}
  {{ $variable }}: {{ toJson $value }}
  {{- end }}
