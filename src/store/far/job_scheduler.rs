//! Chooses and runs the far thread's next job. Choosing has no side effects.

use std::io;

use super::{Far, ROUND_WITHIN_MS};
use crate::clock::EpochMs;
use crate::store::level::Boundaries;
use crate::store::queues::to_far::Glance;

/// A unit of work for the far thread.
pub(super) enum Job {
    /// Apply new level boundaries.
    Move(Boundaries),
    /// Free memory that is filled with overdue messages.
    Relieve,
    /// Copy new messages to slot files.
    Advance,
    /// Only load messages into the wheel.
    Feed,
}

impl Far {
    /// Returns the most urgent job.
    pub(super) fn next_job(&self, now: EpochMs, news: Glance) -> Job {
        let due = |at: EpochMs| at <= now;
        // `since > now` means that the clock was set back after the updates arrived.
        let news_due = news
            .since_ms
            .is_some_and(|since| due(since.saturating_add(ROUND_WITHIN_MS)) || since > now);
        let moved = self.boundaries.moved_to(now);
        if moved != self.boundaries {
            Job::Move(moved)
        } else if self.is_jammed() && due(self.relieve_at) {
            Job::Relieve
        } else if (news.are_enough || news_due) && !self.full || self.round_at.is_some_and(due) {
            Job::Advance
        } else {
            Job::Feed
        }
    }

    pub(super) fn work(&mut self, job: Job, now: EpochMs) -> io::Result<()> {
        match job {
            Job::Move(moved) => {
                self.parts.queue.move_boundaries(moved);
                self.boundaries = moved;
                self.advance()?;
                self.evacuate(false)
            }
            Job::Relieve => self.relieve(now),
            Job::Advance => self.advance(),
            Job::Feed => {
                self.load_wheel();
                Ok(())
            }
        }
    }
}
