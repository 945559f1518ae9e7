{{- define "walrelay.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end -}}

{{- define "walrelay.labels" -}}
{app.kubernetes.io/name: {{ include "walrelay.name" . | quote }}}
{{- end -}}

{{- define "walrelay.metadata" -}}
metadata:
  name: {{ include "walrelay.name" . | quote }}
  labels: {{ include "walrelay.labels" . }}
{{- end -}}

{{/* Takes values and name. */}}
{{- define "walrelay.podLabels" -}}
{{- $labels := .values.podLabels | default dict -}}
{{- if hasKey $labels "app.kubernetes.io/name" -}}
  {{- fail "podLabels: the chart selects its pods by app.kubernetes.io/name: remove it and set fullnameOverride" -}}
{{- end -}}
{app.kubernetes.io/name: {{ quote .name }}
{{- range $label, $value := $labels }}{{ if kindIs "string" $value }}, {{ toJson $label }}: {{ toJson $value }}{{ end }}{{ end }}}
{{- end -}}

{{/*
Takes values. The defaults are here, because helm upgrade --reuse-values ignores a new chart's values.yaml.
"" removes a field as null does, because Helm does not always pass a null on to the templates.
*/}}
{{- define "walrelay.podSecurityContext" -}}
{{- $context := dict "runAsNonRoot" true "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532 "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- range $field, $value := .podSecurityContext -}}
  {{- if has $value (list nil "") -}}
    {{- $_ := unset $context $field -}}
  {{- else -}}
    {{- $_ := set $context $field $value -}}
  {{- end -}}
{{- end -}}
{{- toYaml $context -}}
{{- end -}}

{{/* Pod fields common to the relay and the migration. Takes values and secrets. */}}
{{- define "walrelay.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- range $field, $value := pick .values "serviceAccountName" "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
{{- with $value }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
securityContext:
  {{- include "walrelay.podSecurityContext" .values | nindent 2 }}
volumes:
  - name: secrets
    projected:
      defaultMode: 0440 # readable through fsGroup
      sources:
        {{- range $variable, $secret := .secrets }}
        - secret:
            name: {{ quote $secret.name }}
            items: [{key: {{ quote $secret.key }}, path: {{ $variable }}}]
        {{- end }}
  - {name: tmp, emptyDir: {}}
  {{- with .values.caBundle }}
  - {name: ca, configMap: {name: {{ quote . }}}}
  {{- end }}
{{- end -}}

{{/* Container fields common to the relay and the migration. */}}
{{- define "walrelay.container" -}}
{{- $memory := include "walrelay.memoryMiB" . -}}
image: {{ required "image is required: build one from the Dockerfile" .Values.image | quote }}
resources:
  requests: {cpu: {{ quote .Values.cpuRequest }}, memory: {{ $memory }}Mi}
  limits: {memory: {{ max (div (mul $memory 3) 2) (add $memory 64) }}Mi}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: secrets, mountPath: /run/secrets/walrelay, readOnly: true}
  - {name: tmp, mountPath: /tmp} # lets "walrelay audit" sort in one pass
  {{- if .Values.caBundle }}
  - {name: ca, mountPath: /etc/walrelay/ca, readOnly: true}
  {{- end }}
{{- end -}}

{{/* Entries of initContainers. restartPolicy makes them sidecars, which do not keep a Job from finishing. */}}
{{- define "walrelay.sidecars" -}}
{{- $restricted := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
{{- range .Values.sidecars }}
- {{ mergeOverwrite (dict "securityContext" (deepCopy $restricted)) . (dict "restartPolicy" "Always") | toJson }}
{{- end }}
{{- end -}}

{{/*
Entries of a container's env. Takes root and secrets. The values are part of the pod, because a
ConfigMap would pass the settings of a bad rollout to the old pods when they restart.
*/}}
{{- define "walrelay.containerEnv" -}}
{{- $env := include "walrelay.env" .root | fromJson -}}
{{- $direct := include "walrelay.directSecrets" (dict "pipelines" .root.Values.pipelines "env" $env "secrets" .secrets) | fromJson -}}
{{- range $variable, $_ := .secrets -}}
  {{- $file := print (trimSuffix "_FILE" $variable) "_FILE" -}}
  {{- $env = omit $env $variable $file -}}
  {{- if not (hasKey $direct $variable) -}}
    {{- $_ := set $env $file (print "/run/secrets/walrelay/" $variable) -}}
  {{- end -}}
{{- end -}}
{{- /* "$$" keeps Kubernetes from expanding $(NAME). */ -}}
{{- range $variable, $value := $env }}
- {name: {{ $variable }}, value: {{ $value | replace "$" "$$" | toJson }}}
{{- end }}
{{- range $variable, $secret := $direct }}
- {name: {{ $variable }}, valueFrom: {secretKeyRef: {{ toJson $secret }}}}
{{- end }}
{{- end -}}
