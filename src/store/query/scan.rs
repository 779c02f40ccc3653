//! Lists pending messages while the store keeps accepting and delivering. Only the requested page
//! is kept in memory.

mod record_test;
pub(in crate::store) mod search;
mod snapshot;

use std::collections::BinaryHeap;
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;

use self::snapshot::PendingVisitor;
use super::{Finder, Found, LookupError};
use crate::clock::EpochMs;
use crate::config::topic_scope::TopicScope;
use crate::disk::failure::is_temporary;
use crate::store::far::{SlotEntry, SlotFile, dropped_losses};
use crate::store::log::record::ALIGN;
use crate::store::loss::{Loss, LossKind};
use crate::store::message::{Held, Home, LaneKey, Lsn, Place};
use crate::store::queues::to_writer::SnapshotPurpose;
use crate::util::background::yield_cpu;

/// Maximum record bytes per page with bodies. A larger message gets its own page.
const MAX_PAGE_BYTES: u64 = 16 << 20;
/// The page size of the scans whose results stay within the proxy.
const LARGE_PAGE_MESSAGES: usize = 50_000;

/// Selects pending messages by topic and due time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// The topic, or `None` for all topics.
    pub topic: Option<Bytes>,
    /// The topics that the caller may see.
    pub(crate) scope: TopicScope,
    /// The range of due times in epoch milliseconds, excluding the end.
    pub due_ms: Range<EpochMs>,
}

impl Default for Filter {
    /// Matches all messages.
    fn default() -> Self {
        Self { topic: None, scope: TopicScope::All, due_ms: EpochMs::MIN..EpochMs::MAX }
    }
}

impl Filter {
    fn start(&self) -> Place {
        (self.due_ms.start, Lsn(0))
    }

    fn end(&self) -> Place {
        (self.due_ms.end, Lsn(0))
    }

    pub(in crate::store) fn matches(&self, due_ms: EpochMs, lane: &LaneKey) -> bool {
        self.due_ms.contains(&due_ms) && self.has_topic(&lane.topic)
    }

    pub(crate) fn has_topic(&self, topic: &[u8]) -> bool {
        self.topic.as_ref().is_none_or(|it| it == topic) && self.scope.contains(topic)
    }

    /// The topics that it selects.
    pub(crate) fn topics(&self) -> TopicScope {
        self.scope.narrow(self.topic.as_ref())
    }
}

/// A request for one page of pending messages.
#[derive(Debug, Clone)]
pub(crate) struct Scan {
    pub(crate) filter: Filter,
    /// The value of [`LaneKey::broker`], which names a journal queue.
    pub(crate) broker: Option<String>,
    pub(crate) order: PageOrder,
    /// Records at or after this position are skipped.
    before: Lsn,
    limit: usize,
    with_bodies: bool,
    /// See [`Self::with_urgency`].
    is_urgent: bool,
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
    /// Unreadable data that may belong to this page. A slot file can affect several pages.
    pub(crate) losses: Vec<Loss>,
    /// The messages that the current view has dropped from this page.
    pub(crate) superseded: Vec<(Lsn, Held)>,
}

impl MessagePage {
    /// Fails only on unknown completions. Other losses are messages that this process will not
    /// deliver.
    pub(crate) fn check_completions(self) -> Result<Self, LookupError> {
        match self.losses.iter().find(|loss| loss.kind == LossKind::UnknownCompletions) {
            Some(loss) => Err(LookupError::Io(loss.to_string())),
            None => Ok(self),
        }
    }
}

impl Scan {
    /// Up to `limit` messages in (due, LSN) order, after the cursor `after`.
    pub(crate) fn new(filter: &Filter, after: Option<Place>, limit: usize) -> Self {
        Self {
            filter: filter.clone(),
            broker: None,
            order: PageOrder::Due(after),
            before: Lsn(u64::MAX),
            limit,
            with_bodies: false,
            is_urgent: false,
        }
    }

    pub(crate) fn of_broker(broker: String, order: PageOrder) -> Self {
        let all = Self::new(&Filter::default(), None, LARGE_PAGE_MESSAGES);
        Self { broker: Some(broker), order, ..all }
    }

    /// An urgent scan is one that requests may wait for. It runs at normal CPU priority, and beside
    /// the other scans.
    pub(crate) fn with_urgency(self, is_urgent: bool) -> Self {
        Self { is_urgent, ..self }
    }

    /// The records from a position of the log on, in that order.
    pub(in crate::store) fn since(filter: &Filter, from: Lsn) -> Self {
        let all = Self::new(filter, None, LARGE_PAGE_MESSAGES);
        Self { order: PageOrder::Lsn(from.0..u64::MAX), ..all }
    }

    pub(crate) fn before(self, before: Lsn) -> Self {
        Self { before, ..self }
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
        entry.lsn < self.before
            && self.filter.matches(entry.due_ms, lane)
            && self.broker.as_ref().is_none_or(|it| *it == lane.broker)
    }

    /// The due times that a page covers if it ends at `next`.
    fn page_range(&self, next: Option<Place>) -> Range<EpochMs> {
        let end_ms = match (&self.order, next) {
            (PageOrder::Due(_), Some((due_ms, _))) => due_ms.saturating_add(1),
            _ => self.filter.due_ms.end,
        };
        self.start().0..end_ms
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
        if !has_more {
            return None;
        }
        listed.last().map(|last| last.position)
    }
}

