//! The append-only log: writes batches, rotates and reclaims segments. Owned by the writer thread.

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

/// Number of preallocated segments. The last one is reserved for control records, so that
/// completions, which free space, can be written even on a full disk.
const AHEAD: usize = 2;
/// If a segment took longer than this to fill, preallocation waits until the next is half full. By
/// then an old one may be recyclable, and recycled segments sync faster.
const SLOWLY_MS: i64 = 60_000;

/// After this time a sealed segment's near messages are all overdue, because the near boundary is
/// at most 15 minutes ahead.
const OLD_AFTER_MS: i64 = 16 * 60_000;
/// Minimum number of old segments that makes compaction worthwhile.
const OLD_SEGMENTS: usize = 4;
/// Segments compacted at a time when memory is low; compaction itself needs memory temporarily.
const JAMMED_SEGMENTS: usize = 4;

impl Format {
    pub(crate) fn largest_record(&self) -> u64 {
        self.segment_bytes - HEADER_LEN - record::BATCH_LEN as u64
    }
}

/// Whether memory is low because brokers are not accepting due messages.
pub(crate) type Jammed = bool;

/// The oldest segments, selected for compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Old {
    /// End of the selected segments.
    pub(crate) upto: Lsn,
    /// End of the log at selection. Earlier completions are not sent to the far levels.
    pub(crate) end: Lsn,
}

/// The state that decides when a segment can be reclaimed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Live {
    pub(crate) pending: u64,
    /// Number of messages written to the segment.
    pub(crate) held: u64,
    /// When it was sealed; 0 if before startup.
    pub(crate) sealed_ms: EpochMs,
    pub(crate) finished_at: Lsn,
    /// End of its last far message or far completion. A checkpoint must cover this first.
    pub(crate) far_until: Lsn,
}

/// The writer's view of the log.
pub(crate) struct Timerlog {
    format: Format,
    codec: Codec,
    disk: Disk,
    keeper: Keeper,
    /// Preallocated segments, oldest first.
    spares: VecDeque<Segment>,
    /// Whether a preallocation is outstanding.
    asked: bool,
    segments: Arc<Segments>,
    open: Arc<Segment>,
    /// When the open segment was started; 0 if before startup.
    opened_ms: EpochMs,
    /// Offset in the open segment where the next batch starts.
    end: u64,
    positions: Positions,
    live: BTreeMap<SegmentSeq, Live>,
    /// The far levels have durably stored everything they need before this LSN.
    checkpoint: Lsn,
    /// Messages before this LSN are being or were compacted; the far levels get their completions.
    watched: Lsn,
    batch: Batch,
}

/// The batch being built.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    records: u32,
    ended: Vec<(Lsn, EpochMs)>,
    /// Completed messages whose record is in the timerlog, not in a slot file.
    ended_here: Vec<Lsn>,
    /// Whether the far levels need any of the completions.
    concerns_far: bool,
}

