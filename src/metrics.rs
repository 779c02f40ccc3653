//! All metrics of the process, named `rocketmq_timer_proxy_<layer>_<noun>_<unit>`.

pub(crate) mod gate;
pub(crate) mod health;
pub(crate) mod journal;
mod lateness;
pub(crate) mod schedule;
mod table;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use self::gate::GateMetrics;
use self::health::HealthMetrics;
use self::journal::JournalMetrics;
use self::lateness::LatenessRecorder;
use self::schedule::{ExpiryMetrics, NameMetrics, SeriesMetrics};
use self::table::metric_table;

/// The log belongs to the process, and starts before any registry exists.
pub(crate) static DROPPED_LOG_LINES: LazyLock<Counter> = LazyLock::new(Counter::default);

/// The `why` label.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Why {
    /// The reason or kind, from a small fixed set.
    pub why: &'static str,
}

/// The `topic` label.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, EncodeLabelSet)]
pub struct OfTopic {
    /// The topic name.
    pub topic: String,
}

/// A family of counters by reason.
pub type ByWhy = Family<Why, Counter>;

/// Values of the `why` label. P1 to P22 refer to `docs/design/rule-tests.md`.
pub mod why {
    /// P2: the message was already due on arrival.
    pub const PAST: &str = "past";
    /// P3: `DELAY` is not a number; the broker returns the error.
    pub const BAD_LEVEL: &str = "bad_level";
    /// P14: `--delay-levels off` leaves delay levels to the broker.
    pub const LEVELS_OFF: &str = "levels_off";
    /// P11: a retry, dead-letter or other system topic.
    pub const SYSTEM_TOPIC: &str = "system_topic";
    /// P11: a request-reply message without a future due time.
    pub const REQUEST: &str = "request";
    /// P18: the message was sent to the endpoint of a slave broker.
    pub const SLAVE: &str = "slave";
    /// P1, P3, P12: an invalid delay, relayed because of `--bad-delay relay`.
    pub const BAD_DELAY: &str = "bad_delay";
    /// P3: a one-way send whose delay has no recognizable meaning.
    pub const ONEWAY_UNREADABLE: &str = "oneway_unreadable";
    /// P1, P11: the delay exceeds `--max-delay` or the timeout of a request-reply message.
    pub const OVER_MAX_DELAY: &str = "over_max_delay";
    /// P3, P12: the delay is not a number, is negative or is decades ago, or a property is misspelled.
    pub const UNREADABLE: &str = "unreadable";
    /// P12: a timestamp is in seconds instead of milliseconds.
    pub const SECONDS: &str = "seconds";
    /// P16: a batch contains a message whose delay cannot be honored.
    pub const BATCH: &str = "batch";
    /// P5: a delayed half message cannot be held.
    pub const HALF: &str = "half";

    /// P13: the broker rejects the topic or queue.
    pub const TOPIC: &str = "topic";
    /// P13: the message is malformed or too large.
    pub const ILLEGAL: &str = "illegal";

    /// Relayed because of `--mode observe`.
    pub const OBSERVED: &str = "observed";
    /// `--hold-topics` or `--skip-topics` excludes the topic.
    pub const LEFT_ALONE: &str = "left_alone";

    /// P19: the ACL signature is missing, or the broker would reject it at delivery.
    pub const SIGNATURE: &str = "signature";
    /// The broker has not responded, so the request cannot be authorized; the client may retry.
    pub(crate) const UNAVAILABLE: &str = "unavailable";

    /// The request could not start in time, because the proxy is offered more than its capacity.
    pub(crate) const OVERLOADED: &str = "overloaded";

    /// P21: the topic has reached its `--max-pending`.
    pub(crate) const QUOTA: &str = "quota";
    /// P20: the message is held for a send-back.
    pub(crate) const RETRY: &str = "retry";
    /// Why a send-back was relayed although its group has retry delays.
    pub(super) const RELAYED_RETRY: [&str; 7] =
        [UNREADABLE, LEFT_ALONE, SIGNATURE, ILLEGAL, TOPIC, QUOTA, UNAVAILABLE];

