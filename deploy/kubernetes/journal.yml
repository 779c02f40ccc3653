# Two proxies with a journal, and no volume claims. Their pod names must be unique in the RocketMQ cluster.
# deploy/render-manifests.sh generates this file from deploy/helm. See docs/guide/kubernetes.md.
# In your copy, set the image and ROCKETMQ_TIMER_PROXY_NAMESRV. Create the token first:
#   kubectl create secret generic timer-proxy-tokens --from-literal="tokens=operators full $(openssl rand -hex 16)"
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "timer-proxy"
  labels:
    app: "timer-proxy"
    app.kubernetes.io/name: rocketmq-timer-proxy
    app.kubernetes.io/instance: "timer-proxy"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: "timer-proxy"
---
apiVersion: v1
kind: Service
metadata:
  name: "timer-proxy"
  labels:
    app: "timer-proxy"
    app.kubernetes.io/name: rocketmq-timer-proxy
    app.kubernetes.io/instance: "timer-proxy"
spec:
  clusterIP: None
  # A pod serves routes and responds to its peers while it recovers its messages.
  publishNotReadyAddresses: true
  selector:
    app: "timer-proxy"
  ports:
    - name: namesrv
      port: 9877
    - name: admin
      port: 9878
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "timer-proxy"
  labels:
    app: "timer-proxy"
    app.kubernetes.io/name: rocketmq-timer-proxy
    app.kubernetes.io/instance: "timer-proxy"
  annotations:
    rocketmq-timer-proxy/persistence: "none"
spec:
  serviceName: "timer-proxy"
  replicas: 2
  # Otherwise a pod that cannot start keeps the others, and their messages, down too.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: "timer-proxy"
  template:
    metadata:
      labels:
        app: "timer-proxy"
        app.kubernetes.io/name: rocketmq-timer-proxy
        app.kubernetes.io/instance: "timer-proxy"
    spec:
      terminationGracePeriodSeconds: 125
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                labelSelector:
                  matchLabels:
                    app: timer-proxy
                topologyKey: kubernetes.io/hostname
      containers:
        - name: timer-proxy
          image: "rocketmq-timer-proxy:0.7.0"
          imagePullPolicy: IfNotPresent
          args: [serve]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE
              value: "/etc/rocketmq-timer-proxy/admin/tokens"
            - name: ROCKETMQ_TIMER_PROXY_ADVERTISE
              value: "$(POD_NAME).timer-proxy.$(POD_NAMESPACE).svc"
            - name: ROCKETMQ_TIMER_PROXY_JOURNAL
              value: "true"
            - name: ROCKETMQ_TIMER_PROXY_LAME_DUCK
              value: "40s"
            - name: ROCKETMQ_TIMER_PROXY_LISTEN
              value: "0.0.0.0:9877"
            - name: ROCKETMQ_TIMER_PROXY_NAME
              value: "$(POD_NAME)"
            - name: ROCKETMQ_TIMER_PROXY_NAMESRV
              value: "rocketmq-namesrv:9876"
            - name: ROCKETMQ_TIMER_PROXY_ON_STORE_FAILURE
              value: "exit"
            - name: ROCKETMQ_TIMER_PROXY_PEERS
              value: "timer-proxy:9878"
            - name: ROCKETMQ_TIMER_PROXY_STANDBY_FOR
              value: "timer-proxy-0,timer-proxy-1"
            - name: ROCKETMQ_TIMER_PROXY_WAIT_FOR_PEERS
              value: "true"
          ports:
            - name: namesrv
              containerPort: 9877
            - name: admin
              containerPort: 9878
          resources:
            requests:
              cpu: 500m
              ephemeral-storage: 20Gi
              memory: 1Gi
          readinessProbe:
            httpGet: {path: /ready, port: admin, scheme: HTTP}
            periodSeconds: 5
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /live, port: admin, scheme: HTTP}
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
            - name: admin
              mountPath: /etc/rocketmq-timer-proxy/admin
              readOnly: true
      volumes:
        - name: tmp
          emptyDir: {}
        - name: admin
          secret:
            secretName: "timer-proxy-tokens"
            defaultMode: 0440
        - name: timers
          emptyDir: {}
