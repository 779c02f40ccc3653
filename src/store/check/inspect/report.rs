//! The result of an inspection.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::clock::EpochMs;
use crate::store::corruption::Corruption;
use crate::store::level::Level;
use crate::store::message::{LaneKey, Pending};

/// The contents and problems of a data directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct InspectReport {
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

impl Damaged {
    fn whole_file(file: &Path, why: &str) -> Self {
        Self { file: file.to_path_buf(), offset: 0, bytes: 0, why: why.to_owned() }
    }
}

impl InspectReport {
    pub(super) fn add_corruption(&mut self, file: &Path, corruption: Corruption) {
        let Corruption { offset, len, reason } = corruption;
        self.damaged.push(Damaged { offset, bytes: len, ..Damaged::whole_file(file, reason) });
    }

    pub(super) fn add_damage(&mut self, file: &Path, why: &str) {
        self.damaged.push(Damaged::whole_file(file, why));
    }

    /// Adds damage that keeps the proxy from starting.
    pub(super) fn refuse(&mut self, file: &Path, why: &str) {
        self.add_damage(file, why);
        self.refused = true;
    }

    pub(super) fn add_note(&mut self, file: &Path, why: &str) {
        self.notes.push(Damaged::whole_file(file, why));
    }

    pub(super) fn add(&mut self, lane: &LaneKey, level: Level, one: Pending) {
        self.levels.entry(level).and_modify(|all| *all = all.and(one)).or_insert(one);
        one.add_to(&mut self.pending, lane);
    }
}
