//! Read-only inspection of a data directory, for the `inspect` and `verify` commands. Reports the
//! messages and the problems that recovery would find.
//!
//! Files are read in blocks, not memory-mapped: with a mapping, a bad sector would raise SIGBUS
//! instead of an error with an offset.

mod report;

use std::collections::HashSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;

pub use self::report::{Damaged, InspectReport, SegmentReport, SlotReport};
use crate::disk::Disk;
use crate::disk::access::if_exists;
use crate::disk::state_file::survey::{Consequence, find_damaged};
use crate::store::directory::data_dir::DataDir;
use crate::store::directory::lock_and_format;
use crate::store::error::OpenError;
use crate::store::far::{self, Checkpoint, SlotFinding, SlotVerifier};
use crate::store::log::completions::{CompletionTracker, SegmentMessages};
use crate::store::log::missing_segments;
use crate::store::log::scan::{SegmentScan, scan};
use crate::store::log::segment::{self, Segment, SegmentSeq, index_path, log_path};
use crate::store::log::segment_index::SegmentContents;
use crate::store::message::{Lsn, Pending};
use crate::store::query::history;
use crate::store::recovery::hidden_cancels::HiddenCancels;
use crate::store::recovery::progress_files::{OUTDATED_FAR, ProgressFiles, SavedProgress};

/// Size of each read. A read error skips the whole block.
const READ_BLOCK_BYTES: usize = 64 << 10;

/// How thoroughly a directory is inspected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Read only the index of each sealed segment, as recovery does.
    Index,
    /// Read every record and verify its checksum.
    Records,
}

/// Inspects `dir`. Before each file, calls `progress` with the finished and total file counts.
///
/// # Errors
///
/// Fails if `dir` is not a data directory, is in use, was written by a newer release, or cannot be
/// listed. Problems with individual files are returned in the [`InspectReport`].
pub fn survey(
    dir: &Path,
    depth: Depth,
    progress: &mut dyn FnMut(usize, usize),
) -> Result<InspectReport, OpenError> {
    let _lock = lock_and_format::lock_shared(dir)?;
    survey_unlocked(dir, depth, progress)
}

/// Like [`survey`], but takes no lock. The caller must discard the result if a proxy starts
/// meanwhile.
pub(crate) fn survey_unlocked(
    dir: &Path,
    depth: Depth,
    progress: &mut dyn FnMut(usize, usize),
) -> Result<InspectReport, OpenError> {
    let format = lock_and_format::read(dir)?;
    let data_dir = DataDir::new(dir, format, Disk::default());
    let seqs = segment::list(&data_dir.log).map_err(OpenError::io("cannot list", &data_dir.log))?;
    let oldest = seqs.first().copied().unwrap_or(format.first);
    let mut inspector = Inspector {
        tracker: CompletionTracker::new(format, oldest),
        dir: data_dir,
        depth,
        last_used: None,
        end: Lsn(0),
        checkpoint: Checkpoint::default(),
        completions: HashSet::new(),
        unindexed: Vec::new(),
        report: InspectReport::default(),
    };
    inspector.read_checkpoint()?;
    let files = seqs.len() + inspector.checkpoint.files.len();
    for (done, seq) in seqs.iter().rev().enumerate() {
        progress(done, files);
        inspector.inspect_segment(*seq);
    }
    let is_used = inspector.last_used.is_some();
    let gaps = missing_segments::find(&inspector.dir.log, &seqs, is_used, &format)
        .map_err(OpenError::io("cannot list", &inspector.dir.log))?;
    inspector.report_gaps(&seqs, &gaps);
    let saved_progress = inspector.inspect_state_files(dir)?;
    inspector.check_consistency(&seqs, &saved_progress)?;
    inspector.check_hidden_cancels(&seqs, &gaps, &saved_progress)?;
    inspector.report.segments.reverse();
    inspector.inspect_slots(&mut |done| progress(seqs.len() + done, files))?;
    if depth == Depth::Records {
        let mut add = |file: PathBuf, found| inspector.report.add_corruption(&file, found);
        for name in history::DIRS {
            history::verify(&dir.join(name), format.store_id, &mut add)
                .map_err(OpenError::io("cannot list the history in", dir))?;
        }
    }
    Ok(inspector.report)
}

/// Visits the segments from newest to oldest.
struct Inspector {
    dir: DataDir,
    depth: Depth,
    tracker: CompletionTracker,
    checkpoint: Checkpoint,
    /// LSNs of completed messages, to be excluded when counting the slot files.
    completions: HashSet<Lsn>,
    /// The newest nonempty segment, once it has been visited. All older ones are sealed.
    last_used: Option<SegmentSeq>,
    end: Lsn,
    /// The damage found in each segment that has no index. The flag marks the last used segment.
    unindexed: Vec<(SegmentSeq, SegmentScan, bool)>,
    report: InspectReport,
}

