//! The dispatcher's scheduling and routing state for one lane.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::EpochMs;
use crate::dispatch::lane::{Lane, Try};
use crate::dispatch::poison_suspects::Suspects;
use crate::store::{LaneId, LaneKey};

pub(super) struct Slot {
    pub(super) key: Arc<LaneKey>,
    /// Index of the broker that currently receives the lane's messages.
    pub(super) broker: usize,
    pub(super) lane: Lane,
    /// Whether the lane is in its broker's ready queue.
    pub(super) listed: bool,
    pub(super) wake: Option<Duration>,
    pub(super) queue: Queue,
    pub(super) course: Course,
    pub(super) refusing: Option<Refusing>,
    /// The value last reported to the source.
    pub(super) leaving: bool,
}

/// The queue that a lane sends to on its home broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    /// The queue that the producer chose.
    AsAsked,
    /// The broker rejected the queue id. The lane waits for a route lookup.
    Asking,
    /// The original queue id modulo the current queue count.
    Other(i32),
}

/// An ongoing series of rejections in a lane.
pub(super) struct Refusing {
    pub(super) since: Duration,
    pub(super) refusals: u64,
    pub(super) parked: bool,
    /// The most recent remark.
    pub(super) words: String,
    /// Index of the broker that sent the remark.
    pub(super) by: usize,
}

impl Refusing {
    pub(super) fn since(since: Duration, by: usize) -> Self {
        Self { since, refusals: 0, parked: false, words: String::new(), by }
    }
}

/// A lane's failover state.
#[derive(Debug)]
pub(super) struct Course {
    /// The broker that the producer chose.
    pub(super) home: usize,
    /// `--failover-after` for the lane; `None` disables failover.
    pub(super) after: Option<Duration>,
    /// When the home broker began to fail.
    pub(super) failing_since: Option<Duration>,
    /// The home broker passed a health probe, and gets the lane back until the next failure.
    pub(super) on_trial: bool,
    /// The broker that receives the messages instead of the home broker.
    pub(super) away: Option<Away>,
    /// The home broker reported that the topic does not exist.
    pub(super) denied: bool,
    /// The home broker is not writable, and failover is not possible.
    pub(super) stopped: bool,
    /// Number of failover targets that have failed.
    pub(super) round: u32,
    /// When to reevaluate the routing if no event occurs.
    pub(super) look: Option<Duration>,
    /// When the cached route expires.
    pub(super) fresh_until: Duration,
}

#[derive(Debug)]
pub(super) struct Away {
    pub(super) broker: String,
    /// The queue on that broker; `None` lets the broker choose.
    pub(super) queue: Option<i32>,
    /// Whether the target has failed since it was chosen.
    pub(super) failed: bool,
}

impl Slot {
    /// Starts up to `limit` attempts, of which at most `slots` are unbatched. Also returns whether
    /// the lane may have more to start.
    pub(super) fn start(
        &mut self,
        room: usize,
        most: usize,
        suspects: &Suspects,
        now: Duration,
        wall: EpochMs,
    ) -> (Vec<Try>, bool) {
        let singles = std::iter::from_fn(|| self.lane.start(now, wall));
        let mut tries: Vec<_> = singles.take(room.min(most)).collect();
        let may_have_more = tries.len() == room.min(most);
        let mut together = self.lane.start_batch_of(most - tries.len(), now, wall);
        // A poison message suspect is sent alone, and later messages wait for it.
        let suspect = together.iter().position(|tried| suspects.include(tried.due.lsn));
        let keep = suspect.map_or(together.len(), |at| at.max(1));
        for behind in together.split_off(keep) {
            self.lane.untried(behind, now);
        }
        tries.append(&mut together);
        (tries, may_have_more)
    }

    /// Replaces the lane's scheduled wakeup.
    pub(super) fn wake_at(
        &mut self,
        wakes: &mut BTreeSet<(Duration, LaneId)>,
        id: LaneId,
        wake: Option<Duration>,
    ) {
        if self.wake != wake {
            if let Some(old) = self.wake {
                wakes.remove(&(old, id));
            }
            if let Some(at) = wake {
                wakes.insert((at, id));
            }
            self.wake = wake;
        }
    }

