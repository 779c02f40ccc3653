//! Every metric family of the process, in one place. Names: `rocketmq_timer_proxy_<layer>_<noun>_<unit>`.

use std::sync::Arc;

use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};

/// One label: why, which kind.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct Why {
    /// The reason or kind, from a small fixed set.
    pub why: &'static str,
}

/// One label: the topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OfTopic {
    /// Its name.
    pub topic: String,
}

/// The library writes label values as they are, and a topic's name comes from users.
impl EncodeLabelSet for OfTopic {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> std::fmt::Result {
        let escaped = self.topic.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        [("topic", escaped)].encode(encoder)
    }
}

/// A family of counters by reason.
pub type ByWhy = Family<Why, Counter>;

/// Why sends with a delay are relayed or refused: labels of the metrics.
pub mod why {
    /// P2: the time had come on arrival.
    pub const PAST: &str = "past";
    /// P3: `DELAY` is no number, which the broker answers.
    pub const BAD_LEVEL: &str = "bad_level";
    /// P14: levels are the broker's.
    pub const LEVELS_OFF: &str = "levels_off";
    /// P11: topics of the brokers' own traffic.
    pub const SYSTEM_TOPIC: &str = "system_topic";
    /// P11: a request whose sender waits for the reply, without a time ahead.
    pub const REQUEST: &str = "request";
    /// P18: the listener stands for a slave.
    pub const SLAVE: &str = "slave";
    /// P1, P3, P12 under `--bad-delay relay`.
    pub const BAD_DELAY: &str = "bad_delay";
    /// P3: one-way, so that nobody can be told.
    pub const ONEWAY_UNREADABLE: &str = "oneway_unreadable";
    /// P1; and P11: beyond the wait of a request for its reply.
    pub const OVER_MAX_DELAY: &str = "over_max_delay";
    /// P3.
    pub const UNREADABLE: &str = "unreadable";
    /// P12.
    pub const SECONDS: &str = "seconds";
    /// A batch with a delay in it, which cannot be held yet.
    pub const BATCH: &str = "batch";
    /// A half message with a delay, which cannot be held yet.
    pub const HALF: &str = "half";

    /// P13: the broker refuses the topic.
    pub const TOPIC: &str = "topic";
    /// P13: no broker takes such a message, or this one takes none so large.
    pub const ILLEGAL: &str = "illegal";

    /// `--mode observe`.
    pub const OBSERVED: &str = "observed";
    /// `--hold-topics` or `--skip-topics`: none of the proxy's business.
    pub const LEFT_ALONE: &str = "left_alone";

    /// P19: its broker would refuse its signature, or the want of one.
    pub const SIGNATURE: &str = "signature";
    /// A fact that admission needs is unknown; the client may retry.
    pub(crate) const UNAVAILABLE: &str = "unavailable";

    /// Properties by which sends are held.
    pub const HELD: [&str; 5] =
        ["DELAY", "__STARTDELIVERTIME", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"];
    /// What refusals may have to do with the broker.
    pub(super) const BY_BROKER: [&str; 4] = [TOPIC, ILLEGAL, SIGNATURE, UNAVAILABLE];
    /// Reasons to relay that somebody has set.
    pub(super) const BY_FLAG: [&str; 2] = [OBSERVED, LEFT_ALONE];
    /// All reasons of our own to refuse, and to drop what is one-way.
    pub const REFUSED: [&str; 5] = [OVER_MAX_DELAY, UNREADABLE, SECONDS, BATCH, HALF];
    /// All reasons to try a message again.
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
    /// All reasons to relay.
    pub const RELAYED: [&str; 8] =
        [PAST, BAD_LEVEL, LEVELS_OFF, SYSTEM_TOPIC, REQUEST, SLAVE, BAD_DELAY, ONEWAY_UNREADABLE];
}

/// Families by topic.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TopicMetrics {
    /// Messages pending.
    pub pending: Family<OfTopic, Gauge>,
    /// Of these, those whose time has come.
    pub overdue: Family<OfTopic, Gauge>,
    /// For how long the first of them has been overdue.
    pub oldest_overdue_seconds: Family<OfTopic, Gauge>,
    /// Messages parked after refusals.
    pub parked: Family<OfTopic, Gauge>,
    /// 1 while an operator has the topic wait.
    pub paused: Family<OfTopic, Gauge>,
}

impl TopicMetrics {
    fn new(f: &mut Families) -> Self {
        Self {
            pending: f.add("topic_pending", "Messages pending, by topic"),
            overdue: f.add("topic_overdue", "Messages due, unconfirmed, by topic"),
            oldest_overdue_seconds: f
                .add("topic_oldest_overdue_seconds", "Age of the first of them, by topic"),
            parked: f.add("topic_parked", "Messages parked, by topic"),
            paused: f.add("topic_paused", "1 while the topic is paused"),
        }
    }

    /// All of them, in this order.
    pub fn all(&self) -> [&Family<OfTopic, Gauge>; 5] {
        let Self { pending, overdue, oldest_overdue_seconds, parked, paused } = self;
        [pending, overdue, oldest_overdue_seconds, parked, paused]
    }
}

