//! Read-only inspection of a data directory, for the `inspect` and `verify` commands. Reports the
//! messages and the problems that recovery would find.
//!
//! Files are read in blocks, not memory-mapped: with a mapping, a bad sector would raise SIGBUS
//! instead of an error with an offset.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::clock::EpochMs;
use crate::store::error::OpenError;
use crate::store::far::{self, Auditor, Checkpoint, Finding, slot_path};
use crate::store::level::Level;
use crate::store::log::completions::{Ends, Told};
use crate::store::log::lock_and_format::{self, Format};
use crate::store::log::record::Codec;
use crate::store::log::scan::{Scan, scan};
use crate::store::log::segment::{self, Segment, SegmentSeq, index_path, log_path};
use crate::store::log::segment_index::Contents;
use crate::store::message::{LaneKey, Lsn, Pending};

/// Size of each read. A read error skips the whole block.
const BLOCK: usize = 64 << 10;

/// How thoroughly a directory is inspected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Read only the index of each sealed segment, as recovery does.
    Index,
    /// Read every record and verify its checksum.
    Records,
}

/// The contents and problems of a data directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// Timerlog segments, oldest first, excluding unused preallocated ones.
    pub segments: Vec<SegmentReport>,
    /// Slot files, ordered by the start of their time range.
    pub slots: Vec<SlotReport>,
    /// Pending messages by lane.
    pub pending: BTreeMap<LaneKey, Pending>,
    /// Pending messages by their current level.
    pub levels: BTreeMap<Level, Pending>,
    /// Corrupt or missing data.
    pub damaged: Vec<Damaged>,
    /// Harmless anomalies, such as a torn write at the end of the log or a missing index.
    pub notes: Vec<Damaged>,
    /// Whether the proxy would fail to start with this directory.
    pub refused: bool,
}

/// Summary of one timerlog segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    /// Path of the segment.
    pub file: PathBuf,
    /// Total size of its records.
    pub bytes: u64,
    /// Number of messages written to this segment.
    pub held: u64,
    /// Number of those messages that are still pending.
    pub pending: u64,
    /// Number of completions recorded here, for messages in this or older segments.
    pub ended: u64,
}

/// Summary of one slot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotReport {
    /// Path of the slot file.
    pub file: PathBuf,
    /// Its level, which determines the length of its time range.
    pub level: Level,
    /// Start of its range of due times.
    pub start_ms: EpochMs,
    /// Valid length of the file, according to the checkpoint.
    pub bytes: u64,
    /// Number of messages in the valid part.
    pub held: u64,
    /// Number of those messages that are still pending.
    pub pending: u64,
}

/// A problem found in a byte range of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damaged {
    /// Path of the file.
    pub file: PathBuf,
    /// Start of the range.
    pub offset: u64,
    /// Length of the range, or 0 if the problem concerns the whole file.
    pub bytes: u64,
    /// Description of the problem.
    pub why: String,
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
) -> Result<Survey, OpenError> {
    let _lock = lock_and_format::lock_to_read(dir)?;
    let format = lock_and_format::read(dir)?;
    let log_dir = lock_and_format::dir_of(dir);
    let seqs = segment::list(&log_dir).map_err(OpenError::io("cannot list", &log_dir))?;
    let oldest = seqs.first().copied().unwrap_or(format.first);
    let mut surveyor = Surveyor {
        codec: Codec::new(format.store_id),
        ends: Ends::new(format, oldest),
        log_dir,
        far_dir: far::dir_of(dir),
        format,
        depth,
        open_met: false,
        end: Lsn(0),
        checkpoint: Checkpoint::default(),
        ended: HashSet::new(),
        found: Survey::default(),
    };
    surveyor.read_checkpoint()?;
    let files = seqs.len() + surveyor.checkpoint.files.len();
    for (done, seq) in seqs.iter().rev().enumerate() {
        progress(done, files);
        surveyor.look_at(*seq);
    }
    surveyor.look_for_gaps(&seqs)?;
    surveyor.compare_ages(&seqs)?;
    surveyor.found.segments.reverse();
    surveyor.look_at_slots(&mut |done| progress(seqs.len() + done, files))?;
    Ok(surveyor.found)
}