impl Inspector {
    fn inspect_segment(&mut self, seq: SegmentSeq) {
        let path = log_path(&self.dir.log, seq);
        let index = self.index_of(seq);
        let segment = match Segment::open_to_read(&self.dir.log, seq) {
            Ok(segment) => segment,
            Err(err) => {
                return self.report.add_damage(&path, &format!("cannot be opened: {err}"));
            }
        };
        let checked = segment.check(&self.dir.format).unwrap_or(Err("header cannot be read"));
        let contents = match index {
            Some(contents) if self.depth == Depth::Index => {
                self.set_log_end(seq, None);
                if let Err(why) = checked {
                    self.report_corruptions(&path, &SegmentScan::from_header_error(why));
                }
                contents
            }
            index => {
                let mut scanned = self.read(&segment);
                scanned.header_error = checked.err();
                if index.is_none() && scanned.is_blank() && self.last_used.is_none() {
                    self.end = self.dir.format.lsn(seq, segment::HEADER_LEN);
                    return;
                }
                if index.is_none() {
                    self.unindexed.push((seq, scanned.damage(), self.last_used.is_none()));
                }
                let is_open =
                    index.is_none() && scanned.header_error.is_none() && self.last_used.is_none();
                self.set_log_end(seq, is_open.then_some(scanned.contents.end));
                if is_open {
                    self.report_torn_tail(&path, &scanned);
                } else {
                    scanned.treat_as_sealed();
                    self.check_index(seq, index.as_ref(), &scanned);
                }
                self.report_corruptions(&path, &scanned);
                index.unwrap_or(scanned.contents)
            }
        };
        self.count(seq, path, &contents);
    }

    fn count(&mut self, seq: SegmentSeq, file: PathBuf, contents: &SegmentContents) {
        let SegmentMessages { mut pending, completed } = self.tracker.classify(seq, contents);
        let lsn_of = |offset: u32| self.dir.format.lsn(seq, u64::from(offset));
        pending.retain(|hold| !self.checkpoint.covers(lsn_of(hold.offset), hold.level));
        let reclaimed = contents
            .completions
            .iter()
            .map(|(lsn, _)| *lsn)
            .filter(|lsn| self.tracker.is_reclaimed(*lsn));
        self.completions.extend(reclaimed);
        self.completions.extend(completed.iter().map(|(hold, _)| lsn_of(hold.offset)));
        for hold in &pending {
            let Some(lane) = contents.lanes.get(hold.lane as usize) else { continue };
            self.report.add(lane, hold.level, Pending::one(hold.due_ms, hold.len));
        }
        self.report.segments.push(SegmentReport {
            file,
            bytes: contents.end.saturating_sub(segment::HEADER_LEN),
            held: contents.held(),
            pending: pending.len() as u64,
            ended: contents.pruned + contents.completions.len() as u64,
        });
    }

    /// Sets the end of the log on the first call: `open_end` in the newest nonempty segment, or the
    /// start of the next segment if that one is sealed.
    fn set_log_end(&mut self, seq: SegmentSeq, open_end: Option<u64>) {
        if self.last_used.is_none() {
            self.last_used = Some(seq);
            self.end = match open_end {
                Some(end) => self.dir.format.lsn(seq, end),
                // A blank segment after it may have a higher number.
                None => self.dir.format.lsn(seq.next(), segment::HEADER_LEN).max(self.end),
            };
        }
    }

    fn index_of(&mut self, seq: SegmentSeq) -> Option<SegmentContents> {
        let path = index_path(&self.dir.log, seq);
        let bytes = match if_exists(std::fs::read(&path)) {
            Ok(bytes) => bytes?,
            Err(err) => {
                self.report.add_damage(&path, &format!("cannot be read: {err}"));
                return None;
            }
        };
        let contents = SegmentContents::decode(&bytes, seq, &self.dir.format);
        if contents.is_none() {
            self.report.add_damage(&path, "invalid index; it is rebuilt at the next startup");
        }
        contents
    }

