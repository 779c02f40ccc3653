# A producer with the proxy beside it, for 1 to 10 replicas. See docs/guide/kubernetes.md.
#
# The proxies are peers, so a cancel or a named send in one pod covers the messages of all pods.
# Each such request asks every pod, so its cost grows with the replicas. Prefer the chart in
# deploy/helm above ten replicas, for a Deployment, or if several applications share names or cancels.
#
# To scale down, lower replicas, but not to 0. The pods orders-0 and orders-1 stand by for all others,
# and deliver the messages of the removed pods. So each of the two needs room for all messages.
#
# In your copy, set the images and ROCKETMQ_TIMER_PROXY_NAMESRV. If you rename `orders`, do so
# everywhere, also in the variables. A native sidecar needs Kubernetes 1.29. Create the token first:
#   kubectl create secret generic orders-timer-proxy-tokens --from-literal="tokens=operators full $(openssl rand -hex 16)"
# Commands run in a pod: kubectl exec orders-0 -c timer-proxy -- rocketmq-timer-proxy status
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  clusterIP: None
  selector:
    app: orders
---
apiVersion: v1
kind: Service
metadata:
  name: orders-timer-proxy
spec:
  clusterIP: None
  # A proxy responds to its peers while its pod is not ready.
  publishNotReadyAddresses: true
  selector:
    app: orders
  ports:
    - name: admin
      port: 9878
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orders
spec:
  serviceName: orders
  replicas: 1
  # Otherwise a pod that cannot start keeps the others, and their messages, down too.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: orders
  template:
    metadata:
      labels:
        app: orders
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        - name: timer-proxy
          image: rocketmq-timer-proxy
          restartPolicy: Always
          # Nobody is left to be sent elsewhere when it stops: no --lame-duck.
          args: [serve]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: ROCKETMQ_TIMER_PROXY_NAMESRV
              value: rocketmq-namesrv:9876
            - name: ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE
              value: /etc/rocketmq-timer-proxy/tokens
            # It must be unique in the RocketMQ cluster, and has at most 64 characters.
            - name: ROCKETMQ_TIMER_PROXY_NAME
              value: $(POD_NAMESPACE)-$(POD_NAME)
            # A StatefulSet removes these two pods last.
            - name: ROCKETMQ_TIMER_PROXY_STANDBYS
              value: $(POD_NAMESPACE)-orders-0,$(POD_NAMESPACE)-orders-1
            - name: ROCKETMQ_TIMER_PROXY_PEERS
              value: orders-timer-proxy:9878
            - name: ROCKETMQ_TIMER_PROXY_ON_STORE_FAILURE
              value: exit
          ports:
            - name: admin
              containerPort: 9878
          resources:
            requests:
              # Without these, the pod is evicted first. See docs/guide/capacity.md.
              cpu: 100m
              memory: 256Mi
          # The producer starts once the proxy has its messages, and the other pods know it.
          startupProbe:
            httpGet: {path: /ready, port: admin}
            failureThreshold: 1800
            periodSeconds: 1
            timeoutSeconds: 3
          livenessProbe:
            httpGet: {path: /live, port: admin}
            timeoutSeconds: 5
            failureThreshold: 6
          securityContext:
            runAsUser: 65532
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - name: timers
              mountPath: /var/lib/rocketmq-timer-proxy
            - name: tmp
              mountPath: /tmp
            - name: tokens
              mountPath: /etc/rocketmq-timer-proxy
              readOnly: true
      containers:
        - name: orders
          image: your-producer
          env:
            # As the Java client reads it.
            - name: NAMESRV_ADDR
              value: 127.0.0.1:9877
          securityContext:
            runAsUser: 65532
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
      volumes:
        - name: tmp
          emptyDir: {}
        - name: tokens
          secret:
            secretName: orders-timer-proxy-tokens
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: timers
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
