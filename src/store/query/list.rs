//! Lists what is pending, and counts it, while the store accepts and delivers.
//!
//! ```text
//! writer ─► cut: what the log has now
//! segments up to the cut, youngest first ─► pending there │ ends that completed sets need not have
//! slot files of the last checkpoint, by time ─► pending there
//! ```
//!
//! Each message is in one of both, as the checkpoint says. Nothing is kept but what is asked for.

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

/// How often files may go while they are read: each time the next checkpoint says where to look.
const TRIES: usize = 5;

/// Which pending messages are meant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// Of one topic; of all if there is none.
    pub topic: Option<Bytes>,
    /// When they are due, epoch ms; the end is left out.
    pub due_ms: Range<EpochMs>,
}

impl Default for Filter {
    /// All messages.
    fn default() -> Self {
        Self { topic: None, due_ms: EpochMs::MIN..EpochMs::MAX }
    }
}

impl Finder {
    /// Looks one at a time and on a thread of its own, after everything else: these looks may take seconds.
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

/// Who is told of pending messages.
trait Taker {
    /// From here on nothing is wanted.
    fn until(&self) -> Place;

    /// Messages of a slot file, or of the timerlog, which is 0. Their lanes are positions in `lanes`.
    fn take(&mut self, file: u32, lanes: &[LaneKey], pending: &[Entry]);
}

/// The first messages that meet a filter.
struct Page<'a> {
    filter: &'a Filter,
    limit: usize,
    first: BinaryHeap<Listed>,
}

/// Where a pending message is.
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

/// Messages that meet a filter, summed up by lane.
struct ByLane<'a> {
    filter: &'a Filter,
    lanes: BTreeMap<LaneKey, Pending>,
}

impl Taker for ByLane<'_> {
    fn until(&self) -> Place {
        self.filter.until()
    }

    fn take(&mut self, _file: u32, lanes: &[LaneKey], pending: &[Entry]) {
        // A position is found faster than a name.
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
        // What cannot be read leaves room for others.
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

    /// Looks at the log as it is now, and again where a file has gone meanwhile: what was in it has ended,
    /// or is in others.
    fn try_often<T>(
        &self,
        queue: &CommitQueue,
        what_for: CutFor,
        look: &dyn Fn(&Cut) -> io::Result<T>,
    ) -> Result<T, LookupError> {
        // Until there is a checkpoint the log is being read.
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

    /// Tells of every message from `from` on that is pending at the cut.
    fn tell_pending(&self, cut: &Cut, from: Place, taker: &mut dyn Taker) -> io::Result<()> {
        let segments = &self.files.segments;
        let numbers = segments.numbers().into_iter().filter(|seq| *seq <= cut.seq);
        let log: Vec<_> = numbers.filter_map(|seq| segments.get(seq)).collect();
        // After the segments: what was in those that are gone, its files have.
        let checkpoint = self.keys.latest().map_err(io::Error::other)?;
        let ended = self.tell_log(cut, &log, &checkpoint, from, taker)?;
        self.tell_files(cut, &checkpoint, &ended, from, taker)
    }

    /// Returns the ends that completed sets need not have yet.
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
                // No slot file has had those without a due time.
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

    /// What a segment holds at the cut.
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
            // Files go when two checkpoints do without them. Of one that was going, parts may have gone.
            let last = self.keys.latest().map_err(io::Error::other)?;
            if last.files.iter().all(|other| other.number != state.number) {
                return Err(io::ErrorKind::NotFound.into());
            }
        }
        Ok(())
    }

    /// Reads messages, but for those whose records are damaged.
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
                // Neighbours in time are in the same file.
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

/// The first place after another.
fn behind((due_ms, lsn): Place) -> Place {
    (due_ms, Lsn(lsn.0.saturating_add(1)))
}
