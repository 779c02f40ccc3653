//! The append-only log: batches into the open segment, one after the other, and the positions that
//! must never overtake each other. Owned by the writer thread.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::lock_and_format::Format;
use super::positions::Positions;
use super::record::{self, Codec, Former};
use super::segment::{END, HEADER_LEN, Segment, SegmentSeq};
use super::segment_allocator::Keeper;
use super::segment_index::{Contents, Cut};
use super::segments::Segments;
use crate::clock::EpochMs;
use crate::disk::Disk;
use crate::store::encoding::u32_of;
use crate::store::level::Level;
use crate::store::message::{Due, Hold, Lsn, TimerId};

/// Segments made ahead. Messages never take the last of them: it is for control records, so that
/// what ends messages, and so makes room, finds room on a full disk, too.
const AHEAD: usize = 2;
/// Where a segment lasts longer, the next one is not made before half of it is full: by then another may be finished, and
/// what is written over syncs faster than what is new.
const SLOWLY_MS: i64 = 60_000;

/// A segment is old when all near messages in it are overdue: they were due before the near boundary,
/// which is fifteen minutes ahead at most.
const OLD_AFTER_MS: i64 = 16 * 60_000;
/// Old segments that are worth the trouble of emptying them.
const OLD_SEGMENTS: usize = 4;
/// Emptied at once where memory is short: what is moved costs memory until it is given back.
const JAMMED_SEGMENTS: usize = 4;

impl Format {
    /// Bytes a segment has for one record.
    pub(crate) fn largest_record(&self) -> u64 {
        self.segment_bytes - HEADER_LEN - record::BATCH_LEN as u64
    }
}

/// Whether memory is short since brokers take nothing.
pub(crate) type Jammed = bool;

/// Old segments that few pending messages keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Old {
    /// Where they end.
    pub(crate) upto: Lsn,
    /// Where the log ends: ends recorded before are not told of.
    pub(crate) end: Lsn,
}

/// What keeps a segment: messages pending in it, and until when its last end was not synced.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Live {
    pub(crate) pending: u64,
    /// Messages written there.
    pub(crate) held: u64,
    /// When it was sealed, epoch ms; 0 if before this run.
    pub(crate) sealed_ms: EpochMs,
    pub(crate) finished_at: Lsn,
    /// Where its last far message, or end of one, stands: both must be in the far levels' files.
    pub(crate) far_until: Lsn,
}

/// The writer's view of the log.
pub(crate) struct Timerlog {
    format: Format,
    codec: Codec,
    disk: Disk,
    keeper: Keeper,
    /// Made ahead, oldest first.
    spares: VecDeque<Segment>,
    /// Whether the keeper is making one more.
    asked: bool,
    segments: Arc<Segments>,
    open: Arc<Segment>,
    /// When the log went on to it; 0 if before this run.
    opened_ms: EpochMs,
    /// Offset in the open segment where the next batch starts.
    end: u64,
    positions: Positions,
    live: BTreeMap<SegmentSeq, Live>,
    /// What the far levels' files have, as far as that will last.
    checkpoint: Lsn,
    /// Ends of messages before this concern the far levels, which are copying them or have.
    watched: Lsn,
    batch: Batch,
}

/// The batch being built: bytes, and what they are.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    records: u32,
    ended: Vec<(Lsn, EpochMs)>,
    /// Those of them whose record is in the log.
    ended_here: Vec<Lsn>,
    /// Whether the far levels must know of one.
    concerns_far: bool,
}

/// What recovery hands to the writer.
pub(crate) struct Recovered {
    pub(crate) open: Arc<Segment>,
    pub(crate) contents: Contents,
    pub(crate) live: BTreeMap<SegmentSeq, Live>,
}

impl Timerlog {
    pub(crate) fn new(
        format: Format,
        disk: Disk,
        keeper: Keeper,
        segments: Arc<Segments>,
        found: Recovered,
    ) -> Self {
        let end = found.contents.end;
        segments.open_next(found.open.seq, found.contents);
        let mut log = Self {
            codec: Codec::new(format.store_id),
            positions: Positions::at(format.lsn(found.open.seq, end)),
            format,
            disk,
            keeper,
            spares: VecDeque::new(),
            asked: false,
            segments,
            open: found.open,
            opened_ms: 0,
            end,
            live: found.live,
            checkpoint: Lsn(0),
            watched: Lsn(0),
            batch: Batch::default(),
        };
        log.ask();
        log
    }

