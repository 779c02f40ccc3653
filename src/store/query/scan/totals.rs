//! Counts pending messages by topic, lane or journal queue.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::Filter;
use super::snapshot::PendingVisitor;
use crate::store::counts::PendingCounts;
use crate::store::far::SlotEntry;
use crate::store::message::{LaneKey, Lsn, Pending, Place};
use crate::store::query::{Finder, LookupError};
use crate::store::queues::to_writer::{CommitQueue, SnapshotPurpose};
use crate::store::topic_counts::DueHistogram;

impl PendingVisitor for DueHistogram {
    fn end(&self) -> Place {
        Filter::default().end()
    }

    fn visit(&mut self, _file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        for entry in pending {
            if let Some(lane) = lanes.get(entry.lane as usize) {
                self.add(&lane.topic, entry.due_ms, 1);
            }
        }
    }
}

/// Totals per lane of the messages that match a filter.
struct LaneTotals<'a> {
    filter: &'a Filter,
    lanes: BTreeMap<LaneKey, Pending>,
}

impl PendingVisitor for LaneTotals<'_> {
    fn end(&self) -> Place {
        self.filter.end()
    }

    fn visit(&mut self, _file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        // Aggregate by lane position first, which is cheaper than by lane key.
        let mut totals = HashMap::<u32, Pending>::new();
        for entry in pending {
            let lane = lanes.get(entry.lane as usize);
            if lane.is_some_and(|lane| self.filter.matches(entry, lane)) {
                let one = Pending::one(entry.due_ms, entry.len);
                totals.entry(entry.lane).and_modify(|all| *all = all.and(one)).or_insert(one);
            }
        }
        for (lane, sum) in totals {
            if let Some(lane) = lanes.get(lane as usize) {
                sum.add_to(&mut self.lanes, lane);
            }
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BrokerTotals {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) selected: u64,
}

struct TotalsCollector<'a> {
    select: &'a dyn Fn(&str, Lsn) -> bool,
    totals: BTreeMap<String, BrokerTotals>,
}

impl PendingVisitor for TotalsCollector<'_> {
    fn end(&self) -> Place {
        Filter::default().end()
    }

    fn visit(&mut self, _file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        for entry in pending {
            let Some(LaneKey { broker, .. }) = lanes.get(entry.lane as usize) else { continue };
            let totals = match self.totals.get_mut(broker) {
                Some(totals) => totals,
                None => self.totals.entry(broker.clone()).or_default(),
            };
            totals.messages += 1;
            totals.bytes += u64::from(entry.len);
            totals.selected += u64::from((self.select)(broker, entry.lsn));
        }
    }
}

impl Finder {
    /// See [`crate::store::Store::init_due_histogram`].
    pub(crate) async fn init_due_histogram(
        &self,
        queue: &Arc<CommitQueue>,
        counts: &Arc<PendingCounts>,
    ) -> Result<(), LookupError> {
        let (counts, queue) = (Arc::clone(counts), Arc::clone(queue));
        let count = move |finder: &Self| {
            let histogram =
                finder.scan_with_retry(&queue, SnapshotPurpose::TopicCounts, &|cut| {
                    let mut histogram = DueHistogram::default();
                    finder.scan_pending(cut, Filter::default().start(), &mut histogram)?;
                    Ok(histogram)
                })?;
            counts.by_topic.add_baseline(&histogram);
            Ok(())
        };
        self.run_scan(count).await
    }

    /// See [`crate::store::Store::pending_by_lane`].
    pub(crate) async fn pending_by_lane(
        &self,
        queue: &Arc<CommitQueue>,
        filter: &Filter,
    ) -> Result<BTreeMap<LaneKey, Pending>, LookupError> {
        let (filter, queue) = (filter.clone(), Arc::clone(queue));
        let totals = move |finder: &Self| finder.lane_totals(&queue, &filter);
        self.run_scan(totals).await
    }

    fn lane_totals(
        &self,
        queue: &CommitQueue,
        filter: &Filter,
    ) -> Result<BTreeMap<LaneKey, Pending>, LookupError> {
        self.scan_with_retry(queue, SnapshotPurpose::Query, &|cut| {
            let mut totals = LaneTotals { filter, lanes: BTreeMap::new() };
            self.scan_pending(cut, filter.start(), &mut totals)?;
            Ok(totals.lanes)
        })
    }

    /// See [`crate::store::Store::totals_by_broker`].
    pub(crate) async fn totals_by_broker(
        &self,
        queue: &Arc<CommitQueue>,
        select: impl Fn(&str, Lsn) -> bool + Send + 'static,
    ) -> Result<BTreeMap<String, BrokerTotals>, LookupError> {
        let queue = Arc::clone(queue);
        let scan = move |finder: &Self| {
            finder.scan_with_retry(&queue, SnapshotPurpose::Query, &|cut| {
                let mut all = TotalsCollector { select: &select, totals: BTreeMap::new() };
                finder.scan_pending(cut, Filter::default().start(), &mut all)?;
                Ok(all.totals)
            })
        };
        self.run_scan(scan).await
    }
}
