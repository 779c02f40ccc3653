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
            exp_annotations: { summary: "orders: messages are 3m 0s late" }
  - name: a disk fails and a proxy is gone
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
            exp_annotations: { summary: "a: the disk has failed, delayed messages are refused until a restart" }
      - alertname: TimerProxyDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, instance: b, job: rocketmq-timer-proxy }
            exp_annotations: { summary: "b does not answer: its clients cannot send, its messages wait" }
  - name: a certificate gets old, and another proxy has none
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
              summary: "a: a certificate expires in 13d 23h 0m 0s; whoever checks it connects no more then"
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
              summary: "a: transaction commits have not completed (3); fix the cause in the log, and avoid a restart"
      - alertname: TimerProxyKeyIndexFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a: the key index has failed; lookups, cancels and delayed transactions are rejected"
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
              summary: "a: an interrupted evacuation holds back messages (9); restart its target, or see the handoff command"