/// Visits the segments from newest to oldest.
struct Surveyor {
    log_dir: PathBuf,
    far_dir: PathBuf,
    format: Format,
    codec: Codec,
    depth: Depth,
    ends: Ends,
    checkpoint: Checkpoint,
    /// LSNs of completed messages, to be excluded when counting the slot files.
    ended: HashSet<Lsn>,
    /// Whether the newest nonempty segment has been visited. All older ones are sealed.
    open_met: bool,
    end: Lsn,
    found: Survey,
}

impl Surveyor {
    fn look_at(&mut self, seq: SegmentSeq) {
        let path = log_path(&self.log_dir, seq);
        let index = self.index_of(seq);
        let segment = match Segment::open_to_read(&self.log_dir, seq) {
            Ok(segment) => segment,
            Err(err) => return self.damaged(path, 0, 0, &format!("cannot be opened: {err}")),
        };
        let checked = segment.check(&self.format).unwrap_or(Err("header cannot be read"));
        let contents = match index {
            Some(contents) if self.depth == Depth::Index => {
                self.log_ends(seq, None);
                if let Err(why) = checked {
                    self.take_damage(&path, &Scan::of_foreign(why));
                }
                contents
            }
            index => {
                let mut found = self.read(&segment);
                found.foreign = checked.err();
                if index.is_none() && found.is_blank() && !self.open_met {
                    self.end = self.format.lsn(seq, segment::HEADER_LEN);
                    return;
                }
                let is_open = index.is_none() && found.foreign.is_none() && !self.open_met;
                self.log_ends(seq, is_open.then_some(found.contents.end));
                if is_open {
                    self.note_torn(&path, &found);
                } else {
                    found.nothing_is_torn();
                    self.note_index(seq, index.as_ref(), &found);
                }
                self.take_damage(&path, &found);
                index.unwrap_or(found.contents)
            }
        };
        self.count(seq, path, &contents);
    }

    fn count(&mut self, seq: SegmentSeq, file: PathBuf, contents: &Contents) {
        let Told { mut pending, ended } = self.ends.tell(seq, contents);
        let lsn_of = |offset: u32| self.format.lsn(seq, u64::from(offset));
        pending.retain(|hold| !self.checkpoint.has(lsn_of(hold.offset), hold.level));
        let gone = contents.ended.iter().map(|(lsn, _)| *lsn).filter(|lsn| self.ends.is_gone(*lsn));
        self.ended.extend(gone);
        self.ended.extend(ended.iter().map(|(hold, _)| lsn_of(hold.offset)));
        for hold in &pending {
            let Some(lane) = contents.lanes.get(hold.lane as usize) else { continue };
            self.found.add(lane, hold.level, Pending::one(hold.due_ms, hold.len));
        }
        self.found.segments.push(SegmentReport {
            file,
            bytes: contents.end.saturating_sub(segment::HEADER_LEN),
            held: contents.held(),
            pending: pending.len() as u64,
            ended: contents.settled + contents.ended.len() as u64,
        });
    }

    /// Sets the end of the log on the first call: `open_end` in the newest nonempty segment, or the
    /// start of the next segment if that one is sealed.
    fn log_ends(&mut self, seq: SegmentSeq, open: Option<u64>) {
        if !std::mem::replace(&mut self.open_met, true) {
            self.end = match open {
                Some(end) => self.format.lsn(seq, end),
                None => self.format.lsn(seq.next(), segment::HEADER_LEN),
            };
        }
    }

