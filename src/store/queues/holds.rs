//! Holds waiting for their commit. A hold is first queued (definitely not stored), then in flight
//! (possibly stored). That state decides whether a timeout reports it as rejected or unconfirmed.
//!
//! Holds submitted together form a group, which is committed or rejected as a whole.
//!
//! Owned by the commit queue. Methods return the callbacks to run after its lock is released.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::store::counts::Counts;
use crate::store::error::HoldError;
use crate::store::hold_outcome::{Outcome, Tell};
use crate::store::message::{Hold, TimerId};

/// Target size of a write. Larger batches would only add latency for their first messages.
const BATCH_BYTES: u64 = 4 << 20;

/// A queued message and the size of its record.
pub(crate) struct QueuedHold {
    pub(crate) hold: Hold,
    pub(crate) len: u64,
    pub(crate) waiter: Waiter,
    /// Whether the next hold in the queue belongs to the same group.
    joined: bool,
}

/// A message, the size of its record, and the callback for its outcome.
pub(crate) type Offered = (Hold, u64, Tell);

/// A hold's callback and the monotonic time at which it was queued.
pub(crate) struct Waiter {
    tell: Tell,
    since: Duration,
}

/// Callbacks that have not been run yet, with their outcomes.
#[derive(Default)]
pub(crate) struct News(Vec<(Tell, Outcome)>);

impl News {
    fn add(&mut self, waiter: Waiter, outcome: Outcome) {
        self.0.push((waiter.tell, outcome));
    }

    /// Runs the callbacks and returns their number. Must not be called while holding a lock.
    pub(crate) fn tell(self) -> u64 {
        let count = self.0.len() as u64;
        self.0.into_iter().for_each(|(tell, outcome)| tell(outcome));
        count
    }
}

/// The queued and in-flight holds.
pub(crate) struct Holds {
    queue: VecDeque<QueuedHold>,
    /// Holds being written, in order. The waiter is `None` after a timeout.
    with_disk: VecDeque<(TimerId, Option<Waiter>)>,
    /// Whether queued holds have reserved memory. False during recovery, when the remaining budget
    /// is not known yet.
    counted: bool,
    counts: Arc<Counts>,
}

impl Holds {
    pub(crate) fn new(counts: Arc<Counts>) -> Self {
        Self { queue: VecDeque::new(), with_disk: VecDeque::new(), counted: false, counts }
    }

    /// Number of queued holds, excluding those in flight.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Queues a group of holds, or rejects all of them if they exceed the memory budget.
    pub(crate) fn push(
        &mut self,
        offered: impl ExactSizeIterator<Item = Offered>,
        since: Duration,
    ) -> News {
        let (mut left, pending, limit) =
            (offered.len(), self.queue.len() as u64, self.counts.limit);
        let room = match self.counted {
            true => self.counts.reserve(left as u64),
            false if pending + left as u64 <= limit => Ok(()),
            false => Err(HoldError::Full { pending, limit }),
        };
        let mut news = News::default();
        for (hold, len, tell) in offered {
            left -= 1;
            let waiter = Waiter { tell, since };
            match &room {
                Ok(()) => {
                    self.queue.push_back(QueuedHold { hold, len, waiter, joined: left > 0 });
                }
                Err(full) => news.add(waiter, Outcome::Refused(full.clone())),
            }
        }
        news
    }

    /// After recovery, reserves memory for the queued groups in order and rejects the excess.
    pub(crate) fn count(&mut self) -> News {
        let mut news = News::default();
        self.counted = true;
        let mut waiting = std::mem::take(&mut self.queue);
        while let Some((count, _)) = first_of(&waiting) {
            let together = waiting.drain(..count);
            match self.counts.reserve(count as u64) {
                Ok(()) => self.queue.extend(together),
                Err(full) => {
                    together.for_each(|one| news.add(one.waiter, Outcome::Refused(full.clone())));
                }
            }
        }
        news
    }

    /// Dequeues whole groups until `max_holds` or the batch size is reached, within `max_bytes`.
    /// Returns `None` if the queue is empty, and an empty list if the first group does not fit.
    pub(crate) fn take(&mut self, most: usize, room: u64) -> Option<Vec<QueuedHold>> {
        self.queue.front()?;
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while taken.len() < most && bytes < BATCH_BYTES {
            let Some((count, len)) = first_of(&self.queue) else { break };
            if bytes + len > room {
                break;
            }
            bytes += len;
            taken.extend(self.queue.drain(..count));
        }
        Some(taken)
    }

    /// From now on these holds may be stored, so a timeout can no longer reject them.
    pub(crate) fn give_to_disk(&mut self, taken: impl Iterator<Item = (TimerId, Waiter)>) {
        self.with_disk.extend(taken.map(|(id, waiter)| (id, Some(waiter))));
    }

