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

pub(crate) mod with_bodies;

use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::key_index::PATIENCE;
use super::{Finder, Found, LookupError, unreadable};
use crate::clock::EpochMs;
use crate::store::counts::Counts;
use crate::store::far::{Checkpoint, Entry, SlotFile, Unended};
use crate::store::log::completions::Ends;
use crate::store::log::record::{ALIGN, Codec};
use crate::store::log::scan::contents_of;
use crate::store::log::segment::Segment;
use crate::store::log::segment_index::{Contents, Cut};
use crate::store::message::{Held, Home, LaneKey, Lsn, Pending, Place};
use crate::store::queues::to_writer::{CommitQueue, CutFor};
use crate::store::reader::Source;
use crate::store::topic_counts::Sums;
use crate::util::background::{aside, let_others_go_first};

/// A scan restarts from the latest checkpoint if a file is removed while it runs.
const TRIES: usize = 5;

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
    async fn in_background<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Self) -> Result<T, LookupError> + Send + 'static,
    ) -> Result<T, LookupError> {
        let finder = self.clone();
        let turn =
            Arc::clone(&self.turn_of_lists).acquire_owned().await.map_err(|_| LookupError::Busy)?;
        let look = move || {
            let _turn = turn;
            look(&finder)
        };
        aside(look).await.unwrap_or_else(|err| Err(unreadable(&err)))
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
        let from = after.map_or(filter.from(), |after| behind(after).max(filter.from()));
        let page = move |finder: &Self| finder.page(&queue, &filter, from, limit);
        self.in_background(page).await
    }

    /// See [`crate::store::Store::count`].
    pub(crate) async fn count(
        &self,
        queue: &Arc<CommitQueue>,
        counts: &Arc<Counts>,
    ) -> Result<(), LookupError> {
        let (counts, queue) = (Arc::clone(counts), Arc::clone(queue));
        let count = move |finder: &Self| {
            let sums = finder.try_often(&queue, CutFor::Tally, &|cut| {
                let mut sums = Sums::default();
                finder.tell_pending(cut, Filter::default().from(), &mut sums)?;
                Ok(sums)
            })?;
            counts.tally.found(&sums);
            Ok(())
        };
        self.in_background(count).await
    }

    /// See [`crate::store::Store::pending_by_lane`].
    pub(crate) async fn pending_by_lane(
        &self,
        queue: &Arc<CommitQueue>,
        filter: &Filter,
    ) -> Result<BTreeMap<LaneKey, Pending>, LookupError> {
        let (filter, queue) = (filter.clone(), Arc::clone(queue));
        let sums = move |finder: &Self| finder.sums(&queue, &filter);
        self.in_background(sums).await
    }
}

impl Filter {
    fn from(&self) -> Place {
        (self.due_ms.start, Lsn(0))
    }

    fn until(&self) -> Place {
        (self.due_ms.end, Lsn(0))
    }

    fn is_met(&self, entry: &Entry, lane: &LaneKey) -> bool {
        self.due_ms.contains(&entry.due_ms)
            && self.topic.as_ref().is_none_or(|topic| *topic == lane.topic)
    }
}

/// Receives the pending messages found by a scan.
trait Taker {
    /// The scan may skip messages at or after this key.
    fn until(&self) -> Place;

    /// Receives entries from a slot file, or from the timerlog if `file` is 0, with their lanes.
    fn take(&mut self, file: u32, lanes: &[LaneKey], pending: &[Entry]);
}

/// Collects the first `limit` messages that match a filter.
struct Page<'a> {
    filter: &'a Filter,
    limit: usize,
    first: BinaryHeap<Listed>,
}

/// The sort key and record location of a pending message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Listed {
    place: Place,
    home: Home,
    len: u32,
}

impl Taker for Page<'_> {
    fn until(&self) -> Place {
        let last = self.first.peek().filter(|_| self.first.len() >= self.limit);
        last.map_or(self.filter.until(), |last| last.place)
    }

    fn take(&mut self, file: u32, lanes: &[LaneKey], pending: &[Entry]) {
        for entry in pending {
            let Entry { due_ms, lsn, at, len, lane, .. } = *entry;
            let met =
                || lanes.get(lane as usize).is_some_and(|lane| self.filter.is_met(entry, lane));
            if (due_ms, lsn) < self.until() && met() {
                let home = Home { file, at };
                self.first.push(Listed { place: (due_ms, lsn), home, len });
                if self.first.len() > self.limit {
                    self.first.pop();
                }
            }
        }
    }
}

