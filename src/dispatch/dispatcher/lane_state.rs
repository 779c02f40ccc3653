//! The dispatcher's scheduling and routing state for one lane.

use std::sync::Arc;
use std::time::Duration;

use super::WAVE_BUDGET;
use crate::clock::EpochMs;
use crate::dispatch::broker_state::DispatchBroker;
use crate::dispatch::broker_table::BrokerIndex;
use crate::dispatch::lane::{Attempt, Lane};
use crate::dispatch::permit::DeliveryPermit;
use crate::dispatch::poison_suspects::PoisonSuspects;
use crate::dispatch::send_attempt::SendJob;
use crate::store::LaneKey;
use crate::upstream::probe::new_topics::NewTopics;

pub(super) struct LaneState {
    pub(super) key: Arc<LaneKey>,
    /// `None` without a journal.
    pub(super) permit: Option<Arc<DeliveryPermit>>,
    /// Index of the broker that currently receives the lane's messages.
    pub(super) broker: BrokerIndex,
    pub(super) lane: Lane,
    /// Whether the lane is in its broker's ready queue.
    pub(super) is_ready: bool,
    pub(super) queue: QueueChoice,
    pub(super) routing: LaneRouting,
    pub(super) rejections: Option<RejectionStreak>,
    /// The value last reported to the source.
    pub(super) leaving: bool,
}

/// The queue that a lane sends to on its home broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueChoice {
    /// The queue that the producer chose.
    Original,
    /// The broker rejected the queue id. The lane waits for a route lookup.
    AwaitingRoute,
    /// The original queue id modulo the current queue count.
    Remapped(i32),
}

/// An ongoing series of rejections in a lane.
#[derive(Default)]
pub(super) struct RejectionStreak {
    pub(super) since: Duration,
    pub(super) count: u64,
    pub(super) parked: bool,
    /// The most recent remark.
    pub(super) remark: String,
    /// Index of the broker that sent the remark.
    pub(super) broker: BrokerIndex,
}

/// A lane's failover state.
#[derive(Debug, Default)]
pub(super) struct LaneRouting {
    /// The broker that the producer chose.
    pub(super) home: BrokerIndex,
    /// `--failover-after` for the lane; `None` disables failover.
    pub(super) after: Option<Duration>,
    /// When the home broker began to fail.
    pub(super) failing_since: Option<Duration>,
    /// The home broker passed a health probe, and gets the lane back until the next failure.
    pub(super) on_trial: bool,
    /// The broker that receives the messages instead of the home broker.
    pub(super) target: Option<FailoverTarget>,
    /// Whether a redirect chose `target`.
    pub(super) is_redirected: bool,
    /// The lane has a logical queue of a static topic, so a `target` is no sign of a fault.
    pub(super) is_static: bool,
    /// The home broker reported that the topic does not exist.
    pub(super) topic_missing: bool,
    /// Since the last route lookup, the home broker rejected a message because it is not writable.
    pub(super) write_rejected: bool,
    /// The lane waits, because of `write_rejected` and because failover is not possible.
    pub(super) unwritable: bool,
    /// Number of failover targets that have failed.
    pub(super) failed_targets: u32,
    /// When to reevaluate the routing if no event occurs.
    pub(super) recheck_at: Option<Duration>,
    /// When the cached route expires.
    pub(super) fresh_until: Duration,
}

#[derive(Debug)]
pub(super) struct FailoverTarget {
    pub(super) broker: String,
    /// The queue on that broker; `None` lets the broker choose.
    pub(super) queue: Option<i32>,
    /// Whether the target has failed since it was chosen.
    pub(super) failed: bool,
}

impl LaneState {
    /// Starts up to `limit` attempts, of which at most `slots` are unbatched. Also returns whether
    /// the lane may have more to start.
    pub(super) fn start(
        &mut self,
        slots: usize,
        limit: usize,
        suspects: &PoisonSuspects,
        now: Duration,
        wall: EpochMs,
    ) -> (Vec<Attempt>, bool) {
        let singles = std::iter::from_fn(|| self.lane.start(now, wall));
        let mut attempts: Vec<_> = singles.take(slots.min(limit)).collect();
        let may_have_more = attempts.len() == slots.min(limit);
        let mut batch = self.lane.start_batch(limit - attempts.len(), now, wall);
        // A poison message suspect is sent alone, and later messages wait for it.
        let suspect = batch.iter().position(|attempt| suspects.contains(attempt.due.lsn));
        let keep = suspect.map_or(batch.len(), |at| at.max(1));
        for later in batch.split_off(keep) {
            self.lane.untried(later, now);
        }
        attempts.append(&mut batch);
        (attempts, may_have_more)
    }

