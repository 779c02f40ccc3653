//! Timerlog compaction. Copies stragglers (overdue or parked messages) from the oldest segments to
//! slot files, so that the segments can be removed. Each message is copied at most once.

use std::collections::BTreeMap;
use std::io;

use super::Far;
use super::catalog::CheckpointDelta;

use crate::store::level::{Level, UncopiedMessage};
use crate::store::log::completions::CompletionTracker;
use crate::store::log::scan::contents_of;
use crate::store::log::segment::SegmentSeq;
use crate::store::log::timerlog::{Backlogged, CompactionRange};
use crate::store::message::{Due, Home, Lsn};

/// The result of a compaction, reported to the timerlog once both checkpoints include it.
#[derive(Debug)]
pub(super) struct CompactionResult {
    pub(super) upto: Lsn,
    /// The number of unreadable messages per segment. They keep their segments alive.
    pub(super) unreadable: BTreeMap<SegmentSeq, u64>,
}

impl Far {
    /// Copies stragglers to slot files and seals these. The in-memory entries are unchanged.
    pub(super) fn compact(&mut self, backlogged: Backlogged) -> io::Result<()> {
        let Some(range) = self.ctx.queue.select_old(backlogged) else {
            return Ok(());
        };
        // Far messages still uncopied after a full disk or a clock step are not stragglers.
        let uncopied = self.uncopied.first().map(UncopiedMessage::lsn).into_iter();
        let uncopied = uncopied.chain(self.ctx.inbox.first_uncopied());
        if self.disk_full || uncopied.min().is_some_and(|lsn| lsn < range.upto) {
            return Ok(());
        }
        let stragglers = self.stragglers(range)?;
        let result = self.commit_stragglers(&stragglers, range.upto);
        for straggler in &stragglers {
            self.ctx.lanes.release(straggler.due.lane, 1);
        }
        let (files, unreadable) = result?;
        let mut locations = Vec::with_capacity(stragglers.len());
        for number in files {
            let Some(file) = self.catalog.sealed_file(number) else { continue };
            locations.extend(file.locations()?);
        }
        let count = locations.len();
        self.ctx.relocations.add(locations);
        self.ctx.metrics.store_moved.inc_by(count as u64);
        tracing::info!(
            messages = count,
            "compacted the oldest segments: copied overdue messages to slot files"
        );
        self.compaction = Some(CompactionResult { upto: range.upto, unreadable });
        Ok(())
    }

    /// Returns the new sealed files, and the number of unreadable messages per segment.
    fn commit_stragglers(
        &mut self,
        messages: &[UncopiedMessage],
        upto: Lsn,
    ) -> io::Result<(Vec<u32>, BTreeMap<SegmentSeq, u64>)> {
        let mut delta = CheckpointDelta { compacted_before: upto, ..self.catalog.begin() };
        delta.stragglers = messages.iter().map(UncopiedMessage::lsn).collect();
        let mut unreadable = BTreeMap::new();
        for lsn in self.copy(&mut delta, messages)? {
            *unreadable.entry(self.ctx.dir.format.locate(lsn).0).or_default() += 1;
        }
        let files: Vec<_> = delta.states.keys().copied().collect();
        files.iter().try_for_each(|number| self.catalog.seal(&mut delta, *number))?;
        let mut places: Vec<_> = messages.iter().map(|it| (it.due.due_ms, it.lsn())).collect();
        places.sort_unstable();
        for (_, file) in &delta.sealed {
            file.set_loaded(&file.ordinals(&places)?, true);
        }
        self.commit(delta, self.catalog.position())?;
        Ok((files, unreadable))
    }

    /// Returns the pending messages in the segments to compact, in LSN order. Completions recorded
    /// after `range.end` arrive through the inbox.
    fn stragglers(&self, range: CompactionRange) -> io::Result<Vec<UncopiedMessage>> {
        let format = &self.ctx.dir.format;
        let (last, end_offset) = format.locate(range.end);
        // Keep the segments open, because the writer removes one as soon as its last message
        // completes.
        let numbers = self.ctx.segments.numbers().into_iter().filter(|seq| *seq <= last);
        let segments: Vec<_> = numbers.filter_map(|seq| self.ctx.segments.get(seq)).collect();
        let oldest = segments.first().map_or(last, |segment| segment.seq);
        let mut tracker = CompletionTracker::new(*format, oldest).before(range.upto);
        let mut found = Vec::new();
        for segment in segments.into_iter().rev() {
            let seq = segment.seq;
            let end = (seq == last).then_some(end_offset);
            let contents = contents_of(&self.ctx.dir, &segment, end)?;
            if format.lsn(seq, 0) >= range.upto {
                tracker.collect(&contents);
                continue;
            }
            found.extend(tracker.classify(seq, &contents).pending.into_iter().filter_map(|hold| {
                let lsn = format.lsn(seq, u64::from(hold.offset));
                let lane = contents.lanes.get(hold.lane as usize)?;
                if self.catalog.checkpoint.covers(lsn, hold.level) {
                    return None;
                }
                let lane = self.ctx.lanes.acquire(lane, 1);
                let due =
                    Due { due_ms: hold.due_ms, lsn, len: hold.len, lane, home: Home::default() };
                Some(UncopiedMessage { due, level: Level::Day })
            }));
        }
        found.sort_unstable_by_key(UncopiedMessage::lsn);
        Ok(found)
    }
}
