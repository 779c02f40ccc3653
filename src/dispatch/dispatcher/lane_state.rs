//! A lane and what the dispatcher remembers of it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::EpochMs;
use crate::dispatch::lane::{Lane, Try};
use crate::dispatch::poison_suspects::Suspects;
use crate::store::{LaneId, LaneKey};

/// See the module.
pub(super) struct Slot {
    pub(super) key: Arc<LaneKey>,
    /// The broker that takes its messages now.
    pub(super) broker: usize,
    pub(super) lane: Lane,
    /// Whether it stands among its broker's ready lanes.
    pub(super) listed: bool,
    pub(super) wake: Option<Duration>,
    pub(super) queue: Queue,
    pub(super) course: Course,
    pub(super) refusing: Option<Refusing>,
    /// What the source was told last.
    pub(super) leaving: bool,
}

/// Which queue a lane sends to on its own broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    /// The one each message asks for.
    AsAsked,
    /// The broker says that there is none of that number; nothing starts until we know better.
    Asking,
    /// The number asked for modulo the number there are now.
    Other(i32),
}

/// Since when a broker has been refusing messages of a lane.
pub(super) struct Refusing {
    pub(super) since: Duration,
    pub(super) refusals: u64,
    pub(super) parked: bool,
    /// What was said last.
    pub(super) words: String,
    /// The broker that said it.
    pub(super) by: usize,
}

impl Refusing {
    pub(super) fn since(since: Duration, by: usize) -> Self {
        Self { since, refusals: 0, parked: false, words: String::new(), by }
    }
}

/// Which broker a lane goes to, and why.
#[derive(Debug)]
pub(super) struct Course {
    /// The broker that the producer chose.
    pub(super) home: usize,
    /// `--failover-after` for the lane; `None`: never.
    pub(super) after: Option<Duration>,
    /// Since when home has taken nothing.
    pub(super) failing_since: Option<Duration>,
    /// Home answers again: it has the lane until it fails once more.
    pub(super) on_trial: bool,
    /// The broker that has the lane in place of home.
    pub(super) away: Option<Away>,
    /// Home says that it does not have the topic.
    pub(super) denied: bool,
    /// Nothing may be written to home, and nobody takes its place.
    pub(super) stopped: bool,
    /// How many others have failed.
    pub(super) round: u32,
    /// When to choose again though nothing happens.
    pub(super) look: Option<Duration>,
    /// When what is known of the topic is too old to go by.
    pub(super) fresh_until: Duration,
}

/// Another broker than the one chosen.
#[derive(Debug)]
pub(super) struct Away {
    pub(super) broker: String,
    /// The queue there; `None`: its own choice.
    pub(super) queue: Option<i32>,
    /// It has failed since.
    pub(super) failed: bool,
}

impl Slot {
    /// What starts now, `room` messages at most unless they share a request, and whether there may be more. Never
    /// more than `most`.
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
        // A suspect goes alone, and those behind it wait for it.
        let suspect = together.iter().position(|tried| suspects.include(tried.due.lsn));
        let keep = suspect.map_or(together.len(), |at| at.max(1));
        for behind in together.split_off(keep) {
            self.lane.untried(behind, now);
        }
        tries.append(&mut together);
        (tries, may_have_more)
    }

    /// Changes when the lane is looked at again though nothing happens.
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

    /// The queue to use in place of the one asked for; `Err` while nothing may start.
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

/// Nothing may start now.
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

    /// For how long home has taken nothing.
    pub(super) fn failing(&self, now: Duration) -> Option<Duration> {
        let since = self.failing_since.filter(|_| !self.on_trial)?;
        Some(now.saturating_sub(since))
    }

    /// A try at this broker failed.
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

    /// This broker answered. Whether that is news.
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
        // What another broker says is not home's answer.
        assert!(!course.answered(7));
        assert_eq!(course.failing(9 * S), Some(8 * S));
        assert!(course.answered(HOME));
        assert_eq!(course.failing(9 * S), None);
        assert!(!course.answered(HOME), "no news");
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
        // The lane has gone on to the next one; what comes back from the first says nothing of it.
        course.away = away("c");
        course.failed(7, 8, 2 * S);
        assert!(course.away.as_ref().is_some_and(|away| !away.failed));
        assert_eq!((course.round, course.failing(2 * S)), (1, Some(S)));
    }
}
