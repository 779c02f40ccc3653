# Prometheus alerts for rocketmq-timer-proxy. The runbook is docs/guide/troubleshooting.md.
#
# Each proxy exports its conditions, and marks those that follow from another. The recording rules
# reduce them to one cause per fault. The alerts select causes by `code`, and keep their `severity`.
# All rules are in one group because each needs the results of those before it.
groups:
  - name: rocketmq-timer-proxy
    rules:
      # === Causes ===

      # For each journal queue that a proxy has owned: 1 if it has an owner and a standby now.
      - record: rocketmq_timer_proxy:queue_protected
        expr: >-
          max_over_time(rocketmq_timer_proxy_journal_owned[1d]) == 1
          and on (cluster, journal, broker) rocketmq_timer_proxy_journal_owned == 1
          and on (cluster, journal, broker) rocketmq_timer_proxy_journal_standby == 1
          or 0 * (max_over_time(rocketmq_timer_proxy_journal_owned[1d]) == 1)

      # Service discovery removes a deleted pod or machine, and `up` with it. The second case needs
      # an `instance` label that survives a restart, such as the pod's name. After a scale-down,
      # the removed proxies are not down if the others protect their messages.
      - record: rocketmq_timer_proxy:down
        expr: >-
          up{job="rocketmq-timer-proxy"} == 0
          or on (cluster, instance) (
            last_over_time(rocketmq_timer_proxy_store_pending[1d]) > 0
            unless on (cluster, instance) up{job="rocketmq-timer-proxy"}
            unless on (cluster, instance) min by (cluster, instance) (rocketmq_timer_proxy:queue_protected) == 1
          )

      # The causes as each proxy sees them.
      - record: rocketmq_timer_proxy:local_cause
        expr: |
          rocketmq_timer_proxy_health_condition{cause="", severity!="info"}
          # A missed scrape does not end an alert, which would then fire again.
          or (
            last_over_time(rocketmq_timer_proxy_health_condition{cause="", severity!="info"}[2m])
            and on (job, cluster, instance) rocketmq_timer_proxy:down
            and on (job, cluster, code, severity) ALERTS{alertstate="firing"}
          )

      # Those that another proxy, or an earlier page, does not explain.
      - record: rocketmq_timer_proxy:cause
        expr: |
          rocketmq_timer_proxy:local_cause
          # A proxy is down. Its alert may be silenced, so what waits for it pages eventually.
          unless (
            rocketmq_timer_proxy:local_cause{code=~"peer-unreachable|journal-orphaned"}
            and on (job, cluster) rocketmq_timer_proxy:down
            unless (
              rocketmq_timer_proxy:local_cause{severity="page"}
              and on (job, cluster) rocketmq_timer_proxy:down offset 30m
            )
          )
          # A proxy without clients cannot tell that a broker is in an unused cluster.
          unless (
            rocketmq_timer_proxy:local_cause{code=~"broker-unreachable|broker-settings"}
            and on (job, cluster, code, broker) rocketmq_timer_proxy_health_condition{severity="info"}
            unless on (job, cluster, instance) rocketmq_timer_proxy_session_opened_total > 0
            unless on (job, cluster, instance, broker) rocketmq_timer_proxy_health_condition{code="messages-late"}
          )
          # Another proxy knows more about the broker.
          unless (
            rocketmq_timer_proxy:local_cause{code=~"broker-failing|journal-unavailable"}
            and on (job, cluster, broker) rocketmq_timer_proxy:local_cause{code="broker-unreachable"}
          )
          unless (
            rocketmq_timer_proxy:local_cause{code=~"messages-late|journal-(unprotected|lag|standby-blocked)"}
            and on (job, cluster, broker) rocketmq_timer_proxy_health_condition{
              code=~"broker-unreachable|broker-failing|journal-unavailable", severity="page"
            }
          )
          unless (
            rocketmq_timer_proxy:local_cause{code=~"no-broker|messages-late", broker=""}
            and on (job, cluster) rocketmq_timer_proxy:local_cause{code="broker-unreachable"}
          )
          # Another proxy has the same condition, and there it is urgent.
          unless (
            rocketmq_timer_proxy:local_cause{severity="ticket"}
            and on (job, cluster, code) rocketmq_timer_proxy:local_cause{severity="page"}
          )
          # The effects of a fault that has paged, such as a backlog, get time to end.
          unless (
            rocketmq_timer_proxy:local_cause
            and on (job, cluster, instance, code, broker) (
              last_over_time(rocketmq_timer_proxy_health_condition{cause!=""}[5m])
              and on (job, cluster, cause) label_replace(
                last_over_time(ALERTS{alertstate="firing", severity="page", code!=""}[5m]),
                "cause", "$1", "code", "(.*)"
              )
            )
          )
          unless (
            rocketmq_timer_proxy:local_cause{code=~"messages-late|journal-lag"}
            and on (job, cluster, instance)
              last_over_time(ALERTS{alertname="TimerProxyDown", alertstate="firing"}[5m])
          )

      # === Scraping ===

      - alert: TimerProxyDown
        expr: rocketmq_timer_proxy:down
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} is down, or Prometheus cannot reach it"
          description: >-
            Restart the proxy on the same data directory. Its messages wait until then, unless a
            standby delivers them. With --journal, an empty directory can replace a lost one.
      - alert: TimerProxyNotScraped
        expr: >-
          absent(up{job="rocketmq-timer-proxy"}) unless on () rocketmq_timer_proxy:down
          or up{job="rocketmq-timer-proxy"} == 1 unless on (job, cluster, instance) rocketmq_timer_proxy_health_ready
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "the job rocketmq-timer-proxy has no targets, or one that is not a proxy"
          description: >-
            A fault may raise no alert. Scrape each proxy's --admin address under this job name.

      # === One alert for each proxy ===

      - alert: TimerProxyStarting
        expr: rocketmq_timer_proxy:cause{code=~"starting|journal-starting"}
        for: 5m
        annotations:
          summary: "{{ $labels.instance }}: the proxy has not finished starting"
          description: >-
            The log and `rocketmq-timer-proxy journal` show the progress. Check the disk if there is
            none.
      - alert: TimerProxyStoreFailed
        expr: rocketmq_timer_proxy:cause{code="store-failed"}
        annotations:
          summary: "{{ $labels.instance }}: delayed sends are rejected because a disk write has failed"
          description: >-
            Repair or replace the disk, then restart the proxy.
      - alert: TimerProxyDiskFull
        expr: rocketmq_timer_proxy:cause{code="disk-full"}
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: delayed sends are rejected because the disk has too little space"
          description: >-
            Enlarge the volume, delete other data or lower --min-free. Never delete files in the
            data directory.
      - alert: TimerProxyDiskLow
        expr: rocketmq_timer_proxy:cause{code="disk-low"}
        for: 5m
        annotations:
          summary: "{{ $labels.instance }}: the free disk space is low"
          description: >-
            Below --min-free, delayed sends are rejected. Enlarge the volume or delete other data,
            but never files in the data directory.
      - alert: TimerProxyDiskSlow
        expr: rocketmq_timer_proxy:cause{code="disk-slow"}
        for: 2m
        annotations:
          summary: "{{ $labels.instance }}: delayed sends time out because the disk is slow"
          description: >-
            Reduce the other load on that disk, or move the data directory to a faster one.
      - alert: TimerProxyOverloaded
        expr: rocketmq_timer_proxy:cause{code="overloaded"}
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: requests are rejected because the proxy is overloaded"
          description: >-
            `status` names the topics and clients. Slow them down, give the proxy more CPU or a
            faster disk, or move topics to a second group.
      - alert: TimerProxyMemoryFull
        expr: rocketmq_timer_proxy:cause{code="memory-full"}
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: delayed sends are rejected because --near-memory is full"
          description: >-
            Restart the proxy with a larger --near-memory, or add a proxy.
      - alert: TimerProxyTooManyClients
        expr: rocketmq_timer_proxy:cause{code="too-many-clients"}
        annotations:
          summary: "{{ $labels.instance }}: clients are rejected because there are too many connections"
          description: >-
            Raise the open file limit to the value in the log, or add a proxy.
      - alert: TimerProxyBrokerPorts
        expr: rocketmq_timer_proxy:cause{code="broker-ports"}
        annotations:
          summary: "{{ $labels.instance }}: routes are rejected because some brokers have no port"
          description: >-
            Each master and slave needs two free ports. Widen --broker-ports, or raise the chart's
            external.brokerPorts.
      - alert: TimerProxyKeyIndexFailed
        expr: rocketmq_timer_proxy:cause{code="key-index-failed"}
        for: 5m
        annotations:
          summary: "{{ $labels.instance }}: the key index has failed; lookups, cancels and delayed transactions are rejected"
          description: >-
            Fix the cause in the log, usually disk space or the permissions of keys/. The index is
            rebuilt automatically, and delivery is not affected.
      - alert: TimerProxyOverridesNotWritable
        expr: rocketmq_timer_proxy:cause{code="overrides-not-writable"}
        for: 2m
        annotations:
          summary: "{{ $labels.instance }}: pauses, rate limits and redirects cannot be saved in steering.json"
          description: >-
            Fix the data directory's permissions or disk, then repeat any command that has failed.
            Until then, takeovers and the deliveries after a restart may wait.
      - alert: TimerProxyDamage
        expr: rocketmq_timer_proxy:cause{code=~"damage|slots-set-aside"}
        annotations:
          summary: "{{ $labels.instance }}: corrupt or missing data was found on disk"
          description: >-
            The log names the file. Without a journal, first run `rocketmq-timer-proxy evacuate` to a
            proxy on another disk. Then restart on an empty directory on a sound disk; a journal
            recovers its messages there. Keep the old directory, which may have others.
      - alert: TimerProxyWrongCluster
        expr: rocketmq_timer_proxy:cause{code="wrong-cluster"}
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: the data directory may belong to another cluster, so nothing is held or delivered"
          description: >-
            Correct --namesrv or --data-dir. To move the messages to this cluster, start once with
            --adopt-store.
      - alert: TimerProxyCommitsSetAside
        expr: rocketmq_timer_proxy:cause{code="commits-set-aside"}
        annotations:
          summary: "{{ $labels.instance }}: committed messages were set aside"
          description: >-
            They may have been cancelled. Restore the others from undecided-commits/ with `send
            --from`, then delete the files.
      - alert: TimerProxyMessagesExpired
        expr: rocketmq_timer_proxy:cause{code="messages-expired"}
        annotations:
          summary: "{{ $labels.instance }}: messages have expired, and were not delivered"
          description: >-
            They were later than SCHEDULE_EXPIRE_MS or --expire-after allows. Run `expired --deliver`
            or `expired --discard`, or use the console.
      - alert: TimerProxyTopicQuota
        expr: rocketmq_timer_proxy:cause{code="topic-quota"}
        annotations:
          summary: "{{ $labels.instance }}: a topic has used 90% of its quota"
          description: >-
            At 100%, its delayed sends are rejected. `rocketmq-timer-proxy topics` shows the use of
            each quota of --max-pending.
      - alert: TimerProxyRetryDelaysIgnored
        expr: rocketmq_timer_proxy:cause{code="retry-delays-ignored"}
        annotations:
          summary: "{{ $labels.instance }}: a consumer group does not get its retry delays"
          description: >-
            `rocketmq-timer-proxy status` names the group, the client and the cause.
      - alert: TimerProxySendBackAddress
        expr: rocketmq_timer_proxy:cause{code="send-back-address"}
        annotations:
          summary: "{{ $labels.instance }}: failed messages bypass the proxy"
          description: >-
            An external consumer may lose them. `rocketmq-timer-proxy status` names the cause.
      - alert: TimerProxyQuotaExceeded
        expr: rocketmq_timer_proxy:cause{code="quota-exceeded"}
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: delayed sends are rejected by a topic's quota"
          description: >-
            `rocketmq-timer-proxy status` names the topic, and `quota` raises its quota.
      - alert: TimerProxySeriesExpired
        expr: rocketmq_timer_proxy:cause{code="series-expired"}
        annotations:
          summary: "{{ $labels.instance }}: an occurrence of a series has expired"
          description: >-
            `rocketmq-timer-proxy status` names the series, and `run` delivers it now.
      - alert: TimerProxyHandoffInDoubt
        expr: rocketmq_timer_proxy:cause{code="handoff-in-doubt"}
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: messages are in doubt after an interrupted evacuation or migration"
          description: >-
            They are not delivered. After `evacuate`, restart the target proxy, or use
            `rocketmq-timer-proxy handoff` if it is lost for good. After `migrate`, the proxy takes
            them back within 12 minutes, or at once with `handoff --owner source`.
      - alert: TimerProxyJournalSetAside
        expr: rocketmq_timer_proxy:cause{code="journal-set-aside"}
        for: 1m
        annotations:
          summary: "{{ $labels.instance }}: messages were set aside and are not delivered"
          description: >-
            Another proxy may have delivered or cancelled them. Restore those that are missing from
            journal/set-aside/ with `import --again`, then delete the files.
      - alert: TimerProxyCertificateOld
        expr: rocketmq_timer_proxy:cause{code="certificate-expiring"}
        annotations:
          summary: "{{ $labels.instance }}: a TLS certificate expires within 14 days, or has expired"
          description: >-
            Renew the one in --tls-cert or --upstream-tls-cert; it is reloaded without a restart.

      # === One alert for each broker ===

      - alert: TimerProxyBrokerUnreachable
        expr: max by (job, cluster, broker, code, severity) (rocketmq_timer_proxy:cause{code="broker-unreachable"})
        for: 1m
        annotations:
          summary: "broker {{ $labels.broker }} is unreachable"
          description: >-
            `rocketmq-timer-proxy status` shows the error. Start the broker, or make its brokerIP1
            reachable from the proxies. If it will not return, use `redirect`.
          # Up to ten of the proxies, brokers, topics and journals that the alert combines.
          affects: &affects |-
            {{ range printf "topk(10, rocketmq_timer_proxy:cause{job=%q, cluster=%q, code=%q, broker=~%q})"
              $labels.job $labels.cluster $labels.code (or $labels.broker ".*") | query | sortByLabel "instance" -}}
            {{ .Labels.instance }}
            {{- with .Labels.broker }}, broker {{ . }}{{ end }}
            {{- with .Labels.topic }}, topic {{ . }}{{ end }}
            {{- with .Labels.journal }}, journal {{ . }}{{ end }}
            {{- with .Labels.peer }}, peer {{ . }}{{ end }}
            {{ end }}
      - alert: TimerProxyBrokerFailing
        # Like other effects of a silent broker, this waits until that would be recognized.
        expr: max by (job, cluster, broker, code, severity) (rocketmq_timer_proxy:cause{code="broker-failing"})
        for: 3m
        annotations:
          summary: "deliveries to broker {{ $labels.broker }} fail"
          description: >-
            Check its load, disk and log, or use `redirect` to deliver to another broker.
          affects: *affects
      - alert: TimerProxyJournalNotReplicated
        expr: >-
          max by (job, cluster, broker, code, severity) (
            rocketmq_timer_proxy:cause{code=~"journal-not-replicated|journal-slave-down"}
          )
        for: 5m
        annotations:
          summary: "broker {{ $labels.broker }} does not replicate the journal synchronously"
          description: >-
            Messages survive the loss of a proxy or of this broker, but not of both. Restore its
            slave, or run it as a SYNC_MASTER with a slave or with DLedger.
          affects: *affects

      # === One alert for all proxies ===

      - alert: TimerProxyNoNameServer
        expr: >-
          max by (job, cluster, code, severity) (
            rocketmq_timer_proxy:cause{code=~"no-name-server|address-server"}
          )
        for: 3m
        annotations:
          summary: "no name server responds, or the address server lists none"
          description: >-
            Check the servers or the URL in --namesrv. Clients get the last known routes, if any.
          affects: *affects
      - alert: TimerProxyNoBroker
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="no-broker"})
        for: 2m
        annotations:
          summary: "the name servers list no master broker"
          description: >-
            Start the brokers, or correct --namesrv.
          affects: *affects
      - alert: TimerProxyBrokerSettings
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="broker-settings"})
        for: 5m
        annotations:
          summary: "a broker's release or settings need attention"
          description: >-
            `rocketmq-timer-proxy status` names them, and `check` gives a full report.
          affects: *affects
      - alert: TimerProxyClock
        expr: rocketmq_timer_proxy:cause{code=~"clock-jumped|clock-ahead"}
        for: 2m
        annotations:
          summary: "{{ $labels.instance }}: its clock disagrees with a broker's"
          description: >-
            Correct the clock that is wrong. `rocketmq-timer-proxy status` shows the difference.
          affects: *affects
      - alert: TimerProxySettings
        expr: rocketmq_timer_proxy:cause{code="settings"}
        for: 5m
        annotations:
          summary: "{{ $labels.instance }}: its settings do not fit its cluster, network or peers"
          description: >-
            `rocketmq-timer-proxy status` names them, and `check` gives a full report.
          affects: *affects
      - alert: TimerProxyAccountRejected
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="account-rejected"})
        for: 1m
        annotations:
          summary: "a broker rejects the proxy's account"
          description: >-
            Correct --access-key and --secret-key-file, or add the account to the broker that the
            log names.
          affects: *affects
      - alert: TimerProxySendsRejected
        # The proxy reports brief failures as `info`.
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="sends-rejected"})
        for: 1m
        annotations:
          summary: "valid delayed sends keep failing"
          description: >-
            `rocketmq-timer-proxy status` shows the latest failure, and the log has the others.
          affects: *affects
      - alert: TimerProxyCommitsOpen
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="commits-open"})
        for: 2m
        annotations:
          summary: "transaction commits have not completed"
          description: >-
            Fix the cause in the log. They are retried automatically, also after a restart on the
            same data directory.
          affects: *affects
      - alert: TimerProxyMessagesRejected
        expr: >-
          max by (job, cluster, code, severity) (
            rocketmq_timer_proxy:cause{code=~"messages-rejected|topic-not-writable"}
          )
        for: 2m
        annotations:
          summary: "a broker rejects due messages"
          description: >-
            `rocketmq-timer-proxy status` shows the reason, usually a deleted or read-only topic.
            The messages are kept and retried.
          affects: *affects
      - alert: TimerProxyMessagesParked
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="messages-parked"})
        for: 5m
        annotations:
          summary: "messages are parked because a broker keeps rejecting them"
          description: >-
            `rocketmq-timer-proxy parked` shows the reason. Fix it, then run `redrive` or wait for
            the hourly retry.
          affects: *affects
      - alert: TimerProxyMessagesLate
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="messages-late"})
        for: 1m
        annotations:
          summary: "messages are more than a minute late"
          description: >-
            Run `rocketmq-timer-proxy status`. Check the load of the broker and the proxy.
          affects: *affects
      - alert: TimerProxyRateLimited
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="rate-limited"})
        for: 1m
        annotations:
          summary: "messages are more than a minute late because of a rate limit"
          description: >-
            `rocketmq-timer-proxy status` shows how long the backlog takes. If that is too long,
            raise or remove the limit.
          affects: *affects
      - alert: TimerProxyPeerUnreachable
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="peer-unreachable"})
        for: 3m
        annotations:
          summary: "a proxy gets no valid response from a peer"
          description: >-
            Cancels and lookups may be incomplete. Check the peer's --admin address, its tokens and
            the network. If it is gone for good, use `peers --remove`.
          affects: *affects
      - alert: TimerProxySharedTopic
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="shared-topic"})
        annotations:
          summary: "cancels and named sends fail, because a proxy that is not a peer has their topic"
          description: >-
            `rocketmq-timer-proxy status` names the proxy and the topics. Put all proxies of a topic
            into one group, or evacuate all but one.

      - alert: TimerProxyPeerSettings
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="peer-settings"})
        for: 3m
        annotations:
          summary: "cancels and named sends may not reach every proxy, because the peers' settings disagree"
          description: >-
            `rocketmq-timer-proxy status` names the cause. It is usually a load-balanced address in
            --peers, or token files that differ.
          affects: *affects
      - alert: TimerProxyJournalBlocked
        expr: >-
          max by (job, cluster, code, severity) (
            rocketmq_timer_proxy:cause{code=~"journal-unavailable|journal-load-paused|journal-not-recovered"}
          )
        for: 3m
        annotations:
          summary: "a journal cannot be written or loaded ({{ $labels.code }})"
          description: >-
            Messages wait, or depend on one disk. Keep the data directory, and fix the cause that
            `rocketmq-timer-proxy status` shows.
          affects: *affects
      - alert: TimerProxyJournalUnprotected
        expr: >-
          max by (job, cluster, code, severity) (
            rocketmq_timer_proxy:cause{code=~"journal-unprotected|journal-entries-expired"}
          )
        for: 5m
        annotations:
          summary: "messages lack their replica in the journal ({{ $labels.code }})"
          description: >-
            Keep the data directory until this ends. Check the broker and its retention,
            or the peers for saved files. This is expected for a while after --journal is enabled.
          affects: *affects
      - alert: TimerProxyJournalLoss
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="journal-loss"})
        annotations:
          summary: "a journal has lost entries, so messages may be missing"
          description: >-
            Start a proxy on the former owner's data directory, or import a backup. Then run
            `rocketmq-timer-proxy journal --acknowledge-loss NAME`.
          affects: *affects
      - alert: TimerProxyJournalLag
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="journal-lag"})
        for: 3m
        annotations:
          summary: "a journal is more than 5 s behind"
          description: >-
            An owner cannot append in time, or a standby would take over late. Check the broker, the
            network and the proxy's disk.
          affects: *affects
      - alert: TimerProxyJournalProblems
        expr: >-
          max by (job, cluster, code, severity) (
            rocketmq_timer_proxy:cause{code=~"journal-standby-blocked|journal-compaction-paused|journal-clock-skew"}
          )
        for: 5m
        annotations:
          summary: "a journal has a problem ({{ $labels.code }})"
          description: >-
            `rocketmq-timer-proxy journal` describes it, and what is at risk.
          affects: *affects
      - alert: TimerProxyJournalInvalidEntries
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="journal-invalid-entries"})
        for: 2m
        annotations:
          summary: "a journal has foreign, forged or unreadable entries"
          description: >-
            They were skipped. Check who writes to the topic, and that all proxies have the same
            release and secrets. Then run `rocketmq-timer-proxy journal --compact NAME`.
          affects: *affects
      - alert: TimerProxyJournalOrphaned
        expr: max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause{code="journal-orphaned"})
        for: 10m
        annotations:
          summary: "the journal of another name has no owner"
          description: >-
            Its messages are not delivered. Start its proxy, add the name to --standby-for, or run
            `rocketmq-timer-proxy journal --drop NAME --broker BROKER`.
          affects: *affects
      - alert: TimerProxyOtherCondition
        expr: >-
          max by (job, cluster, code, severity) (rocketmq_timer_proxy:cause)
          unless on (job, cluster, code) ALERTS{alertname!="TimerProxyOtherCondition"}
        for: 5m
        annotations:
          summary: "a proxy reports {{ $labels.code }}, which these rules do not know"
          description: >-
            `rocketmq-timer-proxy status` has the remedy. Install the alerts of the newest proxy.
          affects: *affects
      - alert: TimerProxyUnstable
        expr: >-
          count by (job, cluster) (last_over_time(rocketmq_timer_proxy:cause{severity="page"}[2m]))
          unless on (job, cluster) ALERTS{alertstate="firing", severity="page", alertname!="TimerProxyUnstable"}
        for: 10m
        labels: { severity: page }
        annotations:
          summary: "urgent conditions keep coming and going"
          description: >-
            None lasts long enough for its own alert, as when a broker keeps restarting. The
            dashboard and `rocketmq-timer-proxy status` show them.

      # === What no single proxy can see ===

      - alert: TimerProxyJournalNoOwner
        # A retired journal, or one on a removed broker, has no owner either, but nothing is at
        # risk.
        expr: >-
          count by (job, cluster, journal) (
            max by (job, cluster, journal, broker) (rocketmq_timer_proxy_journal_owned) == 0
            and max by (job, cluster, journal, broker) (
              rocketmq_timer_proxy_journal_copies
              + rocketmq_timer_proxy_journal_unprotected
              + rocketmq_timer_proxy_journal_problems
            ) > 0
            unless on (job, cluster, journal, broker) rocketmq_timer_proxy_health_condition{severity="page"}
            unless on (job, cluster, broker) rocketmq_timer_proxy:cause{code="broker-unreachable"}
          )
        for: 3m
        labels: { severity: page }
        annotations:
          summary: "journal {{ $labels.journal }} has no owner, so its messages are not delivered"
          description: >-
            No standby has taken over; `rocketmq-timer-proxy journal` shows why. Fix that, or start
            the owner.
      - alert: TimerProxyJournalNoStandby
        # Only for queues that two proxies have reported within a day, so a single proxy is exempt.
        # A standby that is down, is not ready or has a problem raises another alert.
        expr: >-
          count by (job, cluster, journal) (
            max by (job, cluster, journal, broker) (rocketmq_timer_proxy_journal_standby) == 0
            and max by (job, cluster, journal, broker) (rocketmq_timer_proxy_journal_owned) == 1
            and count by (job, cluster, journal, broker) (last_over_time(rocketmq_timer_proxy_journal_standby[1d])) > 1
            unless on (job, cluster, journal, broker) rocketmq_timer_proxy_journal_problems > 0
            unless on (job, cluster) rocketmq_timer_proxy:down
            unless on (job, cluster) rocketmq_timer_proxy_health_ready == 0
          )
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "journal {{ $labels.journal }} has no standby"
          description: >-
            If its owner fails, its messages are late until that proxy runs again. Start a proxy
            that has this name in --standby-for.
