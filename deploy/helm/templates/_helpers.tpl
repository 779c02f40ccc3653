{{- define "timer-proxy.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* Helm reads every number of a values file as a float, and would print 5000000 as 5e+06. */}}
{{- define "timer-proxy.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* YAML reads an unquoted on or off as a boolean. */}}
{{- define "timer-proxy.mode" -}}
{{ if kindIs "bool" . }}{{ ternary "on" "off" . }}{{ else }}{{ include "timer-proxy.text" . }}{{ end }}
{{- end }}

{{- define "timer-proxy.textMap" -}}
{{- range $key, $value := . }}
{{ quote $key }}: {{ include "timer-proxy.text" $value | quote }}
{{- end }}
{{- end }}

{{/* Kubernetes would refuse the change without a remedy. */}}
{{- define "timer-proxy.validatePersistence" -}}
{{- $name := include "timer-proxy.name" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "rocketmq-timer-proxy/persistence" "" }}
{{- if and $installed (ne $installed (include "timer-proxy.persistence" .)) }}
{{- fail (printf "persistence cannot change in a StatefulSet. Run 'kubectl delete statefulset %s --cascade=orphan', which keeps the pods, and upgrade again. Existing claims keep their class and size; enlarge them with 'kubectl edit pvc'" $name) }}
{{- end }}
{{- end }}

{{- define "timer-proxy.persistence" -}}
{{ with .Values.persistence }}{{ ternary (trim (cat .size .storageClass)) "none" .enabled }}{{ end }}
{{- end }}

{{- define "timer-proxy.labels" -}}
app: {{ include "timer-proxy.name" $ | quote }}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "timer-proxy.tokenSecret" -}}
{{ .Values.tokens.existingSecret | default (printf "%s-tokens" (include "timer-proxy.name" $)) }}
{{- end }}

{{/* The Secrets, by their directory under /etc/rocketmq-timer-proxy. */}}
{{- define "timer-proxy.secrets" -}}
admin: {{ include "timer-proxy.tokenSecret" . | quote }}
{{- range $dir, $name := dict "acl" .Values.acl.rulesSecret "account" .Values.acl.accountSecret "tls" .Values.tls.existingSecret "upstream" .Values.tls.upstreamSecret }}
{{- if $name }}
{{ $dir }}: {{ $name | quote }}
{{- end }}
{{- end }}
{{- end }}