    /// Turns the attempts that [`Self::start`] returned into jobs for a broker's worker.
    pub(super) fn jobs(
        &self,
        attempts: Vec<Attempt>,
        queue: Option<i32>,
        broker: &DispatchBroker,
        new_topics: &NewTopics,
        suspects: &PoisonSuspects,
    ) -> Vec<SendJob> {
        let (home, is_redirected) = (self.key.broker_name(), self.routing.is_redirected);
        let may_create_topic =
            new_topics.may_create(&self.key.topic, home, &broker.name, is_redirected);
        let last = attempts.last().map(|attempt| attempt.due.lsn);
        let job = |mut attempt: Attempt| {
            // Many lanes with a few messages each are a burst too.
            attempt.in_burst |= broker.in_flight >= WAVE_BUDGET;
            let isolated = suspects.contains(attempt.due.lsn);
            // A wave counts as one request until its last message finishes. Suspects do not
            // count, because they use a separate connection.
            let is_counted = !isolated && (!attempt.together || last == Some(attempt.due.lsn));
            let permit = self.permit.as_ref().map(|permit| permit.start_attempt());
            SendJob {
                permit,
                may_create_topic,
                ..SendJob::new(attempt, queue, isolated, is_counted)
            }
        };
        attempts.into_iter().map(job).collect()
    }

    /// Returns the queue that replaces the producer's choice, if any, or `Err` while blocked.
    pub(super) fn queue(&self) -> Result<Option<i32>, LaneBlocked> {
        if self.routing.unwritable {
            return Err(LaneBlocked);
        }
        match (&self.routing.target, self.queue) {
            (Some(target), _) => Ok(target.queue),
            (None, QueueChoice::Original) => Ok(None),
            (None, QueueChoice::Remapped(queue)) => Ok(Some(queue)),
            (None, QueueChoice::AwaitingRoute) => Err(LaneBlocked),
        }
    }
}

/// The lane cannot send now.
pub(super) struct LaneBlocked;

impl LaneRouting {
    /// How long the home broker has been failing.
    pub(super) fn failing_for(&self, now: Duration) -> Option<Duration> {
        let since = self.failing_since.filter(|_| !self.on_trial)?;
        Some(now.saturating_sub(since))
    }

    /// Records a failed attempt at `broker`. `current` is the lane's current broker.
    pub(super) fn on_failure(&mut self, broker: BrokerIndex, current: BrokerIndex, now: Duration) {
        if broker == self.home {
            self.failing_since.get_or_insert(now);
            self.on_trial = false;
        } else if broker == current
            && let Some(target) = &mut self.target
        {
            target.failed = true;
            self.failed_targets = self.failed_targets.wrapping_add(1);
        }
    }

    /// Records a response from `broker`. Returns true if the home broker just recovered.
    pub(super) fn on_response(&mut self, broker: BrokerIndex) -> bool {
        let recovered = broker == self.home && self.failing_since.take().is_some();
        if recovered {
            self.on_trial = false;
            self.failed_targets = 0;
        }
        recovered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);
    const HOME: BrokerIndex = BrokerIndex::for_test(3);
    const B: BrokerIndex = BrokerIndex::for_test(7);
    const C: BrokerIndex = BrokerIndex::for_test(8);

    fn target(broker: &str) -> Option<FailoverTarget> {
        Some(FailoverTarget { broker: broker.to_owned(), queue: None, failed: false })
    }

    fn routing_with(failing_since: Option<Duration>) -> LaneRouting {
        LaneRouting { home: HOME, after: Some(60 * S), failing_since, ..LaneRouting::default() }
    }

    #[test]
    fn home_is_failing_from_first_failure_until_response() {
        let mut routing = routing_with(None);
        assert_eq!(routing.failing_for(S), None);
        routing.on_failure(HOME, HOME, S);
        routing.on_failure(HOME, HOME, 5 * S);
        assert_eq!(routing.failing_for(9 * S), Some(8 * S));
        // A response from another broker does not count.
        assert!(!routing.on_response(B));
        assert_eq!(routing.failing_for(9 * S), Some(8 * S));
        assert!(routing.on_response(HOME));
        assert_eq!(routing.failing_for(9 * S), None);
        assert!(!routing.on_response(HOME), "recovery is reported once");
    }

    #[test]
    fn failed_trial_keeps_original_failure_time() {
        let mut routing = routing_with(Some(S));
        routing.on_trial = true;
        assert_eq!(routing.failing_for(99 * S), None);
        routing.on_failure(HOME, HOME, 99 * S);
        assert_eq!(routing.failing_for(99 * S), Some(98 * S));
        routing.on_trial = true;
        assert!(routing.on_response(HOME));
        routing.on_failure(HOME, HOME, 100 * S);
        assert_eq!(routing.failing_for(101 * S), Some(S));
    }

    #[test]
    fn late_failures_of_previous_target_are_ignored() {
        let mut routing = routing_with(Some(S));
        routing.target = target("b");
        routing.on_failure(B, B, 2 * S);
        assert!(routing.target.as_ref().is_some_and(|target| target.failed));
        assert_eq!(routing.failed_targets, 1);
        // The lane has switched targets, so late failures from the old one do not count.
        routing.target = target("c");
        routing.on_failure(B, C, 2 * S);
        assert!(routing.target.as_ref().is_some_and(|target| !target.failed));
        assert_eq!((routing.failed_targets, routing.failing_for(2 * S)), (1, Some(S)));
    }
}
