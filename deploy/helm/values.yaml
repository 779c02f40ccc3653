# The real name servers, separated by semicolons, or the URL of an address server. Required.
namesrv: ""

replicas: 2

# The name of the StatefulSet and its Service. The default is the release name, so set it in a subchart.
# Do not change this after the installation.
fullnameOverride: ""

image:
  # deploy/package.sh --image builds it. Prefix it with your registry.
  repository: rocketmq-timer-proxy
  # The default is the chart's appVersion. Give each build its own tag, because nodes cache images.
  # Quote a tag such as 1.10, which YAML reads as 1.1.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

journal:
  # The proxies copy their messages to the brokers, and stand by for each other.
  enabled: true
  # A journal is named NAMESPACE-POD, or just POD. Do not change this after the installation.
  namespaced: true

persistence:
  # Without a volume claim, each new pod recovers its messages from the journal.
  enabled: true
  size: 20Gi
  # The default is the cluster's default class.
  storageClass: ""

tokens:
  # A Secret with the token file under the key "tokens". By default, the chart generates one.
  existingSecret: ""

acl:
  # A Secret with the brokers' plain_acl.yml.
  rulesSecret: ""
  # The proxy's own account, and a Secret with its secret key under the key "secretKey".
  accessKey: ""
  accountSecret: ""

tls:
  # A Secret with tls.crt and tls.key.
  existingSecret: ""
  # "off", "permissive" or "required".
  clients: "off"
  admin: "off"
  # Whether requests to peers use HTTPS. That needs ca.crt in the Secret.
  peers: false
  # For brokers and name servers: "off", "unverified", or "on" with a Secret that has ca.crt.
  upstream: "off"
  upstreamSecret: ""

# For clients outside the cluster. Each pod gets its own Service.
external:
  enabled: false
  # NodePort, which needs Kubernetes 1.28, or LoadBalancer.
  type: NodePort
  # Where those clients reach a pod. It may contain $(POD_NAME), $(POD_INDEX) and $(HOST_IP).
  # For NodePort, the default is $(HOST_IP), the address of the pod's node.
  # For LoadBalancer, give each pod a DNS name, such as $(POD_NAME).mq.example.com.
  host: ""
  # Each master and slave needs two. A multiple of four, up to 500.
  brokerPorts: 16
  # A multiple of 1000. With 30000, pod N has the name server port 30N79, and broker ports from 30N00.
  # With over 76 brokerPorts, a multiple of 10000. Pod N then has 3N579, and broker ports from 3N000.
  firstNodePort: 30000
  # Of each Service. $(POD_NAME) and $(POD_INDEX) are replaced.
  annotations: {}
  # The networks that a LoadBalancer admits. Required without ACL or client certificates; 0.0.0.0/0 is everyone.
  sourceRanges: []
  # The addresses or networks of balancers that send the PROXY protocol. They must not include any pod.
  proxyProtocolFrom: []
  # "Local" keeps the source address, and is the default with proxyProtocolFrom. Otherwise it is "Cluster".
  externalTrafficPolicy: ""

# Further flags of `serve`, without their dashes, such as `max-delay: 730d`. They take precedence.
# A flag with several entries can be a list, such as `expire-after: [Codes=5m, Prices=1h]`.
settings: {}
# Other variables, such as RUST_LOG or TZ.
env: {}

monitoring:
  # These two need the Prometheus Operator.
  serviceMonitor: false
  prometheusRule: false
  # If the token file has a team: a Secret whose key "token" has a read token for the ServiceMonitor.
  tokenSecret: ""
  # The labels by which your Prometheus selects them.
  labels: {}
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: false

resources:
  requests:
    cpu: 500m
    memory: 1Gi

# More than the settings lame-duck (40 s) and grace (10 s) together.
# The chart adds 65 s, for which a pod may wait until clients can resolve a restarted peer.
terminationGracePeriodSeconds: 60

# With "required", no two proxies share a node. "preferred" also runs on a single node.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
serviceAccountName: ""
topologySpreadConstraints: []

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