    /// Assigns an outcome to every in-flight hold.
    pub(crate) fn end(&mut self, outcome: impl Fn(TimerId) -> Outcome) -> News {
        let ended = self.with_disk.drain(..);
        let waiters = ended.filter_map(|(id, waiter)| Some((waiter?.tell, outcome(id))));
        News(waiters.collect())
    }

    /// Rejects the first `max_holds` queued holds, rounded up to a whole group.
    pub(crate) fn refuse(&mut self, most: usize, why: &HoldError) -> News {
        let last = most.checked_sub(1).map(|last| self.queue.iter().skip(last));
        let more = last.and_then(|mut rest| rest.position(|one| !one.joined));
        let count = more.map_or(most, |more| most + more).min(self.queue.len());
        let refused = self.queue.drain(..count);
        let refused = refused.map(|one| (one.waiter.tell, Outcome::Refused(why.clone())));
        let news = News(refused.collect());
        self.give_back(news.0.len());
        news
    }

    /// The time at which the longest-waiting hold was queued.
    pub(crate) fn oldest(&self) -> Option<Duration> {
        let queued = self.queue.front().map(|one| one.waiter.since);
        let with_disk = self.with_disk.iter().find_map(|(_, waiter)| Some(waiter.as_ref()?.since));
        queued.into_iter().chain(with_disk).min()
    }

    /// Times out the holds queued at or before `since`. Those still queued are rejected; those in
    /// flight are reported as unconfirmed.
    pub(crate) fn take_impatient(&mut self, since: Duration, stall: Duration) -> News {
        let expired = |waiter: &Waiter| waiter.since <= since;
        let stalled = HoldError::Stalled(u64::try_from(stall.as_millis()).unwrap_or(u64::MAX));
        let mut news = News::default();
        for (id, waiter) in &mut self.with_disk {
            if let Some(waiter) = waiter.take_if(|waiter| expired(waiter)) {
                news.add(waiter, Outcome::Unconfirmed { id: *id, why: stalled.clone() });
            }
        }
        let why = if self.counted { stalled } else { HoldError::Recovering };
        let expired = self.queue.iter().take_while(|one| expired(&one.waiter)).count();
        news.0.extend(self.refuse(expired, &why).0);
        news
    }

    fn give_back(&self, count: usize) {
        if self.counted {
            self.counts.release(count as u64);
        }
    }
}

/// Returns the number of holds in the first group and the total size of their records.
fn first_of(queue: &VecDeque<QueuedHold>) -> Option<(usize, u64)> {
    let last = queue.iter().position(|one| !one.joined)?;
    Some((last + 1, queue.iter().take(last + 1).map(|one| one.len).sum()))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use super::*;
    use crate::metrics::Metrics;
    use crate::store::tests::hold;

    /// Builds a queue with groups of these sizes. The receiver gets `true` for each rejection.
    fn queue(limit: u64, groups: &[usize]) -> (Holds, Receiver<bool>) {
        let mut holds = Holds::new(Arc::new(Counts::new(limit, &Metrics::new())));
        let (told, outcomes) = channel();
        for count in groups {
            let tell = || -> Tell {
                let told = told.clone();
                Box::new(move |outcome| {
                    told.send(matches!(outcome, Outcome::Refused(_))).unwrap();
                })
            };
            let offered: Vec<_> = (0..*count).map(|_| (hold(0, b""), 8, tell())).collect();
            holds.push(offered.into_iter(), Duration::ZERO).tell();
        }
        (holds, outcomes)
    }

    #[test]
    fn what_came_together_is_taken_and_refused_together() {
        let (mut holds, outcomes) = queue(100, &[1, 3, 2]);
        // The caller's count may be stale and end in the middle of a group.
        assert_eq!(holds.take(2, 1_000).unwrap().len(), 4);
        assert_eq!(holds.refuse(1, &HoldError::Closed).tell(), 2);
        assert_eq!((holds.len(), outcomes.try_iter().collect::<Vec<_>>()), (0, vec![true; 2]));
        let (mut holds, _outcomes) = queue(100, &[1, 3]);
        assert_eq!(holds.take(9, 8 * 3).unwrap().len(), 1, "the group of three does not fit");
        assert_eq!(holds.take(9, 8 * 2).unwrap().len(), 0);
    }

    #[test]
    fn there_is_room_for_all_of_them_or_for_none() {
        let (mut holds, outcomes) = queue(4, &[2, 3, 1]);
        assert_eq!((holds.len(), outcomes.try_iter().count()), (3, 3));
        assert_eq!(holds.count().tell(), 0);
        let room = |count: usize| {
            let tell = || -> Tell { Box::new(|_| ()) };
            (0..count).map(|_| (hold(0, b""), 8, tell())).collect::<Vec<_>>()
        };
        assert_eq!(holds.push(room(2).into_iter(), Duration::ZERO).tell(), 2);
        assert_eq!(holds.push(room(1).into_iter(), Duration::ZERO).tell(), 0);
    }
}