    /// Returns the queue that replaces the producer's choice, if any, or `Err` while blocked.
    pub(super) fn queue(&self) -> Result<Option<i32>, Wait> {
        if self.course.stopped {
            return Err(Wait);
        }
        match (&self.course.away, self.queue) {
            (Some(away), _) => Ok(away.queue),
            (None, Queue::AsAsked) => Ok(None),
            (None, Queue::Other(queue)) => Ok(Some(queue)),
            (None, Queue::Asking) => Err(Wait),
        }
    }
}

/// The lane cannot send now.
pub(super) struct Wait;

impl Course {
    pub(super) fn new(
        home: usize,
        after: Option<Duration>,
        failing_since: Option<Duration>,
    ) -> Self {
        Self {
            home,
            after,
            failing_since,
            on_trial: false,
            away: None,
            denied: false,
            stopped: false,
            round: 0,
            look: None,
            fresh_until: Duration::ZERO,
        }
    }

    /// How long the home broker has been failing.
    pub(super) fn failing(&self, now: Duration) -> Option<Duration> {
        let since = self.failing_since.filter(|_| !self.on_trial)?;
        Some(now.saturating_sub(since))
    }

    /// Records a failed attempt at `broker`. `current` is the lane's current broker.
    pub(super) fn failed(&mut self, broker: usize, of_lane: usize, now: Duration) {
        if broker == self.home {
            self.failing_since.get_or_insert(now);
            self.on_trial = false;
        } else if broker == of_lane
            && let Some(away) = &mut self.away
        {
            away.failed = true;
            self.round = self.round.wrapping_add(1);
        }
    }

    /// Records a response from `broker`. Returns true if the home broker just recovered.
    pub(super) fn answered(&mut self, broker: usize) -> bool {
        let news = broker == self.home && self.failing_since.take().is_some();
        if news {
            self.on_trial = false;
            self.round = 0;
        }
        news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);
    const HOME: usize = 3;

    fn away(broker: &str) -> Option<Away> {
        Some(Away { broker: broker.to_owned(), queue: None, failed: false })
    }

    #[test]
    fn home_fails_from_its_first_failure_until_it_answers() {
        let mut course = Course::new(HOME, Some(60 * S), None);
        assert_eq!(course.failing(S), None);
        course.failed(HOME, HOME, S);
        course.failed(HOME, HOME, 5 * S);
        assert_eq!(course.failing(9 * S), Some(8 * S));
        // A response from another broker does not count.
        assert!(!course.answered(7));
        assert_eq!(course.failing(9 * S), Some(8 * S));
        assert!(course.answered(HOME));
        assert_eq!(course.failing(9 * S), None);
        assert!(!course.answered(HOME), "recovery is reported once");
    }

    #[test]
    fn home_on_trial_fails_as_of_before() {
        let mut course = Course::new(HOME, Some(60 * S), Some(S));
        course.on_trial = true;
        assert_eq!(course.failing(99 * S), None);
        course.failed(HOME, HOME, 99 * S);
        assert_eq!(course.failing(99 * S), Some(98 * S));
        course.on_trial = true;
        assert!(course.answered(HOME));
        course.failed(HOME, HOME, 100 * S);
        assert_eq!(course.failing(101 * S), Some(S));
    }

    #[test]
    fn another_broker_fails_once_for_all_it_had_in_flight() {
        let mut course = Course::new(HOME, Some(60 * S), Some(S));
        course.away = away("b");
        course.failed(7, 7, 2 * S);
        assert!(course.away.as_ref().is_some_and(|away| away.failed));
        assert_eq!(course.round, 1);
        // The lane has switched targets, so late failures from the old one do not count.
        course.away = away("c");
        course.failed(7, 8, 2 * S);
        assert!(course.away.as_ref().is_some_and(|away| !away.failed));
        assert_eq!((course.round, course.failing(2 * S)), (1, Some(S)));
    }
}