    /// Asks for one more segment, to stand behind those made ahead.
    fn ask(&mut self) {
        let last = self.spares.back().map_or(self.open.seq, |spare| spare.seq);
        self.keeper.prepare(last.next());
        self.asked = true;
    }

    /// Sees to it that messages may be written: a segment stands ready for what will end them.
    pub(crate) fn keep_spare(&mut self) -> io::Result<()> {
        self.stock(1)
    }

    /// Waits until `count` segments are ahead. An error is of a try made now.
    fn stock(&mut self, count: usize) -> io::Result<()> {
        let mut tried = false;
        while self.spares.len() < count {
            if !self.asked {
                self.ask();
                tried = true;
            }
            self.asked = false;
            match self.keeper.spare() {
                Ok(segment) => self.spares.push_back(segment),
                Err(err) if tried => return Err(err),
                // Of a while ago: there may be room by now.
                Err(_) => {}
            }
        }
        let is_half_full = self.end >= self.format.segment_bytes / 2;
        if self.spares.len() < AHEAD && !self.asked && is_half_full {
            self.ask();
        }
        Ok(())
    }

    /// Bytes a segment has for one record.
    pub(crate) fn largest_record(&self) -> u64 {
        self.format.largest_record()
    }

    /// Live segments, the open one included.
    pub(crate) fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Adds a message's record of `len` bytes to the batch and returns its place; `None` when the
    /// open segment has no room for it.
    pub(crate) fn add_hold(&mut self, hold: &Hold, level: Level, len: u64) -> Option<Lsn> {
        let lsn = self.begin(len)?;
        self.codec.hold(hold, None, level, lsn, &mut self.batch.bytes);
        Some(lsn)
    }

    /// As [`Timerlog::add_hold`], of a message that was `due` at another time: the same record ends that.
    pub(crate) fn add_reschedule(
        &mut self,
        hold: &Hold,
        (id, due): (TimerId, Due),
        level: Level,
        len: u64,
    ) -> Option<Lsn> {
        let lsn = self.begin(len)?;
        let (former, due_ms) = self.end_of(due);
        let former = Former { id, place: (due_ms, former) };
        self.codec.hold(hold, Some(former), level, lsn, &mut self.batch.bytes);
        self.end_in_batch(&[due]);
        Some(lsn)
    }

    /// Adds a COMPLETE record; `None` when the open segment has no room for it.
    pub(crate) fn add_complete(&mut self, ended: &[Due]) -> Option<Lsn> {
        let lsn = self.begin(record::complete_len(ended.len()) as u64)?;
        let from = self.batch.ended.len();
        self.end_in_batch(ended);
        self.codec.complete(&self.batch.ended[from..], lsn, &mut self.batch.bytes);
        Some(lsn)
    }

    /// What a record says of a message that has ended. No slot file is to look for one that none has had.
    fn end_of(&self, due: Due) -> (Lsn, EpochMs) {
        (due.lsn, if self.concerns_far(due) { due.due_ms } else { EpochMs::MIN })
    }

    fn end_in_batch(&mut self, ended: &[Due]) {
        let ends: Vec<_> = ended.iter().map(|due| self.end_of(*due)).collect();
        self.batch.ended.extend(ends);
        let here = ended.iter().filter(|due| due.home.is_log()).map(|due| due.lsn);
        self.batch.ended_here.extend(here);
        self.batch.concerns_far |= ended.iter().any(|due| self.concerns_far(*due));
    }

    /// Where in the open segment the next record of the batch stands.
    fn next(&self) -> u64 {
        self.end + self.batch.bytes.len().max(record::BATCH_LEN) as u64
    }

    /// Bytes that the open segment has for more records of the batch.
    pub(crate) fn room(&self) -> u64 {
        self.format.segment_bytes.saturating_sub(self.next())
    }

    fn begin(&mut self, len: u64) -> Option<Lsn> {
        if len > self.room() {
            return None;
        }
        let next = self.next();
        if self.batch.bytes.is_empty() {
            self.codec.begin_batch(&mut self.batch.bytes);
        }
        self.batch.records += 1;
        Some(self.format.lsn(self.open.seq, next))
    }

    /// Bytes in the batch.
    pub(crate) fn batch_len(&self) -> usize {
        self.batch.bytes.len()
    }

