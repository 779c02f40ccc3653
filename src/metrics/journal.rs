//! The journal's metrics. Without `--journal`, the families with labels have no series.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::{Families, escape_label, help};

type Seconds = Gauge<f64, AtomicU64>;

/// The `journal` and `broker` labels.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct QueueLabels {
    journal: String,
    broker: String,
}

impl EncodeLabelSet for QueueLabels {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> std::fmt::Result {
        [("journal", escape_label(&self.journal)), ("broker", escape_label(&self.broker))]
            .encode(encoder)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct JournalMetrics {
    pub(crate) unreplicated_holds: Counter,
    pub(crate) set_aside: Gauge,
    pub(crate) orphans: Gauge,
    owned: Family<QueueLabels, Gauge>,
    standby: Family<QueueLabels, Gauge>,
    lag_seconds: Family<QueueLabels, Seconds>,
    unprotected: Family<QueueLabels, Gauge>,
    copies: Family<QueueLabels, Gauge>,
    replay_bytes: Family<QueueLabels, Gauge>,
    replicated: Family<QueueLabels, Gauge>,
    problems: Family<QueueLabels, Gauge>,
    written_bytes: Family<QueueLabels, Counter>,
    takeovers: Family<QueueLabels, Counter>,
    compactions: Family<QueueLabels, Counter>,
    invalid_entries: Family<QueueLabels, Counter>,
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
    pub(super) fn new(f: &mut Families) -> Self {
        Self {
            owned: f.add(help::JOURNAL_OWNED),
            standby: f.add(help::JOURNAL_STANDBY),
            lag_seconds: f.add(help::JOURNAL_LAG_SECONDS),
            unprotected: f.add(help::JOURNAL_UNPROTECTED),
            unreplicated_holds: f.add(help::JOURNAL_UNREPLICATED_HOLDS),
            copies: f.add(help::JOURNAL_COPIES),
            replay_bytes: f.add(help::JOURNAL_REPLAY_BYTES),
            replicated: f.add(help::JOURNAL_REPLICATED),
            problems: f.add(help::JOURNAL_PROBLEMS),
            set_aside: f.add(help::JOURNAL_SET_ASIDE),
            orphans: f.add(help::JOURNAL_ORPHANS),
            written_bytes: f.add(help::JOURNAL_WRITTEN_BYTES),
            takeovers: f.add(help::JOURNAL_TAKEOVERS),
            compactions: f.add(help::JOURNAL_COMPACTIONS),
            invalid_entries: f.add(help::JOURNAL_INVALID_ENTRIES),
        }
    }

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
