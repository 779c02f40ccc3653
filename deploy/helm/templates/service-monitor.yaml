{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "timer-proxy.name" $ | quote }}
  labels:
    {{- include "timer-proxy.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  # The alerts select this job name.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "timer-proxy.labels" . | nindent 6 }}
  endpoints:
    - port: admin
      interval: 15s
      {{- with .Values.monitoring.tokenSecret }}
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      {{- end }}
      {{- if .Values.tls.peers }}
      scheme: https
      tlsConfig:
        serverName: {{ include "timer-proxy.name" $ | quote }}
        ca:
          secret: {name: {{ quote .Values.tls.existingSecret }}, key: ca.crt}
      {{- end }}
      relabelings:
        # A pod's address changes, which would look like a proxy that is down.
        - sourceLabels: [__meta_kubernetes_pod_name, __meta_kubernetes_namespace]
          separator: "."
          targetLabel: instance
        - targetLabel: cluster
          replacement: {{ .Release.Namespace }}/{{ include "timer-proxy.name" $ }}
{{- end }}