impl Taker for Sums {
    fn until(&self) -> Place {
        Filter::default().until()
    }

    fn take(&mut self, _file: u32, lanes: &[LaneKey], pending: &[Entry]) {
        for entry in pending {
            if let Some(lane) = lanes.get(entry.lane as usize) {
                self.add(&lane.topic, entry.due_ms, 1);
            }
        }
    }
}

/// Totals per lane of the messages that match a filter.
struct ByLane<'a> {
    filter: &'a Filter,
    lanes: BTreeMap<LaneKey, Pending>,
}

impl Taker for ByLane<'_> {
    fn until(&self) -> Place {
        self.filter.until()
    }

    fn take(&mut self, _file: u32, lanes: &[LaneKey], pending: &[Entry]) {
        // Aggregate by lane position first, which is cheaper than by lane key.
        let mut sums = HashMap::<u32, Pending>::new();
        for entry in pending {
            let lane = lanes.get(entry.lane as usize);
            if lane.is_some_and(|lane| self.filter.is_met(entry, lane)) {
                let one = Pending::one(entry.due_ms, entry.len);
                sums.entry(entry.lane).and_modify(|all| *all = all.and(one)).or_insert(one);
            }
        }
        for (lane, sum) in sums {
            if let Some(lane) = lanes.get(lane as usize) {
                sum.add_to(&mut self.lanes, lane);
            }
        }
    }
}

// === impl Finder ===

