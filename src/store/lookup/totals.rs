//! Counts pending messages by topic or journal queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::store::counts::by_topic::DueHistogram;
use crate::store::far::SlotEntry;
use crate::store::handle::Store;
use crate::store::message::{LaneKey, Lsn};
use crate::store::query::scan::Filter;
use crate::store::query::{Finder, LookupError};
use crate::store::queues::to_writer::SnapshotPurpose;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BrokerTotals {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) selected: u64,
}

impl Store {
    /// Initializes [`Store::due_histogram`] after recovery by scanning all pending messages, which
    /// takes up to 0.4 s per million. Requires a runtime.
    pub(crate) async fn init_due_histogram(&self) -> Result<(), LookupError> {
        let counts = Arc::clone(&self.shared.counts);
        let add = |histogram: &mut DueHistogram, lane: &LaneKey, entry: &SlotEntry| {
            histogram.add(&lane.topic, entry.due_ms, 1);
        };
        let count = move |finder: &Finder| {
            let histogram = finder.sum(SnapshotPurpose::TopicCounts, &Filter::default(), add)?;
            counts.by_topic.add_baseline(&histogram);
            Ok(())
        };
        let result = self.shared.finder.run_scan(count).await;
        if let Err(err @ LookupError::Io(_)) = &result {
            *self.shared.at_start.count_error.lock() = Some(err.to_string());
        }
        result
    }

    /// Counts the pending messages by their lane's broker, and those for which `select` is true.
    pub(crate) async fn totals_by_broker(
        &self,
        select: impl Fn(&str, Lsn) -> bool + Send + 'static,
    ) -> Result<BTreeMap<String, BrokerTotals>, LookupError> {
        let add = move |all: &mut BTreeMap<String, _>, lane: &LaneKey, entry: &SlotEntry| {
            let totals: &mut BrokerTotals = match all.get_mut(&lane.broker) {
                Some(totals) => totals,
                None => all.entry(lane.broker.clone()).or_default(),
            };
            totals.messages += 1;
            totals.bytes += u64::from(entry.len);
            totals.selected += u64::from(select(&lane.broker, entry.lsn));
        };
        let count = |finder: &Finder| finder.sum(SnapshotPurpose::Query, &Filter::default(), add);
        self.shared.finder.run_scan(count).await
    }
}
