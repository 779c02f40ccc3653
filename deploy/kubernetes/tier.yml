# Two proxies for many producers. Images need the name of your registry before theirs.
# Clients list both, and no real name server:
#   timer-proxy-0.timer-proxy.NAMESPACE.svc:9877;timer-proxy-1.timer-proxy.NAMESPACE.svc:9877
# The Go client accepts a host name only with a prefix: http://timer-proxy-0.timer-proxy.NAMESPACE.svc:9877
# A disk that fails ends its proxy, so that clients go to the other one.
# Who may see held messages and change them. Commands run in the pod: kubectl exec timer-proxy-0 -- rocketmq-timer-proxy status
apiVersion: v1
kind: Secret
metadata:
  name: timer-proxy-tokens
stringData:
  # 16 characters at least. Put another one here.
  tokens: operators full change-me-to-something-long
---
apiVersion: v1
kind: Service
metadata:
  name: timer-proxy
spec:
  clusterIP: None
  # Clients find a pod by its name while it is getting ready, too: it serves routes at once.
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
          args: [serve, --lame-duck, 40s, --on-store-failure, exit]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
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
              memory: 512Mi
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
  volumeClaimTemplates:
    - metadata:
        name: timers
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 100Gi
