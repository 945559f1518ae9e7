{{- if .Values.migration.enabled }}
{{- $name := print (include "walrelay.name" .) "-migrate" -}}
{{- $secrets := mergeOverwrite (include "walrelay.secrets" . | fromJson) (.Values.migration.secrets | default dict) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ quote $name }}
  labels: {{ include "walrelay.labels" . }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    {{- /* A Job can succeed although tenants failed, so keep its log, which names them. */}}
    helm.sh/hook-delete-policy: before-hook-creation{{ if not (include "walrelay.hasTenants" .) }},hook-succeeded{{ end }}
spec:
  {{- if include "walrelay.hasTenants" . }}
  ttlSecondsAfterFinished: 86400
  {{- end }}
  backoffLimit: 2
  template:
    metadata:
      # Not the relay's label, which the Service and the PodDisruptionBudget select.
      labels: {{ include "walrelay.podLabels" (dict "values" .Values "name" $name) }}
    spec:
      {{- include "walrelay.pod" (dict "values" .Values "secrets" $secrets) | nindent 6 }}
      restartPolicy: Never
      {{- $pipelines := .Values.pipelines | default dict | keys | sortAlpha | default (list "") }}
      {{- if or .Values.sidecars (rest $pipelines) }}
      initContainers:
        {{- include "walrelay.sidecars" . | trim | nindent 8 }}
      {{- end }}
      {{- range $i, $pipeline := $pipelines }}
      {{- /* Init containers run in turn, so the pod requests the memory of only one. */}}
      {{- if eq $pipeline (last $pipelines) }}
      containers:
      {{- end }}
        - name: migrate-{{ $i }}
          {{- include "walrelay.container" $ | nindent 10 }}
          {{- $partial := and (include "walrelay.tenantSettings" (dict "values" $.Values "name" $pipeline) | fromJson) "--allow-partial" }}
          args: {{ concat (list "migrate" "up" (and $pipeline (print "--pipeline=" $pipeline)) $partial) $.Values.migration.args | compact | toJson }}
          env:
            {{- include "walrelay.containerEnv" (dict "root" $ "secrets" $secrets) | trim | nindent 12 }}
      {{- end }}
{{- end }}