    /// Why the store has not held a send.
    pub(crate) const MEMORY: &str = "memory";
    pub(crate) const DISK_SPACE: &str = "disk_space";
    pub(crate) const DISK_ERROR: &str = "disk_error";
    pub(crate) const OTHER_CLUSTER: &str = "other_cluster";
    pub(super) const NOT_STORED: [&str; 6] =
        [MEMORY, DISK_SPACE, DISK_ERROR, OTHER_CLUSTER, UNAVAILABLE, ILLEGAL];

    /// The kinds of port that limit their connections.
    pub(crate) const NAME_SERVER_PORT: &str = "namesrv";
    pub(crate) const BROKER_PORT: &str = "broker";
    pub(crate) const ADMIN_PORT: &str = "admin";
    /// An open client connection was closed, because the proxy needed its file descriptors.
    pub(crate) const SHED: &str = "shed";
    pub(super) const OVER_LIMIT: [&str; 4] = [NAME_SERVER_PORT, BROKER_PORT, ADMIN_PORT, SHED];

    /// The delay properties that cause a send to be held.
    pub const HELD: [&str; 5] =
        ["DELAY", "__STARTDELIVERTIME", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"];
    /// Rejection reasons that may depend on the broker.
    pub(super) const BY_BROKER: [&str; 4] = [TOPIC, ILLEGAL, SIGNATURE, UNAVAILABLE];
    /// Relay reasons that come from the rollout flags.
    pub(super) const BY_FLAG: [&str; 2] = [OBSERVED, LEFT_ALONE];
    /// Broker-independent reasons for rejecting a send or dropping a one-way send.
    pub const REFUSED: [&str; 5] = [OVER_MAX_DELAY, UNREADABLE, SECONDS, BATCH, HALF];
    /// Reasons for retrying a delivery.
    pub const RETRIED: [&str; 12] = [
        "connect",
        "no_master",
        "closed",
        "timeout",
        "busy",
        "unavailable",
        "code",
        "refused",
        "hung_up",
        "queue",
        "batch",
        "clock",
    ];
    /// Reasons for relaying a delayed send, except those from the rollout flags.
    pub const RELAYED: [&str; 8] =
        [PAST, BAD_LEVEL, LEVELS_OFF, SYSTEM_TOPIC, REQUEST, SLAVE, BAD_DELAY, ONEWAY_UNREADABLE];
}

metric_table! {
    /// The per-topic gauges.
    pub struct TopicMetrics, prefix "topic_" {
        /// Messages of a topic that are accepted and not yet delivered. Label `topic`: the top 100
        /// topics by lateness, then by size, sampled every 5 s.
        pub pending: Family<OfTopic, Gauge>,
        /// Due messages of a topic that are not yet confirmed by a broker, excluding parked ones.
        /// Label `topic`: the top 100 topics by lateness, then by size, sampled every 5 s.
        pub overdue: Family<OfTopic, Gauge>,
        /// Seconds since the oldest overdue message of a topic became due. Alert above 60, unless
        /// the topic is paused. Label `topic`: the top 100 topics by lateness, then by size,
        /// sampled every 5 s.
        pub oldest_overdue_seconds: Family<OfTopic, Gauge>,
        /// Messages of a topic that are parked because their broker keeps rejecting them. Label
        /// `topic`: the top 100 topics by lateness, then by size, sampled every 5 s.
        pub parked: Family<OfTopic, Gauge>,
        /// 1 while an operator has paused delivery of a topic, otherwise 0. Label `topic`: the top
        /// 100 topics by lateness, then by size, sampled every 5 s.
        pub paused: Family<OfTopic, Gauge>,
    }
}

impl TopicMetrics {
    /// All families, in declaration order.
    pub fn all(&self) -> [&Family<OfTopic, Gauge>; 5] {
        let Self { pending, overdue, oldest_overdue_seconds, parked, paused } = self;
        [pending, overdue, oldest_overdue_seconds, parked, paused]
    }
}

metric_table! {
    /// Handles to all families; cheap to clone.
    pub struct Metrics, prefix "" {
        /// Client connections accepted on broker endpoints.
        pub session_opened: Counter,
        /// Client connections currently open on broker endpoints.
        pub session_open: Gauge,
        /// Connections closed because of a protocol or TLS error. An increase usually means that a
        /// misconfigured client or another kind of program connects to these ports. Label `why` (a
        /// series appears on first use): `an HTTP/1 request`, `an HTTP/2 preface (a gRPC client?)`,
        /// `a PROXY protocol header` (its sender is not in `--proxy-protocol-from`), `no PROXY
        /// header`, `a TLS handshake` (TLS is not enabled), `TLS handshake` (the handshake failed),
        /// `plain where TLS is required`, `not a frame`, `frame too long`, `frame too short`,
        /// `header longer than its frame`, `unknown serialize type`, `unreadable delayed send`.
        pub session_rejected: ByWhy,
        /// Connections rejected or closed because there were too many. Label `why`: `namesrv` and
        /// `broker` (a client was rejected at that port), `shed` (a client was disconnected because
        /// the store or the cluster grew), `admin` (an admin connection made room for a new one).
        /// Alert on any increase except for `admin`.
        pub(crate) session_over_limit: ByWhy = zeroed(&[&why::OVER_LIMIT]),
        /// How many clients the open file limit allows, if each connects to the name server port
        /// and to every broker.
        pub(crate) session_max_clients: Gauge,
        /// Delayed sends selected to be held, including a few that are rejected afterwards. Label
        /// `why` is the delay property: `DELAY`, `__STARTDELIVERTIME`, `TIMER_DELAY_SEC`,
        /// `TIMER_DELAY_MS`, `TIMER_DELIVER_MS`, or `SCHEDULE_NAME` for a named message without a
        /// delay. It is `retry` for a send-back under `--retry-delays`.
        pub intercept_held: ByWhy = zeroed(&[&why::HELD]),
        /// Messages stored and acknowledged to a producer. Unlike `store_accepted`, it excludes
        /// those that are imported or loaded from a journal.
        pub(crate) intercept_accepted: Counter,
        /// Delayed sends rejected by validation or authorization, not counting failures to store
        /// them. An increase usually means a producer error. Label `why`: `over_max_delay` (the
        /// delay exceeds `--max-delay`, or reaches the timeout of a request-reply message),
        /// `unreadable` (the delay is not a number, is negative or is a duration instead of a time,
        /// or a property is misspelled), `seconds` (a timestamp in
        /// seconds instead of milliseconds), `batch` (a message in a batch has a delay that cannot
        /// be honored), `half` (a transactional message has `TIMER_DEL_UNIQKEY` or a level under
        /// `--delay-levels off`, its broker is not known to check back, or the store or key index
        /// is unavailable), `topic` (the broker rejects the topic or has no such queue), `illegal`
        /// (the message is malformed, or exceeds `maxMessageSize` or another limit), `signature`
        /// (the ACL signature is missing or would be invalid at delivery), `unavailable` (the
        /// broker's ACL setting, delay levels or size limit is unknown), `quota` (the topic has
        /// reached its `--max-pending`), `overloaded` (the proxy is offered more than its capacity).
        pub intercept_refused: ByWhy =
            zeroed(&[&why::REFUSED, &why::BY_BROKER, &[why::QUOTA, why::OVERLOADED]]),
        /// Sends relayed to the broker although they have a delay property. Label `why`: `past`
        /// (already due, or a delay of 0), `bad_level` (`DELAY` is not a number; the broker returns
        /// code 1), `levels_off` (`--delay-levels off`, or a one-way send while the broker's levels
        /// are unknown), `system_topic` (an `RMQ_SYS_` topic, or a `%RETRY%` or `%DLQ%` topic with
        /// a level), `request` (a request-reply message without a future due time), `slave` (sent
        /// to a slave broker), `bad_delay` (an invalid delay under `--bad-delay relay`),
        /// `oneway_unreadable` (a meaningless delay in a one-way send), `left_alone` (excluded by
        /// `--hold-topics` or `--skip-topics`), `observed` (`--mode observe`). Alert if `bad_delay`
        /// or `oneway_unreadable` increases: consumers get those messages immediately.
        pub intercept_relayed: ByWhy = zeroed(&[&why::RELAYED, &why::BY_FLAG]),
        /// Retries that got the broker's delay although their group is in `--retry-delays`. The log
        /// has the cause. Label `why`: `unreadable` (the client gives no retry limit, or the broker
        /// does not show the message), `left_alone` (its topic is not held), `unavailable` (the
        /// broker, the journal or the store is slow or has failed), or `signature`, `illegal`,
        /// `topic` or `quota` as in `intercept_refused`.
        pub(crate) intercept_relayed_retries: ByWhy = zeroed(&[&why::RELAYED_RETRY]),
        /// One-way delayed sends dropped because they could not be held. The producer gets no
        /// error, so alert on any increase. Label `why`: `not held` (the store is full, failed or
        /// recovering), or a reason from `intercept_refused`, such as `over_max_delay`,
        /// `unreadable`, `seconds`, `batch`, `half` or `illegal`.
        pub intercept_dropped: ByWhy = zeroed(&[&why::REFUSED, &[why::ILLEGAL, why::QUOTA]]),
        /// Held sends whose delay level exceeds the highest level of the table, which is used
        /// instead. Usually a producer passed seconds as the level. The log names each affected
        /// topic once per hour.
        pub intercept_level_above_table: Counter,
        /// Delayed messages stored and acknowledged.
        pub store_accepted: Counter,
        /// Messages accepted and not yet delivered, cancelled or transferred.
        pub store_pending: Gauge,
        /// Records written per group commit of the timerlog.
        pub store_commit_records: Histogram = records_histogram(),
        /// Duration of timerlog disk syncs, in seconds. Alert if p99 exceeds 0.5: after 2 s, sends
        /// are no longer acknowledged as successful.
        pub store_sync_seconds: Histogram = seconds_histogram(),
        /// 1 after a disk write or sync has failed, otherwise 0. Alert on 1: delayed sends are
        /// rejected until the proxy is restarted.
        pub store_poisoned: Gauge,
        /// Corrupt records found during recovery, scrubbing or delivery. Alert on any increase.
        pub store_damaged: Counter,
        /// Timerlog segment files in use, 64 MiB each. Alert if they fill 80% of the disk.
        pub store_segments: Gauge,
        /// Pending messages tracked in memory: due within minutes, overdue, or not yet in a slot
        /// file. Alert at 80% of the capacity of `--near-memory`.
        pub store_near: Gauge,
        /// Queues whose overdue messages were spilled to disk to free memory. Above 0, messages
        /// become due faster than a broker accepts them.
        pub store_backlog_lanes: Gauge,
        /// Slot files, which store messages that are not due soon. Expect about 700 with delays of
        /// up to a year, and 365 more for each further year.
        pub store_slot_files: Gauge,
        /// Checkpoints of the slot files. Alert if there is none for 10 minutes while `store_near`
        /// rises.
        pub store_checkpoints: Counter,
        /// Bytes written to slot files, which store messages that are not due soon.
        pub store_far_bytes: Counter,
        /// Overdue messages copied out of old timerlog segments by compaction.
        pub store_moved: Counter,
        /// Bytes freed by rewriting slot files without their cancelled and rescheduled messages.
        pub(crate) store_reclaimed_bytes: Counter,
        /// Bytes of the data directory read in the background, at `--scrub-rate`, to detect
        /// corruption.
        pub store_scrubbed_bytes: Counter,
        /// When the last full scan of the data directory for corruption finished, in Unix seconds;
        /// 0 before the first one.
        pub store_scrubbed_at: Gauge,
        /// 1 while the key index can find messages in slot files by id and key; 0 while it is being
        /// built. Alert if it stays 0 for an hour.
        pub store_keys_ready: Gauge,
        /// Failures of the key index, including failed rebuilds. It is rebuilt automatically, with
        /// a backoff of up to 30 s. On an increase, check free space, permissions and the open file
        /// limit.
        pub store_keys_failed: Counter,
        /// 1 once the name index has been loaded after the start. Until then, named sends and
        /// cancels by name take more CPU time.
        pub store_names_ready: Gauge,
        /// Free bytes on the file system of `--data-dir`, at most 1 s old while the store is
        /// active. Alert below twice `--min-free`.
        pub store_free_bytes: Gauge,
        /// Size in bytes of the history of completed messages (`--history`), at most 12 GiB.
        /// Updated when a history file is closed.
        pub store_history_bytes: Gauge,
        /// Delayed sends that the store has rejected or not confirmed; a batch counts once. Label
        /// `why`: `memory` (`--near-memory` is full), `disk_space` (also below `--min-free`),
        /// `disk_error` (a write failed or timed out), `other_cluster`, `unavailable` (starting or
        /// stopping), `illegal` (too large for a record).
        pub(crate) store_failed_sends: ByWhy = zeroed(&[&why::NOT_STORED]),
        /// Due messages delivered and confirmed by a broker.
        pub dispatch_delivered: Counter,
        /// Delivered messages that the broker stored but did not flush or replicate in time. Label
        /// `why` is the response code (a series appears on first use): `10` (`FLUSH_DISK_TIMEOUT`),
        /// `11` (`SLAVE_NOT_AVAILABLE`), `12` (`FLUSH_SLAVE_TIMEOUT`).
        pub dispatch_stored_less: ByWhy,
        /// Failed delivery attempts that are retried. Label `why`: `connect` (the broker is
        /// unreachable), `no_master` (the routes list no master), `closed` (the connection was
        /// closed), `timeout` (no response in time), `hung_up` (the broker closes the connection on
        /// this message every time), `busy` (the broker is overloaded), `unavailable` (the broker
        /// is full or shutting down), `refused` (the broker rejects the message, which is retried
        /// slowly and then parked), `code` (unknown response code), `queue` (the queue no longer
        /// exists; another is used), `batch` (the broker rejected a batch; its messages are sent
        /// individually), `clock` (not sent, because the local clock was set back or is ahead of
        /// the broker's).
        pub dispatch_retries: ByWhy = zeroed(&[&why::RETRIED]),
        /// Due messages not yet confirmed by a broker, including parked ones but not those spilled
        /// to disk. If it stays above 0 for minutes, a broker is down or slow.
        pub dispatch_overdue: Gauge,
        /// Deliveries sent to a broker and waiting for its response.
        pub dispatch_in_flight: Gauge,
        /// Messages parked because their broker keeps rejecting them. They stay on disk and are
        /// retried every hour. Alert above 0.
        pub dispatch_parked: Gauge,
        /// Messages delivered to a broker other than the one the producer chose, because that
        /// broker is down or not writable (`--failover-after`) or no longer has the topic.
        pub dispatch_failed_over: Counter,
        /// Delivered messages that may be duplicates, because an earlier attempt got no response or
        /// was not confirmed in time (DLedger).
        pub dispatch_possible_duplicates: Counter,
        /// Queues whose due messages are waiting because their broker rejects them for lack of
        /// write permission or write queues. Alert above 0, unless the broker is being drained on
        /// purpose.
        pub dispatch_unwritable: Gauge,
        /// Seconds from a message's due time to the delivery attempt that the broker confirmed.
        /// Alert if p99 exceeds your lateness target.
        pub dispatch_lateness_seconds: Histogram = lateness::histogram(),
        /// Earliest expiry of the certificates in `--tls-cert` and `--upstream-tls-cert`, in Unix
        /// seconds; 0 if there are none. Alert two weeks before.
        pub tls_expires_at: Gauge,
        /// Commits of delayed transactional messages that have not completed and are being retried.
        /// Alert if above 0 for 2 minutes.
        pub(crate) transactions_open_commits: Gauge,
        /// Committed messages in `undecided-commits/` that need an operator's decision. Alert if
        /// above 0.
        pub(crate) transactions_set_aside: Gauge,
        /// Messages of an interrupted evacuation or migration that the target has not confirmed.
        /// This proxy does not deliver them until the handoff is resolved. Alert if above 0 for 1
        /// minute.
        pub(crate) handoff_in_doubt: Gauge,
        /// Responses from brokers or name servers that arrived after their request timed out, or
        /// that match no request. A standby's long polls of an unused queue count too.
        pub upstream_late_answers: Counter,
        /// Brokers that reject requests signed with the proxy's ACL account (`--access-key`). Alert
        /// above 0.
        pub upstream_account_refused: Gauge,
        /// Brokers with ACL enabled that have this proxy's address on their global whitelist. The
        /// proxy then checks clients on other hosts with `--acl file`, or else rejects them.
        pub upstream_white_listed: Gauge,
        /// Failovers from one name server to another. An increase means that a name server is down
        /// or slow.
        pub upstream_failovers: Counter,
        /// Route queries served from the last known routes, because no name server responded or
        /// none knew a broker. Alert on a sustained increase.
        pub namesrv_last_known: Counter,
        /// Log lines that were dropped, because stderr is not read fast enough or is closed.
        pub log_dropped_lines: Counter = DROPPED_LOG_LINES.clone(),
    }
    other fields {
        /// Gauges for the topics with the highest lateness or the most messages.
        pub topics: TopicMetrics = TopicMetrics::register,
        pub(crate) gate: GateMetrics = GateMetrics::register,
        pub(crate) names: NameMetrics = NameMetrics::register,
        pub(crate) expiry: ExpiryMetrics = ExpiryMetrics::register,
        pub(crate) series: SeriesMetrics = SeriesMetrics::register,
        pub(crate) journal: JournalMetrics = JournalMetrics::register,
        pub(crate) health: HealthMetrics = HealthMetrics::register,
        pub(crate) lateness: LatenessRecorder = |_| LatenessRecorder::default(),
        registry: Arc<Registry> = |_| Arc::default(),
    }
}

impl Metrics {
    /// Creates and registers all metrics.
    pub fn new() -> Self {
        let mut registry = Registry::with_prefix("rocketmq_timer_proxy");
        let metrics = Self::register(&mut registry);
        Self { registry: Arc::new(registry), ..metrics }
    }

