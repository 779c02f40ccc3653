//! Searches the pending messages in file order, in short steps that keep no state in the store.
//!
//! ```text
//! the timerlog, by LSN ─► the slots, by start and the wider one first ─► each slot's files
//! ```
//!
//! The store moves a message only forward in that order, or to another file of the same slot, which
//! restarts that slot. So no message is missed, but one that moves can be found twice.

use std::collections::{BinaryHeap, HashMap, HashSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::snapshot::PendingVisitor;
use super::{Filter, PageEntry};
use crate::clock::{EpochMs, since_boot};
use crate::store::far::{Checkpoint, FileState, PendingReader, SlotEntry, dropped_losses};
use crate::store::log::segment_index::LogSnapshot;
use crate::store::loss::Loss;
use crate::store::message::{Hold, Home, LaneKey, Lsn, Place};
use crate::store::query::{Finder, Found, LookupError, lookup_io_error};
use crate::store::queues::to_writer::SnapshotPurpose;
use crate::util::background::{run_in_background, yield_cpu};

/// A step can end after each batch of this many entries.
const BATCH_ENTRIES: usize = 1_024;
/// Limits the entries of the timerlog that a step keeps in memory.
const MAX_LOG_ENTRIES: usize = 500_000;
const MAX_LOSSES: usize = 100;
/// How long a step waits for the other searches.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type RecordTest = Box<dyn Fn(&Hold) -> bool + Send>;

/// One step of a search.
pub(crate) struct Search {
    pub(crate) filter: Filter,
    /// What the indexes cannot tell. It must not look at the body.
    pub(crate) test: Option<RecordTest>,
    /// The step returns the earliest `limit` matches after this place.
    pub(crate) after: Option<Place>,
    pub(crate) limit: usize,
    /// The step ends with the batch in which it reaches this many matches, or this duration.
    pub(crate) max_matches: u64,
    pub(crate) max_time: Duration,
}

/// Where a search continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SearchPosition {
    /// Records at or after this LSN are skipped.
    before: u64,
    /// The next LSN. `None` once the timerlog has been searched.
    log: Option<u64>,
    file: Option<FilePosition>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct FilePosition {
    slot: (EpochMs, EpochMs),
    /// Changes if the slot gains or loses a file.
    checksum: u64,
    number: u32,
    /// The offsets of the next block and record. The file may be sealed before the next step.
    block: u64,
    record: u64,
    /// The next place in the index of a sealed file.
    place: (EpochMs, u64),
}

#[derive(Debug, Default)]
pub(crate) struct SearchStep {
    /// By place.
    pub(crate) found: Vec<Found>,
    pub(crate) matched: u64,
    /// About how many pending messages the step has covered.
    pub(crate) scanned: u64,
    pub(crate) losses: Vec<Loss>,
    /// `None` after the last step.
    pub(crate) next: Option<SearchPosition>,
}

impl SearchPosition {
    /// The start of a search of the records before `before`.
    pub(crate) fn first(before: Lsn) -> Self {
        Self { before: before.0, log: Some(0), file: None }
    }
}

/// Sorts by start, and a day before its first hour.
fn slot_order(state: &FileState) -> (EpochMs, EpochMs) {
    (state.slot.start_ms, state.slot.start_ms.saturating_sub(state.slot.end_ms()))
}

/// Collects the oldest pending entries in a range of the timerlog.
struct LogEntries {
    lsns: Range<u64>,
    /// By segment, the newest first.
    segments: VecDeque<(Vec<LaneKey>, Vec<SlotEntry>)>,
    count: usize,
    has_more: bool,
    losses: Vec<Loss>,
}

impl PendingVisitor for LogEntries {
    fn end(&self) -> Place {
        (EpochMs::MAX, Lsn(u64::MAX))
    }

    fn visit(&mut self, _file: u32, lanes: &[LaneKey], pending: &[SlotEntry]) {
        let entries = pending.iter().filter(|it| self.lsns.contains(&it.lsn.0));
        let mut entries: Vec<_> = entries.copied().collect();
        if entries.is_empty() {
            return;
        }
        entries.sort_unstable_by_key(|it| it.lsn);
        self.count += entries.len();
        self.segments.push_back((lanes.to_vec(), entries));
        while self.count > MAX_LOG_ENTRIES && self.segments.len() > 1 {
            self.count -= self.segments.pop_front().map_or(0, |(_, newest)| newest.len());
            self.has_more = true;
        }
    }

    fn on_loss(&mut self, loss: Loss) -> io::Result<()> {
        self.losses.push(loss);
        Ok(())
    }
}

struct RunningStep<'a> {
    finder: &'a Finder,
    search: &'a Search,
    is_superseded: &'a dyn Fn(&str) -> bool,
    superseded: HashMap<String, bool>,
    /// Counted from the first batch, so that each step makes progress.
    deadline: Option<Duration>,
    earliest: BinaryHeap<PageEntry>,
    result: SearchStep,
}

