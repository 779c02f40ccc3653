//! Counts pending messages by topic or journal queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::raw::RawView;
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
    /// Initializes the counts by topic after recovery by scanning all pending messages, which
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
}

/// What one scan counts for a value of [`LaneKey::broker`].
struct BrokerCounts {
    totals: BrokerTotals,
    /// Only for a superseded queue.
    by_topic: Option<DueHistogram>,
}

impl RawView<'_> {
    /// Counts the pending messages by their lane's broker, and those for which `select` is true.
    /// The same scan counts the superseded queues by topic, for the current view to subtract.
    pub(crate) async fn totals_by_broker(
        self,
        select: impl Fn(&str, Lsn) -> bool + Send + 'static,
    ) -> Result<BTreeMap<String, BrokerTotals>, LookupError> {
        let shared = &self.store.shared;
        let replicator = shared.replicator.clone();
        let first_counts = move |broker: &str| {
            let is_superseded = replicator.as_ref().is_some_and(|it| it.is_superseded(broker));
            let by_topic = is_superseded.then(DueHistogram::default);
            BrokerCounts { totals: BrokerTotals::default(), by_topic }
        };
        let add =
            move |all: &mut BTreeMap<String, BrokerCounts>, lane: &LaneKey, entry: &SlotEntry| {
                let BrokerCounts { totals, by_topic } = match all.get_mut(&lane.broker) {
                    Some(counts) => counts,
                    None => all.entry(lane.broker.clone()).or_insert(first_counts(&lane.broker)),
                };
                totals.messages += 1;
                totals.bytes += u64::from(entry.len);
                totals.selected += u64::from(select(&lane.broker, entry.lsn));
                if let Some(by_topic) = by_topic {
                    by_topic.add(&lane.topic, entry.due_ms, 1);
                }
            };
        let count = |finder: &Finder| finder.sum(SnapshotPurpose::Query, &Filter::default(), add);
        let (mut totals, mut superseded) = (BTreeMap::new(), Vec::new());
        for (broker, counts) in shared.finder.run_scan(count).await? {
            superseded.extend(counts.by_topic.map(|it| (broker.clone(), it)));
            totals.insert(broker, counts.totals);
        }
        *shared.superseded_counts.lock() = superseded;
        Ok(totals)
    }
}
