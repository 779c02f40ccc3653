{{- define "timer-proxy.labels" -}}
app: {{ .Release.Name | quote }}
app.kubernetes.io/name: {{ .Chart.Name }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "timer-proxy.tokenSecret" -}}
{{ .Values.tokens.existingSecret | default (printf "%s-tokens" .Release.Name) }}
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
