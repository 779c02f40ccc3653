# Prometheus alerts for rocketmq-timer-proxy. What to do about each stands in docs/OPERATING.md, "Alerts".
groups:
  - name: rocketmq-timer-proxy
    rules:
      - alert: TimerProxyDown
        expr: up{job="rocketmq-timer-proxy"} == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not answer: its clients cannot send, its messages wait"
      - alert: TimerProxyMessagesLate
        expr: >-
          max by (instance, topic) (rocketmq_timer_proxy_topic_oldest_overdue_seconds) > 60
          unless on (instance, topic) rocketmq_timer_proxy_topic_paused == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.topic }}: messages are {{ $value | humanizeDuration }} late"
      - alert: TimerProxyMessagesParked
        expr: sum by (instance) (rocketmq_timer_proxy_dispatch_parked) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} messages are refused by their brokers and tried once an hour"
      - alert: TimerProxyStoreFailed
        expr: rocketmq_timer_proxy_store_poisoned == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: the disk has failed, delayed messages are refused until a restart"
      - alert: TimerProxyDiskLow
        expr: rocketmq_timer_proxy_store_free_bytes < 5e9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize1024 }}B are free; below --min-free delayed messages are refused"
      - alert: TimerProxyCommitsOpen
        expr: rocketmq_timer_proxy_transactions_open_commits > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: transaction commits have not completed ({{ $value }}); fix the cause in the log, and avoid a restart"
      - alert: TimerProxyHandoffInDoubt
        expr: rocketmq_timer_proxy_handoff_in_doubt > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: an interrupted evacuation holds back messages ({{ $value }}); restart its target, or see the handoff command"
      - alert: TimerProxyKeyIndexFailed
        expr: rocketmq_timer_proxy_store_keys_ready == 0 and rocketmq_timer_proxy_store_keys_failed_total > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: the key index has failed; lookups, cancels and delayed transactions are rejected"
      - alert: TimerProxyDamage
        expr: increase(rocketmq_timer_proxy_store_damaged_total[1h]) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: held messages on disk are not as they were written"
      - alert: TimerProxyCertificateOld
        expr: (rocketmq_timer_proxy_tls_expires_at > 0) - time() < 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: a certificate expires in {{ $value | humanizeDuration }}; whoever checks it connects no more then"
      - alert: TimerProxyNoNameServer
        expr: increase(rocketmq_timer_proxy_namesrv_last_known_total[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: no name server answers, or none knows a broker; clients get the routes last known"