impl Finder {
    /// `is_superseded` gets a value of [`LaneKey::broker`]. Steps run one at a time on a
    /// low-priority thread, and take no permit from lists or lookups.
    pub(in crate::store) async fn search(
        &self,
        search: Search,
        position: SearchPosition,
        is_superseded: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<SearchStep, LookupError> {
        let acquire = Arc::clone(&self.search_permits).acquire_owned();
        let Ok(Ok(permit)) = timeout(PERMIT_TIMEOUT, acquire).await else {
            return Err(LookupError::Busy);
        };
        let finder = self.clone();
        let run = move || {
            let _permit = permit;
            finder.scan_with_retry(SnapshotPurpose::Query, &|cut| {
                let step = RunningStep {
                    finder: &finder,
                    search: &search,
                    is_superseded: &is_superseded,
                    superseded: HashMap::new(),
                    deadline: None,
                    earliest: BinaryHeap::new(),
                    result: SearchStep::default(),
                };
                step.run(cut, position)
            })
        };
        run_in_background(run).await.unwrap_or_else(|err| Err(lookup_io_error(&err)))
    }
}

impl RunningStep<'_> {
    fn run(mut self, cut: &LogSnapshot, position: SearchPosition) -> io::Result<SearchStep> {
        let finder = self.finder;
        self.result.next = self.advance(cut, position)?;
        let mut result = self.result;
        let mut page = super::MessagePage::default();
        finder.read_listed(&self.earliest.into_sorted_vec(), false, &mut page)?;
        result.found = page.messages.into_iter().map(|(lsn, held)| Found { lsn, held }).collect();
        result.losses.extend(page.losses);
        if result.next.is_none() {
            let dropped = dropped_losses(&finder.files.dir.far)?;
            result.losses.extend(dropped.into_iter().map(|(_, loss)| loss));
        }
        result.losses.extend(finder.interrupted_reschedules());
        result.losses.retain(|loss| loss.overlaps(&self.search.filter.due_ms));
        Ok(result)
    }

