# Prometheus alerts for rocketmq-timer-proxy. The runbook is docs/guide/troubleshooting.md.
groups:
  - name: rocketmq-timer-proxy
    rules:
      - alert: TimerProxyDown
        # Service discovery removes a deleted pod or machine, and `up` with it. The second case
        # needs an `instance` label that survives a restart, such as the pod's name.
        expr: >-
          up{job="rocketmq-timer-proxy"} == 0
          or on (instance) (
            last_over_time(rocketmq_timer_proxy_store_pending[1d]) > 0
            unless on (instance) up{job="rocketmq-timer-proxy"}
          )
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is down: its clients cannot send through it, and its messages are not delivered"
          description: >-
            Restart the proxy on the same data directory. With --journal, a standby delivers its
            messages meanwhile, and a lost directory can be replaced with an empty one. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyMessagesLate
        expr: >-
          max by (instance, topic) (rocketmq_timer_proxy_topic_oldest_overdue_seconds) > 60
          unless on (instance, topic) rocketmq_timer_proxy_topic_paused == 1
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.topic }}: messages are {{ $value | humanizeDuration }} late"
          description: >-
            Usually a broker is down or slow; `rocketmq-timer-proxy status` shows the cause.
            Restore the broker, or use `redirect` to deliver to another one. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyMessagesParked
        expr: sum by (instance) (rocketmq_timer_proxy_dispatch_parked) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: messages are parked because brokers keep rejecting them ({{ $value }})"
          description: >-
            `rocketmq-timer-proxy parked` shows the reason, usually a deleted or read-only
            topic. Fix it, then run `redrive` or wait for the hourly retry. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyStoreFailed
        expr: rocketmq_timer_proxy_store_poisoned == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: a disk write or sync failed; new delayed messages are rejected"
          description: >-
            Repair or replace the disk, then restart the proxy. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyDiskLow
        expr: rocketmq_timer_proxy_store_free_bytes < 5e9
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: low disk space ({{ $value | humanize1024 }}B free)"
          description: >-
            Below --min-free, new delayed messages are rejected. Enlarge the volume or delete
            other data, but never files in the data directory. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyTooManyClients
        expr: sum without (why) (increase(rocketmq_timer_proxy_session_over_limit_total{why!="admin"}[5m])) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: clients are rejected because there are too many connections"
          description: >-
            Raise the open file limit to the value in the log, or add a proxy. See
            docs/guide/capacity.md.
      - alert: TimerProxyCommitsOpen
        expr: rocketmq_timer_proxy_transactions_open_commits > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: transaction commits have not completed ({{ $value }})"
          description: >-
            Fix the cause given in the log; the commits are retried automatically, also after
            a restart on the same data directory. See docs/guide/troubleshooting.md.
      - alert: TimerProxyCommitsSetAside
        expr: rocketmq_timer_proxy_transactions_set_aside > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: committed messages were set aside ({{ $value }})"
          description: >-
            They may have been cancelled. Restore the others from undecided-commits/ with
            `send --from`, then delete the files. See docs/guide/troubleshooting.md.
      - alert: TimerProxyHandoffInDoubt
        expr: rocketmq_timer_proxy_handoff_in_doubt > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: messages are in doubt after an interrupted evacuation ({{ $value }})"
          description: >-
            This proxy does not deliver them until the handoff is resolved. Restart the target
            proxy, or use `rocketmq-timer-proxy handoff` if it is permanently lost. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyKeyIndexFailed
        expr: rocketmq_timer_proxy_store_keys_ready == 0 and rocketmq_timer_proxy_store_keys_failed_total > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: the key index has failed; lookups, cancels and delayed transactions are rejected"
          description: >-
            Fix the cause given in the log, usually disk space or the permissions of keys/. The
            index is rebuilt automatically, and delivery is not affected. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyDamage
        expr: increase(rocketmq_timer_proxy_store_damaged_total[1h]) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: corrupt records were found on disk"
          description: >-
            The log names the file. Stop the proxy, run `rocketmq-timer-proxy verify`, and move
            the data directory to another disk. See docs/guide/troubleshooting.md.
      - alert: TimerProxyCertificateOld
        expr: (rocketmq_timer_proxy_tls_expires_at > 0) - time() < 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: a TLS certificate expires in {{ $value | humanizeDuration }}"
          description: >-
            Connections that verify it will then fail. Renew the certificate in --tls-cert or
            --upstream-tls-cert; it is reloaded without a restart. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyNoNameServer
        expr: increase(rocketmq_timer_proxy_namesrv_last_known_total[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: no name server responds, or none knows a broker"
          description: >-
            Clients get the last known routes. Check that the name servers in --namesrv are
            reachable and that the brokers are running. See docs/guide/troubleshooting.md.
  # These never fire without --journal.
  - name: rocketmq-timer-proxy-journal
    rules:
      - alert: TimerProxyJournalNoOwner
        # A retired journal, or one on a removed broker, has no owner either, but nothing is at risk.
        expr: >-
          max by (job, journal, broker) (rocketmq_timer_proxy_journal_owned) == 0
          and max by (job, journal, broker) (
            rocketmq_timer_proxy_journal_copies
            + rocketmq_timer_proxy_journal_unprotected
            + rocketmq_timer_proxy_journal_problems
          ) > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "journal {{ $labels.journal }} on {{ $labels.broker }} has no owner, so its messages are not delivered"
          description: >-
            Usually the broker is down, or a takeover is blocked; `rocketmq-timer-proxy journal`
            shows the cause. If the broker is lost for good, use `redirect --force`. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyJournalUnprotected
        expr: rocketmq_timer_proxy_journal_unprotected > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: journal {{ $labels.journal }} on {{ $labels.broker }} lacks messages, which depend on this proxy's disk ({{ $value }})"
          description: >-
            Keep the data directory until this ends. Check the broker and its slave, and run
            `rocketmq-timer-proxy journal`. This is expected for a while after --journal is enabled.
            See docs/guide/troubleshooting.md.
      - alert: TimerProxyJournalLag
        expr: rocketmq_timer_proxy_journal_lag_seconds > 5
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: journal {{ $labels.journal }} on {{ $labels.broker }} is {{ $value | humanizeDuration }} behind"
          description: >-
            An owner cannot append in time, or a standby would take over late. Check the broker, the
            network and the proxy's disk. See docs/guide/troubleshooting.md.
      - alert: TimerProxyJournalNoStandby
        # Only for queues that two proxies have reported within a day, so a single proxy is exempt.
        expr: >-
          max by (job, journal, broker) (rocketmq_timer_proxy_journal_standby) == 0
          and max by (job, journal, broker) (rocketmq_timer_proxy_journal_owned) == 1
          and count by (job, journal, broker) (last_over_time(rocketmq_timer_proxy_journal_standby[1d])) > 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "journal {{ $labels.journal }} on {{ $labels.broker }} has no healthy standby"
          description: >-
            If its owner fails, its messages are late until that proxy runs again. Start the
            standby, or fix the problem that `rocketmq-timer-proxy journal` shows for it. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyJournalNotReplicated
        expr: min by (job, broker) (rocketmq_timer_proxy_journal_replicated) == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.broker }} does not replicate the journal synchronously"
          description: >-
            Messages survive the loss of a proxy or of this broker, but not of both. Run it as a
            SYNC_MASTER with a slave, or with DLedger. See docs/guide/troubleshooting.md.
      - alert: TimerProxyJournalProblems
        expr: rocketmq_timer_proxy_journal_problems > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: journal {{ $labels.journal }} on {{ $labels.broker }} has problems ({{ $value }})"
          description: >-
            `rocketmq-timer-proxy journal` describes each problem and what is at risk. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyJournalInvalidEntries
        expr: increase(rocketmq_timer_proxy_journal_invalid_entries_total[1h]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: journal {{ $labels.journal }} on {{ $labels.broker }} has foreign, forged or unreadable entries"
          description: >-
            They were skipped. Check who writes to the topic, and that all proxies have the same
            release and secrets. See docs/guide/troubleshooting.md.
      - alert: TimerProxyJournalSetAside
        expr: rocketmq_timer_proxy_journal_set_aside == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }}: messages were set aside and are not delivered"
          description: >-
            Another proxy may have delivered or cancelled them. Restore those that are missing from
            journal/set-aside/ with `import --again`, then delete the files. See
            docs/guide/troubleshooting.md.
      - alert: TimerProxyJournalOrphaned
        expr: rocketmq_timer_proxy_journal_orphans > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }}: journal queues of other names have no owner ({{ $value }})"
          description: >-
            Their messages are not delivered. `rocketmq-timer-proxy journal` names them: start their
            proxy, add the name to --standby-for, or run `journal --drop`. See
            docs/guide/troubleshooting.md.
