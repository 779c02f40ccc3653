//! Counts pending messages by topic, lane or journal queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Filter;
use super::snapshot::PendingVisitor;
use crate::store::counts::PendingCounts;
use crate::store::far::SlotEntry;
use crate::store::message::{LaneKey, Lsn, Pending, Place};
use crate::store::query::{Finder, LookupError};
use crate::store::queues::to_writer::SnapshotPurpose;
use crate::store::topic_counts::DueHistogram;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BrokerTotals {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) selected: u64,
}

/// Passes the entries before `end`, and possibly later ones, to a function.
struct EntryVisitor<F> {
    end: Place,
    visit: F,
}

impl<F: FnMut(&LaneKey, &SlotEntry)> PendingVisitor for EntryVisitor<F> {
    fn end(&self) -> Place {
        self.end
    }

    fn visit(&mut self, _file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        for entry in pending {
            if let Some(lane) = lanes.get(entry.lane as usize) {
                (self.visit)(lane, entry);
            }
        }
    }
}

impl Finder {
    /// See [`crate::store::Store::init_due_histogram`].
    pub(crate) async fn init_due_histogram(
        &self,
        counts: Arc<PendingCounts>,
    ) -> Result<(), LookupError> {
        let add = |histogram: &mut DueHistogram, lane: &LaneKey, entry: &SlotEntry| {
            histogram.add(&lane.topic, entry.due_ms, 1);
        };
        let count = move |finder: &Self| {
            let histogram = finder.sum(SnapshotPurpose::TopicCounts, &Filter::default(), add)?;
            counts.by_topic.add_baseline(&histogram);
            Ok(())
        };
        self.run_scan(count).await
    }

    /// See [`crate::store::Store::pending_by_lane`].
    pub(crate) async fn pending_by_lane(
        &self,
        filter: Filter,
    ) -> Result<BTreeMap<LaneKey, Pending>, LookupError> {
        let range = filter.clone();
        let add = move |all: &mut BTreeMap<_, _>, lane: &LaneKey, entry: &SlotEntry| {
            if filter.matches(entry.due_ms, lane) {
                Pending::one(entry.due_ms, entry.len).add_to(all, lane);
            }
        };
        self.run_scan(move |finder| finder.sum(SnapshotPurpose::Query, &range, add)).await
    }

    /// See [`crate::store::Store::totals_by_broker`].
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
        self.run_scan(|finder| finder.sum(SnapshotPurpose::Query, &Filter::default(), add)).await
    }

    /// Adds up pending messages, which include at least those that match `filter`.
    fn sum<T: Default>(
        &self,
        purpose: SnapshotPurpose,
        filter: &Filter,
        add: impl Fn(&mut T, &LaneKey, &SlotEntry),
    ) -> Result<T, LookupError> {
        self.scan_with_retry(purpose, &|cut| {
            let mut sum = T::default();
            let visit = |lane: &LaneKey, entry: &SlotEntry| add(&mut sum, lane, entry);
            self.scan_pending(cut, filter.start(), &mut EntryVisitor { end: filter.end(), visit })?;
            Ok(sum)
        })
    }
}
