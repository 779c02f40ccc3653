# promtool test rules deploy/monitoring/alerts.test.yml
#
# Sequences that need exact timing, at Prometheus's default intervals. tests/run.sh alerts causes the
# real fault of each alert.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a backlog that outlasts a dead broker pages only if it stays
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="broker-unreachable", severity="page", broker="m"}'
        values: 1x4 stale
      - series: 'rocketmq_timer_proxy_health_condition{instance="b", code="broker-unreachable", severity="page", broker="m"}'
        values: _ 1x3 stale
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="messages-late", severity="page", broker="m", topic="t", cause="broker-unreachable"}'
        values: 1x4 stale
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="messages-late", severity="page", broker="m", topic="t"}'
        values: _x5 1x20
    promql_expr_test:
      # How many alerts of each name have fired so far.
      - expr: &fired >-
          count by (alertname) (last_over_time(ALERTS{alertstate="firing", alertname!="TimerProxyNotScraped"}[1d]))
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="TimerProxyBrokerUnreachable"}', value: 1 }
      - expr: *fired
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="TimerProxyBrokerUnreachable"}', value: 1 }
          - { labels: '{alertname="TimerProxyMessagesLate"}', value: 1 }
    alert_rule_test:
      - alertname: TimerProxyBrokerUnreachable
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: page, code: broker-unreachable, broker: m }
            exp_annotations:
              summary: broker m is unreachable
              description: >-
                `rocketmq-timer-proxy status` shows the error. Start the broker, or make its brokerIP1
                reachable from the proxies. If it will not return, use `redirect`.
              affects: |
                a, broker m
                b, broker m
  - name: a broker that keeps returning for a moment does not hide late messages
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="broker-unreachable", severity="page", broker="m"}'
        values: 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="messages-late", severity="page", broker="m", cause="broker-unreachable"}'
        values: 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="messages-late", severity="page", broker="m"}'
        values: _ 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale
    promql_expr_test:
      - expr: *fired
        eval_time: 14m
        exp_samples:
          - { labels: '{alertname="TimerProxyUnstable"}', value: 1 }
  - name: each broker of each cluster has its own page
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="broker-unreachable", severity="page", broker="m", cluster="x"}'
        values: 1x5
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="broker-unreachable", severity="page", broker="n", cluster="x"}'
        values: 1x5
      - series: 'rocketmq_timer_proxy_health_condition{instance="b", code="broker-unreachable", severity="page", broker="m", cluster="y"}'
        values: 1x5
    promql_expr_test:
      - expr: *fired
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TimerProxyBrokerUnreachable"}', value: 3 }
  - name: a ticket at one proxy joins the page at another
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="no-name-server", severity="page"}'
        values: 1x5
      - series: 'rocketmq_timer_proxy_health_condition{instance="b", code="no-name-server", severity="ticket"}'
        values: 1x5
    promql_expr_test:
      - expr: *fired
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="TimerProxyNoNameServer"}', value: 1 }
  - name: failed sends page once the proxy calls them urgent
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="sends-rejected", severity="page"}'
        values: _x15 1 1 1 stale
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="sends-rejected", severity="info"}'
        values: 1x14 stale
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples: []
      - expr: *fired
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="TimerProxySendsRejected"}', value: 1 }
  - name: a missed scrape does not end an alert
    interval: 1m
    input_series:
      - series: 'up{job="rocketmq-timer-proxy", instance="a"}'
        values: 1 1 0 1 1
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="store-failed", severity="page", job="rocketmq-timer-proxy"}'
        values: 1 1 stale 1 1
    promql_expr_test:
      - expr: *fired
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="TimerProxyStoreFailed"}', value: 1 }
      - expr: sum(count_over_time(ALERTS{alertstate="firing"}[1d]))
        eval_time: 4m
        exp_samples: [{ labels: "{}", value: 5 }]
  - name: two proxies vanish from service discovery, and one of them held messages
    interval: 1m
    input_series:
      - series: 'up{job="rocketmq-timer-proxy", instance="full"}'
        values: 1 1 stale
      - series: 'rocketmq_timer_proxy_store_pending{job="rocketmq-timer-proxy", instance="full"}'
        values: 7 7 stale
      - series: 'up{job="rocketmq-timer-proxy", instance="evacuated"}'
        values: 1 1 stale
      - series: 'rocketmq_timer_proxy_store_pending{job="rocketmq-timer-proxy", instance="evacuated"}'
        values: 7 0 stale
    promql_expr_test:
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="TimerProxyDown"}', value: 1 }
  - name: a removed proxy is not down if its messages have an owner and a standby
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_store_pending{job="rocketmq-timer-proxy", instance="c"}'
        values: 7 7 stale
      - series: 'rocketmq_timer_proxy_journal_owned{instance="c", journal="c", broker="m"}'
        values: 1 1 stale
      - series: 'rocketmq_timer_proxy_journal_owned{instance="a", journal="c", broker="m"}'
        values: 0 0 1x20
      - series: 'rocketmq_timer_proxy_journal_standby{instance="b", journal="c", broker="m"}'
        values: 1x22
    promql_expr_test:
      - expr: max(max_over_time(rocketmq_timer_proxy:down[5m]) > bool 0) or vector(0)
        eval_time: 10m
        exp_samples:
          - { labels: '{}', value: 0 }
  - name: a removed proxy is down if its messages have no standby
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_store_pending{job="rocketmq-timer-proxy", instance="c"}'
        values: 7 7 stale
      - series: 'rocketmq_timer_proxy_journal_owned{instance="c", journal="c", broker="m"}'
        values: 1 1 stale
      - series: 'rocketmq_timer_proxy_journal_owned{instance="a", journal="c", broker="m"}'
        values: 0 0 1x20
      - series: 'rocketmq_timer_proxy_journal_standby{instance="b", journal="c", broker="m"}'
        values: 1 1 0x20
    promql_expr_test:
      - expr: max(max_over_time(rocketmq_timer_proxy:down[5m]) > bool 0) or vector(0)
        eval_time: 10m
        exp_samples:
          - { labels: '{}', value: 1 }
  - name: a single proxy needs no standby, and a retired journal needs no owner
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_journal_owned{instance="a", journal="a", broker="m"}'
        values: 0 1x20
      - series: 'rocketmq_timer_proxy_journal_standby{instance="a", journal="a", broker="m"}'
        values: 1 0x20
      - series: 'rocketmq_timer_proxy_journal_owned{instance="a", journal="retired", broker="m"}'
        values: 0x20
      - series: 'rocketmq_timer_proxy_journal_copies{instance="a", journal="retired", broker="m"}'
        values: 0x20
      - series: 'rocketmq_timer_proxy_journal_unprotected{instance="a", journal="retired", broker="m"}'
        values: 0x20
      - series: 'rocketmq_timer_proxy_journal_problems{instance="a", journal="retired", broker="m"}'
        values: 0x20
    promql_expr_test:
      - expr: *fired
        eval_time: 15m
        exp_samples: []
  - name: a broker that one proxy does not use pages only once the other has clients
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="broker-unreachable", severity="info", broker="m"}'
        values: 1x12
      - series: 'rocketmq_timer_proxy_health_condition{instance="b", code="broker-unreachable", severity="page", broker="m"}'
        values: 1x12
      - series: 'rocketmq_timer_proxy_session_opened_total{instance="b"}'
        values: 0x5 1x6
    promql_expr_test:
      - expr: *fired
        eval_time: 5m
        exp_samples: []
      - expr: *fired
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="TimerProxyBrokerUnreachable"}', value: 1 }
  - name: commits that wait for a dead proxy page after half an hour
    interval: 1m
    input_series:
      - series: 'up{instance="b", job="rocketmq-timer-proxy"}'
        values: 0x40
      - series: 'rocketmq_timer_proxy_health_condition{instance="a", code="peer-unreachable", severity="page", job="rocketmq-timer-proxy"}'
        values: 1x40
    promql_expr_test:
      - expr: *fired
        eval_time: 29m
        exp_samples:
          - { labels: '{alertname="TimerProxyDown"}', value: 1 }
      - expr: *fired
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="TimerProxyDown"}', value: 1 }
          - { labels: '{alertname="TimerProxyPeerUnreachable"}', value: 1 }
  - name: one of two targets is another program
    interval: 1m
    input_series:
      - series: 'up{instance="a", job="rocketmq-timer-proxy"}'
        values: 1x10
      - series: 'rocketmq_timer_proxy_health_ready{instance="a", job="rocketmq-timer-proxy"}'
        values: 0x10
      - series: 'up{instance="b", job="rocketmq-timer-proxy"}'
        values: 1x10
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="TimerProxyNotScraped", instance="b"}', value: 1 }
