//! Chooses and runs the far thread's next job. Choosing has no side effects.

use std::io;

use super::{Far, MAX_ROUND_DELAY_MS};
use crate::clock::EpochMs;
use crate::store::level::Boundaries;
use crate::store::queues::to_far::FarInboxStatus;

/// A unit of work for the far thread.
pub(super) enum FarJob {
    /// Apply new level boundaries.
    MoveBoundaries(Boundaries),
    /// Free memory that is filled with overdue messages.
    Spill,
    /// Copy new messages to slot files.
    Advance,
    /// Run a step of slot file compaction.
    CompactSlots,
    /// Only load messages into the wheel.
    Load,
}

impl Far {
    /// Returns the most urgent job.
    pub(super) fn next_job(&self, now: EpochMs, status: FarInboxStatus) -> FarJob {
        let due = |at: EpochMs| at <= now;
        // `since > now` means that the clock was set back after the updates arrived.
        let updates_due = status
            .since_ms
            .is_some_and(|since| due(since.saturating_add(MAX_ROUND_DELAY_MS)) || since > now);
        let boundaries = self.boundaries.advanced_to(now);
        if boundaries != self.boundaries {
            FarJob::MoveBoundaries(boundaries)
        } else if self.should_spill() && due(self.next_spill_at) {
            FarJob::Spill
        } else if (status.should_flush || updates_due) && !self.disk_full
            || self.round_at.is_some_and(due)
        {
            FarJob::Advance
        } else if self.compactor.is_due(now) {
            FarJob::CompactSlots
        } else {
            FarJob::Load
        }
    }

    pub(super) fn run_job(&mut self, job: FarJob, now: EpochMs) -> io::Result<()> {
        match job {
            FarJob::MoveBoundaries(boundaries) => {
                self.ctx.queue.move_boundaries(boundaries);
                self.former_near = self.former_near.max(Some(self.boundaries.near));
                self.boundaries = boundaries;
                self.advance()?;
                self.compact(false)
            }
            FarJob::Spill => self.spill(now),
            FarJob::Advance => self.advance(),
            FarJob::CompactSlots => self.compact_slots(now),
            FarJob::Load => {
                self.load_wheel();
                Ok(())
            }
        }
    }
}
