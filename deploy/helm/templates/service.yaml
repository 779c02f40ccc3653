apiVersion: v1
kind: Service
metadata:
  name: {{ include "timer-proxy.name" $ | quote }}
  labels:
    {{- include "timer-proxy.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A pod serves routes and responds to its peers while it recovers its messages.
  publishNotReadyAddresses: true
  selector:
    app: {{ include "timer-proxy.name" $ | quote }}
  ports:
    - name: namesrv
      port: 9877
    - name: admin
      port: 9878