    /// Returns the next position, or `None` at the end.
    fn advance(
        &mut self,
        cut: &LogSnapshot,
        mut position: SearchPosition,
    ) -> io::Result<Option<SearchPosition>> {
        let finder = self.finder;
        let (segments, format) = (&finder.files.segments, &finder.files.dir.format);
        let numbers = segments.numbers().into_iter().filter(|seq| *seq <= cut.seq);
        let mut log: Vec<_> = numbers.filter_map(|seq| segments.get(seq)).collect();
        // Get the checkpoint after the segments, so that it covers all removed segments.
        let checkpoint = finder.key_index.latest().map_err(io::Error::other)?;
        // The slot files have the completions of earlier segments.
        let from = position.log.unwrap_or(u64::MAX);
        let (first, _) = format.locate(Lsn(from).min(checkpoint.position));
        log.retain(|segment| segment.seq >= first);
        let mut in_log = LogEntries {
            lsns: from..position.before,
            segments: VecDeque::new(),
            count: 0,
            has_more: false,
            losses: segments.losses().into_iter().collect(),
        };
        let start = self.search.filter.start();
        let completions = finder.scan_log(cut, &log, &checkpoint, start, &mut in_log)?;
        self.result.losses.append(&mut in_log.losses);
        if position.log.is_some() {
            position.log = self.search_log(&in_log)?;
            if position.log.is_some() {
                return Ok(Some(position));
            }
            // Later records were found in the timerlog, and may be copied to slot files meanwhile.
            let copied = checkpoint.position.max(checkpoint.compacted_before);
            position.before = position.before.min(copied.0);
        }
        position.file = self.search_slots(&checkpoint, &completions, position)?;
        Ok(position.file.map(|_| position))
    }

    /// Returns the next LSN, unless the timerlog is finished.
    fn search_log(&mut self, in_log: &LogEntries) -> io::Result<Option<u64>> {
        let mut next = in_log.lsns.start;
        for (lanes, entries) in in_log.segments.iter().rev() {
            for batch in entries.chunks(BATCH_ENTRIES) {
                if self.is_over() {
                    return Ok(Some(next));
                }
                self.visit(0, lanes, batch)?;
                next = batch.last().map_or(next, |last| last.lsn.0 + 1);
            }
        }
        Ok(in_log.has_more.then_some(next))
    }

    fn search_slots(
        &mut self,
        checkpoint: &Checkpoint,
        completions: &HashSet<Lsn>,
        position: SearchPosition,
    ) -> io::Result<Option<FilePosition>> {
        let mut files: Vec<_> = checkpoint.files.iter().collect();
        files.retain(|state| position.file.is_none_or(|at| slot_order(state) >= at.slot));
        files.sort_unstable_by_key(|state| (slot_order(state), state.number));
        for of_slot in files.chunk_by(|one, other| one.slot == other.slot) {
            let numbers = of_slot.iter().map(|state| u64::from(state.number));
            let checksum = numbers.fold(0_u64, |sum, it| sum.wrapping_mul(1_000_003) ^ it);
            for state in of_slot {
                let mut at = FilePosition {
                    slot: slot_order(state),
                    checksum,
                    number: state.number,
                    block: 0,
                    record: 0,
                    place: (self.search.filter.due_ms.start, 0),
                };
                match position.file.filter(|it| (it.slot, it.checksum) == (at.slot, checksum)) {
                    Some(resumed) if resumed.number > state.number => continue,
                    Some(resumed) if resumed.number == state.number => at = resumed,
                    _ => {}
                }
                let due_ms = &self.search.filter.due_ms;
                if state.slot.end_ms() <= due_ms.start || state.slot.start_ms >= due_ms.end {
                    if !self.search.filter.scope.is_limited() {
                        self.result.scanned += state.messages;
                    }
                    continue;
                }
                let before = Lsn(position.before);
                if self.is_over() || !self.search_file(state, completions, before, &mut at)? {
                    return Ok(Some(at));
                }
            }
        }
        Ok(None)
    }

    /// Moves `at` forward, and returns whether the file is finished.
    fn search_file(
        &mut self,
        state: &FileState,
        completions: &HashSet<Lsn>,
        before: Lsn,
        at: &mut FilePosition,
    ) -> io::Result<bool> {
        let finder = self.finder;
        let from = (at.place.0, Lsn(at.place.1));
        let reader = PendingReader { dir: &finder.files.dir, completions, before, from };
        let mut is_finished = Ok(true);
        let loss = if state.sealed {
            reader.read(state, &mut |lanes, entries| {
                is_finished = self.visit_chunk(lanes, entries, at);
                matches!(is_finished, Ok(true))
            })?
        } else {
            reader.read_from(state, at.block, &mut |lanes, entries, end| {
                is_finished = self.visit_block(lanes, entries, end, at);
                matches!(is_finished, Ok(true))
            })?
        };
        if let Some(loss) = finder.check_read(state, loss)? {
            self.add_loss(loss);
        }
        is_finished
    }

