//! Checks whether damage to the timerlog may have destroyed the only record of a cancel or
//! reschedule. That could affect any earlier message, so the store then opens only with an
//! operator's consent.
//!
//! Recovery runs the check before it changes a damaged file, so a second start finds the same
//! damage.

use std::cmp::Reverse;
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::progress_files::SavedProgress;
use crate::disk::access;
use crate::store::directory::data_dir::DataDir;
use crate::store::error::OpenError;
use crate::store::far::Checkpoint;
use crate::store::log::scan::SegmentScan;
use crate::store::log::segment::{HEADER_LEN, SegmentSeq, log_path};
use crate::store::log::segment_index::SegmentContents;
use crate::store::message::Lsn;

/// The name prefix of a consent file. A log position in hexadecimal follows it. The file accepts
/// all damage before that position.
const CONSENT_PREFIX: &str = "accept-damage-";

pub(in crate::store) struct HiddenCancels<'a> {
    pub(in crate::store) dir: &'a DataDir,
    /// The segments that exist, sorted.
    pub(in crate::store) segments: &'a [SegmentSeq],
    pub(in crate::store) checkpoint: &'a Checkpoint,
    pub(in crate::store) saved: &'a SavedProgress,
}

impl HiddenCancels<'_> {
    /// Checks the segments that are missing. `last_used` is the last one that has a record.
    pub(in crate::store) fn check_missing(
        &self,
        gaps: &[Range<SegmentSeq>],
        last_used: Option<SegmentSeq>,
    ) -> Result<(), OpenError> {
        let mut gaps: Vec<_> = gaps.iter().filter(|gap| !self.is_known_harmless(gap)).collect();
        // Check the newest gap first, because consent for it also covers the older ones.
        gaps.sort_unstable_by_key(|gap| Reverse(gap.end));
        for gap in gaps {
            let path = log_path(&self.dir.log, gap.start);
            let start = self.dir.format.lsn(gap.start, 0);
            let end = self.dir.format.lsn(gap.end, 0);
            if last_used < Some(gap.start) && self.checkpoint.position < end {
                self.check_lost_end(&path, start)?;
            } else {
                self.check(&path, start..end)?;
            }
        }
        Ok(())
    }

    /// Whether the gap is a single segment, and its index shows no cancels or reschedules.
    fn is_known_harmless(&self, gap: &Range<SegmentSeq>) -> bool {
        let is_harmless = |index: SegmentContents| {
            let is_recorded =
                self.dir.format.lsn(gap.start, 0) >= self.checkpoint.cancels.recorded_from;
            !index.rescheduled
                && !index.has_cancels
                && (is_recorded || index.completions.is_empty())
        };
        gap.start.next() == gap.end
            && SegmentContents::read(self.dir, gap.start).is_some_and(is_harmless)
    }

    /// Checks a segment that has no index. `is_last`: no later one has a record.
    pub(in crate::store) fn check_scan(
        &self,
        seq: SegmentSeq,
        scanned: &SegmentScan,
        is_last: bool,
    ) -> Result<(), OpenError> {
        let path = log_path(&self.dir.log, seq);
        let lsn = |offset| self.dir.format.lsn(seq, offset);
        let end = lsn(scanned.contents.end);
        if scanned.is_truncated && is_last {
            self.check_lost_end(&path, end)?;
        } else if !is_last && (scanned.is_truncated || scanned.torn > 0) {
            self.check(&path, end..self.dir.format.lsn(seq.next(), 0))?;
        }
        // A power failure can leave holes in a write that was not synced, and so not confirmed.
        let synced = scanned.synced_end.max(self.known_end());
        for offsets in scanned.unidentified.iter().rev() {
            let is_flipped = scanned.flipped.contains(&offsets.start);
            if !is_last || is_flipped || lsn(offsets.start) < synced {
                self.check(&path, lsn(offsets.start)..lsn(offsets.end))?;
            }
        }
        Ok(())
    }

    /// Checks a log whose last record ends at `end`.
    pub(in crate::store) fn check_end(&self, end: Lsn) -> Result<(), OpenError> {
        if end < self.known_end() { self.check_lost_end(&self.dir.log, end) } else { Ok(()) }
    }

    /// How far the log has certainly been written and synced.
    pub(in crate::store) fn known_end(&self) -> Lsn {
        self.checkpoint.position.max(self.saved.log_end)
    }

    /// Checks a log that is truncated at `end`. Its true end is known only after a graceful
    /// shutdown.
    fn check_lost_end(&self, path: &Path, end: Lsn) -> Result<(), OpenError> {
        let known_end = self.known_end().max(end);
        let next_segment = self.dir.format.lsn(self.dir.format.locate(known_end).0.next(), 0);
        let was_graceful = self.saved.log_end == known_end;
        self.check(path, end..if was_graceful { known_end } else { next_segment })
    }

    fn check(&self, path: &Path, range: Range<Lsn>) -> Result<(), OpenError> {
        let first_record = self.segments.first().map(|seq| self.dir.format.lsn(*seq, HEADER_LEN));
        let has_earlier_messages = first_record.is_some_and(|lsn| lsn < range.start)
            || !self.checkpoint.files.is_empty()
            || !self.checkpoint.set_aside.is_empty();
        if range.is_empty() || !has_earlier_messages {
            return Ok(());
        }
        if self.is_recorded_elsewhere(&range)? || self.has_consent(range.end)? {
            return Ok(());
        }
        let consent = consent_path(&self.dir.log, range.end);
        let cause = format!(
            "its damaged part may have cancelled or rescheduled messages, and no other file says \
             which. Restore the directory from a current copy or, with a journal, start on an \
             empty one. To start anyway, create the file {}: those messages then arrive at their \
             former times",
            consent.display()
        );
        Err(OpenError::HiddenCancels { path: path.to_path_buf(), cause })
    }

    /// Whether the cancel files and `shutdown.json` have every cancel record in the range.
    fn is_recorded_elsewhere(&self, range: &Range<Lsn>) -> Result<bool, OpenError> {
        let Checkpoint { position, cancels, .. } = self.checkpoint;
        let has_rest = self.saved.cancels_from <= *position;
        let recorded_until = if has_rest { self.known_end() } else { *position };
        if range.start < cancels.recorded_from || range.end > recorded_until {
            return Ok(false);
        }
        Ok(range.start >= *position || self.has_intact_cancel_files()?)
    }

    fn has_intact_cancel_files(&self) -> Result<bool, OpenError> {
        for file in &self.checkpoint.cancels.files {
            let read = file.is_intact(self.dir);
            if !read.map_err(OpenError::io("cannot read", &self.dir.far))? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_consent(&self, end: Lsn) -> Result<bool, OpenError> {
        let parse = |name: &str| u64::from_str_radix(name.strip_prefix(CONSENT_PREFIX)?, 16).ok();
        let positions = access::list(&self.dir.log, parse);
        let positions = positions.map_err(OpenError::io("cannot list", &self.dir.log))?;
        Ok(positions.into_iter().any(|position| position >= end.0))
    }
}

fn consent_path(log_dir: &Path, end: Lsn) -> PathBuf {
    log_dir.join(format!("{CONSENT_PREFIX}{:x}", end.0))
}
