//! Reads a data directory from end to end and changes nothing: for operators, before or after
//! something went wrong. Says what a start would find, and what it would find wrong.
//!
//! Files are read in blocks, not mapped: a bad sector is what this looks for, and under a mapping it
//! would be a signal in place of an offset.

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

/// Bytes read at once; so many are given up where the disk cannot read one of them.
const BLOCK: usize = 64 << 10;

/// How much is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    /// Of a full segment its index, as at a start.
    Index,
    /// Every record, with its checksum.
    Records,
}

/// What a directory holds.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// Oldest first, without those that were made ahead and are empty.
    pub segments: Vec<SegmentReport>,
    /// By the time that is due in them.
    pub slots: Vec<SlotReport>,
    /// Messages not confirmed by a broker.
    pub pending: BTreeMap<LaneKey, Pending>,
    /// The same, by the level they were accepted for or have been moved to.
    pub levels: BTreeMap<Level, Pending>,
    /// What is not as it was written.
    pub damaged: Vec<Damaged>,
    /// What is odd and does no harm: an unfinished write at the end, a missing index.
    pub notes: Vec<Damaged>,
    /// Whether a start would refuse the directory as it is.
    pub refused: bool,
}

/// One file of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    /// The file.
    pub file: PathBuf,
    /// Bytes of records.
    pub bytes: u64,
    /// Messages written there.
    pub held: u64,
    /// Those still pending.
    pub pending: u64,
    /// Messages, there or in older files, whose end is recorded there.
    pub ended: u64,
}

/// One slot file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotReport {
    /// The file.
    pub file: PathBuf,
    /// Its level, which is how much time it covers.
    pub level: Level,
    /// First due time that belongs into it.
    pub start_ms: EpochMs,
    /// Bytes that count.
    pub bytes: u64,
    /// Messages in them.
    pub held: u64,
    /// Those still pending.
    pub pending: u64,
}

/// A stretch of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damaged {
    /// The file.
    pub file: PathBuf,
    /// Where it starts.
    pub offset: u64,
    /// Its length; 0 where the whole file is meant.
    pub bytes: u64,
    /// What does not fit.
    pub why: String,
}

/// Surveys `dir`. Calls `progress` with the files done and all of them, before each.
///
/// # Errors
///
/// The directory is no data directory, is in use, was written by a newer release, or cannot be
/// listed. What is wrong with a single file is in the [`Survey`].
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

/// Goes from the youngest segment to the oldest.
struct Surveyor {
    log_dir: PathBuf,
    far_dir: PathBuf,
    format: Format,
    codec: Codec,
    depth: Depth,
    ends: Ends,
    checkpoint: Checkpoint,
    /// Ends of messages that the slot files have.
    ended: HashSet<Lsn>,
    /// Whether the segment that would go on growing is behind us: the others are full.
    open_met: bool,
    /// Where the log's records end.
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

    /// The youngest segment with anything in it goes on growing at `open`, or is full: then the next one
    /// does.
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
            self.damaged(path, 0, 0, "no index of this segment: a start would build it again");
        }
        contents
    }

    /// Every record of a segment; what the disk cannot read counts as zeros, and is reported.
    fn read(&mut self, segment: &Segment) -> Scan {
        let len = usize::try_from(self.format.segment_bytes).unwrap_or(usize::MAX);
        let mut read = |buffer: &mut [u8], at| segment.read_at(buffer, at);
        let (bytes, unread) = read_blocks(len, &mut read);
        for (offset, why) in unread {
            self.damaged(segment.path.clone(), offset, BLOCK as u64, &why);
        }
        scan(&Bytes::from(bytes), segment.seq, &self.format, &self.codec)
    }

    /// What an index says has to be what its segment holds, where all of that can be read.
    fn note_index(&mut self, seq: SegmentSeq, index: Option<&Contents>, found: &Scan) {
        let path = index_path(&self.log_dir, seq);
        let settled = || {
            let mut contents = found.contents.clone();
            contents.settle(seq, &self.format);
            contents
        };
        match index {
            Some(index) if found.damaged.is_empty() && !index.is_of(&settled()) => {
                self.damaged(path, 0, 0, "says other than its segment");
            }
            None if !path.exists() => {
                let why = "not there: a start would read the whole segment and write it".to_owned();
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
                why: "a write that never finished and was never acknowledged: a start cuts it off"
                    .to_owned(),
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

    /// Whether log and slot files are of one time, as a start wants them.
    fn compare_ages(&mut self, seqs: &[SegmentSeq]) -> Result<(), OpenError> {
        if self.end < self.checkpoint.position {
            let why = "ends before the checkpoint of the slot files: what was accepted in between is lost";
            self.damaged(self.log_dir.clone(), 0, 0, why);
        }
        let oldest = seqs.first().map_or(Lsn(0), |first| self.format.lsn(*first, 0));
        let unknown = far::unknown(&self.far_dir, &self.checkpoint, &self.format, oldest);
        match unknown {
            Ok(Some(path)) => {
                let why = "has messages that the checkpoints do not know of: those are from an older copy";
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
                true => {
                    found.notes.push(whole(&file, "no checkpoint names it: a start removes it"))
                }
                false => {
                    found.refused = true;
                    found.damaged.push(whole(&file, "there is no checkpoint: no start can use it"))
                }
            }
        }
        Ok(())
    }

    /// Segments that are not there: between others, or beside an index that is.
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
                "missing: the messages in it are lost unless it is put back before the next start",
            );
        }
        if self.checkpoint.generation == 0 && !segment::are_all(seqs, &self.format) {
            let why =
                "there is no checkpoint, and the log has let go of segments: no start can use it";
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

/// `len` bytes from `read`, which takes a buffer and an offset; and where it failed, with its words.
/// A file that is too short ends in zeros, which is not reported here: its length is checked apart.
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