    /// Visits a chunk of a sealed file's index. Returns whether the step continues.
    fn visit_chunk(
        &mut self,
        lanes: &[LaneKey],
        entries: &[SlotEntry],
        at: &mut FilePosition,
    ) -> io::Result<bool> {
        let Some(last) = entries.last() else { return Ok(true) };
        self.visit(at.number, lanes, &unvisited(entries, at.record))?;
        at.place = (last.due_ms, last.lsn.0 + 1);
        Ok(!self.is_over())
    }

    /// Visits the block that ends at the offset `end`. Returns whether the step continues.
    fn visit_block(
        &mut self,
        lanes: &[LaneKey],
        entries: &[SlotEntry],
        end: u64,
        at: &mut FilePosition,
    ) -> io::Result<bool> {
        for batch in unvisited(entries, at.record).chunks(BATCH_ENTRIES) {
            if self.is_over() {
                return Ok(false);
            }
            self.visit(at.number, lanes, batch)?;
            at.record = batch.last().map_or(at.record, |last| last.offset() + 1);
        }
        at.block = end;
        self.start_clock();
        Ok(!self.is_over())
    }

    /// `batch` is in file order. `file` is 0 for one segment of the timerlog.
    fn visit(&mut self, file: u32, lanes: &[LaneKey], batch: &[SlotEntry]) -> io::Result<()> {
        self.start_clock();
        let (finder, search) = (self.finder, self.search);
        let mut entries = Vec::new();
        for entry in batch {
            let Some(lane) = lanes.get(entry.lane as usize) else { continue };
            // The progress must not count what the caller may not see.
            if !search.filter.scope.contains(&lane.topic) {
                continue;
            }
            self.result.scanned += 1;
            if search.filter.matches(entry.due_ms, lane) && self.is_current(lane) {
                let (position, len) = (entry.key(), entry.len);
                let home = Home { file, scaled_offset: entry.offset_units };
                entries.push(PageEntry { sort_key: position, position, home, len });
            }
        }
        if let Some(test) = &search.test {
            let (matches, losses) = finder.test_records(&entries, &**test)?;
            losses.into_iter().for_each(|loss| self.add_loss(loss));
            entries = matches;
        }
        self.result.matched += entries.len() as u64;
        for entry in entries.into_iter().filter(|it| Some(it.position) > search.after) {
            self.earliest.push(entry);
            if self.earliest.len() > search.limit {
                self.earliest.pop();
            }
        }
        yield_cpu();
        Ok(())
    }

    fn is_current(&mut self, lane: &LaneKey) -> bool {
        if let Some(is_superseded) = self.superseded.get(&lane.broker) {
            return !is_superseded;
        }
        let is_superseded = (self.is_superseded)(&lane.broker);
        self.superseded.insert(lane.broker.clone(), is_superseded);
        !is_superseded
    }

    fn add_loss(&mut self, loss: Loss) {
        if self.result.losses.len() < MAX_LOSSES {
            self.result.losses.push(loss);
        }
    }

    fn start_clock(&mut self) {
        if self.deadline.is_none() {
            self.deadline = Some(since_boot() + self.search.max_time);
        }
    }

    fn is_over(&self) -> bool {
        self.result.matched >= self.search.max_matches
            || self.deadline.is_some_and(|deadline| since_boot() >= deadline)
    }
}

/// The entries from the offset `record` on, in file order.
fn unvisited(entries: &[SlotEntry], record: u64) -> Vec<SlotEntry> {
    let mut rest: Vec<_> = entries.iter().filter(|it| it.offset() >= record).copied().collect();
    rest.sort_unstable_by_key(|it| it.offset_units);
    rest
}
