//! Chooses and runs the far thread's next job. Choosing has no side effects.

use std::io;

use super::{Far, MAX_ROUND_DELAY_MS};
use crate::clock::EpochMs;
use crate::store::level::Boundaries;
use crate::store::queues::to_far::FarInboxStatus;

/// A round rewrites and syncs the list of each file that has a new cancel. So rounds are this far
/// apart for each such file, up to the maximum.
const SPACING_PER_FILE_MS: u64 = 500;
const MAX_SPACING_MS: u64 = 300_000;
/// With this many cancel records for each file, a round is worth its syncs.
const CANCELS_PER_FILE: usize = 32;

/// A unit of work for the far thread.
pub(super) enum FarJob {
    /// Apply new level boundaries.
    MoveBoundaries(Boundaries),
    /// Free memory that is filled with overdue messages.
    Spill,
    /// Copy new messages to slot files.
    Advance,
    /// Like `Advance`, unless the round would do little for its cost.
    AdvanceOrPostpone,
    /// Run a step of slot file compaction.
    CompactSlots,
    /// Only load messages into the wheel.
    Load,
}

impl Far {
    /// Returns the most urgent job.
    pub(super) fn next_job(&self, now: EpochMs, status: FarInboxStatus) -> FarJob {
        let due = |at: EpochMs| at <= now;
        let boundaries = self.boundaries.advanced_to(now);
        if boundaries != self.boundaries {
            FarJob::MoveBoundaries(boundaries)
        } else if self.should_spill() && due(self.next_spill_at) {
            FarJob::Spill
        } else if status.should_flush && !self.disk_full {
            FarJob::Advance
        } else if self.next_round_ms(now, status).is_some_and(due) {
            FarJob::AdvanceOrPostpone
        } else if self.compactor.is_due(now) {
            FarJob::CompactSlots
        } else {
            FarJob::Load
        }
    }

    /// When a job is due at the latest.
    pub(super) fn next_deadline(&self, now: EpochMs, status: FarInboxStatus) -> Option<EpochMs> {
        let deadlines = [
            self.next_round_ms(now, status),
            self.loader.deadline(),
            self.compactor.deadline(),
            self.should_spill().then_some(self.next_spill_at),
            Some(self.boundaries.next_advance_ms()),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn next_round_ms(&self, now: EpochMs, status: FarInboxStatus) -> Option<EpochMs> {
        if self.disk_full {
            return self.round_at;
        }
        // A time in the future means that the clock was set back.
        let delayed = |at: EpochMs| if at > now { now } else { at + MAX_ROUND_DELAY_MS };
        let earliest = status.since_ms.map(delayed).into_iter().chain(self.round_at).min()?;
        Some(earliest.max(delayed(self.postponed_ms)))
    }

    fn should_postpone(&self, now: EpochMs) -> bool {
        let files = self.ctx.unsealed.lock().completions.changed_files().len();
        let spacing_ms = MAX_SPACING_MS.min(files as u64 * SPACING_PER_FILE_MS);
        spacing_ms > now.abs_diff(self.last_round_ms).max(MAX_ROUND_DELAY_MS.unsigned_abs())
            && self.ctx.inbox.cancels.count_from(self.catalog.position()) < files * CANCELS_PER_FILE
            && !self.disk_full
            && !self.is_short_of_space()
    }

    pub(super) fn is_short_of_space(&self) -> bool {
        self.ctx.disk.free(&self.ctx.dir).is_ok_and(|free| free / 2 < self.ctx.min_free)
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
            FarJob::AdvanceOrPostpone if self.should_postpone(now) => {
                self.postponed_ms = now;
                Ok(())
            }
            FarJob::Advance | FarJob::AdvanceOrPostpone => self.advance(),
            FarJob::CompactSlots => self.compact_slots(now),
            FarJob::Load => {
                self.load_wheel();
                Ok(())
            }
        }
    }
}