    /// Scans all records of a segment. Unreadable blocks are reported and treated as zeros.
    fn read(&mut self, segment: &Segment) -> SegmentScan {
        let len = usize::try_from(self.dir.format.segment_bytes).unwrap_or(usize::MAX);
        let mut read = |buffer: &mut [u8], at| segment.read_at(buffer, at);
        let (mut bytes, unreadable) = read_blocks(len, &mut read);
        if let Ok(metadata) = segment.file.metadata() {
            bytes.truncate(usize::try_from(metadata.len()).unwrap_or(usize::MAX));
        }
        for (offset, why) in unreadable {
            let file = segment.path.clone();
            self.report.damaged.push(Damaged { file, offset, bytes: READ_BLOCK_BYTES as u64, why });
        }
        scan(&Bytes::from(bytes), segment.seq, &self.dir.format)
    }

    /// Checks that the index exists and, if the segment is intact, that it matches the segment.
    fn check_index(
        &mut self,
        seq: SegmentSeq,
        index: Option<&SegmentContents>,
        scanned: &SegmentScan,
    ) {
        let path = index_path(&self.dir.log, seq);
        let pruned = || {
            let mut contents = scanned.contents.clone();
            contents.prune(seq, &self.dir.format);
            contents
        };
        match index {
            Some(index) if scanned.corruptions.is_empty() && !index.matches(&pruned()) => {
                self.report.add_damage(&path, "the index does not match its segment");
            }
            None if !path.exists() => {
                self.report.add_note(&path, "missing index; it is rebuilt at the next startup");
            }
            _ => {}
        }
    }

    fn report_torn_tail(&mut self, path: &Path, scanned: &SegmentScan) {
        if scanned.torn > 0 {
            self.report.notes.push(Damaged {
                file: path.to_path_buf(),
                offset: scanned.contents.end,
                bytes: scanned.torn,
                why: "unfinished write that was never acknowledged; startup discards it".to_owned(),
            });
        }
    }

    fn report_corruptions(&mut self, path: &Path, scanned: &SegmentScan) {
        for corruption in &scanned.corruptions {
            self.report.add_corruption(path, *corruption);
        }
    }

    fn read_checkpoint(&mut self) -> Result<(), OpenError> {
        let mut on_corruption = |path: &Path, why: &str| self.report.add_damage(path, why);
        let read = if_exists(Checkpoint::read(&self.dir, &mut on_corruption));
        let read = read.map_err(OpenError::io("cannot read the checkpoints in", &self.dir.far))?;
        self.checkpoint = read.flatten().unwrap_or_default();
        Ok(())
    }

    /// Returns what the state files say about the timerlog and the checkpoints.
    fn inspect_state_files(&mut self, dir: &Path) -> Result<SavedProgress, OpenError> {
        for found in find_damaged(dir).map_err(OpenError::io("cannot list", dir))? {
            let why = format!("{}; {}", found.cause, found.consequence.describe());
            self.report.add_damage(&found.path, &why);
            self.report.refused |= found.consequence == Consequence::PreventsStart;
        }
        // A read error has just been reported.
        Ok(ProgressFiles::new(dir, self.dir.format, &self.dir.disk).load().unwrap_or_default())
    }

    /// Detects a timerlog, checkpoints and slot files that come from different points in time.
    fn check_consistency(
        &mut self,
        seqs: &[SegmentSeq],
        saved_progress: &SavedProgress,
    ) -> Result<(), OpenError> {
        if self.end < self.checkpoint.position {
            let why = "the timerlog ends before the checkpoint; messages in the gap are lost";
            self.report.add_damage(&self.dir.log, why);
        } else if self.end < saved_progress.log_end {
            let why = "the timerlog is shorter than at the last shutdown; later messages are lost";
            self.report.add_damage(&self.dir.log, why);
        }
        let oldest = seqs.first().map_or(Lsn(0), |first| self.dir.format.lsn(*first, 0));
        if saved_progress.is_outdated(&self.checkpoint, oldest, &self.dir.format) {
            self.report.refuse(&self.dir.far, OUTDATED_FAR);
        }
        let uncovered = far::find_uncovered_file(&self.dir, &self.checkpoint, oldest);
        let uncovered =
            if_exists(uncovered).map_err(OpenError::io("cannot read", &self.dir.far))?;
        if let Some(path) = uncovered.flatten() {
            let why = "has messages unknown to the checkpoints, which are from an older copy";
            self.report.refuse(&path, why);
        }
        Ok(())
    }

