{{/* Merges one field of the pipelines into the top-level one, adding their prefixes. Returns JSON. */}}
{{- define "walrelay.flatten" -}}
{{- $all := deepCopy (get .values .field | default dict) -}}
{{- range $name, $pipeline := .values.pipelines -}}
  {{- range $variable, $value := get $pipeline $.field | default dict -}}
    {{- $_ := set $all (print (include "walrelay.prefix" $name) $variable) $value -}}
  {{- end -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}

{{- define "walrelay.prefix" -}}
PIPELINE_{{ . | upper | replace "-" "_" }}_
{{- end -}}

{{- define "walrelay.secrets" -}}
{{- include "walrelay.flatten" (dict "values" .Values "field" "secrets") -}}
{{- end -}}

{{- define "walrelay.memoryMiB" -}}
{{- $relays := 0 -}}
{{- range .Values.pipelines -}}
  {{- $relays = add $relays (.shards | default $.Values.shards) -}}
{{- end -}}
{{- .Values.memoryMiB | default (add 48 (mul 16 ($relays | default .Values.shards))) | int -}}
{{- end -}}

{{/* All variables except secrets, as a JSON object of strings. */}}
{{- define "walrelay.env" -}}
{{- $env := dict "LOG_FORMAT" "json" "RELAY_MEMORY_LIMIT" (print (include "walrelay.memoryMiB" .) "MiB") -}}
{{- range $variable, $value := include "walrelay.flatten" (dict "values" .Values "field" "env") | fromJson -}}
  {{- range $managed, $fix := dict "RELAY_PIPELINES" "set pipelines" "RELAY_SHARDS" "set shards" "RELAY_MEMORY_LIMIT" "set memoryMiB" "HTTP_ADDR" "use port 8080" -}}
    {{- if hasSuffix $managed $variable -}}
      {{- fail (printf "env: the chart manages %s: remove it and %s" $variable $fix) -}}
    {{- end -}}
  {{- end -}}
  {{- /* toString would print 1000000 as 1e+06. */ -}}
  {{- $_ := set $env $variable (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- if gt (int .Values.shards) 1 -}}
  {{- $_ := set $env "RELAY_SHARDS" (toJson .Values.shards) -}}
{{- end -}}
{{- with .Values.pipelines -}}
  {{- $_ := set $env "RELAY_PIPELINES" (keys . | sortAlpha | join ",") -}}
{{- end -}}
{{- range $name, $pipeline := .Values.pipelines -}}
  {{- with $pipeline.shards -}}
    {{- $_ := set $env (print (include "walrelay.prefix" $name) "RELAY_SHARDS") (toJson .) -}}
  {{- end -}}
{{- end -}}
{{- toJson $env -}}
{{- end -}}
