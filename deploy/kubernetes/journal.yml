# Two proxies without persistent volumes, as an alternative to tier.yml. They journal their messages
# to the brokers and stand by for each other; see docs/guide/high-availability.md. The brokers must
# replicate (SYNC_MASTER or DLedger). Prefix the image with the name of your registry.
# Clients list both proxies, and no real name server:
#   timer-proxy-0.timer-proxy.NAMESPACE.svc:9877;timer-proxy-1.timer-proxy.NAMESPACE.svc:9877
# The Go client accepts a host name only with a prefix: http://timer-proxy-0.timer-proxy.NAMESPACE.svc:9877
# Run commands in a pod: kubectl exec timer-proxy-0 -- rocketmq-timer-proxy journal
# A rolling update stops at a pod that cannot recover its journal.
# Roll it back, and do not delete the other pod: it has the messages.
# A new pod is also not ready while the other one does not respond, or has saved files without a copy.
# Never retire the journal of a pod that you keep: its messages would be lost with the pod.
apiVersion: v1
kind: Secret
metadata:
  name: timer-proxy-tokens
stringData:
  # Admin API token, at least 16 characters. Replace it.
  tokens: operators full change-me-to-something-long
---
apiVersion: v1
kind: Service
metadata:
  name: timer-proxy
spec:
  clusterIP: None
  # A pod serves routes and responds to its peers while it recovers its messages.
  publishNotReadyAddresses: true
  selector:
    app: timer-proxy
  ports:
    - name: namesrv
      port: 9877
    - name: admin
      port: 9878
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: timer-proxy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: timer-proxy
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: timer-proxy
spec:
  serviceName: timer-proxy
  # When you change this, change ROCKETMQ_TIMER_PROXY_STANDBY_FOR too. The remaining pods adopt the
  # journal of a removed one. Once `journal` shows no messages in it, run `journal --retire NAME`
  # in each pod that owns one of its queues.
  replicas: 2
  # Otherwise a pod that cannot start keeps the others, and their messages, down too.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: timer-proxy
  template:
    metadata:
      labels:
        app: timer-proxy
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 65532
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: timer-proxy
      containers:
        - name: timer-proxy
          image: rocketmq-timer-proxy
          args: [serve, --journal, --wait-for-peers, --lame-duck, 40s, --on-store-failure, exit]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: ROCKETMQ_TIMER_PROXY_NAME
              # Must be unique among all proxies of the RocketMQ cluster, across namespaces too.
              value: $(POD_NAME)
            - name: ROCKETMQ_TIMER_PROXY_STANDBY_FOR
              value: timer-proxy-0,timer-proxy-1
            - name: ROCKETMQ_TIMER_PROXY_NAMESRV
              value: rocketmq-namesrv:9876
            - name: ROCKETMQ_TIMER_PROXY_LISTEN
              value: 0.0.0.0:9877
            - name: ROCKETMQ_TIMER_PROXY_ADVERTISE
              # Resolves in every namespace.
              value: $(POD_NAME).timer-proxy.$(POD_NAMESPACE).svc
            - name: ROCKETMQ_TIMER_PROXY_PEERS
              value: timer-proxy:9878
            - name: ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE
              value: /etc/rocketmq-timer-proxy/tokens
          ports:
            - name: namesrv
              containerPort: 9877
            - name: admin
              containerPort: 9878
          resources:
            requests:
              # Without these, the pod is evicted first. See docs/guide/capacity.md.
              cpu: 500m
              memory: 1Gi
              # For the messages of both proxies; see docs/guide/capacity.md.
              ephemeral-storage: 20Gi
          readinessProbe:
            httpGet: {path: /ready, port: admin}
          livenessProbe:
            httpGet: {path: /live, port: admin}
          securityContext:
            runAsUser: 65532
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - name: timers
              mountPath: /var/lib/rocketmq-timer-proxy
            - name: tokens
              mountPath: /etc/rocketmq-timer-proxy
              readOnly: true
      volumes:
        - name: tokens
          secret:
            secretName: timer-proxy-tokens
        # A new pod starts empty, and recovers the messages of its name from the journal.
        - name: timers
          emptyDir: {}
