# A producer with the proxy beside it. Images need the name of your registry before theirs.
#
# As a sidecar of its pod (an init container with restartPolicy Always, Kubernetes 1.29) the
# proxy starts before the producer and stops after it. The volume outlives the pod: what was accepted is in it, and the next
# pod of this name delivers it.
# Commands run in the pod: kubectl exec orders-0 -c timer-proxy -- rocketmq-timer-proxy status
# Create the token first:
#   kubectl create secret generic timer-proxy-tokens --from-literal="tokens=operators full $(openssl rand -hex 16)"
apiVersion: v1
kind: Service
metadata:
  name: orders
spec:
  clusterIP: None
  selector:
    app: orders
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orders
spec:
  serviceName: orders
  replicas: 1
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
            - name: ROCKETMQ_TIMER_PROXY_NAMESRV
              value: rocketmq-namesrv:9876
            - name: ROCKETMQ_TIMER_PROXY_ADMIN_TOKEN_FILE
              value: /etc/rocketmq-timer-proxy/tokens
          ports:
            - name: admin
              containerPort: 9878
          resources:
            requests:
              # Without these, the pod is evicted first. See docs/guide/capacity.md.
              cpu: 100m
              memory: 256Mi
          startupProbe:
            httpGet: {path: /live, port: admin}
            failureThreshold: 60
            periodSeconds: 1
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
            secretName: timer-proxy-tokens
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: timers
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
