//! Reads the log of a directory: which messages are pending, and where the next record goes.
//!
//! Sealed segments are read through their index, the open one record by record. Runs before any
//! thread of the store writes.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::corruption::SET_ASIDE;
use super::error::OpenError;
use super::far::{self, Checkpoint};
use super::level::{Fresh, Level};
use super::log::completions::{Ends, Told};
use super::log::lock_and_format::Format;
use super::log::record::Codec;
use super::log::scan::{Scan, scan};
use super::log::segment::{self, Segment, SegmentSeq, index_path, log_path};
use super::log::segment_index::{Contents, Entry};
use super::log::segments::Segments;
use super::log::timerlog::{Live, Recovered};
use super::message::{Due, Home, Lsn};
use super::near::lane_ids::Lanes;
use crate::clock::Clock;
use crate::disk::Disk;

/// What a start found on disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Messages that wait for their time or for their broker.
    pub pending: u64,
    /// Segments of the log.
    pub segments: u64,
    /// Places that are not what was written; each was logged.
    pub damaged: u64,
    /// Bytes cut off the end of the log: a write that never finished and was never acknowledged.
    pub torn_bytes: u64,
    /// How long the log took to read.
    pub took: Duration,
}

/// All that the store starts with.
pub(super) struct Found {
    pub(super) recovered: Recovered,
    pub(super) segments: Segments,
    pub(super) dues: Vec<Due>,
    pub(super) far: far::Found,
    pub(super) report: Recovery,
}

/// What a recovery works with.
pub(super) struct Recoverer<'a> {
    pub(super) log_dir: &'a Path,
    pub(super) far_dir: &'a Path,
    pub(super) format: Format,
    pub(super) disk: &'a Disk,
    pub(super) clock: &'a dyn Clock,
    pub(super) lanes: &'a Lanes,
    /// Whether a start has come to its end here before.
    pub(super) was_used: bool,
}

/// Segments read so far, and what their younger neighbours said of them.
#[derive(Default)]
struct Progress {
    segments: Segments,
    live: BTreeMap<SegmentSeq, Live>,
    dues: Vec<Due>,
    far: far::Found,
    report: Recovery,
}

