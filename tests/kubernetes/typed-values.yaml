# Values as a person types them, without quotes.
enabled: true
namesrv: [127.0.0.1:1, 127.0.0.1:2]
image: {tag: 20270102}
serviceAccountName: default
podLabels: {team: shop, cost-center: 1000000}
podAnnotations: {prometheus.io/scrape: true, prometheus.io/port: 9878}
nodeSelector: {ssd: true}
env: {RUST_BACKTRACE: 1}
tls: {clients: off, admin: off, upstream: off}
settings:
  broker-ports: 20000-20099
  broker-map: [broker-a:0=21002]
  delay-levels: [1s, 5s, 1h]
  max-delay: 730d
  flush: sync
  bad-delay: relay
  ordered-topics: [Orders, Pay*]
  failover-after: off
  expire-after: [Codes=5m, Prices=1h]
  retry-delays: off
  max-pending: 5000000
  park-after: 15m
  storm-batches: on
  lame-duck: 0s
  grace: 10s
  near-memory: 256Mi
  min-free: 0
  history: 3d
  scrub-rate: 0
  on-store-failure: serve
  adopt-store: no
  route-to-peer: false
  max-frame: 16MiB
  tls: off
  upstream-tls: off
  admin-tls: off
  acl: none
  mode: hold
  hold-topics: [Orders, Pay*]
  skip-topics:
  journal: on
  wait-for-peers: off
  accept-async-replication: on
  journal-wait: 2s
  journal-lease: 3s
  journal-rate: 8388608
  journal-max-disk: 85
