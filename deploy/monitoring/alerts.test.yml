# promtool test rules deploy/monitoring/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a broker is stopped, and a topic is paused
    interval: 30s
    input_series:
      - series: 'rocketmq_timer_proxy_topic_oldest_overdue_seconds{instance="a", topic="orders"}'
        values: "0 0 30 60 90 120 150 180"
      - series: 'rocketmq_timer_proxy_topic_oldest_overdue_seconds{instance="a", topic="paused"}'
        values: "999x8"
      - series: 'rocketmq_timer_proxy_topic_paused{instance="a", topic="orders"}'
        values: "0x8"
      - series: 'rocketmq_timer_proxy_topic_paused{instance="a", topic="paused"}'
        values: "1x8"
    alert_rule_test:
      - { alertname: TimerProxyMessagesLate, eval_time: 1m30s, exp_alerts: [] }
      - alertname: TimerProxyMessagesLate
        eval_time: 3m30s
        exp_alerts:
          - exp_labels: { severity: page, instance: a, topic: orders }
            exp_annotations:
              summary: "orders: messages are 3m 0s late"
              description: >-
                Usually a broker is down or slow; `rocketmq-timer-proxy status` shows the cause.
                Restore the broker, or use `redirect` to deliver to another one. See
                docs/guide/troubleshooting.md.
  - name: a disk fails and a proxy is down
    interval: 30s
    input_series:
      - series: 'rocketmq_timer_proxy_store_poisoned{instance="a"}'
        values: "0 1 1 1"
      - series: 'up{job="rocketmq-timer-proxy", instance="b"}'
        values: "1 0 0 0 0"
    alert_rule_test:
      - alertname: TimerProxyStoreFailed
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a: a disk write or sync failed; new delayed messages are rejected"
              description: >-
                Repair or replace the disk, then restart the proxy. See
                docs/guide/troubleshooting.md.
      - alertname: TimerProxyDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, instance: b, job: rocketmq-timer-proxy }
            exp_annotations:
              summary: "b is down: its clients cannot send through it, and its messages are not delivered"
              description: >-
                Restart the proxy on the same data directory. See docs/guide/troubleshooting.md.
  - name: two proxies vanish from service discovery, and one of them held messages
    interval: 30s
    input_series:
      - series: 'up{job="rocketmq-timer-proxy", instance="full"}'
        values: "1 1 stale"
      - series: 'rocketmq_timer_proxy_store_pending{job="rocketmq-timer-proxy", instance="full"}'
        values: "7 7 stale"
      - series: 'up{job="rocketmq-timer-proxy", instance="evacuated"}'
        values: "1 1 stale"
      - series: 'rocketmq_timer_proxy_store_pending{job="rocketmq-timer-proxy", instance="evacuated"}'
        values: "7 0 stale"
      - series: 'up{job="rocketmq-timer-proxy", instance="healthy"}'
        values: "1x130"
      - series: 'rocketmq_timer_proxy_store_pending{job="rocketmq-timer-proxy", instance="healthy"}'
        values: "7x130"
    alert_rule_test:
      - alertname: TimerProxyDown
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: page, instance: full, job: rocketmq-timer-proxy }
            exp_annotations:
              summary: "full is down: its clients cannot send through it, and its messages are not delivered"
              description: >-
                Restart the proxy on the same data directory. See docs/guide/troubleshooting.md.
  - name: a certificate is about to expire, and another proxy has none
    interval: 1h
    input_series:
      - series: 'rocketmq_timer_proxy_tls_expires_at{instance="a"}'
        values: "1213200x10"
      - series: 'rocketmq_timer_proxy_tls_expires_at{instance="b"}'
        values: "0x10"
    alert_rule_test:
      - { alertname: TimerProxyCertificateOld, eval_time: 1h, exp_alerts: [] }
      - alertname: TimerProxyCertificateOld
        eval_time: 2h
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "a: a TLS certificate expires in 13d 23h 0m 0s"
              description: >-
                Connections that verify it will then fail. Renew the certificate in --tls-cert or
                --upstream-tls-cert; it is reloaded without a restart. See
                docs/guide/troubleshooting.md.
  - name: commits stay open until the key index is rebuilt
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_transactions_open_commits{instance="a"}'
        values: "3x6 0x3"
      - series: 'rocketmq_timer_proxy_store_keys_ready{instance="a"}'
        values: "0x6 1x3"
      - series: 'rocketmq_timer_proxy_store_keys_failed_total{instance="a"}'
        values: "1x10"
    alert_rule_test:
      - { alertname: TimerProxyCommitsOpen, eval_time: 1m, exp_alerts: [] }
      - alertname: TimerProxyCommitsOpen
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a: transaction commits have not completed (3)"
              description: >-
                Fix the cause given in the log; the commits are retried automatically. Avoid a
                restart, which discards the retries. See docs/guide/troubleshooting.md.
      - alertname: TimerProxyKeyIndexFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a: the key index has failed; lookups, cancels and delayed transactions are rejected"
              description: >-
                Fix the cause given in the log, usually disk space or the permissions of keys/. The
                index is rebuilt automatically, and delivery is not affected. See
                docs/guide/troubleshooting.md.
      - { alertname: TimerProxyKeyIndexFailed, eval_time: 8m, exp_alerts: [] }
  - interval: 1m
    input_series:
      - { series: 'rocketmq_timer_proxy_handoff_in_doubt{instance="a"}', values: "9 9 9 0" }
    alert_rule_test:
      - { alertname: TimerProxyHandoffInDoubt, eval_time: 3m, exp_alerts: [] }
      - alertname: TimerProxyHandoffInDoubt
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a: messages are in doubt after an interrupted evacuation (9)"
              description: >-
                This proxy does not deliver them until the handoff is resolved. Restart the target
                proxy, or use `rocketmq-timer-proxy handoff` if it is permanently lost. See
                docs/guide/troubleshooting.md.
