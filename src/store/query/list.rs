//! Lists and counts pending messages while the store keeps accepting and delivering.
//!
//! ```text
//! writer ─► cut: a snapshot of the current end of the timerlog
//! segments up to the cut, newest first ─► pending messages │ completions not yet checkpointed
//! slot files of the latest checkpoint, by due time ─► pending messages
//! ```
//!
//! The checkpoint assigns each message to exactly one of the two sources. Only the requested page
//! or totals are kept in memory.

pub(crate) mod by_broker;
pub(crate) mod with_bodies;

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::key_index::QUERY_TIMEOUT;
use super::{Finder, Found, LookupError, lookup_io_error};
use crate::clock::EpochMs;
use crate::store::counts::PendingCounts;
use crate::store::far::{Checkpoint, PendingReader, SlotEntry, SlotFile};
use crate::store::log::completions::CompletionTracker;
use crate::store::log::record::{ALIGN, RecordCodec};
use crate::store::log::scan::contents_of;
use crate::store::log::segment::Segment;
use crate::store::log::segment_index::{LogSnapshot, SegmentContents};
use crate::store::message::{Held, Home, LaneKey, Lsn, Pending, Place};
use crate::store::queues::to_writer::{CommitQueue, SnapshotPurpose};
use crate::store::reader::RecordFiles;
use crate::store::topic_counts::DueHistogram;
use crate::util::background::{run_in_background, yield_cpu};

/// A scan restarts from the latest checkpoint if a file is removed while it runs.
const MAX_SCAN_ATTEMPTS: usize = 5;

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

impl Finder {
    /// Runs a scan on a dedicated low-priority thread. Scans can take seconds and run one at a
    /// time.
    async fn run_scan<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&Self) -> Result<T, LookupError> + Send + 'static,
    ) -> Result<T, LookupError> {
        let finder = self.clone();
        let permit =
            Arc::clone(&self.list_permits).acquire_owned().await.map_err(|_| LookupError::Busy)?;
        let scan = move || {
            let _permit = permit;
            scan(&finder)
        };
        run_in_background(scan).await.unwrap_or_else(|err| Err(lookup_io_error(&err)))
    }

    /// See [`crate::store::Store::list`].
    pub(crate) async fn list(
        &self,
        queue: &Arc<CommitQueue>,
        filter: &Filter,
        after: Option<Place>,
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let (filter, queue) = (filter.clone(), Arc::clone(queue));
        let from = after.map_or(filter.start(), |after| successor(after).max(filter.start()));
        let page = move |finder: &Self| finder.read_page(&queue, &filter, from, limit);
        self.run_scan(page).await
    }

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

/// Receives the pending messages found by a scan.
trait PendingVisitor {
    /// The scan may skip messages at or after this key.
    fn end(&self) -> Place;

    /// Receives entries from a slot file, or from the timerlog if `file` is 0, with their lanes.
    fn visit(&mut self, file: u32, lanes: &[LaneKey], pending: &[SlotEntry]);
}

/// Collects the first `limit` messages that match a filter.
struct PageCollector<'a> {
    filter: &'a Filter,
    limit: usize,
    first: BinaryHeap<PageEntry>,
}

/// The sort key and record location of a pending message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PageEntry {
    position: Place,
    home: Home,
    len: u32,
}

impl PendingVisitor for PageCollector<'_> {
    fn end(&self) -> Place {
        let last = self.first.peek().filter(|_| self.first.len() >= self.limit);
        last.map_or(self.filter.end(), |last| last.position)
    }

    fn visit(&mut self, file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        for entry in pending {
            let SlotEntry { due_ms, lsn, offset_units: at, len, lane, .. } = *entry;
            let matches =
                || lanes.get(lane as usize).is_some_and(|lane| self.filter.matches(entry, lane));
            if (due_ms, lsn) < self.end() && matches() {
                let home = Home { file, scaled_offset: at };
                self.first.push(PageEntry { position: (due_ms, lsn), home, len });
                if self.first.len() > self.limit {
                    self.first.pop();
                }
            }
        }
    }
}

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

// === impl Finder ===

