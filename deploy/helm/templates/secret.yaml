{{- if not .Values.tokens.existingSecret }}
{{- $name := include "timer-proxy.tokenSecret" . }}
{{- $generated := printf "operators full %s\n" (randAlphaNum 32) | b64enc }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    {{- include "timer-proxy.labels" . | nindent 4 }}
data:
  {{- /* An upgrade keeps the tokens. */}}
  tokens: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "tokens" $generated }}
{{- end }}