    /// Writes the batch. Nothing in memory moves unless the write succeeded, and then nothing of it is to
    /// come after the next start either.
    pub(crate) fn write(&mut self) -> io::Result<()> {
        if self.batch.bytes.is_empty() {
            return Ok(());
        }
        let start = self.format.lsn(self.open.seq, self.end);
        self.codec.finish_batch(
            &mut self.batch.bytes,
            start,
            self.positions.synced,
            self.batch.records,
        );
        let len = self.batch.bytes.len() as u64;
        let room = self.format.segment_bytes - self.end - len;
        let end = usize::try_from(room).unwrap_or(usize::MAX).min(END);
        self.batch.bytes.resize(self.batch.bytes.len() + end, 0);
        let (file, path) = (&self.open.file, &self.open.path);
        if let Err(err) = self.disk.write_at(file, path, &self.batch.bytes, self.end) {
            // Whole records may be there all the same. What stopped the write stops this no earlier.
            drop(self.disk.zero(file, path, self.end, self.batch.bytes.len() as u64));
            return Err(err);
        }
        self.end += len;
        let (end, ended) = (self.end, &mut self.batch.ended);
        self.segments.with_open(|_, contents| {
            contents.end = end;
            contents.ended.append(ended);
        });
        self.positions.wrote(Lsn(start.0 + len));
        if std::mem::take(&mut self.batch.concerns_far) {
            self.live.entry(self.open.seq).or_default().far_until = self.positions.written;
        }
        for lsn in self.batch.ended_here.drain(..) {
            let Some(live) = self.live.get_mut(&self.format.place(lsn).0) else {
                continue;
            };
            match live.pending.checked_sub(1) {
                Some(pending) => live.pending = pending,
                None => tracing::error!(lsn = lsn.0, "a message was completed twice"),
            }
            live.finished_at = self.positions.written;
        }
        self.batch.bytes.clear();
        self.batch.records = 0;
        Ok(())
    }

    /// A written hold is pending now.
    pub(crate) fn note_hold(
        &mut self,
        hold: &Hold,
        former: Option<Former>,
        level: Level,
        due: Due,
    ) {
        let Due { lsn, len, lane, .. } = due;
        let (seq, offset) = self.format.place(lsn);
        if former.is_some() {
            self.open.rescheduled.store(true, Ordering::Release);
        }
        self.segments.with_open(|_, contents| {
            contents.add_hold(hold, former, level, lane, offset as u32, len);
        });
        let live = self.live.entry(seq).or_default();
        live.pending += 1;
        live.held += 1;
        if level != Level::Near {
            live.far_until = Lsn(lsn.0 + u64::from(len));
        }
    }

    /// Slot files have so many messages of these segments.
    pub(crate) fn note_materialised(&mut self, by_segment: BTreeMap<SegmentSeq, u64>) {
        for (seq, count) in by_segment {
            if let Some(live) = self.live.get_mut(&seq) {
                live.pending = live.pending.saturating_sub(count);
            }
        }
        self.reclaim();
    }

    /// Whether the end of a message belongs into a completed set.
    pub(crate) fn concerns_far(&self, due: Due) -> bool {
        !due.home.is_log() || due.lsn < self.watched
    }

    /// The oldest segments, if what is pending in them is overdue and no more than half of what they
    /// hold; ends in them concern the far levels from now on. Everything must be synced. Where memory is
    /// short since brokers take nothing, some of the oldest that are full, whatever is in them.
    pub(crate) fn watch_old(&mut self, now_ms: EpochMs, jammed: Jammed) -> Option<Old> {
        let is_old = |live: &Live| live.sealed_ms.saturating_add(OLD_AFTER_MS) <= now_ms;
        let sealed = self.live.iter().take_while(|(seq, _)| **seq != self.open.seq);
        let moved = self.format.place(self.watched).0;
        let (mut segments, mut pending, mut held, mut last) = (0, 0, 0, None);
        for (seq, live) in sealed.take_while(|(_, live)| jammed || is_old(live)) {
            if jammed && *seq < moved {
                continue;
            }
            if jammed && segments == JAMMED_SEGMENTS {
                break;
            }
            segments += 1;
            pending += live.pending;
            held += live.held;
            last = Some(*seq);
        }
        let few = segments >= OLD_SEGMENTS && pending * 2 <= held;
        let worth_it = pending > 0 && (jammed || few);
        let upto = self.format.lsn(last.filter(|_| worth_it)?.next(), 0);
        // What was copied before and could not be read is not tried again for its own sake.
        if upto <= self.watched {
            return None;
        }
        self.watched = upto;
        Some(Old { upto, end: self.positions.synced })
    }

