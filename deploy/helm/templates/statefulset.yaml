{{- include "timer-proxy.validatePersistence" . }}
{{- $settings := mergeOverwrite (include "timer-proxy.settings" . | fromYaml) .Values.settings }}
{{- $secrets := include "timer-proxy.secrets" . | fromYaml }}
{{- $scheme := ternary "HTTP" "HTTPS" (eq (include "timer-proxy.mode" .Values.tls.admin) "off") }}
{{- $sameNode := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (dict "app" (include "timer-proxy.name" $))) }}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- if not .Values.persistence.enabled }}
{{- $resources = merge $resources (dict "requests" (dict "ephemeral-storage" .Values.persistence.size)) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "timer-proxy.name" $ | quote }}
  labels:
    {{- include "timer-proxy.labels" . | nindent 4 }}
  annotations:
    rocketmq-timer-proxy/persistence: {{ include "timer-proxy.persistence" . | quote }}
spec:
  serviceName: {{ include "timer-proxy.name" $ | quote }}
  replicas: {{ .Values.replicas }}
  # Otherwise a pod that cannot start keeps the others, and their messages, down too.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: {{ include "timer-proxy.name" $ | quote }}
  template:
    metadata:
      labels:
        {{- include "timer-proxy.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- omit . "app" "app.kubernetes.io/name" "app.kubernetes.io/instance" | include "timer-proxy.textMap" | indent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- include "timer-proxy.textMap" . | indent 8 }}
      {{- end }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.terminationGracePeriodSeconds 65 }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range $field, $value := pick .Values "tolerations" "priorityClassName" "serviceAccountName" "topologySpreadConstraints" }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- include "timer-proxy.textMap" . | indent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $sameNode | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $sameNode | nindent 16 }}
          {{- end }}
      containers:
        - name: timer-proxy
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion | include "timer-proxy.text") | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            {{- if (.Values.external).enabled }}
            - name: POD_INDEX
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: HOST_IP
              valueFrom:
                fieldRef: {fieldPath: status.hostIP}
            {{- end }}
            {{- range $flag, $value := $settings }}
            {{- if not (kindIs "invalid" $value) }}
            - name: ROCKETMQ_TIMER_PROXY_{{ $flag | upper | replace "-" "_" }}
              value: {{ include "timer-proxy.flagValue" (list $flag $value) | quote }}
            {{- end }}
            {{- end }}
            {{- range $name, $value := .Values.env }}
            - name: {{ quote $name }}
              value: {{ include "timer-proxy.text" $value | quote }}
            {{- end }}
          ports:
            - name: namesrv
              containerPort: 9877
            - name: admin
              containerPort: 9878
          resources: {{- toYaml $resources | nindent 12 }}
          readinessProbe:
            httpGet: {path: /ready, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /live, port: admin, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - name: timers
              mountPath: /var/lib/rocketmq-timer-proxy
            # For the files of commands such as `export` and `send --from`.
            - name: tmp
              mountPath: /tmp
            {{- range $dir, $_ := $secrets }}
            - name: {{ $dir }}
              mountPath: /etc/rocketmq-timer-proxy/{{ $dir }}
              readOnly: true
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- range $dir, $name := $secrets }}
        - name: {{ $dir }}
          secret:
            secretName: {{ quote $name }}
            defaultMode: 0440
        {{- end }}
  {{- if not .Values.persistence.enabled }}
        - name: timers
          emptyDir: {}
  {{- else }}
  volumeClaimTemplates:
    - metadata:
        name: timers
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.persistence.size }}
  {{- end }}