    fn check_hidden_cancels(
        &mut self,
        seqs: &[SegmentSeq],
        gaps: &[Range<SegmentSeq>],
        saved: &SavedProgress,
    ) -> Result<(), OpenError> {
        let hidden =
            HiddenCancels { dir: &self.dir, segments: seqs, checkpoint: &self.checkpoint, saved };
        let check = || {
            hidden.check_missing(gaps, self.last_used)?;
            for (seq, scanned, is_last) in &self.unindexed {
                hidden.check_scan(*seq, scanned, *is_last)?;
            }
            hidden.check_end(self.end)
        };
        match check() {
            Err(OpenError::HiddenCancels { path, cause }) => self.report.refuse(&path, &cause),
            other => other?,
        }
        Ok(())
    }

    fn inspect_slots(&mut self, progress: &mut dyn FnMut(usize)) -> Result<(), OpenError> {
        let Self { dir, depth, checkpoint, completions, report, .. } = self;
        let records = *depth == Depth::Records;
        let verifier = SlotVerifier { dir, completions, check_records: records };
        checkpoint.files.sort_unstable_by_key(|state| (state.slot.start_ms, state.number));
        for (done, state) in checkpoint.files.iter().enumerate() {
            progress(done);
            let mut pending = 0;
            let held = verifier.verify(state, &mut |finding| match finding {
                SlotFinding::Pending(lane, entry) => {
                    pending += 1;
                    report.add(lane, state.slot.level, Pending::one(entry.due_ms, entry.len));
                }
                SlotFinding::Corrupt(file, corruption) => report.add_corruption(file, corruption),
                SlotFinding::Note(file, why) => report.add_note(file, why),
            });
            report.slots.push(SlotReport {
                file: dir.slot_path(state.number),
                level: state.slot.level,
                start_ms: state.slot.start_ms,
                bytes: state.len,
                held,
                pending,
            });
        }
        verifier.verify_other_files(checkpoint, &mut |file, why| report.add_damage(file, why));
        // A missing directory has no markers, and other errors fail the next listing too.
        for (file, loss) in far::dropped_losses(&dir.far).unwrap_or_default() {
            report.add_damage(&file, &loss.to_string());
        }
        let unreferenced = if_exists(far::unreferenced_files(&dir.far, checkpoint));
        let unreferenced = unreferenced.map_err(OpenError::io("cannot list", &dir.far))?;
        let has_checkpoint = checkpoint.generation > 0;
        for file in unreferenced.unwrap_or_default() {
            match has_checkpoint {
                true => report.add_note(&file, "not in the checkpoint; startup removes it"),
                false => report.refuse(&file, "no checkpoint; the proxy cannot start"),
            }
        }
        Ok(())
    }

    fn report_gaps(&mut self, seqs: &[SegmentSeq], gaps: &[Range<SegmentSeq>]) {
        for file in missing_segments::paths(&self.dir.log, gaps) {
            let why =
                "missing: its messages are lost unless you restore it before the next startup";
            self.report.add_damage(&file, why);
        }
        if self.checkpoint.generation == 0 && !segment::has_first_segment(seqs, &self.dir.format) {
            let why =
                "no checkpoint, and old segments were already removed; the proxy cannot start";
            self.report.refuse(&self.dir.far, why);
        }
    }
}

/// Reads `len` bytes through `read(buffer, offset)`. Also returns the offset and error of each
/// failed block. A short file is padded with zeros; its length is checked separately.
fn read_blocks(
    len: usize,
    read: &mut dyn FnMut(&mut [u8], u64) -> io::Result<()>,
) -> (Vec<u8>, Vec<(u64, String)>) {
    let mut bytes = vec![0; len];
    let mut unreadable = Vec::new();
    for (block, buffer) in bytes.chunks_mut(READ_BLOCK_BYTES).enumerate() {
        let at = (block * READ_BLOCK_BYTES) as u64;
        match read(buffer, at) {
            Ok(()) => {}
            Err(err) if err.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(err) => {
                buffer.fill(0);
                unreadable.push((at, format!("cannot be read: {err}")));
            }
        }
    }
    (bytes, unreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bad_sector_is_reported_and_only_its_block_is_skipped() {
        let mut read = |buffer: &mut [u8], at: u64| {
            buffer.fill(7);
            match at {
                65_536 => Err(io::Error::other("bad sector")),
                131_072 => Err(io::ErrorKind::UnexpectedEof.into()),
                _ => Ok(()),
            }
        };
        let (bytes, unreadable) = read_blocks(3 * READ_BLOCK_BYTES, &mut read);
        assert_eq!(unreadable, [(65_536, "cannot be read: bad sector".to_owned())]);
        assert!(bytes[..READ_BLOCK_BYTES].iter().all(|byte| *byte == 7));
        assert!(bytes[READ_BLOCK_BYTES..2 * READ_BLOCK_BYTES].iter().all(|byte| *byte == 0));
    }
}
