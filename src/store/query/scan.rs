//! Lists pending messages while the store keeps accepting and delivering. Only the requested page
//! is kept in memory.

mod snapshot;
pub(crate) mod totals;

use std::collections::BinaryHeap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use self::snapshot::PendingVisitor;
use super::{Finder, Found, LookupError};
use crate::clock::EpochMs;
use crate::store::far::{SlotEntry, SlotFile};
use crate::store::log::record::{ALIGN, RecordCodec};
use crate::store::message::{Held, Home, LaneKey, Lsn, Place};
use crate::store::queues::to_writer::{CommitQueue, SnapshotPurpose};
use crate::util::background::{minimize_thread_priority, yield_cpu};

/// Maximum record bytes per page with bodies. A larger message gets its own page.
const MAX_PAGE_BYTES: u64 = 16 << 20;
/// The page size of [`Scan::of_broker`].
const BROKER_PAGE_MESSAGES: usize = 50_000;

/// Selects pending messages by topic and due time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// The topic, or `None` for all topics.
    pub topic: Option<Bytes>,
    /// The range of due times in epoch milliseconds, excluding the end.
    pub due_ms: Range<EpochMs>,
}

impl Default for Filter {
    /// Matches all messages.
    fn default() -> Self {
        Self { topic: None, due_ms: EpochMs::MIN..EpochMs::MAX }
    }
}

impl Filter {
    fn start(&self) -> Place {
        (self.due_ms.start, Lsn(0))
    }

    fn end(&self) -> Place {
        (self.due_ms.end, Lsn(0))
    }

    fn matches(&self, entry: &SlotEntry, lane: &LaneKey) -> bool {
        self.due_ms.contains(&entry.due_ms)
            && self.topic.as_ref().is_none_or(|topic| *topic == lane.topic)
    }
}

/// A request for one page of pending messages.
#[derive(Debug, Clone)]
pub(crate) struct Scan {
    filter: Filter,
    /// The value of [`LaneKey::broker`], which names a journal queue.
    broker: Option<String>,
    order: PageOrder,
    limit: usize,
    with_bodies: bool,
    /// Whether it only uses CPU time that nothing else wants.
    is_idle_work: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum PageOrder {
    /// By due time, after this cursor.
    Due(Option<Place>),
    /// The records in this range of the log. Each page scans all indexes.
    Lsn(Range<u64>),
}

/// Corrupt records are omitted, so a page may be short although it is not the last.
#[derive(Debug, Default)]
pub(crate) struct MessagePage {
    pub(crate) messages: Vec<(Lsn, Held)>,
    /// The cursor for the next page, or `None` on the last page.
    pub(crate) next: Option<Place>,
}

impl Scan {
    /// Up to `limit` messages in (due, LSN) order, after the cursor `after`.
    pub(crate) fn new(filter: &Filter, after: Option<Place>, limit: usize) -> Self {
        Self {
            filter: filter.clone(),
            broker: None,
            order: PageOrder::Due(after),
            limit,
            with_bodies: false,
            is_idle_work: false,
        }
    }

    /// Like [`Scan::new`], with bodies and at the lowest priority.
    pub(crate) fn for_export(filter: &Filter, after: Option<Place>, limit: usize) -> Self {
        Self { with_bodies: true, is_idle_work: true, ..Self::new(filter, after, limit) }
    }

    pub(crate) fn of_broker(broker: String, order: PageOrder) -> Self {
        let all = Self::new(&Filter::default(), None, BROKER_PAGE_MESSAGES);
        Self { broker: Some(broker), order, ..all }
    }

    pub(crate) fn with_bodies(self, with_bodies: bool) -> Self {
        Self { with_bodies, ..self }
    }

    fn start(&self) -> Place {
        match self.order {
            PageOrder::Due(Some((due_ms, lsn))) => {
                (due_ms, Lsn(lsn.0.saturating_add(1))).max(self.filter.start())
            }
            _ => self.filter.start(),
        }
    }

    /// `None` if the record is outside the range of the log that was asked for.
    fn sort_key(&self, entry: &SlotEntry) -> Option<Place> {
        match &self.order {
            PageOrder::Due(_) => Some((entry.due_ms, entry.lsn)),
            PageOrder::Lsn(range) => range.contains(&entry.lsn.0).then_some((0, entry.lsn)),
        }
    }

    fn matches(&self, entry: &SlotEntry, lane: &LaneKey) -> bool {
        self.filter.matches(entry, lane) && self.broker.as_ref().is_none_or(|it| *it == lane.broker)
    }