    pub(crate) fn record_lateness(&self, lateness: Duration) {
        self.dispatch_lateness_seconds.observe(lateness.as_secs_f64());
        self.lateness.record(lateness);
    }

    /// The registry that `/metrics` encodes.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// Creates a family with every series initialized to 0. Prometheus's `rate()` would miss the first
/// increment of a series that only appears then.
fn zeroed(reasons: &[&[&'static str]]) -> ByWhy {
    let family = ByWhy::default();
    for why in reasons.concat() {
        drop(family.get_or_create(&Why { why }));
    }
    family
}

fn seconds_histogram() -> Histogram {
    Histogram::new([
        0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
        60.0, 600.0,
    ])
}

fn records_histogram() -> Histogram {
    Histogram::new([1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 1024.0, 4096.0])
}

/// Reads a counter family's value in tests and statistics.
pub fn count(family: &ByWhy, why: &'static str) -> u64 {
    family.get_or_create(&Why { why }).get()
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn label_values_are_escaped_once() {
        let (metrics, name) = (Metrics::new(), "a\"b\\c\nd");
        drop(metrics.topics.pending.get_or_create(&OfTopic { topic: name.to_owned() }));
        metrics.create_journal_series(name, name);
        metrics.create_condition_series(name);
        let mut page = String::new();
        encode(&mut page, metrics.registry()).unwrap();
        for label in ["topic", "journal", "broker", "code"] {
            assert!(page.contains(&format!(r#"{label}="a\"b\\c\nd""#)), "{label}: {page}");
        }
    }
}
