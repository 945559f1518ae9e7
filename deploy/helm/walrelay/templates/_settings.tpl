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

{{/*
The secrets that a container gets as variables, as JSON. Takes pipelines, env and secrets. They have no _FILE form,
except for the Kafka password: a file would be reread after a rotation, but its user would not.
*/}}
{{- define "walrelay.directSecrets" -}}
{{- $libpq := list "PGHOST" "PGPORT" "PGDATABASE" "PGUSER" "PGPASSWORD" -}}
{{- $names := $libpq -}}
{{- range $pipeline := .pipelines | default dict | keys | sortAlpha | concat (list "") -}}
  {{- $prefix := and $pipeline (include "walrelay.prefix" $pipeline) -}}
  {{- range $libpq -}}
    {{- if and $pipeline (hasKey $.secrets (print $prefix .)) -}}
      {{- fail (printf "secrets: pipeline %s cannot have its own %s, which applies to all pipelines: give it a DATABASE_URL" $pipeline .) -}}
    {{- end -}}
  {{- end -}}

  {{- $user := print $prefix "KAFKA_SASL_USERNAME" -}}
  {{- $password := print $prefix "KAFKA_SASL_PASSWORD" -}}
  {{- $names = concat $names (list (print $prefix "KAFKA_BROKERS") $user) -}}
  {{- $inheritsUser := and (hasKey $.secrets "KAFKA_SASL_USERNAME") (not (hasKey $.env $user)) -}}
  {{- if or (hasKey $.secrets $user) $inheritsUser -}}
    {{- $names = append $names (hasKey $.secrets $password | ternary $password "KAFKA_SASL_PASSWORD") -}}
  {{- end -}}
{{- end -}}
{{- $direct := dict -}}
{{- range $variable, $secret := .secrets -}}
  {{- if has $variable $names -}}
    {{- $_ := set $direct $variable $secret -}}
  {{- end -}}
{{- end -}}
{{- toJson $direct -}}
{{- end -}}

{{/*
The variables of one pipeline that decide how it serves OUTBOX_TABLES, as JSON. It is empty for a
pipeline with a single table. Takes values and name, which is empty if there are no pipelines.
*/}}
{{- define "walrelay.tenantSettings" -}}
{{- $env := include "walrelay.flatten" (dict "values" .values "field" "env") | fromJson -}}
{{- $prefix := and .name (include "walrelay.prefix" .name) -}}
{{- $own := dict -}}
{{- range list "OUTBOX_TABLES" "REPLICATION_SLOT_BUDGET" "RELAY_POOL_WORKERS" "RELAY_MODE" "RELAY_DELIVERY" "RELAY_AFTER_PUBLISH" -}}
  {{- $variable := hasKey $env (print $prefix .) | ternary (print $prefix .) . -}}
  {{- $_ := set $own . (get $env $variable | toString | trim | lower) -}}
{{- end -}}
{{- $single := or (not $own.OUTBOX_TABLES) (get $env (print $prefix "OUTBOX_TABLE")) -}}
{{- toJson (empty $single | ternary $own dict) -}}
{{- end -}}

{{/* "true" if any pipeline has OUTBOX_TABLES. */}}
{{- define "walrelay.hasTenants" -}}
{{- $any := false -}}
{{- range .Values.pipelines | default dict | keys | default (list "") -}}
  {{- $any = or $any (include "walrelay.tenantSettings" (dict "values" $.Values "name" .) | fromJson) -}}
{{- end -}}
{{- if $any }}true{{ end -}}
{{- end -}}

{{/* Follows the relay's default for RELAY_MEMORY_LIMIT, or its minimum for tenants that are not pooled. */}}
{{- define "walrelay.memoryMiB" -}}
{{- $total := 48 -}}
{{- $tenants := .Values.tenants | default 100 | int -}}{{/* unset after helm upgrade --reuse-values */ -}}
{{- range $name, $pipeline := .Values.pipelines | default (dict "" dict) -}}
  {{- $s := include "walrelay.tenantSettings" (dict "values" $.Values "name" $name) | fromJson -}}
  {{- if not $s -}}
    {{- $total = add $total (mul 16 ($pipeline.shards | default $.Values.shards)) -}}
  {{- else if or (eq $s.RELAY_MODE "wal") (eq $s.RELAY_DELIVERY "exactly-once") (eq $s.RELAY_AFTER_PUBLISH "keep") -}}
    {{- $total = add $total (mul 8 $tenants) -}}
  {{- else -}}
    {{- $streamed := eq $s.RELAY_MODE "polling" | ternary 0 ($s.REPLICATION_SLOT_BUDGET | default "4" | atoi) -}}
    {{- $workers := $s.RELAY_POOL_WORKERS | default "4" | atoi -}}
    {{- $total = add $total (mul 16 (min $tenants (add $streamed $workers))) (div (add $tenants 7) 8) -}}
  {{- end -}}
{{- end -}}
{{- .Values.memoryMiB | default $total | int -}}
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