impl Recoverer<'_> {
    pub(super) fn recover(&self) -> Result<Found, OpenError> {
        let start = self.clock.monotonic();
        let mut seqs =
            segment::list(self.log_dir).map_err(OpenError::io("cannot list", self.log_dir))?;
        let mut progress = Progress::default();
        if seqs.is_empty() && self.was_used {
            self.report_missing(self.log_dir, &mut progress);
        }
        self.look_beside(&seqs, &mut progress)?;
        self.read_checkpoint(&seqs, &mut progress)?;
        let mut open = self.open_segment(&mut seqs, &mut progress)?;
        let used = !seqs.is_empty() || !open.1.is_empty();
        if let Some(last) = segment::missing_before(used, open.0.seq, &self.format) {
            self.report_missing(&log_path(self.log_dir, last), &mut progress);
        }
        if self.format.lsn(open.0.seq, open.1.end) < progress.far.checkpoint.position {
            open = self.behind_checkpoint(&open.0, &mut seqs, &mut progress)?;
        }
        let (open, contents) = open;
        open.rescheduled.store(contents.rescheduled, Ordering::Release);
        self.report_gaps(&seqs, open.seq, &mut progress);
        let oldest = seqs.first().copied().unwrap_or(open.seq);
        let mut ends = Ends::new(self.format, oldest);
        self.take_pending(open.seq, &contents, &mut ends, &mut progress);
        for (done, seq) in seqs.iter().rev().enumerate() {
            let (segment, contents) = self.sealed(*seq, &mut progress)?;
            self.take_pending(*seq, &contents, &mut ends, &mut progress);
            segment.rescheduled.store(contents.rescheduled, Ordering::Release);
            progress.segments.insert(Arc::new(segment));
            if done % 64 == 63 {
                tracing::info!(read = done + 1, of = seqs.len(), "reading the timerlog");
            }
        }
        progress.segments.insert(Arc::clone(&open));
        progress.report.segments = progress.segments.len() as u64;
        progress.far.fresh.sort_unstable_by_key(Fresh::lsn);
        progress.far.position = self.format.lsn(open.seq, contents.end);
        progress.far.oldest = self.format.lsn(oldest, 0);
        progress.report.took = self.clock.monotonic().saturating_sub(start);
        Ok(Found {
            recovered: Recovered { open, contents, live: progress.live },
            segments: progress.segments,
            dues: progress.dues,
            far: progress.far,
            report: progress.report,
        })
    }

    fn read_checkpoint(
        &self,
        seqs: &[SegmentSeq],
        progress: &mut Progress,
    ) -> Result<(), OpenError> {
        let mut bad = |path: &Path, why: &str| {
            progress.report.damaged += 1;
            tracing::error!(file = %path.display(), why, "damaged: the checkpoint before it is used");
        };
        let checkpoint = Checkpoint::read(self.far_dir, &self.format, &mut bad)
            .map_err(OpenError::io("cannot read the checkpoints in", self.far_dir))?;
        progress.far.checkpoint = match checkpoint {
            Some(checkpoint) => checkpoint,
            None if segment::are_all(seqs, &self.format) && !self.has_far_files()? => {
                Checkpoint::default()
            }
            None => return Err(OpenError::NoCheckpoint(self.far_dir.to_path_buf())),
        };
        Ok(())
    }

    /// Whether anything is there that a checkpoint must have been written before.
    fn has_far_files(&self) -> Result<bool, OpenError> {
        let slots = far::unnamed(self.far_dir, &Checkpoint::default())
            .map_err(OpenError::io("cannot list", self.far_dir))?;
        let slots = slots.iter().filter(|path| path.extension().is_some_and(|kind| kind == "slot"));
        let mut checkpoints = Checkpoint::paths(self.far_dir).into_iter();
        Ok(slots.count() > 0 || checkpoints.any(|path| path.exists()))
    }

    /// Reports indexes whose segment is gone, and removes files that never took their name.
    fn look_beside(&self, seqs: &[SegmentSeq], progress: &mut Progress) -> Result<(), OpenError> {
        let beside = segment::beside(self.log_dir, seqs)
            .map_err(OpenError::io("cannot list", self.log_dir))?;
        for path in beside.unnamed {
            self.disk.unlink(&path).map_err(OpenError::io("cannot remove", &path))?;
        }
        for index in beside.orphans {
            self.report_missing(&index.with_extension("log"), progress);
        }
        Ok(())
    }

    fn report_missing(&self, path: &Path, progress: &mut Progress) {
        progress.report.damaged += 1;
        tracing::error!(
            file = %path.display(),
            "missing: the messages in it are lost. A copy of the whole directory has them; the file alone may \
             come too late from now on"
        );
    }

    /// The segment that goes on growing: the last with anything in it, taken off `seqs`, or a new
    /// one behind it if it was sealed. Blank ones behind it were made ahead and are made anew.
    fn open_segment(
        &self,
        seqs: &mut Vec<SegmentSeq>,
        progress: &mut Progress,
    ) -> Result<(Arc<Segment>, Contents), OpenError> {
        let mut blank = None;
        while let Some(last) = seqs.last().copied() {
            if self.index_of(last).is_some() {
                break;
            }
            let segment = self.open(last)?;
            let found = self.scan(&segment)?;
            if found.is_blank() {
                // Made ahead and never used, or not even made to the end.
                let path = log_path(self.log_dir, last);
                self.disk.unlink(&path).map_err(OpenError::io("cannot remove", &path))?;
                blank = seqs.pop();
                continue;
            }
            if found.foreign.is_some() {
                break;
            }
            seqs.pop();
            self.report_damage(&segment, &found, progress);
            self.cut(&segment, &found, progress)?;
            return Ok((Arc::new(segment), found.contents));
        }
        // A blank one keeps its number: were it not the next, one in between would be missing.
        let next = blank.or(seqs.last().map(|last| last.next())).unwrap_or(self.format.first);
        let path = log_path(self.log_dir, next);
        let segment =
            Segment::create(self.log_dir, next, &self.format, self.clock.wall_ms(), self.disk)
                .map_err(OpenError::io("cannot create", &path))?;
        Ok((Arc::new(segment), Contents::empty()))
    }

    /// A new segment for a log that ends before its checkpoint, be it that files are missing or that
    /// they are from an older copy. Places must not be given out twice: the next messages would pass
    /// for those that the slot files have.
    fn behind_checkpoint(
        &self,
        last: &Segment,
        seqs: &mut Vec<SegmentSeq>,
        progress: &mut Progress,
    ) -> Result<(Arc<Segment>, Contents), OpenError> {
        progress.report.damaged += 1;
        tracing::error!(
            file = %last.path.display(),
            "the log ends before the checkpoint of the far levels: what was accepted behind its end \
             and before the checkpoint is lost. A copy of the whole directory may have it"
        );
        seqs.push(last.seq);
        let next = self.format.place(progress.far.checkpoint.position).0.next();
        let path = log_path(self.log_dir, next);
        let now_ms = self.clock.wall_ms();
        let segment = Segment::create(self.log_dir, next, &self.format, now_ms, self.disk)
            .map_err(OpenError::io("cannot create", &path))?;
        Ok((Arc::new(segment), Contents::empty()))
    }

    /// A full segment's contents: from its index, or read again where that is missing or damaged.
    fn sealed(
        &self,
        seq: SegmentSeq,
        progress: &mut Progress,
    ) -> Result<(Segment, Contents), OpenError> {
        let segment = self.open(seq)?;
        if let Some(contents) = self.index_of(seq) {
            let checked = segment.check(&self.format);
            if let Err(why) = checked.map_err(OpenError::io("cannot read", &segment.path))? {
                self.report_damage(&segment, &Scan::of_foreign(why), progress);
            }
            return Ok((segment, contents));
        }
        tracing::warn!(segment = %segment.path.display(), "no index: reading the whole segment");
        let mut found = self.scan(&segment)?;
        found.nothing_is_torn();
        self.report_damage(&segment, &found, progress);
        found.contents.settle(seq, &self.format);
        let path = index_path(self.log_dir, seq);
        if let Err(err) = self.disk.replace(&path, &found.contents.encode(seq, &self.format)) {
            tracing::warn!(file = %path.display(), %err, "cannot write a segment's index");
        }
        Ok((segment, found.contents))
    }

    fn index_of(&self, seq: SegmentSeq) -> Option<Contents> {
        Contents::read(self.log_dir, seq, &self.format)
    }

    fn open(&self, seq: SegmentSeq) -> Result<Segment, OpenError> {
        let path = log_path(self.log_dir, seq);
        Segment::open(self.log_dir, seq).map_err(OpenError::io("cannot open", &path))
    }

    fn scan(&self, segment: &Segment) -> Result<Scan, OpenError> {
        let bytes = fs::read(&segment.path).map_err(OpenError::io("cannot read", &segment.path))?;
        let codec = Codec::new(self.format.store_id);
        let mut found = scan(&Bytes::from(bytes), segment.seq, &self.format, &codec);
        let checked = segment.check(&self.format);
        found.foreign = checked.map_err(OpenError::io("cannot read", &segment.path))?.err();
        Ok(found)
    }

    fn report_damage(&self, segment: &Segment, found: &Scan, progress: &mut Progress) {
        for damage in &found.damaged {
            progress.report.damaged += 1;
            damage.log(&segment.path, SET_ASIDE);
        }
    }

    fn report_gaps(&self, seqs: &[SegmentSeq], open: SegmentSeq, progress: &mut Progress) {
        let following = seqs.iter().copied().skip(1).chain([open]);
        for (seq, following) in seqs.iter().zip(following) {
            // One that left its index has been reported by it.
            if seq.next() != following && !index_path(self.log_dir, seq.next()).exists() {
                self.report_missing(&log_path(self.log_dir, seq.next()), progress);
            }
        }
    }

    /// Cuts a torn tail, so that nothing of it can ever be taken for a record.
    fn cut(
        &self,
        segment: &Segment,
        found: &Scan,
        progress: &mut Progress,
    ) -> Result<(), OpenError> {
        if found.torn == 0 {
            return Ok(());
        }
        let (file, path) = (&segment.file, &segment.path);
        tracing::warn!(
            file = %path.display(),
            offset = found.contents.end,
            bytes = found.torn,
            "cut an unfinished write off the end of the log"
        );
        progress.report.torn_bytes = found.torn;
        self.disk
            .zero(file, path, found.contents.end, found.torn)
            .and_then(|()| self.disk.sync(file, path))
            .map_err(OpenError::io("cannot cut the end of", path))
    }

    /// Adds a segment's pending messages. Called from the youngest segment to the oldest.
    fn take_pending(
        &self,
        seq: SegmentSeq,
        contents: &Contents,
        ends: &mut Ends,
        progress: &mut Progress,
    ) {
        let Told { mut pending, ended } = ends.tell(seq, contents);
        let lsn_of = |offset: u32| self.format.lsn(seq, u64::from(offset));
        let checkpoint = &progress.far.checkpoint;
        // The slot files have it, unless it could not be written there.
        let is_filed = |hold: &Entry| checkpoint.has(lsn_of(hold.offset), hold.level);
        let end = self.format.lsn(seq, contents.end);
        pending.retain(|hold| !is_filed(hold));
        let (filed, others): (Vec<_>, Vec<_>) =
            ended.into_iter().partition(|(hold, _)| is_filed(hold));
        let ended = filed.into_iter().map(|(hold, due_ms)| (due_ms, lsn_of(hold.offset)));
        let ended: Vec<_> = ended.collect();
        let unfiled = others.into_iter().filter(|(hold, _)| hold.level != Level::Near);
        let unfiled: Vec<_> = unfiled.map(|(hold, _)| lsn_of(hold.offset)).collect();
        if end > checkpoint.position {
            // Older ones are in the completed sets.
            let gone = contents.ended.iter().filter(|(lsn, _)| ends.is_gone(*lsn));
            progress.far.ended.extend(gone.map(|(lsn, due_ms)| (*due_ms, *lsn)));
        }
        progress.far.ended.extend(ended);
        progress.far.unfiled.extend(unfiled);
        let mut counts = vec![0; contents.lanes.len()];
        for hold in &pending {
            counts[hold.lane as usize] += 1;
        }
        let lanes = contents.lanes.iter().zip(&counts);
        let ids: Vec<_> =
            lanes.map(|(key, count)| (*count > 0).then(|| self.lanes.take(key, *count))).collect();
        for hold in &pending {
            let Some(lane) = ids[hold.lane as usize] else { continue };
            let (lsn, home) = (lsn_of(hold.offset), Home::default());
            let due = Due { due_ms: hold.due_ms, lsn, len: hold.len, lane, home };
            let is_fresh = hold.level != Level::Near && lsn >= progress.far.checkpoint.position;
            if is_fresh {
                progress.far.fresh.push(Fresh { due, level: hold.level });
            } else {
                progress.dues.push(due);
            }
        }
        let has_far = contents.holds.iter().any(|hold| hold.level != Level::Near);
        let far_until = if has_far || !contents.ended.is_empty() { end } else { Lsn(0) };
        let live = Live {
            held: contents.held(),
            pending: pending.len() as u64,
            far_until,
            ..Live::default()
        };
        progress.live.insert(seq, live);
    }
}