    fn index_of(&mut self, seq: SegmentSeq) -> Option<Contents> {
        let path = index_path(&self.log_dir, seq);
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(err) if err.kind() == io::ErrorKind::NotFound => return None,
            Err(err) => {
                self.damaged(path, 0, 0, &format!("cannot be read: {err}"));
                return None;
            }
        };
        let contents = Contents::decode(&bytes, seq, &self.format);
        if contents.is_none() {
            self.damaged(path, 0, 0, "invalid index; it is rebuilt at the next startup");
        }
        contents
    }

    /// Scans all records of a segment. Unreadable blocks are reported and treated as zeros.
    fn read(&mut self, segment: &Segment) -> Scan {
        let len = usize::try_from(self.format.segment_bytes).unwrap_or(usize::MAX);
        let mut read = |buffer: &mut [u8], at| segment.read_at(buffer, at);
        let (bytes, unread) = read_blocks(len, &mut read);
        for (offset, why) in unread {
            self.damaged(segment.path.clone(), offset, BLOCK as u64, &why);
        }
        scan(&Bytes::from(bytes), segment.seq, &self.format, &self.codec)
    }

    /// Checks that the index exists and, if the segment is intact, that it matches the segment.
    fn note_index(&mut self, seq: SegmentSeq, index: Option<&Contents>, found: &Scan) {
        let path = index_path(&self.log_dir, seq);
        let settled = || {
            let mut contents = found.contents.clone();
            contents.settle(seq, &self.format);
            contents
        };
        match index {
            Some(index) if found.damaged.is_empty() && !index.is_of(&settled()) => {
                self.damaged(path, 0, 0, "the index does not match its segment");
            }
            None if !path.exists() => {
                let why = "missing index; it is rebuilt at the next startup".to_owned();
                self.found.notes.push(Damaged { file: path, offset: 0, bytes: 0, why });
            }
            _ => {}
        }
    }

    fn note_torn(&mut self, path: &Path, found: &Scan) {
        if found.torn > 0 {
            self.found.notes.push(Damaged {
                file: path.to_path_buf(),
                offset: found.contents.end,
                bytes: found.torn,
                why: "unfinished write that was never acknowledged; startup discards it".to_owned(),
            });
        }
    }

    fn take_damage(&mut self, path: &Path, found: &Scan) {
        for damage in &found.damaged {
            self.damaged(path.to_path_buf(), damage.offset, damage.len, damage.why);
        }
    }

    fn damaged(&mut self, file: PathBuf, offset: u64, bytes: u64, why: &str) {
        self.found.damaged.push(Damaged { file, offset, bytes, why: why.to_owned() });
    }

    fn read_checkpoint(&mut self) -> Result<(), OpenError> {
        let mut bad = Vec::new();
        let mut note = |path: &Path, why: &str| bad.push((path.to_path_buf(), why.to_owned()));
        let checkpoint = match Checkpoint::read(&self.far_dir, &self.format, &mut note) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map_err(OpenError::io("cannot read the checkpoints in", &self.far_dir)),
        };
        self.checkpoint = checkpoint?.unwrap_or_default();
        for (path, why) in bad {
            self.damaged(path, 0, 0, &why);
        }
        Ok(())
    }

    /// Detects a timerlog, checkpoints and slot files that come from different points in time.
    fn compare_ages(&mut self, seqs: &[SegmentSeq]) -> Result<(), OpenError> {
        if self.end < self.checkpoint.position {
            let why = "the timerlog ends before the checkpoint; messages in the gap are lost";
            self.damaged(self.log_dir.clone(), 0, 0, why);
        }
        let oldest = seqs.first().map_or(Lsn(0), |first| self.format.lsn(*first, 0));
        let unknown = far::unknown(&self.far_dir, &self.checkpoint, &self.format, oldest);
        match unknown {
            Ok(Some(path)) => {
                let why = "has messages unknown to the checkpoints, which are from an older copy";
                self.damaged(path, 0, 0, why);
                self.found.refused = true;
            }
            Ok(None) => {}
            Err(err) if err.kind() == io::ErrorKind::NotFound => {}
            Err(err) => return Err(OpenError::io("cannot read", &self.far_dir)(err)),
        }
        Ok(())
    }

    fn look_at_slots(&mut self, progress: &mut dyn FnMut(usize)) -> Result<(), OpenError> {
        let Self { far_dir, format, depth, checkpoint, ended, found, .. } = self;
        let records = *depth == Depth::Records;
        let auditor = Auditor { dir: far_dir, format, ended, records };
        checkpoint.files.sort_unstable_by_key(|state| (state.slot.start_ms, state.number));
        for (done, state) in checkpoint.files.iter().enumerate() {
            progress(done);
            let mut pending = 0;
            let held = auditor.look_at(state, &mut |finding| match finding {
                Finding::Pending(lane, entry) => {
                    pending += 1;
                    found.add(lane, state.slot.level, Pending::one(entry.due_ms, entry.len));
                }
                Finding::Damaged(file, bad) => found.damaged.push(Damaged {
                    file: file.to_path_buf(),
                    offset: bad.offset,
                    bytes: bad.len,
                    why: bad.why.to_owned(),
                }),
                Finding::Note(file, why) => found.notes.push(whole(file, why)),
            });
            found.slots.push(SlotReport {
                file: slot_path(far_dir, state.number),
                level: state.slot.level,
                start_ms: state.slot.start_ms,
                bytes: state.len,
                held,
                pending,
            });
        }
        let unnamed = match far::unnamed(far_dir, checkpoint) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(OpenError::io("cannot list", far_dir))?,
        };
        let begun = checkpoint.generation > 0;
        for file in unnamed {
            match begun {
                true => found.notes.push(whole(&file, "not in the checkpoint; startup removes it")),
                false => {
                    found.refused = true;
                    found.damaged.push(whole(&file, "no checkpoint; the proxy cannot start"))
                }
            }
        }
        Ok(())
    }

    /// Reports missing segments: gaps in the numbering, and indexes without a segment.
    fn look_for_gaps(&mut self, seqs: &[SegmentSeq]) -> Result<(), OpenError> {
        let beside = segment::beside(&self.log_dir, seqs)
            .map_err(OpenError::io("cannot list", &self.log_dir))?;
        let mut missing: Vec<_> =
            beside.orphans.iter().map(|index| index.with_extension("log")).collect();
        for pair in seqs.windows(2) {
            if let [seq, following] = pair
                && seq.next() != *following
            {
                missing.push(log_path(&self.log_dir, seq.next()));
            }
        }
        let first = seqs.first().copied().unwrap_or(self.format.first);
        let last = segment::missing_before(self.open_met, first, &self.format);
        missing.extend(last.map(|seq| log_path(&self.log_dir, seq)));
        missing.sort_unstable();
        missing.dedup();
        for file in missing {
            self.damaged(
                file,
                0,
                0,
                "missing: its messages are lost unless you restore it before the next startup",
            );
        }
        if self.checkpoint.generation == 0 && !segment::are_all(seqs, &self.format) {
            let why =
                "no checkpoint, and old segments were already removed; the proxy cannot start";
            self.damaged(self.far_dir.clone(), 0, 0, why);
            self.found.refused = true;
        }
        Ok(())
    }
}

