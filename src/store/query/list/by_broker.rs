//! Lists and counts pending messages by the broker field of their lane, which names their journal
//! queue.

use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;
use std::sync::Arc;

use super::with_bodies::{MessagePage, cut_page};
use super::{Filter, PageEntry, PendingVisitor, successor};
use crate::store::far::SlotEntry;
use crate::store::message::{Home, LaneKey, Lsn, Place};
use crate::store::query::{Finder, Found, LookupError};
use crate::store::queues::to_writer::{CommitQueue, SnapshotPurpose};

const MAX_PAGE_MESSAGES: usize = 50_000;

#[derive(Debug, Clone)]
pub(crate) struct BrokerSelection {
    pub(crate) broker: String,
    pub(crate) order: PageOrder,
    pub(crate) with_bodies: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum PageOrder {
    /// By due time, after this cursor.
    Due(Option<Place>),
    /// The records in this range of the log. Each page scans all indexes.
    Lsn(Range<u64>),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BrokerTotals {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) selected: u64,
}

struct PageCollector<'a> {
    selection: &'a BrokerSelection,
    /// The first messages, each with its sort key.
    first: BinaryHeap<(Place, PageEntry)>,
}

impl PageCollector<'_> {
    fn last_key(&self) -> Option<Place> {
        self.first.peek().filter(|_| self.first.len() >= MAX_PAGE_MESSAGES).map(|(key, _)| *key)
    }
}

impl PendingVisitor for PageCollector<'_> {
    fn end(&self) -> Place {
        let last = self.last_key().filter(|_| matches!(self.selection.order, PageOrder::Due(_)));
        last.unwrap_or_else(|| Filter::default().end())
    }

    fn visit(&mut self, file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        for &SlotEntry { due_ms, lsn, offset_units, len, lane, .. } in pending {
            let key = match &self.selection.order {
                PageOrder::Due(_) => (due_ms, lsn),
                PageOrder::Lsn(range) if range.contains(&lsn.0) => (0, lsn),
                PageOrder::Lsn(_) => continue,
            };
            if self.last_key().is_none_or(|last| key < last)
                && lanes.get(lane as usize).is_some_and(|it| it.broker == self.selection.broker)
            {
                let home = Home { file, scaled_offset: offset_units };
                self.first.push((key, PageEntry { position: (due_ms, lsn), home, len }));
                if self.first.len() > MAX_PAGE_MESSAGES {
                    self.first.pop();
                }
            }
        }
    }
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
    /// See [`crate::store::Store::list_by_broker`].
    pub(crate) async fn list_by_broker(
        &self,
        queue: &Arc<CommitQueue>,
        selection: BrokerSelection,
    ) -> Result<MessagePage, LookupError> {
        let queue = Arc::clone(queue);
        let from = match selection.order {
            PageOrder::Due(Some(after)) => successor(after),
            _ => Filter::default().start(),
        };
        let scan = move |finder: &Self| {
            finder.scan_with_retry(&queue, SnapshotPurpose::Query, &|cut| {
                let mut page = PageCollector { selection: &selection, first: BinaryHeap::new() };
                finder.scan_pending(cut, from, &mut page)?;
                let sorted = page.first.into_sorted_vec().into_iter();
                let mut listed: Vec<_> = sorted.map(|(_, entry)| entry).collect();
                let next = cut_page(&mut listed, MAX_PAGE_MESSAGES, selection.with_bodies);
                let messages = finder.read_listed(&listed, |held, lsn| {
                    (lsn, if selection.with_bodies { held } else { Found::new(held, lsn).held })
                })?;
                Ok(MessagePage { messages, next })
            })
        };
        self.run_scan(scan).await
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
