//! Moves what is still pending out of the oldest segments, so that they can go: messages that are
//! overdue, for a broker that takes nothing or parked. Each is copied once at most.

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

/// What the segments are told once it cannot be undone.
#[derive(Debug)]
pub(super) struct Emptied {
    pub(super) upto: Lsn,
    /// Messages that could not be read, and so keep their segments.
    pub(super) unread: BTreeMap<SegmentSeq, u64>,
}

impl Far {
    /// Copies stragglers into files that are closed at once. They stay in memory, where they are.
    pub(super) fn evacuate(&mut self, jammed: Jammed) -> io::Result<()> {
        let Some(old) = self.parts.queue.watch_old(jammed) else {
            return Ok(());
        };
        // What has not been copied yet, for want of room or since the clock was set, is no straggler.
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
        tracing::info!(messages = count, "moved overdue messages out of the oldest segments");
        self.emptied = Some(Emptied { upto: old.upto, unread });
        Ok(())
    }

    /// Returns how many of each segment cannot be read.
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

    /// The pending messages before `old.upto`, by LSN. Their ends behind `old.end` come with the news.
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

    /// What a segment holds, up to an offset if it is the open one.
    fn contents(&self, seq: SegmentSeq, end: Option<u64>) -> io::Result<Contents> {
        let gone = || io::Error::other("a segment went while its messages were looked for");
        let segment = self.parts.segments.get(seq).ok_or_else(gone)?;
        contents_of(&self.parts.log_dir, &segment, end, &self.parts.format)
    }
}
