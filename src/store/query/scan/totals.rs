//! Counts pending messages by topic, lane or journal queue.

use std::collections::{BTreeMap, HashMap};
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

impl<F: FnMut(&[LaneKey], &[SlotEntry])> PendingVisitor for EntryVisitor<F> {
    fn end(&self) -> Place {
        self.end
    }

    fn visit(&mut self, _file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        (self.visit)(lanes, pending);
    }
}

impl Finder {
    /// See [`crate::store::Store::init_due_histogram`].
    pub(crate) async fn init_due_histogram(
        &self,
        counts: Arc<PendingCounts>,
    ) -> Result<(), LookupError> {
        let add = |histogram: &mut DueHistogram, lanes: &[LaneKey], pending: &[SlotEntry]| {
            for entry in pending {
                if let Some(lane) = lanes.get(entry.lane as usize) {
                    histogram.add(&lane.topic, entry.due_ms, 1);
                }
            }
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
        let add = move |all: &mut BTreeMap<_, _>, lanes: &[LaneKey], pending: &[SlotEntry]| {
            // Aggregate by lane position first, which is cheaper than by lane key.
            let mut totals = HashMap::<u32, Pending>::new();
            for entry in pending {
                if lanes
                    .get(entry.lane as usize)
                    .is_some_and(|lane| filter.matches(entry.due_ms, lane))
                {
                    let one = Pending::one(entry.due_ms, entry.len);
                    totals.entry(entry.lane).and_modify(|sum| *sum = sum.and(one)).or_insert(one);
                }
            }
            for (lane, sum) in totals {
                if let Some(lane) = lanes.get(lane as usize) {
                    sum.add_to(all, lane);
                }
            }
        };
        self.run_scan(move |finder| finder.sum(SnapshotPurpose::Query, &range, add)).await
    }

    /// See [`crate::store::Store::totals_by_broker`].
    pub(crate) async fn totals_by_broker(
        &self,
        select: impl Fn(&str, Lsn) -> bool + Send + 'static,
    ) -> Result<BTreeMap<String, BrokerTotals>, LookupError> {
        let add = move |all: &mut BTreeMap<String, _>, lanes: &[LaneKey], pending: &[SlotEntry]| {
            for entry in pending {
                let Some(LaneKey { broker, .. }) = lanes.get(entry.lane as usize) else { continue };
                let totals: &mut BrokerTotals = match all.get_mut(broker) {
                    Some(totals) => totals,
                    None => all.entry(broker.clone()).or_default(),
                };
                totals.messages += 1;
                totals.bytes += u64::from(entry.len);
                totals.selected += u64::from(select(broker, entry.lsn));
            }
        };
        self.run_scan(|finder| finder.sum(SnapshotPurpose::Query, &Filter::default(), add)).await
    }

    /// Adds up the pending messages in batches, which include at least those that match `filter`.
    fn sum<T: Default>(
        &self,
        purpose: SnapshotPurpose,
        filter: &Filter,
        add: impl Fn(&mut T, &[LaneKey], &[SlotEntry]),
    ) -> Result<T, LookupError> {
        self.scan_with_retry(purpose, &|cut| {
            let mut sum = T::default();
            let visit = |lanes: &[LaneKey], pending: &[SlotEntry]| add(&mut sum, lanes, pending);
            self.scan_pending(cut, filter.start(), &mut EntryVisitor { end: filter.end(), visit })?;
            Ok(sum)
        })
    }
}