impl Finder {
    fn page(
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
            let (more, last) = self.try_often(queue, CutFor::Look, &|cut| {
                let mut page = Page { filter, limit, first: BinaryHeap::new() };
                self.tell_pending(cut, from, &mut page)?;
                let listed = page.first.into_sorted_vec();
                let last = listed.last().filter(|_| listed.len() == limit).map(|last| last.place);
                Ok((self.read_listed(&listed, Found::new)?, last))
            })?;
            found.extend(more);
            let Some(last) = last else { break };
            from = behind(last);
        }
        Ok(found)
    }

    fn sums(
        &self,
        queue: &CommitQueue,
        filter: &Filter,
    ) -> Result<BTreeMap<LaneKey, Pending>, LookupError> {
        self.try_often(queue, CutFor::Look, &|cut| {
            let mut sums = ByLane { filter, lanes: BTreeMap::new() };
            self.tell_pending(cut, filter.from(), &mut sums)?;
            Ok(sums.lanes)
        })
    }

    /// Runs `scan` on a snapshot of the timerlog. Retries if a file is removed meanwhile, because
    /// its messages may now be in other files.
    fn try_often<T>(
        &self,
        queue: &CommitQueue,
        what_for: CutFor,
        look: &dyn Fn(&Cut) -> io::Result<T>,
    ) -> Result<T, LookupError> {
        // Fails until recovery has published the first checkpoint.
        self.keys.latest()?;
        for _ in 0..TRIES {
            let cut = queue.cut(what_for, PATIENCE).map_err(|_| LookupError::Busy)?;
            match look(&cut.unwrap_or_else(|| self.files.segments.cut())) {
                Err(err) if err.kind() == io::ErrorKind::NotFound => {}
                seen => return seen.map_err(|err| unreadable(&err)),
            }
        }
        Err(LookupError::Busy)
    }

    /// Visits every message at or after `from` that is pending at the cut.
    fn tell_pending(&self, cut: &Cut, from: Place, taker: &mut dyn Taker) -> io::Result<()> {
        let segments = &self.files.segments;
        let numbers = segments.numbers().into_iter().filter(|seq| *seq <= cut.seq);
        let log: Vec<_> = numbers.filter_map(|seq| segments.get(seq)).collect();
        // Get the checkpoint after the segments, so that it covers all removed segments.
        let checkpoint = self.keys.latest().map_err(io::Error::other)?;
        let ended = self.tell_log(cut, &log, &checkpoint, from, taker)?;
        self.tell_files(cut, &checkpoint, &ended, from, taker)
    }

    /// Scans the timerlog. Returns the completions that may be missing from the completed sets.
    fn tell_log(
        &self,
        cut: &Cut,
        log: &[Arc<Segment>],
        checkpoint: &Checkpoint,
        from: Place,
        taker: &mut dyn Taker,
    ) -> io::Result<HashSet<Lsn>> {
        let format = &self.files.format;
        let mut ends = Ends::new(*format, log.first().map_or(cut.seq, |oldest| oldest.seq));
        let mut recent = HashSet::new();
        for segment in log.iter().rev() {
            let contents = self.contents(segment, cut)?;
            let_others_go_first();
            if format.lsn(segment.seq, contents.end) > checkpoint.position {
                // A completion without a due time is for a message that was never in a slot file.
                let filed = contents.ended.iter().filter(|(_, due_ms)| *due_ms > EpochMs::MIN);
                recent.extend(filed.map(|(lsn, _)| *lsn));
            }
            let pending = ends.tell(segment.seq, &contents).pending.into_iter();
            let_others_go_first();
            let entries = pending.filter_map(|hold| {
                let lsn = format.lsn(segment.seq, hold.offset.into());
                let here = (hold.due_ms, lsn) >= from && !checkpoint.has(lsn, hold.level);
                let (due_ms, len, lane) = (hold.due_ms, hold.len, hold.lane);
                here.then_some(Entry { due_ms, lsn, at: 0, len, lane, names: 0 })
            });
            taker.take(0, &contents.lanes, &entries.collect::<Vec<_>>());
            let_others_go_first();
        }
        Ok(recent)
    }

    /// Returns the contents of a segment as of the cut.
    fn contents(&self, segment: &Segment, cut: &Cut) -> io::Result<Contents> {
        let of_cut = segment.seq == cut.seq;
        if of_cut && let Some(contents) = self.files.segments.copy_open(cut) {
            return Ok(contents);
        }
        let mut contents = contents_of(&self.files.log_dir, segment, None, &self.files.format)?;
        if of_cut {
            contents.as_of(cut);
        }
        Ok(contents)
    }

    fn tell_files(
        &self,
        cut: &Cut,
        checkpoint: &Checkpoint,
        ended: &HashSet<Lsn>,
        from: Place,
        taker: &mut dyn Taker,
    ) -> io::Result<()> {
        let Source { far_dir: dir, format, .. } = &self.files;
        let unended = Unended { dir, format, ended, before: format.lsn(cut.seq, cut.end) };
        let mut files: Vec<_> = checkpoint.files.iter().collect();
        files.sort_unstable_by_key(|state| state.slot.start_ms);
        for state in files {
            if state.slot.end_ms() <= from.0 || (state.slot.start_ms, Lsn(0)) >= taker.until() {
                continue;
            }
            unended.read(state, from, &mut |lanes, entries| {
                taker.take(state.number, lanes, entries);
                let_others_go_first();
                entries.last().is_none_or(|last| last.key() < taker.until())
            })?;
            // A file that is no longer in the checkpoint may have been partly removed during the
            // read.
            let last = self.keys.latest().map_err(io::Error::other)?;
            if last.files.iter().all(|other| other.number != state.number) {
                return Err(io::ErrorKind::NotFound.into());
            }
        }
        Ok(())
    }

    /// Reads the listed messages, skipping corrupt records.
    fn read_listed<T>(
        &self,
        listed: &[Listed],
        take: impl Fn(Held, Lsn) -> T,
    ) -> io::Result<Vec<T>> {
        let codec = Codec::new(self.files.format.store_id);
        let mut found = Vec::new();
        let mut open = None;
        for one in listed {
            let_others_go_first();
            let Listed { place: (_, lsn), home: Home { file: number, at }, len } = *one;
            let held = if one.home.is_log() {
                let segment = self.files.segments.get(self.files.format.place(lsn).0);
                self.read(&*segment.ok_or(io::ErrorKind::NotFound)?, lsn, len)
            } else {
                // Reuse the open file: consecutive messages are usually in the same one.
                let file = match open.take() {
                    Some((known, file)) if known == number => file,
                    _ => SlotFile::open_to_read(&self.files.far_dir, number)?,
                };
                let record = file.read(u64::from(at) * ALIGN as u64, len.into());
                open = Some((number, file));
                record.ok().and_then(|record| codec.check(&record, lsn).ok()?.held(&record).ok())
            };
            found.extend(held.map(|held| take(held, lsn)));
        }
        Ok(found)
    }
}

/// Returns the smallest key greater than the given one.
fn behind((due_ms, lsn): Place) -> Place {
    (due_ms, Lsn(lsn.0.saturating_add(1)))
}