/// Collects the first messages that match a scan.
struct PageCollector<'a> {
    scan: &'a Scan,
    first: BinaryHeap<PageEntry>,
    losses: Vec<Loss>,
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
    /// The last sort key of the page, once it is full. Later messages do not fit.
    fn last_key(&self) -> Option<Place> {
        if self.first.len() < self.scan.limit {
            return None;
        }
        self.first.peek().map(|last| last.sort_key)
    }
}

impl PendingVisitor for PageCollector<'_> {
    fn end(&self) -> Place {
        match (&self.scan.order, self.last_key()) {
            (PageOrder::Due(_), Some(last)) => last,
            _ => self.scan.filter.end(),
        }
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

    fn on_loss(&mut self, loss: Loss) -> io::Result<()> {
        self.losses.push(loss);
        Ok(())
    }
}

impl Finder {
    /// `set_aside` are the losses of all due times.
    pub(in crate::store) async fn scan_page(
        &self,
        scan: Scan,
        set_aside: Vec<Loss>,
    ) -> Result<MessagePage, LookupError> {
        let is_urgent = scan.is_urgent;
        let read = move |finder: &Self| finder.read_page(&scan, &set_aside);
        match is_urgent {
            true => self.run_with_permit(&self.urgent_scan_permits, read).await,
            false => self.run_scan(read).await,
        }
    }

    fn read_page(&self, scan: &Scan, set_aside: &[Loss]) -> Result<MessagePage, LookupError> {
        self.scan_with_retry(SnapshotPurpose::Query, &|cut| {
            let mut collector =
                PageCollector { scan, first: BinaryHeap::new(), losses: set_aside.to_vec() };
            self.scan_pending(cut, scan.start(), &mut collector)?;
            let PageCollector { first, mut losses, .. } = collector;
            // After the scan, because a marker is created before its messages leave the checkpoint.
            losses.extend(dropped_losses(&self.files.dir.far)?.into_iter().map(|(_, loss)| loss));
            losses.extend(self.interrupted_reschedules());
            let mut listed = first.into_sorted_vec();
            let next = scan.cut_page(&mut listed);
            let due_ms = scan.page_range(next);
            losses.retain(|loss| loss.overlaps(&due_ms));
            let mut page = MessagePage { next, losses, ..MessagePage::default() };
            self.read_listed(&listed, scan.with_bodies, &mut page)?;
            Ok(page)
        })
    }

    fn interrupted_reschedules(&self) -> Option<Loss> {
        if !self.queue.exports.has_interrupted_reschedules() {
            return None;
        }
        let cause = "the disk failed while they were rescheduled; restart the proxy";
        Some(Loss::of_log(&self.files.dir.log, cause))
    }

    /// Adds each listed message to the page, or to its losses if the record is damaged.
    fn read_listed(
        &self,
        listed: &[PageEntry],
        with_bodies: bool,
        page: &mut MessagePage,
    ) -> io::Result<()> {
        let mut open = None;
        for entry in listed {
            yield_cpu();
            let lsn = entry.position.1;
            let read = match entry.home.is_log() {
                true => self.read_from_log(entry)?,
                false => self.read_from_slot(entry, &mut open)?,
            };
            match read {
                Ok(held) if with_bodies => page.messages.push((lsn, held)),
                Ok(held) => page.messages.push((lsn, Found::new(held, lsn).held)),
                Err(loss) => page.losses.push(loss),
            }
        }
        Ok(())
    }

    fn read_from_log(&self, entry: &PageEntry) -> io::Result<Result<Held, Loss>> {
        let lsn = entry.position.1;
        let (seq, offset) = self.files.dir.format.locate(lsn);
        let segment = self.files.segments.get(seq).ok_or(io::ErrorKind::NotFound)?;
        entry.message_or_loss(self.read(&segment, lsn, entry.len), &segment.path, offset)
    }

    /// Reuses the `open` file, because consecutive messages are usually in the same one.
    fn read_from_slot(
        &self,
        entry: &PageEntry,
        open: &mut Option<(u32, SlotFile)>,
    ) -> io::Result<Result<Held, Loss>> {
        let dir = &self.files.dir;
        let number = entry.home.file;
        let offset = u64::from(entry.home.scaled_offset) * ALIGN as u64;
        let file = match open.take().filter(|(known, _)| *known == number) {
            Some((_, file)) => file,
            None => match SlotFile::open_to_read(dir, number) {
                Ok(file) => file,
                Err(err) => {
                    self.latest_state(number)?;
                    return entry.message_or_loss(Err(err), &dir.slot_path(number), offset);
                }
            },
        };
        let (_, file) = open.insert((number, file));
        let read = file.read(offset, entry.len.into());
        let read = read.map(|record| file.codec.decode(&record, entry.position.1));
        if !matches!(read, Ok(Some(_))) {
            self.latest_state(number)?;
        }
        entry.message_or_loss(read, &file.path, offset)
    }
}

impl PageEntry {
    /// `read` is `None` if the record is corrupt. Only a temporary error is passed on.
    fn message_or_loss(
        &self,
        read: io::Result<Option<Held>>,
        path: &Path,
        offset: u64,
    ) -> io::Result<Result<Held, Loss>> {
        let cause = match read {
            Ok(Some(held)) => return Ok(Ok(held)),
            Ok(None) => io::Error::other("the record is corrupt"),
            Err(err) if is_temporary(&err) => return Err(err),
            Err(err) => err,
        };
        Ok(Err(Loss::of_record(path, offset, self.position.0, &cause)))
    }
}
