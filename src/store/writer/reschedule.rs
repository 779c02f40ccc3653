//! Writes RESCHEDULE records. A single record completes the old entry and stores the whole message
//! with its new due time, so exactly one of the two survives a crash.

use std::io;

use super::Writer;
use crate::store::error::HoldError;
use crate::store::level::{Fresh, Level};
use crate::store::log::record::Former;
use crate::store::log::timerlog::{Timerlog, record_len};
use crate::store::message::{Due, Home, Lsn};
use crate::store::queues::to_writer::Rescheduled;

impl Writer {
    /// Reschedules withdrawn messages, and replies to each request once it is durable.
    pub(super) fn reschedule(&mut self, all: Vec<Rescheduled>) -> io::Result<()> {
        let mut added = Vec::new();
        for mut one in all {
            one.due = self.leave(one.due);
            let level = self.boundaries.level_of(one.hold.due_ms, self.clock.wall_ms());
            match self.add(&one, level, &mut added)? {
                Ok(lsn) => added.push((one, level, lsn)),
                Err(full) => {
                    self.put_back(one.due);
                    (one.ended)(Err(full));
                }
            }
        }
        self.make_last(&mut added)
    }

    /// Adds the record to the batch. Like a control record, it may use the last spare segment.
    fn add(
        &mut self,
        one: &Rescheduled,
        level: Level,
        added: &mut Vec<(Rescheduled, Level, Lsn)>,
    ) -> io::Result<Result<Lsn, HoldError>> {
        loop {
            let former = (one.id, one.due);
            if let Some(lsn) = self.log.add_reschedule(&one.hold, former, level, one.len) {
                return Ok(Ok(lsn));
            }
            self.make_last(added)?;
            self.commit(Vec::new())?;
            if let Some(full) = self.rotate(Timerlog::rotate_for_control)? {
                return Ok(Err(full));
            }
        }
    }

    /// Writes and syncs the added records, then schedules their messages. The far thread must not
    /// see the new synced position before that.
    fn make_last(&mut self, added: &mut Vec<(Rescheduled, Level, Lsn)>) -> io::Result<()> {
        if added.is_empty() {
            return Ok(());
        }
        self.commit(Vec::new())?;
        self.sync_log()?;
        for (one, level, lsn) in added.drain(..) {
            self.begin_anew(one, level, lsn);
        }
        self.tell_far();
        Ok(())
    }

    /// Schedules the new record. The message keeps its reservation in the memory budget.
    fn begin_anew(&mut self, one: Rescheduled, level: Level, lsn: Lsn) {
        let Rescheduled { id, due: old, hold, len, ended } = one;
        let lane = self.lanes.take(&hold.lane, 1);
        let (len, home) = (record_len(len), Home::default());
        let due = Due { due_ms: hold.due_ms, lsn, len, lane, home };
        let former = Former { id, place: (old.due_ms, old.lsn) };
        self.log.note_hold(&hold, Some(former), level, due);
        self.counts.tally.note(&hold.lane.topic, [due.due_ms].into_iter(), 1);
        self.uncount(old);
        self.lanes.give_back(old.lane, 1);
        self.counts.taken_back(1);
        if self.log.concerns_far(old) {
            self.far_ended.push(old);
        }
        match level {
            Level::Near => self.timer.insert(vec![due]),
            level => self.fresh.push(Fresh { due, level }),
        }
        ended(Ok(()));
    }

    /// Restores a message's old schedule after a failed reschedule.
    fn put_back(&self, due: Due) {
        self.counts.taken_back(1);
        if due.len > 0 {
            self.timer.insert(vec![due]);
        } else {
            // It was withdrawn directly from a slot file.
            self.lanes.give_back(due.lane, 1);
            self.far.give_back((due.due_ms, due.lsn));
        }
    }
}
