{{- if .Values.monitoring.dashboard }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "timer-proxy.name" $ }}-dashboard
  labels:
    {{- include "timer-proxy.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  rocketmq-timer-proxy.json: {{ .Files.Get "files/grafana.json" | toJson }}
{{- end }}
