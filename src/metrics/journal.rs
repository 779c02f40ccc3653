//! The journal's metrics. Without `--journal`, the families with labels have no series.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::metric_table;

type Seconds = Gauge<f64, AtomicU64>;

/// The `journal` and `broker` labels.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabels {
    journal: String,
    broker: String,
}

metric_table! {
    pub(crate) struct JournalMetrics, prefix "journal_" {
        /// 1 while this proxy owns the journal queue. Labels of this and the other queue metrics:
        /// `journal` is the name of the proxy that accepts its messages, and `broker` their broker.
        /// Summed over all proxies, it is 1 for each queue.
        owned: Family<QueueLabels, Gauge>,
        /// 1 while this proxy keeps copies of the queue and could take it over.
        standby: Family<QueueLabels, Gauge>,
        /// At an owner, the age of the oldest change that is not in the queue. At a standby, how
        /// long ago the queue ended at the position that it has reached.
        lag_seconds: Family<QueueLabels, Seconds>,
        /// Pending messages that the queue lacks.
        /// Counted every 1 to 60 s.
        unprotected: Family<QueueLabels, Gauge>,
        /// Delayed sends that were stored but not journaled in time. They get code 11.
        pub(crate) unreplicated_holds: Counter,
        /// Pending messages of which this standby has a copy.
        copies: Family<QueueLabels, Gauge>,
        /// Bytes of the queue that a proxy with an empty disk would read.
        replay_bytes: Family<QueueLabels, Gauge>,
        /// 0 if the broker is neither a SYNC_MASTER nor a DLedger leader.
        replicated: Family<QueueLabels, Gauge>,
        /// Problems of the queue; the `journal` command describes them.
        problems: Family<QueueLabels, Gauge>,
        /// 1 while `journal/set-aside/` has messages that need an operator's decision.
        pub(crate) set_aside: Gauge,
        /// Queues of other names that have no owner, and that this proxy does not take over.
        pub(crate) orphans: Gauge,
        /// Bytes of entries sent to the queue, including compaction.
        written_bytes: Family<QueueLabels, Counter>,
        /// Times this proxy has taken the queue over: as a standby, by handback or on an empty
        /// disk.
        takeovers: Family<QueueLabels, Counter>,
        /// Compaction passes completed.
        compactions: Family<QueueLabels, Counter>,
        /// Messages in the queue that were skipped as foreign, forged, corrupt or unreadable.
        invalid_entries: Family<QueueLabels, Counter>,
    }
}

/// The series of one queue.
pub(crate) struct QueueMetrics {
    pub(crate) owned: Gauge,
    pub(crate) standby: Gauge,
    pub(crate) lag_seconds: Seconds,
    pub(crate) unprotected: Gauge,
    pub(crate) copies: Gauge,
    pub(crate) replay_bytes: Gauge,
    pub(crate) replicated: Gauge,
    pub(crate) problems: Gauge,
    pub(crate) written_bytes: Counter,
    pub(crate) takeovers: Counter,
    pub(crate) compactions: Counter,
    pub(crate) invalid_entries: Counter,
}

impl JournalMetrics {
    pub(crate) fn of(&self, journal: &str, broker: &str) -> QueueMetrics {
        let labels = &QueueLabels { journal: journal.to_owned(), broker: broker.to_owned() };
        QueueMetrics {
            owned: self.owned.get_or_create_owned(labels),
            standby: self.standby.get_or_create_owned(labels),
            lag_seconds: self.lag_seconds.get_or_create_owned(labels),
            unprotected: self.unprotected.get_or_create_owned(labels),
            copies: self.copies.get_or_create_owned(labels),
            replay_bytes: self.replay_bytes.get_or_create_owned(labels),
            replicated: self.replicated.get_or_create_owned(labels),
            problems: self.problems.get_or_create_owned(labels),
            written_bytes: self.written_bytes.get_or_create_owned(labels),
            takeovers: self.takeovers.get_or_create_owned(labels),
            compactions: self.compactions.get_or_create_owned(labels),
            invalid_entries: self.invalid_entries.get_or_create_owned(labels),
        }
    }
}

impl super::Metrics {
    /// Lets the contract test list the families that have no series without a journal.
    #[doc(hidden)]
    pub fn create_journal_series(&self, journal: &str, broker: &str) {
        drop(self.journal.of(journal, broker));
    }
}
