{{- if (.Values.external).enabled }}
{{- $external := .Values.external }}
{{- $hasNodePorts := eq $external.type "NodePort" }}
{{- range $index := until (int .Values.replicas) }}
{{- $firstNodePort := add $external.firstNodePort (mul $index (include "timer-proxy.portSpan" $external)) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "timer-proxy.name" $ }}-{{ $index }}-external
  labels:
    {{- include "timer-proxy.labels" $ | nindent 4 }}
  {{- with $external.annotations }}
  annotations: {{ include "timer-proxy.forPod" (list (include "timer-proxy.textMap" . | fromYaml | toJson) (include "timer-proxy.name" $) $index) }}
  {{- end }}
spec:
  type: {{ $external.type }}
  {{- /* Values that have been reused since 0.4.0 lack the key, and may list the addresses of nodes. */}}
  {{- if hasKey $external "externalTrafficPolicy" }}
  externalTrafficPolicy: {{ $external.externalTrafficPolicy | default (empty $external.proxyProtocolFrom | ternary "Cluster" "Local") }}
  {{- end }}
  # A pod serves routes while it recovers its messages, and sends while it stops.
  publishNotReadyAddresses: true
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ include "timer-proxy.name" $ }}-{{ $index }}
  ports:
    - name: external
      port: 9879
      {{- if $hasNodePorts }}
      nodePort: {{ include "timer-proxy.nameServerNodePort" (list $external $index) }}
      {{- end }}
    {{- range until (int $external.brokerPorts) }}
    - name: broker-{{ . }}
      port: {{ add 20000 . }}
      {{- if $hasNodePorts }}
      nodePort: {{ add $firstNodePort . }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
