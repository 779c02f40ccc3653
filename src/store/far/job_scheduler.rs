//! What the far thread does next: first the choice, which changes nothing, then the work.

use std::io;

use super::{Far, ROUND_WITHIN_MS};
use crate::clock::EpochMs;
use crate::store::level::Boundaries;
use crate::store::queues::to_far::Glance;

/// What the thread does next.
pub(super) enum Job {
    /// The boundaries have moved on.
    Move(Boundaries),
    /// Memory is short since brokers take nothing.
    Relieve,
    /// Messages are to get their files.
    Advance,
    /// Only the wheel may want more.
    Feed,
}

impl Far {
    /// What is most pressing.
    pub(super) fn next_job(&self, now: EpochMs, news: Glance) -> Job {
        let due = |at: EpochMs| at <= now;
        // The clock may have been set back since they came.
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
                self.feed();
                Ok(())
            }
        }
    }
}
