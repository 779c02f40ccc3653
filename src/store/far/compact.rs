//! Timerlog compaction. Copies stragglers (overdue or parked messages) from the oldest segments to
//! slot files, so that the segments can be removed. Each message is copied at most once.

use std::collections::BTreeMap;
use std::io;

use super::Far;
use super::checkpoint_delta::Changes;

use crate::store::level::{Fresh, Level};
use crate::store::log::completions::Ends;
use crate::store::log::scan::contents_of;
use crate::store::log::segment::SegmentSeq;
use crate::store::log::segment_index::Contents;
use crate::store::log::timerlog::{Jammed, Old};
use crate::store::message::{Due, Home, Lsn};

/// The result of a compaction, reported to the timerlog once both checkpoints include it.
#[derive(Debug)]
pub(super) struct Emptied {
    pub(super) upto: Lsn,
    /// The number of unreadable messages per segment. They keep their segments alive.
    pub(super) unread: BTreeMap<SegmentSeq, u64>,
}

impl Far {
    /// Copies stragglers to slot files and seals these. The in-memory entries are unchanged.
    pub(super) fn evacuate(&mut self, jammed: Jammed) -> io::Result<()> {
        let Some(old) = self.parts.queue.watch_old(jammed) else {
            return Ok(());
        };
        // Far messages still uncopied after a full disk or a clock step are not stragglers.
        let fresh = self.fresh.first().map(Fresh::lsn).into_iter();
        let fresh = fresh.chain(self.parts.inbox.first_fresh());
        if self.full || fresh.min().is_some_and(|lsn| lsn < old.upto) {
            return Ok(());
        }
        let stragglers = self.stragglers(old)?;
        let filled = self.refile(self.catalog.position(), |far, changes| {
            changes.moved = old.upto;
            let unread = far.copy_all(changes, &stragglers)?;
            let files = changes.touched();
            Ok((files.clone(), (files, unread)))
        });
        for straggler in &stragglers {
            self.parts.lanes.give_back(straggler.due.lane, 1);
        }
        let (files, unread) = filled?;
        let mut places = Vec::with_capacity(stragglers.len());
        for number in files {
            let Some(file) = self.catalog.closed_file(number) else { continue };
            places.extend(file.places(number)?);
            file.take_out(0..file.sorted.entries);
        }
        let count = places.len();
        self.parts.moved.add(places);
        self.parts.metrics.store_moved.inc_by(count as u64);
        tracing::info!(
            messages = count,
            "compacted the oldest segments: copied overdue messages to slot files"
        );
        self.emptied = Some(Emptied { upto: old.upto, unread });
        Ok(())
    }

    /// Copies messages to slot files. Returns the number of unreadable ones per segment.
    fn copy_all(
        &self,
        changes: &mut Changes,
        all: &[Fresh],
    ) -> io::Result<BTreeMap<SegmentSeq, u64>> {
        let mut unread = BTreeMap::new();
        for lsn in self.copy(changes, all)?.unread {
            *unread.entry(self.parts.format.place(lsn).0).or_default() += 1;
        }
        Ok(unread)
    }

    /// Returns the pending messages in the segments to compact, in LSN order. Completions recorded
    /// after `range.end` arrive through the inbox.
    fn stragglers(&self, old: Old) -> io::Result<Vec<Fresh>> {
        let format = &self.parts.format;
        let (last, rest) = format.place(old.end);
        let mut numbers = self.parts.segments.numbers();
        numbers.retain(|seq| *seq <= last);
        let oldest = numbers.first().copied().unwrap_or(last);
        let mut ends = Ends::new(*format, oldest).before(old.upto);
        let mut found = Vec::new();
        for seq in numbers.into_iter().rev() {
            let contents = self.contents(seq, (seq == last).then_some(rest))?;
            if format.lsn(seq, 0) >= old.upto {
                ends.learn(&contents);
                continue;
            }
            found.extend(ends.tell(seq, &contents).pending.into_iter().filter_map(|hold| {
                let lsn = format.lsn(seq, u64::from(hold.offset));
                let lane = contents.lanes.get(hold.lane as usize)?;
                if self.catalog.has(lsn, hold.level) {
                    return None;
                }
                let lane = self.parts.lanes.take(lane, 1);
                let due =
                    Due { due_ms: hold.due_ms, lsn, len: hold.len, lane, home: Home::default() };
                Some(Fresh { due, level: Level::Day })
            }));
        }
        found.sort_unstable_by_key(Fresh::lsn);
        Ok(found)
    }

    /// Reads the contents of a segment. `end` limits the scan of the active segment.
    fn contents(&self, seq: SegmentSeq, end: Option<u64>) -> io::Result<Contents> {
        let gone = || io::Error::other("segment was removed during compaction");
        let segment = self.parts.segments.get(seq).ok_or_else(gone)?;
        contents_of(&self.parts.log_dir, &segment, end, &self.parts.format)
    }
}