impl Finder {
    fn read_page(
        &self,
        queue: &CommitQueue,
        filter: &Filter,
        mut from: Place,
        limit: usize,
    ) -> Result<Vec<Found>, LookupError> {
        let mut found = Vec::new();
        // Unreadable messages are skipped, so repeat until the page is full.
        while found.len() < limit {
            let limit = limit - found.len();
            let (more, last) = self.scan_with_retry(queue, SnapshotPurpose::Query, &|cut| {
                let mut page = PageCollector { filter, limit, first: BinaryHeap::new() };
                self.scan_pending(cut, from, &mut page)?;
                let listed = page.first.into_sorted_vec();
                let last =
                    listed.last().filter(|_| listed.len() == limit).map(|last| last.position);
                Ok((self.read_listed(&listed, Found::new)?, last))
            })?;
            found.extend(more);
            let Some(last) = last else { break };
            from = successor(last);
        }
        Ok(found)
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

    /// Runs `scan` on a snapshot of the timerlog. Retries if a file is removed meanwhile, because
    /// its messages may now be in other files.
    fn scan_with_retry<T>(
        &self,
        queue: &CommitQueue,
        purpose: SnapshotPurpose,
        scan: &dyn Fn(&LogSnapshot) -> io::Result<T>,
    ) -> Result<T, LookupError> {
        // Fails until recovery has published the first checkpoint.
        self.key_index.latest()?;
        for _ in 0..MAX_SCAN_ATTEMPTS {
            let cut = queue.snapshot(purpose, QUERY_TIMEOUT).map_err(|_| LookupError::Busy)?;
            match scan(&cut.unwrap_or_else(|| self.files.segments.snapshot())) {
                Err(err) if err.kind() == io::ErrorKind::NotFound => {}
                result => return result.map_err(|err| lookup_io_error(&err)),
            }
        }
        Err(LookupError::Busy)
    }

    /// Visits every message at or after `from` that is pending at the cut.
    fn scan_pending(
        &self,
        cut: &LogSnapshot,
        from: Place,
        visitor: &mut dyn PendingVisitor,
    ) -> io::Result<()> {
        let segments = &self.files.segments;
        let numbers = segments.numbers().into_iter().filter(|seq| *seq <= cut.seq);
        let log: Vec<_> = numbers.filter_map(|seq| segments.get(seq)).collect();
        // Get the checkpoint after the segments, so that it covers all removed segments.
        let checkpoint = self.key_index.latest().map_err(io::Error::other)?;
        let completed = self.scan_log(cut, &log, &checkpoint, from, visitor)?;
        self.scan_files(cut, &checkpoint, &completed, from, visitor)
    }

    /// Scans the timerlog. Returns the completions that may be missing from the completed sets.
    fn scan_log(
        &self,
        cut: &LogSnapshot,
        log: &[Arc<Segment>],
        checkpoint: &Checkpoint,
        from: Place,
        visitor: &mut dyn PendingVisitor,
    ) -> io::Result<HashSet<Lsn>> {
        let format = &self.files.format;
        let mut completions =
            CompletionTracker::new(*format, log.first().map_or(cut.seq, |oldest| oldest.seq));
        let mut recent = HashSet::new();
        for segment in log.iter().rev() {
            let contents = self.contents(segment, cut)?;
            yield_cpu();
            if format.lsn(segment.seq, contents.end) > checkpoint.position {
                // A completion without a due time is for a message that was never in a slot file.
                let in_slots =
                    contents.completions.iter().filter(|(_, due_ms)| *due_ms > EpochMs::MIN);
                recent.extend(in_slots.map(|(lsn, _)| *lsn));
            }
            let pending = completions.classify(segment.seq, &contents).pending.into_iter();
            yield_cpu();
            let entries = pending.filter_map(|hold| {
                let lsn = format.lsn(segment.seq, hold.offset.into());
                let is_included = (hold.due_ms, lsn) >= from && !checkpoint.covers(lsn, hold.level);
                let (due_ms, len, lane) = (hold.due_ms, hold.len, hold.lane);
                is_included.then_some(SlotEntry {
                    due_ms,
                    lsn,
                    offset_units: 0,
                    len,
                    lane,
                    hash_count: 0,
                })
            });
            visitor.visit(0, &contents.lanes, &entries.collect::<Vec<_>>());
            yield_cpu();
        }
        Ok(recent)
    }

    /// Returns the contents of a segment as of the cut.
    fn contents(&self, segment: &Segment, cut: &LogSnapshot) -> io::Result<SegmentContents> {
        let is_active = segment.seq == cut.seq;
        if is_active && let Some(contents) = self.files.segments.copy_open(cut) {
            return Ok(contents);
        }
        let mut contents = contents_of(&self.files.log_dir, segment, None, &self.files.format)?;
        if is_active {
            contents.truncate_to(cut);
        }
        Ok(contents)
    }

    fn scan_files(
        &self,
        cut: &LogSnapshot,
        checkpoint: &Checkpoint,
        completed: &HashSet<Lsn>,
        from: Place,
        visitor: &mut dyn PendingVisitor,
    ) -> io::Result<()> {
        let RecordFiles { far_dir: dir, format, .. } = &self.files;
        let reader = PendingReader {
            dir,
            format,
            completions: completed,
            before: format.lsn(cut.seq, cut.end),
        };
        let mut files: Vec<_> = checkpoint.files.iter().collect();
        files.sort_unstable_by_key(|state| state.slot.start_ms);
        for state in files {
            if state.slot.end_ms() <= from.0 || (state.slot.start_ms, Lsn(0)) >= visitor.end() {
                continue;
            }
            reader.read(state, from, &mut |lanes, entries| {
                visitor.visit(state.number, lanes, entries);
                yield_cpu();
                entries.last().is_none_or(|last| last.key() < visitor.end())
            })?;
            // A file that is no longer in the checkpoint may have been partly removed during the
            // read.
            let last = self.key_index.latest().map_err(io::Error::other)?;
            if last.files.iter().all(|other| other.number != state.number) {
                return Err(io::ErrorKind::NotFound.into());
            }
        }
        Ok(())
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

/// Returns the smallest key greater than the given one.
fn successor((due_ms, lsn): Place) -> Place {
    (due_ms, Lsn(lsn.0.saturating_add(1)))
}