/// Handles to all families; cheap to clone.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// Client connections accepted on broker listeners.
    pub session_opened: Counter,
    /// Client connections open now.
    pub session_open: Gauge,
    /// Connections closed for what they sent, by guess.
    pub session_rejected: ByWhy,
    /// Sends held, by the property that asked.
    pub intercept_held: ByWhy,
    /// Sends refused, by policy.
    pub intercept_refused: ByWhy,
    /// Sends with a delay property that were relayed all the same, by policy.
    pub intercept_relayed: ByWhy,
    /// One-way sends dropped because they could not be held.
    pub intercept_dropped: ByWhy,
    /// Of the sends held, those with a delay level above the table.
    pub intercept_level_above_table: Counter,
    /// Holds acknowledged.
    pub store_accepted: Counter,
    /// Messages pending: accepted and not yet confirmed by a broker.
    pub store_pending: Gauge,
    /// Records per commit.
    pub store_commit_records: Histogram,
    /// Seconds per sync.
    pub store_sync_seconds: Histogram,
    /// 1 once a write or sync failed.
    pub store_poisoned: Gauge,
    /// Damaged records found.
    pub store_damaged: Counter,
    /// Live segments.
    pub store_segments: Gauge,
    /// Of the pending messages, those that are in memory.
    pub store_near: Gauge,
    /// Lanes with overdue messages that wait in files for room in memory.
    pub store_backlog_lanes: Gauge,
    /// Slot files of the far levels.
    pub store_slot_files: Gauge,
    /// Bytes written to slot files.
    pub store_far_bytes: Counter,
    /// Checkpoints of the far levels.
    pub store_checkpoints: Counter,
    /// Overdue messages copied out of old segments.
    pub store_moved: Counter,
    /// Bytes read again to find damage.
    pub store_scrubbed_bytes: Counter,
    /// When all of them had last been read, seconds since 1970.
    pub store_scrubbed_at: Gauge,
    /// 1 while messages that are due later can be found by id and key.
    pub store_keys_ready: Gauge,
    /// Failures of their index.
    pub store_keys_failed: Counter,
    /// Bytes free on the file system of the data directory.
    pub store_free_bytes: Gauge,
    /// Of files that say what became of messages.
    pub store_history_bytes: Gauge,
    /// Messages a broker has confirmed.
    pub dispatch_delivered: Counter,
    /// Of these, confirmed with a lesser guarantee (codes 10, 11, 12), by code.
    pub dispatch_stored_less: ByWhy,
    /// Tries that failed and are repeated, by reason.
    pub dispatch_retries: ByWhy,
    /// Messages due and not yet confirmed.
    pub dispatch_overdue: Gauge,
    /// Sends without an answer yet.
    pub dispatch_in_flight: Gauge,
    /// Messages parked after refusals.
    pub dispatch_parked: Gauge,
    /// Messages that another broker took than the one chosen.
    pub dispatch_failed_over: Counter,
    /// Messages that one broker may have and another one has stored.
    pub dispatch_possible_duplicates: Counter,
    /// Lanes whose broker must not be written to.
    pub dispatch_unwritable: Gauge,
    /// Of the topics that matter most.
    pub topics: TopicMetrics,
    /// Seconds from the due time to the confirmed send being written.
    pub dispatch_lateness_seconds: Histogram,
    /// When the first certificate that peers are shown expires, seconds since 1970; 0 without any.
    pub tls_expires_at: Gauge,
    /// Answers that came after their request was given up, or that nobody asked for.
    pub upstream_late_answers: Counter,
    /// Brokers that check signatures, and take everything from the address of this proxy.
    pub upstream_white_listed: Gauge,
    /// Brokers that do not know the proxy's own account.
    pub upstream_account_refused: Gauge,
    /// Transactions whose commit has not completed and is being retried.
    pub(crate) transactions_open_commits: Gauge,
    /// Messages in an unresolved handoff to another proxy.
    pub(crate) handoff_in_doubt: Gauge,
    /// Name-server requests that moved on to another name server.
    pub upstream_failovers: Counter,
    /// Route queries answered with what was last known, since no name server answered.
    pub namesrv_last_known: Counter,
    registry: Arc<Registry>,
}