    /// Pending messages of the segment that grows.
    pub(crate) fn pending_in_open(&self) -> u64 {
        self.live.get(&self.open.seq).map_or(0, |live| live.pending)
    }

    /// The messages before `upto` are in files, but for the `unread`.
    pub(crate) fn note_moved(&mut self, upto: Lsn, unread: &BTreeMap<SegmentSeq, u64>) {
        for (seq, live) in self.live.range_mut(..self.format.place(upto).0) {
            live.pending = unread.get(seq).copied().unwrap_or_default();
        }
        self.reclaim();
    }

    /// Before `position` nothing is needed for the far levels' sake.
    pub(crate) fn note_checkpoint(&mut self, position: Lsn) {
        assert!(position <= self.positions.synced, "a checkpoint stands before the log's sync");
        self.checkpoint = position;
        self.reclaim();
    }

    /// What the log has. Every hold that was written must have been noted.
    pub(crate) fn cut(&self) -> Cut {
        self.segments.cut()
    }

    /// Where the next batch starts.
    pub(crate) fn end(&self) -> Lsn {
        self.positions.written
    }

    /// Where the oldest segment starts.
    pub(crate) fn oldest(&self) -> Lsn {
        let oldest = self.live.first_key_value().map_or(self.open.seq, |(seq, _)| *seq);
        self.format.lsn(oldest.min(self.open.seq), 0)
    }

    /// Before this everything is synced.
    pub(crate) fn synced(&self) -> Lsn {
        self.positions.synced
    }

    /// Whether something was written that is not synced.
    pub(crate) fn is_dirty(&self) -> bool {
        self.positions.synced < self.positions.written
    }

    /// Syncs the open segment, then lets go of what is finished.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.disk.sync(&self.open.file, &self.open.path)?;
        self.positions.synced(self.positions.written);
        self.reclaim();
        Ok(())
    }

    /// Goes on to the next segment, for messages: one more stays ahead. On failure the open segment
    /// stays.
    pub(crate) fn rotate(&mut self, now_ms: EpochMs) -> io::Result<()> {
        self.stock(AHEAD)?;
        self.open_next(now_ms)
    }

    /// Goes on to the next segment, for control records: they may take the last one.
    pub(crate) fn rotate_for_control(&mut self, now_ms: EpochMs) -> io::Result<()> {
        self.stock(1)?;
        self.open_next(now_ms)
    }

    /// Everything in the open segment must be synced.
    fn open_next(&mut self, now_ms: EpochMs) -> io::Result<()> {
        assert!(!self.is_dirty(), "a segment with unsynced records must stay open");
        let next = self.spares.pop_front().ok_or(io::ErrorKind::NotFound)?;
        let opened_ms = std::mem::replace(&mut self.opened_ms, now_ms);
        if !self.asked && now_ms.saturating_sub(opened_ms) < SLOWLY_MS {
            self.ask();
        }
        let next = Arc::new(next);
        self.segments.insert(Arc::clone(&next));
        let sealed = std::mem::replace(&mut self.open, next);
        let contents = self.segments.open_next(self.open.seq, Contents::default());
        self.keeper.seal(sealed.seq, contents);
        self.live.entry(sealed.seq).or_default().sealed_ms = now_ms;
        self.end = HEADER_LEN;
        let start = self.format.lsn(self.open.seq, self.end);
        self.positions.wrote(start);
        self.positions.synced(start);
        self.reclaim();
        Ok(())
    }

    /// Removes segments from the oldest on while nothing in them is pending, the records that ended
    /// their messages are synced, and the far levels have what is theirs. A younger finished segment
    /// waits for the older ones: its control records may be what ended theirs. Something must be synced in
    /// the open one, so that a log of blank segments shows that others are missing.
    fn reclaim(&mut self) {
        if self.positions.synced <= self.format.lsn(self.open.seq, HEADER_LEN) {
            return;
        }
        while let Some(oldest) = self.live.first_entry() {
            let live = oldest.get();
            let finished = live.pending == 0
                && live.finished_at <= self.positions.synced
                && live.far_until <= self.checkpoint;
            if *oldest.key() == self.open.seq || !finished {
                break;
            }
            let seq = oldest.remove_entry().0;
            if let Some(segment) = self.segments.remove(seq) {
                self.keeper.remove(segment);
            }
        }
    }
}

/// Record lengths are checked against the segment's size before they come here.
pub(crate) fn record_len(len: u64) -> u32 {
    u32_of(usize::try_from(len).unwrap_or(usize::MAX))
}
