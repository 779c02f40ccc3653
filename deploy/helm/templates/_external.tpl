{{/* The number of ports that a pod's range spans. Takes the values of `external`. */}}
{{- define "timer-proxy.portSpan" -}}
{{ ternary 1000 100 (gt (int .brokerPorts) 76) }}
{{- end }}

{{/* The node port of a pod's name server. Takes the values of `external` and the pod's index. */}}
{{- define "timer-proxy.nameServerNodePort" -}}
{{- $span := int (include "timer-proxy.portSpan" (first .)) -}}
{{ add (first .).firstNodePort (mul (last .) $span) (ternary 79 579 (eq $span 100)) }}
{{- end }}

{{- define "timer-proxy.externalSettings" -}}
{{- include "timer-proxy.validateExternal" . }}
{{- with .Values.external }}
{{- $last := sub .brokerPorts 1 }}
{{- $span := int (include "timer-proxy.portSpan" .) }}
{{- $first := ternary 20100 20500 (eq $span 100) }}
broker-ports: {{ $first }}-{{ add $first $last }}
external-local-ports: 20000-{{ add 20000 $last }}
external-listen: 0.0.0.0:9879
external-advertise: {{ .host | default "$(HOST_IP)" | quote }}
{{- if eq .type "NodePort" }}
{{- /* All pods have one template, so the index becomes a digit of the port. */}}
{{- $prefix := printf "%d$(POD_INDEX)" (div .firstNodePort (mul $span 10)) }}
{{- $format := ternary "%s%02d" "%s%03d" (eq $span 100) }}
external-broker-ports: {{ printf $format $prefix 0 }}-{{ printf $format $prefix $last }}
{{- end }}
{{- with .proxyProtocolFrom }}
proxy-protocol-from: {{ join "," . | quote }}
{{- end }}
{{- end }}
{{- end }}

{{- define "timer-proxy.validateExternal" -}}
{{- $external := .Values.external }}
{{- range list "broker-ports" "broker-map" "external-listen" "external-advertise" "external-broker-ports" "external-local-ports" }}
{{- if hasKey $.Values.settings . }}
{{- fail (printf "settings.%s would not match the Services of external.enabled; remove it" .) }}
{{- end }}
{{- end }}
{{- $literal := regexReplaceAll `\$\((POD_NAME|POD_INDEX|HOST_IP)\)` $external.host "" }}
{{- if regexMatch `[$/]|^[^:]*:[^:]*$` $literal }}
{{- fail "external.host must be a host without a port; its only variables are $(POD_NAME), $(POD_INDEX) and $(HOST_IP)" }}
{{- end }}
{{- if eq $external.type "LoadBalancer" }}
{{- if or (not $external.host) (contains "$(HOST_IP)" $external.host) }}
{{- fail "external.type=LoadBalancer needs external.host, the name of a pod's balancer, such as $(POD_NAME).mq.example.com" }}
{{- else if and (gt (int .Values.replicas) 1) (eq $literal $external.host) }}
{{- fail "each pod has its own balancer, so external.host must contain $(POD_NAME) or $(POD_INDEX)" }}
{{- else if not (or $external.sourceRanges .Values.acl.rulesSecret (hasKey .Values.settings "tls-client-ca")) }}
{{- fail "a balancer may be public, and would let anyone use and administer the brokers; set external.sourceRanges, or acl.rulesSecret if the brokers have ACL" }}
{{- end }}
{{- else if gt (int .Values.replicas) 10 }}
{{- fail "external.type=NodePort allows at most 10 replicas; use LoadBalancer" }}
{{- else if and (gt (int $external.brokerPorts) 76) (gt (int .Values.replicas) 3) }}
{{- fail "with over 76 external.brokerPorts, external.type=NodePort allows at most 3 replicas; use LoadBalancer" }}
{{- else if and (gt (int $external.brokerPorts) 76) (mod $external.firstNodePort 10000) }}
{{- fail "with over 76 external.brokerPorts, external.firstNodePort must be a multiple of 10000" }}
{{- else if $external.sourceRanges }}
{{- fail "external.sourceRanges does not restrict node ports; use a firewall, or external.type=LoadBalancer" }}
{{- end }}
{{- $needsIndex := or (eq $external.type "NodePort") (contains "$(POD_INDEX)" $external.host) }}
{{- if and $needsIndex (semverCompare "<1.28.0-0" .Capabilities.KubeVersion.Version) }}
{{- fail "external.type=NodePort and $(POD_INDEX) need Kubernetes 1.28; use LoadBalancer with $(POD_NAME)" }}
{{- end }}
{{- end }}

{{/* Replaces a pod's variables. Takes the text, the release name and the pod's index. */}}
{{- define "timer-proxy.forPod" -}}
{{ index . 0 | replace "$(POD_NAME)" (printf "%s-%d" (index . 1) (index . 2)) | replace "$(POD_INDEX)" (toString (index . 2)) }}
{{- end }}