/// The state that recovery passes to the writer.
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

    fn ask(&mut self) {
        let last = self.spares.back().map_or(self.open.seq, |spare| spare.seq);
        self.keeper.prepare(last.next());
        self.asked = true;
    }

    /// Ensures that a spare segment exists for completions. Required before writing holds.
    pub(crate) fn keep_spare(&mut self) -> io::Result<()> {
        self.stock(1)
    }

    /// Blocks until `count` spare segments exist. Fails only if a new attempt fails.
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
                // A stale failure: space may have been freed since.
                Err(_) => {}
            }
        }
        let is_half_full = self.end >= self.format.segment_bytes / 2;
        if self.spares.len() < AHEAD && !self.asked && is_half_full {
            self.ask();
        }
        Ok(())
    }

    pub(crate) fn largest_record(&self) -> u64 {
        self.format.largest_record()
    }

    /// Number of segments, including the open one.
    pub(crate) fn segments(&self) -> usize {
        self.segments.len()
    }

    /// Adds a HOLD record of `len` bytes. Returns its LSN, or `None` if the segment is too full.
    pub(crate) fn add_hold(&mut self, hold: &Hold, level: Level, len: u64) -> Option<Lsn> {
        let lsn = self.begin(len)?;
        self.codec.hold(hold, None, level, lsn, &mut self.batch.bytes);
        Some(lsn)
    }

    /// Like [`Timerlog::add_hold`] for a RESCHEDULE record, which also completes `due`.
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

    /// Adds a COMPLETE record. Returns its LSN, or `None` if the segment is too full.
    pub(crate) fn add_complete(&mut self, ended: &[Due]) -> Option<Lsn> {
        let lsn = self.begin(record::complete_len(ended.len()) as u64)?;
        let from = self.batch.ended.len();
        self.end_in_batch(ended);
        self.codec.complete(&self.batch.ended[from..], lsn, &mut self.batch.bytes);
        Some(lsn)
    }

    /// Builds a completion entry. `EpochMs::MIN` marks a message that was never in a slot file.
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

    fn next(&self) -> u64 {
        self.end + self.batch.bytes.len().max(record::BATCH_LEN) as u64
    }

    /// Bytes left in the open segment after the current batch.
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

    pub(crate) fn batch_len(&self) -> usize {
        self.batch.bytes.len()
    }

    /// Writes the batch. On failure, positions are unchanged and the range is zeroed, so that
    /// recovery does not find rejected messages.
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
            // Complete records may have been written. Zeroing gets at least as far as the write.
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

    /// Registers a written message as pending.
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

    /// Subtracts each segment's count of messages that were copied to slot files.
    pub(crate) fn note_materialised(&mut self, by_segment: BTreeMap<SegmentSeq, u64>) {
        for (seq, count) in by_segment {
            if let Some(live) = self.live.get_mut(&seq) {
                live.pending = live.pending.saturating_sub(count);
            }
        }
        self.reclaim();
    }

    /// Whether the far levels must record this message's completion.
    pub(crate) fn concerns_far(&self, due: Due) -> bool {
        !due.home.is_log() || due.lsn < self.watched
    }

    /// Selects old segments in which at most half of the messages are pending or, if `backlogged`,
    /// the oldest few sealed ones regardless. Their completions go to the far levels from now on.
    /// The log must be synced.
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
        // Do not compact the same segments again just to retry unreadable records.
        if upto <= self.watched {
            return None;
        }
        self.watched = upto;
        Some(Old { upto, end: self.positions.synced })
    }

    pub(crate) fn pending_in_open(&self) -> u64 {
        self.live.get(&self.open.seq).map_or(0, |live| live.pending)
    }

    /// Records that the messages before `upto` are in slot files, except the `unreadable` ones.
    pub(crate) fn note_moved(&mut self, upto: Lsn, unread: &BTreeMap<SegmentSeq, u64>) {
        for (seq, live) in self.live.range_mut(..self.format.place(upto).0) {
            live.pending = unread.get(seq).copied().unwrap_or_default();
        }
        self.reclaim();
    }

    /// Records that the far levels need nothing before `position` any more.
    pub(crate) fn note_checkpoint(&mut self, position: Lsn) {
        assert!(position <= self.positions.synced, "the checkpoint is past the synced position");
        self.checkpoint = position;
        self.reclaim();
    }

    /// Every written hold must have been registered with [`Timerlog::register_hold`] first.
    pub(crate) fn cut(&self) -> Cut {
        self.segments.cut()
    }

    /// The LSN of the next batch.
    pub(crate) fn end(&self) -> Lsn {
        self.positions.written
    }

    /// The first LSN of the oldest segment.
    pub(crate) fn oldest(&self) -> Lsn {
        let oldest = self.live.first_key_value().map_or(self.open.seq, |(seq, _)| *seq);
        self.format.lsn(oldest.min(self.open.seq), 0)
    }

    pub(crate) fn synced(&self) -> Lsn {
        self.positions.synced
    }

    /// Whether there are unsynced writes.
    pub(crate) fn is_dirty(&self) -> bool {
        self.positions.synced < self.positions.written
    }

    /// Syncs the open segment, then reclaims finished segments.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.disk.sync(&self.open.file, &self.open.path)?;
        self.positions.synced(self.positions.written);
        self.reclaim();
        Ok(())
    }

    /// Opens the next segment for holds, leaving one spare. On failure the open segment is kept.
    pub(crate) fn rotate(&mut self, now_ms: EpochMs) -> io::Result<()> {
        self.stock(AHEAD)?;
        self.open_next(now_ms)
    }

    /// Opens the next segment for control records, which may use the last spare.
    pub(crate) fn rotate_for_control(&mut self, now_ms: EpochMs) -> io::Result<()> {
        self.stock(1)?;
        self.open_next(now_ms)
    }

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

    /// Reclaims segments with no pending messages, once their completions are synced and
    /// checkpointed. Goes strictly oldest first, because a segment may hold completions for older
    /// ones. Requires a synced record in the open segment, so that recovery can treat an all-blank
    /// log as data loss.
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

/// Converts a record length that was already checked against the segment size.
pub(crate) fn record_len(len: u64) -> u32 {
    u32_of(usize::try_from(len).unwrap_or(usize::MAX))
}
