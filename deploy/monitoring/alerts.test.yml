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
                Restart the proxy on the same data directory. With --journal, a standby delivers its
                messages meanwhile, and a lost directory can be replaced with an empty one. See
                docs/guide/troubleshooting.md.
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
                Restart the proxy on the same data directory. With --journal, a standby delivers its
                messages meanwhile, and a lost directory can be replaced with an empty one. See
                docs/guide/troubleshooting.md.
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
  - name: a commit is set aside until its file is deleted
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_transactions_set_aside{instance="a"}'
        values: "0 1 0"
    alert_rule_test:
      - alertname: TimerProxyCommitsSetAside
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a: committed messages were set aside (1)"
              description: >-
                They may have been cancelled. Restore the others from undecided-commits/ with
                `send --from`, then delete the files. See docs/guide/troubleshooting.md.
      - { alertname: TimerProxyCommitsSetAside, eval_time: 2m, exp_alerts: [] }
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
                Fix the cause given in the log; the commits are retried automatically, also after
                a restart on the same data directory. See docs/guide/troubleshooting.md.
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
  - name: a standby takes over, and has no standby itself until the former owner returns
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_journal_owned{instance="a", journal="a", broker="m"}'
        values: "1 1 stale _x12 1x5"
      - series: 'rocketmq_timer_proxy_journal_standby{instance="a", journal="a", broker="m"}'
        values: "0 0 stale _x12 0x5"
      - series: 'rocketmq_timer_proxy_journal_owned{instance="b", journal="a", broker="m"}'
        values: "0 0 0 1x11 0x5"
      - series: 'rocketmq_timer_proxy_journal_standby{instance="b", journal="a", broker="m"}'
        values: "1 1 1 0x11 1x5"
      - series: 'rocketmq_timer_proxy_journal_copies{instance="b", journal="a", broker="m"}'
        values: "7 7 7 0x11 7x5"
      - series: 'rocketmq_timer_proxy_journal_unprotected{instance="b", journal="a", broker="m"}'
        values: "0x20"
      - series: 'rocketmq_timer_proxy_journal_problems{instance="b", journal="a", broker="m"}'
        values: "0x20"
    alert_rule_test:
      - { alertname: TimerProxyJournalNoOwner, eval_time: 2m30s, exp_alerts: [] }
      - { alertname: TimerProxyJournalNoOwner, eval_time: 4m, exp_alerts: [] }
      - { alertname: TimerProxyJournalNoStandby, eval_time: 12m, exp_alerts: [] }
      - alertname: TimerProxyJournalNoStandby
        eval_time: 14m
        exp_alerts:
          - exp_labels: { severity: ticket, journal: a, broker: m }
            exp_annotations:
              summary: "journal a on m has no healthy standby"
              description: >-
                If its owner fails, its messages are late until that proxy runs again. Start the
                standby, or fix the problem that `rocketmq-timer-proxy journal` shows for it. See
                docs/guide/troubleshooting.md.
      - { alertname: TimerProxyJournalNoStandby, eval_time: 16m, exp_alerts: [] }
  - name: a single proxy needs no standby, and a retired journal needs no owner
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_journal_owned{instance="a", journal="a", broker="m"}'
        values: "0 1x20"
      - series: 'rocketmq_timer_proxy_journal_standby{instance="a", journal="a", broker="m"}'
        values: "1 0x20"
      - series: 'rocketmq_timer_proxy_journal_owned{instance="b", journal="retired", broker="m"}'
        values: "0x20"
      - series: 'rocketmq_timer_proxy_journal_standby{instance="b", journal="retired", broker="m"}'
        values: "1x20"
      - series: 'rocketmq_timer_proxy_journal_copies{instance="b", journal="retired", broker="m"}'
        values: "0x20"
      - series: 'rocketmq_timer_proxy_journal_unprotected{instance="b", journal="retired", broker="m"}'
        values: "0x20"
      - series: 'rocketmq_timer_proxy_journal_problems{instance="b", journal="retired", broker="m"}'
        values: "0x20"
    alert_rule_test:
      - { alertname: TimerProxyJournalNoStandby, eval_time: 15m, exp_alerts: [] }
      - { alertname: TimerProxyJournalNoOwner, eval_time: 15m, exp_alerts: [] }
  - name: the owner is gone, and unreadable entries block the takeover
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_journal_owned{instance="b", journal="a", broker="m"}'
        values: "0x10"
      - series: 'rocketmq_timer_proxy_journal_copies{instance="b", journal="a", broker="m"}'
        values: "7x10"
      - series: 'rocketmq_timer_proxy_journal_unprotected{instance="b", journal="a", broker="m"}'
        values: "0x10"
      - series: 'rocketmq_timer_proxy_journal_problems{instance="b", journal="a", broker="m"}'
        values: "1x10"
      - series: 'rocketmq_timer_proxy_journal_invalid_entries_total{instance="b", journal="a", broker="m"}'
        values: "0 0 3x70"
    alert_rule_test:
      - alertname: TimerProxyJournalNoOwner
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: page, journal: a, broker: m }
            exp_annotations:
              summary: "journal a on m has no owner, so its messages are not delivered"
              description: >-
                Usually the broker is down, or a takeover is blocked; `rocketmq-timer-proxy journal`
                shows the cause. If the broker is lost for good, use `redirect --force`. See
                docs/guide/troubleshooting.md.
      - { alertname: TimerProxyJournalProblems, eval_time: 4m, exp_alerts: [] }
      - alertname: TimerProxyJournalProblems
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: b, journal: a, broker: m }
            exp_annotations:
              summary: "b: journal a on m has problems (1)"
              description: >-
                `rocketmq-timer-proxy journal` describes each problem and what is at risk. See
                docs/guide/troubleshooting.md.
      - { alertname: TimerProxyJournalInvalidEntries, eval_time: 1m, exp_alerts: [] }
      - alertname: TimerProxyJournalInvalidEntries
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: b, journal: a, broker: m }
            exp_annotations:
              summary: "b: journal a on m has foreign, forged or unreadable entries"
              description: >-
                They were skipped. Check who writes to the topic, and that all proxies have the same
                release and secrets. See docs/guide/troubleshooting.md.
      - { alertname: TimerProxyJournalInvalidEntries, eval_time: 70m, exp_alerts: [] }
  - name: a journal stalls and recovers
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_journal_unprotected{instance="a", journal="a", broker="m"}'
        values: "0 40x6 0"
      - series: 'rocketmq_timer_proxy_journal_lag_seconds{instance="a", journal="a", broker="m"}'
        values: "0 30x6 0"
      - series: 'rocketmq_timer_proxy_journal_lag_seconds{instance="b", journal="a", broker="m"}'
        values: "0.1x8"
    alert_rule_test:
      - { alertname: TimerProxyJournalLag, eval_time: 2m, exp_alerts: [] }
      - alertname: TimerProxyJournalLag
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a, journal: a, broker: m }
            exp_annotations:
              summary: "a: journal a on m is 30s behind"
              description: >-
                An owner cannot append in time, or a standby would take over late. Check the broker,
                the network and the proxy's disk. See docs/guide/troubleshooting.md.
      - { alertname: TimerProxyJournalUnprotected, eval_time: 5m, exp_alerts: [] }
      - alertname: TimerProxyJournalUnprotected
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: page, instance: a, journal: a, broker: m }
            exp_annotations:
              summary: "a: journal a on m lacks messages, which depend on this proxy's disk (40)"
              description: >-
                Keep the data directory until this ends. Check the broker and its slave, and run
                `rocketmq-timer-proxy journal`. This is expected for a while after --journal is
                enabled. See docs/guide/troubleshooting.md.
      - { alertname: TimerProxyJournalUnprotected, eval_time: 8m, exp_alerts: [] }
  - name: a broker does not replicate, and a stale directory sets messages aside
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_journal_replicated{instance="a", journal="a", broker="m"}'
        values: "0x6"
      - series: 'rocketmq_timer_proxy_journal_replicated{instance="b", journal="a", broker="m"}'
        values: "0x6"
      - series: 'rocketmq_timer_proxy_journal_set_aside{instance="a"}'
        values: "0 1 0"
    alert_rule_test:
      - alertname: TimerProxyJournalNotReplicated
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: ticket, broker: m }
            exp_annotations:
              summary: "m does not replicate the journal synchronously"
              description: >-
                Messages survive the loss of a proxy or of this broker, but not of both. Run it as a
                SYNC_MASTER with a slave, or with DLedger. See docs/guide/troubleshooting.md.
      - alertname: TimerProxyJournalSetAside
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a: messages were set aside and are not delivered"
              description: >-
                Another proxy may have delivered or cancelled them. Restore those that are missing
                from journal/set-aside/ with `import --again`, then delete the files. See
                docs/guide/troubleshooting.md.
      - { alertname: TimerProxyJournalSetAside, eval_time: 2m, exp_alerts: [] }
  - interval: 1m
    input_series:
      - { series: 'rocketmq_timer_proxy_session_over_limit_total{instance="a",why="admin"}', values: "0+5x10" }
      - { series: 'rocketmq_timer_proxy_session_over_limit_total{instance="a",why="broker"}', values: "0 0 0 7x7" }
    alert_rule_test:
      - { alertname: TimerProxyTooManyClients, eval_time: 2m, exp_alerts: [] }
      - alertname: TimerProxyTooManyClients
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: page, instance: a }
            exp_annotations:
              summary: "a: clients are rejected because there are too many connections"
              description: >-
                Raise the open file limit to the value in the log, or add a proxy. See
                docs/guide/capacity.md.
  - name: a journal has no owner until it is dropped
    interval: 1m
    input_series:
      - series: 'rocketmq_timer_proxy_journal_orphans{instance="a"}'
        values: "2x11 0"
    alert_rule_test:
      - { alertname: TimerProxyJournalOrphaned, eval_time: 9m, exp_alerts: [] }
      - alertname: TimerProxyJournalOrphaned
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: ticket, instance: a }
            exp_annotations:
              summary: "a: journal queues of other names have no owner (2)"
              description: >-
                Their messages are not delivered. `rocketmq-timer-proxy journal` names them: start their
                proxy, add the name to --standby-for, or run `journal --drop`. See
                docs/guide/troubleshooting.md.
      - { alertname: TimerProxyJournalOrphaned, eval_time: 12m, exp_alerts: [] }
