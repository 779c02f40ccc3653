{{/* The flags of `serve`. They become variables, so that commands in the pod see them too. */}}
{{- define "timer-proxy.settings" -}}
namesrv: {{ required "set namesrv to the real name servers, such as rocketmq-namesrv:9876" .Values.namesrv | toJson }}
listen: 0.0.0.0:9877
advertise: $(POD_NAME).{{ include "timer-proxy.name" $ }}.$(POD_NAMESPACE).svc
peers: {{ include "timer-proxy.name" $ }}:9878
admin-token-file: /etc/rocketmq-timer-proxy/admin/tokens
lame-duck: 40s
on-store-failure: exit
{{ include "timer-proxy.journalSettings" . }}
{{ include "timer-proxy.aclSettings" .Values.acl }}
{{ include "timer-proxy.tlsSettings" .Values.tls }}
{{- if (.Values.external).enabled }}
{{ include "timer-proxy.externalSettings" . }}
{{- end }}
{{- end }}

{{/* Takes a flag and its value in YAML. */}}
{{- define "timer-proxy.flagValue" -}}
{{- $flag := first . }}
{{- $value := last . }}
{{- if kindIs "slice" $value }}
{{- join (get (dict "namesrv" ";" "delay-levels" " ") $flag | default ",") $value }}
{{- else if has $flag (list "journal-rate" "max-frame" "min-free" "near-memory" "scrub-rate") }}
{{- /* A Kubernetes quantity, such as 256Mi, lacks the B. */}}
{{- regexReplaceAll `^([0-9]+([KMGT]i?)?)$` (include "timer-proxy.mode" $value) "${1}B" }}
{{- else if has $flag (list "accept-async-replication" "accept-readable-secrets" "adopt-store" "journal" "route-to-peer" "trust-clock" "wait-for-peers") }}
{{- $value }}
{{- else }}
{{- include "timer-proxy.mode" $value }}
{{- end }}
{{- end }}

{{- define "timer-proxy.journalSettings" -}}
{{- if .Values.journal.enabled }}
{{- $prefix := ternary (printf "%s-" .Release.Namespace) "" .Values.journal.namespaced }}
{{- $names := list }}
{{- range until (int .Values.replicas) }}
{{- $names = append $names (printf "%s%s-%d" $prefix (include "timer-proxy.name" $) .) }}
{{- end }}
{{- if gt (len (last $names)) 64 }}
{{- fail (printf "the journal name %s has over 64 characters; use a shorter release name" (last $names)) }}
{{- end }}
journal: true
name: {{ $prefix }}$(POD_NAME)
standby-for: {{ join "," $names }}
wait-for-peers: true
{{- else if not .Values.persistence.enabled }}
{{- fail "a new pod would lose its messages; enable journal or persistence" }}
{{- else }}
journal: false
{{- end }}
{{- end }}

{{- define "timer-proxy.aclSettings" -}}
{{- if .rulesSecret }}
acl: file
acl-dir: /etc/rocketmq-timer-proxy/acl
{{- end }}
{{- if or .accessKey .accountSecret }}
{{- $_ := required "acl.accessKey needs acl.accountSecret" .accountSecret }}
access-key: {{ required "acl.accountSecret needs acl.accessKey" .accessKey | include "timer-proxy.text" | quote }}
secret-key-file: /etc/rocketmq-timer-proxy/account/secretKey
{{- end }}
{{- end }}

{{- define "timer-proxy.tlsSettings" -}}
{{- $clients := include "timer-proxy.mode" .clients }}
{{- $admin := include "timer-proxy.mode" .admin }}
{{- $upstream := include "timer-proxy.mode" .upstream }}
{{- if or (ne $clients "off") (ne $admin "off") }}
{{- $_ := required "tls.clients and tls.admin need tls.existingSecret" .existingSecret }}
tls: {{ $clients | quote }}
admin-tls: {{ $admin | quote }}
tls-cert: /etc/rocketmq-timer-proxy/tls/tls.crt
tls-key: /etc/rocketmq-timer-proxy/tls/tls.key
{{- end }}
{{- if eq $admin (ternary "off" "required" .peers) }}
{{- fail (printf "with tls.admin=%s and tls.peers=%t, the proxies cannot reach each other" $admin .peers) }}
{{- else if .peers }}
admin-ca: /etc/rocketmq-timer-proxy/tls/ca.crt
{{- end }}
{{- if ne $upstream "off" }}
upstream-tls: {{ $upstream | quote }}
{{- end }}
{{- if eq $upstream "on" }}
{{- $_ := required "tls.upstream=on needs tls.upstreamSecret" .upstreamSecret }}
upstream-tls-ca: /etc/rocketmq-timer-proxy/upstream/ca.crt
{{- end }}
{{- end }}