impl Metrics {
    /// All families, registered once.
    pub fn new() -> Self {
        let mut families = Families(Registry::with_prefix("rocketmq_timer_proxy"));
        let f = &mut families;
        let refused = from_zero(&[why::REFUSED.as_slice(), &why::BY_BROKER].concat());
        Self {
            session_opened: f.add("session_opened", "Client connections accepted"),
            session_open: f.add("session_open", "Client connections open"),
            session_rejected: f.add("session_rejected", "Connections closed for what they sent"),
            intercept_held: f.with("intercept_held", "Sends held", from_zero(&why::HELD)),
            intercept_refused: f.with("intercept_refused", "Sends refused", refused),
            intercept_relayed: f.with(
                "intercept_relayed",
                "Sends relayed in spite of a delay property",
                from_zero(&[why::RELAYED.as_slice(), &why::BY_FLAG].concat()),
            ),
            intercept_dropped: f.with(
                "intercept_dropped",
                "One-way sends that could not be held",
                from_zero(&[why::REFUSED.as_slice(), &[why::ILLEGAL]].concat()),
            ),
            intercept_level_above_table: f
                .add("intercept_level_above_table", "Sends held for the last level instead"),
            store_accepted: f.add("store_accepted", "Holds acknowledged"),
            store_pending: f.add("store_pending", "Messages pending"),
            store_commit_records: f.with("store_commit_records", "Records per commit", records()),
            store_sync_seconds: f.with("store_sync_seconds", "Seconds per sync", seconds()),
            store_poisoned: f.add("store_poisoned", "1 once a sync failed"),
            store_damaged: f.add("store_damaged", "Damaged records found"),
            store_segments: f.add("store_segments", "Live segments"),
            store_near: f.add("store_near", "Pending messages in memory"),
            store_backlog_lanes: f.add("store_backlog_lanes", "Lanes that wait for room in memory"),
            store_slot_files: f.add("store_slot_files", "Slot files of the far levels"),
            store_checkpoints: f.add("store_checkpoints", "Checkpoints of the far levels"),
            store_far_bytes: f.add("store_far_bytes", "Bytes written to slot files"),
            store_moved: f.add("store_moved", "Overdue messages moved out of old segments"),
            store_scrubbed_bytes: f.add("store_scrubbed_bytes", "Bytes read again"),
            store_scrubbed_at: f.add("store_scrubbed_at", "Last time that all was read again"),
            store_keys_ready: f.add("store_keys_ready", "1 while far messages can be found"),
            store_keys_failed: f.add("store_keys_failed", "Failures of the index of far messages"),
            store_free_bytes: f.add("store_free_bytes", "Free space of the data directory"),
            store_history_bytes: f.add("store_history_bytes", "Bytes of what became of messages"),
            dispatch_delivered: f.add("dispatch_delivered", "Messages delivered"),
            dispatch_stored_less: f
                .add("dispatch_stored_less", "Delivered with codes 10, 11 or 12"),
            dispatch_retries: f.with("dispatch_retries", "Failed tries", from_zero(&why::RETRIED)),
            dispatch_overdue: f.add("dispatch_overdue", "Messages due, unconfirmed"),
            dispatch_in_flight: f.add("dispatch_in_flight", "Sends under way"),
            dispatch_parked: f.add("dispatch_parked", "Messages parked"),
            dispatch_failed_over: f.add("dispatch_failed_over", "Messages another broker took"),
            dispatch_possible_duplicates: f
                .add("dispatch_possible_duplicates", "Stored here, perhaps elsewhere too"),
            dispatch_unwritable: f.add("dispatch_unwritable", "Queues that are read-only now"),
            topics: TopicMetrics::new(f),
            dispatch_lateness_seconds: f.with(
                "dispatch_lateness_seconds",
                "Seconds from due to sent",
                seconds(),
            ),
            tls_expires_at: f.add("tls_expires_at", "When the first own certificate expires"),
            transactions_open_commits: f
                .add("transactions_open_commits", "Commits that are being retried"),
            handoff_in_doubt: f.add("handoff_in_doubt", "Messages in an unresolved handoff"),
            upstream_late_answers: f.add("upstream_late_answers", "Answers nobody waits for"),
            upstream_account_refused: f
                .add("upstream_account_refused", "Brokers that refuse what the proxy signs"),
            upstream_white_listed: f
                .add("upstream_white_listed", "Brokers that check nothing that comes from here"),
            upstream_failovers: f.add("upstream_failovers", "Moves to another name server"),
            namesrv_last_known: f.add("namesrv_last_known", "Routes served as last known"),
            registry: Arc::new(families.0),
        }
    }

    /// The registry, for the metrics page.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

/// A family that shows each of these reasons from the start: a counter that appears with its first
/// count is one whose first count no rate sees.
fn from_zero(reasons: &[&'static str]) -> ByWhy {
    let family = ByWhy::default();
    for why in reasons {
        drop(family.get_or_create(&Why { why }));
    }
    family
}

fn seconds() -> Histogram {
    Histogram::new([
        0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
        60.0, 600.0,
    ])
}

fn records() -> Histogram {
    Histogram::new([1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 1024.0, 4096.0])
}

struct Families(Registry);

impl Families {
    fn add<M: Metric + Clone + Default>(&mut self, name: &str, help: &str) -> M {
        self.with(name, help, M::default())
    }

    fn with<M: Metric + Clone>(&mut self, name: &str, help: &str, metric: M) -> M {
        self.0.register(name, help, metric.clone());
        metric
    }
}

/// Reads a counter family's value in tests and statistics.
pub fn count(family: &ByWhy, why: &'static str) -> u64 {
    family.get_or_create(&Why { why }).get()
}