impl Survey {
    fn add(&mut self, lane: &LaneKey, level: Level, one: Pending) {
        self.levels.entry(level).and_modify(|all| *all = all.and(one)).or_insert(one);
        one.add_to(&mut self.pending, lane);
    }
}

fn whole(file: &Path, why: &str) -> Damaged {
    Damaged { file: file.to_path_buf(), offset: 0, bytes: 0, why: why.to_owned() }
}

/// Reads `len` bytes through `read(buffer, offset)`. Also returns the offset and error of each
/// failed block. A short file is padded with zeros; its length is checked separately.
fn read_blocks(
    len: usize,
    read: &mut dyn FnMut(&mut [u8], u64) -> io::Result<()>,
) -> (Vec<u8>, Vec<(u64, String)>) {
    let mut bytes = vec![0; len];
    let mut unread = Vec::new();
    for (block, buffer) in bytes.chunks_mut(BLOCK).enumerate() {
        let at = (block * BLOCK) as u64;
        match read(buffer, at) {
            Ok(()) => {}
            Err(err) if err.kind() == io::ErrorKind::UnexpectedEof => {}
            Err(err) => {
                buffer.fill(0);
                unread.push((at, format!("cannot be read: {err}")));
            }
        }
    }
    (bytes, unread)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_sector_costs_its_block_and_is_named() {
        let mut read = |buffer: &mut [u8], at: u64| {
            buffer.fill(7);
            match at {
                65_536 => Err(io::Error::other("bad sector")),
                131_072 => Err(io::ErrorKind::UnexpectedEof.into()),
                _ => Ok(()),
            }
        };
        let (bytes, unread) = read_blocks(3 * BLOCK, &mut read);
        assert_eq!(unread, [(65_536, "cannot be read: bad sector".to_owned())]);
        assert!(bytes[..BLOCK].iter().all(|byte| *byte == 7));
        assert!(bytes[BLOCK..2 * BLOCK].iter().all(|byte| *byte == 0));
    }
}