    /// Limits the size of a page with bodies. Returns the cursor of the next page, if there may be
    /// one.
    fn cut_page(&self, listed: &mut Vec<PageEntry>) -> Option<Place> {
        let count = listed.len();
        let mut bytes = 0;
        let fit = listed.iter().take_while(|one| {
            bytes += u64::from(one.len);
            !self.with_bodies || bytes <= MAX_PAGE_BYTES || bytes == u64::from(one.len)
        });
        listed.truncate(fit.count());
        let has_more = count == self.limit || listed.len() < count;
        listed.last().filter(|_| has_more).map(|last| last.position)
    }
}

/// Collects the first messages that match a scan.
struct PageCollector<'a> {
    scan: &'a Scan,
    first: BinaryHeap<PageEntry>,
}

/// The sort key and record location of a pending message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PageEntry {
    sort_key: Place,
    position: Place,
    home: Home,
    len: u32,
}

impl PageCollector<'_> {
    /// The sort key from which no message fits the page any more.
    fn last_key(&self) -> Option<Place> {
        self.first.peek().filter(|_| self.first.len() >= self.scan.limit).map(|last| last.sort_key)
    }
}

impl PendingVisitor for PageCollector<'_> {
    fn end(&self) -> Place {
        let last = self.last_key().filter(|_| matches!(self.scan.order, PageOrder::Due(_)));
        last.unwrap_or_else(|| self.scan.filter.end())
    }

    fn visit(&mut self, file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        for entry in pending {
            let Some(sort_key) = self.scan.sort_key(entry) else { continue };
            if self.last_key().is_none_or(|last| sort_key < last)
                && lanes.get(entry.lane as usize).is_some_and(|lane| self.scan.matches(entry, lane))
            {
                let position = (entry.due_ms, entry.lsn);
                let home = Home { file, scaled_offset: entry.offset_units };
                self.first.push(PageEntry { sort_key, position, home, len: entry.len });
                if self.first.len() > self.scan.limit {
                    self.first.pop();
                }
            }
        }
    }
}

impl Finder {
    /// See [`crate::store::Store::scan_and`].
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        queue: &Arc<CommitQueue>,
        scan: Scan,
        convert: impl FnOnce(MessagePage) -> T + Send + 'static,
    ) -> Result<T, LookupError> {
        let queue = Arc::clone(queue);
        self.run_scan(move |finder| finder.read_page(&queue, &scan).map(convert)).await
    }

    fn read_page(&self, queue: &CommitQueue, scan: &Scan) -> Result<MessagePage, LookupError> {
        if scan.is_idle_work {
            minimize_thread_priority();
        }
        self.scan_with_retry(queue, SnapshotPurpose::Query, &|cut| {
            let mut page = PageCollector { scan, first: BinaryHeap::new() };
            self.scan_pending(cut, scan.start(), &mut page)?;
            let mut listed = page.first.into_sorted_vec();
            let next = scan.cut_page(&mut listed);
            let messages = self.read_listed(&listed, |held, lsn| {
                (lsn, if scan.with_bodies { held } else { Found::new(held, lsn).held })
            })?;
            Ok(MessagePage { messages, next })
        })
    }

    /// Reads the listed messages, skipping corrupt records.
    fn read_listed<T>(
        &self,
        listed: &[PageEntry],
        convert: impl Fn(Held, Lsn) -> T,
    ) -> io::Result<Vec<T>> {
        let codec = RecordCodec::new(self.files.format.store_id);
        let mut found = Vec::new();
        let mut open = None;
        for one in listed {
            yield_cpu();
            let PageEntry {
                position: (_, lsn),
                home: Home { file: number, scaled_offset: at },
                len,
                ..
            } = *one;
            let held = if one.home.is_log() {
                let segment = self.files.segments.get(self.files.format.locate(lsn).0);
                self.read(&*segment.ok_or(io::ErrorKind::NotFound)?, lsn, len).ok().flatten()
            } else {
                // Reuse the open file: consecutive messages are usually in the same one.
                let file = match open.take() {
                    Some((known, file)) if known == number => file,
                    _ => SlotFile::open_to_read(&self.files.far_dir, number)?,
                };
                let record = file.read(u64::from(at) * ALIGN as u64, len.into());
                open = Some((number, file));
                record
                    .ok()
                    .and_then(|record| codec.check(&record, lsn).ok()?.decode_message(&record).ok())
            };
            found.extend(held.map(|held| convert(held, lsn)));
        }
        Ok(found)
    }
}
