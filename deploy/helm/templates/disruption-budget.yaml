apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "timer-proxy.name" $ | quote }}
  labels:
    {{- include "timer-proxy.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: {{ include "timer-proxy.name" $ | quote }}
