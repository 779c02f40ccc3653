//! Handles results from broker workers: completes, requeues or parks each message, and updates logs
//! and metrics.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::Rng;

use super::lane_state::{Queue, Refusing, Slot};
use super::{Dispatcher, Event, REDRIVE_AFTER};
use crate::dispatch::classify::Judgement;
use crate::dispatch::lane::{Parked, Try};
use crate::dispatch::send_attempt::{Fate, Job, since_epoch};
use crate::dispatch::source::Source;
use crate::metrics::Why;
use crate::remoting::code::response;
use crate::store::LaneId;

/// Rejections that apply to a whole topic rather than one message.
pub(super) const TOPIC_REFUSED: [Parked; 3] = [
    Parked::Refused(response::NO_PERMISSION),
    Parked::Refused(response::TOPIC_NOT_EXIST),
    Parked::Refused(response::SUBSCRIPTION_GROUP_NOT_EXIST),
];

/// Maximum number of events handled before the affected lanes are dispatched.
const REPORTS: usize = 256;

impl<S: Source> Dispatcher<S> {
    /// Handles queued task events, then starts the deliveries that they unblock.
    pub(super) fn reported(&mut self, event: Event) {
        let mut touched = BTreeSet::new();
        let mut next = Some(event);
        let mut handled = 0;
        while let Some(event) = next {
            match event {
                Event::Tried { broker, job, fate } => {
                    touched.insert(broker);
                    self.tried(broker, job, fate);
                }
                Event::Route { topic, route } => self.routed(&topic, route),
                Event::Probed { broker, up } => self.probed(broker, up),
            }
            handled += 1;
            next = (handled < REPORTS).then(|| self.events.try_recv().ok()).flatten();
        }
        for broker in std::mem::take(&mut self.mute) {
            self.fail_waiting(broker);
        }
        touched.append(&mut self.changed);
        for broker in touched {
            self.pump(broker);
        }
    }

    fn tried(&mut self, broker: usize, job: Job, fate: Fate) {
        let (id, lsn) = (job.tried.due.lane, job.tried.due.lsn);
        let now = self.parts.clock.monotonic();
        self.parts.metrics.dispatch_in_flight.dec();
        if let Some(broker) = self.brokers.get_mut(broker) {
            broker.under_way = broker.under_way.saturating_sub(1);
            if job.is_counted {
                broker.flow.ended(match fate {
                    Fate::Judged { took, .. } => Some(took),
                    _ => None,
                });
            }
        }
        if let Some(could) = job.shares {
            self.with(id, |slot| slot.lane.shared(could));
        }
        if job.open {
            self.unanswered.note(lsn);
        }
        match fate {
            Fate::Judged { judgement, left, .. } => {
                let late = left.saturating_sub(since_epoch(job.tried.due.due_ms));
                self.judged(broker, job, judgement, late, now);
            }
            Fate::HungUp { words } => {
                self.lane_answered(id, broker);
                self.refused(broker, job.tried, Parked::HungUp, &words, now);
                self.broker_answered(broker, now);
            }
            Fate::Unreachable { why, words } => {
                self.failed(broker, job.tried, (why, false), &words, now);
            }
            Fate::Early => {
                self.retry_counted("clock");
                self.with(id, |slot| slot.lane.untried(job.tried, now));
            }
            Fate::Unreadable { words } => {
                if let Some(unlogged) = self.log.may_log("unreadable", now) {
                    tracing::error!(
                        lsn = job.tried.due.lsn.0,
                        reason = words,
                        unlogged,
                        "cannot read a held message from disk; it is parked and not delivered"
                    );
                }
                self.parts.metrics.dispatch_parked.inc();
                self.redrive_at.get_or_insert(now + REDRIVE_AFTER);
                self.with(id, |slot| slot.lane.unreadable(job.tried));
            }
            Fate::NotStarted => self.with(id, |slot| slot.lane.untried(job.tried, now)),
        }
        self.landed(lsn);
        self.list(id);
        self.settle(id);
    }

    fn judged(
        &mut self,
        broker: usize,
        job: Job,
        judgement: Judgement,
        late: Duration,
        now: Duration,
    ) {
        let id = job.tried.due.lane;
        if !matches!(judgement, Judgement::RetryLane { .. }) {
            self.lane_answered(id, broker);
        }
        match judgement {
            Judgement::Stored { lesser } => {
                self.stored(broker, job, lesser, late, now);
                self.broker_answered(broker, now);
            }
            Judgement::RetryLane { why, busy, words } => {
                if why == "closed" {
                    self.suspects.ended(job.tried.due.lsn);
                }
                if matches!(why, "closed" | "timeout") {
                    // A single disconnect may be a broker restart, so it does not disable batching.
                    let suspect = self.suspects.include(job.tried.due.lsn);
                    if job.tried.together && (why == "timeout" || suspect) {
                        self.with(id, |slot| slot.lane.go_singly(now));
                    }
                }
                self.failed(broker, job.tried, (why, busy), &words, now);
            }
            Judgement::OtherQueue => {
                self.wrong_queue(broker, job, now);
                self.broker_answered(broker, now);
            }
            // Normally the worker splits rejected batches itself.
            Judgement::Apart => {
                self.with(id, |slot| slot.lane.apart(job.tried, now));
                self.broker_answered(broker, now);
            }
            Judgement::RetrySlowly { code, words } => {
                if code == response::TOPIC_NOT_EXIST {
                    self.denied(id, broker);
                }
                let moved = self.lanes.get(&id).is_some_and(|slot| slot.broker != broker);
                if moved && code == response::TOPIC_NOT_EXIST {
                    // The lane's new broker may have the topic.
                    self.retry_counted("refused");
                    self.with(id, |slot| slot.lane.untried(job.tried, now));
                } else {
                    self.refused(broker, job.tried, Parked::Refused(code), &words, now);
                }
                self.broker_answered(broker, now);
            }
        }
    }

    fn stored(
        &mut self,
        broker: usize,
        job: Job,
        lesser: Option<&'static str>,
        late: Duration,
        now: Duration,
    ) {
        let Job { tried: done, mut identity, stored_at, .. } = job;
        let due = done.due;
        self.suspects.acquit(due.lsn);
        let metrics = &self.parts.metrics;
        metrics.dispatch_delivered.inc();
        metrics.dispatch_overdue.dec();
        metrics.dispatch_lateness_seconds.observe(late.as_secs_f64());
        if let Some(code) = lesser {
            let why = Why { why: code };
            metrics.dispatch_stored_less.get_or_create(&why).inc();
        }
        if self.lanes.get(&due.lane).is_some_and(|slot| slot.course.home != broker) {
            metrics.dispatch_failed_over.inc();
        }
        if self.unanswered.stored(due.lsn) {
            metrics.dispatch_possible_duplicates.inc();
        }
        if let Some((identity, broker)) = identity.as_mut().zip(self.brokers.get(broker)) {
            identity.delivered_to(&broker.name, stored_at, done.refusals());
        }
        self.parts.source.complete(due, identity.as_ref());
        self.accepts_again(due.lane, broker);
        let Some(slot) = self.lanes.get_mut(&due.lane) else {
            return;
        };
        self.delivered.add(&slot.key.topic);
        slot.lane.stored(done, &self.parts.pace);
        if let Some(by) = self.brokers.get(broker) {
            self.routes.stored(&slot.key.topic, &by.name);
        }
        if slot.lane.refused_now() == 0
            && let Some(refusing) = slot.refusing.take_if(|refusing| !refusing.parked)
        {
            tracing::info!(
                broker = slot.key.broker,
                topic = %slot.key.topic.escape_ascii(),
                queue = slot.key.queue,
                after = ?now.saturating_sub(refusing.since),
                rejections = refusing.refusals,
                "broker accepted the previously rejected messages"
            );
        }
    }

    fn failed(
        &mut self,
        index: usize,
        back: Try,
        (why, busy): (&'static str, bool),
        words: &str,
        now: Duration,
    ) {
        let id = back.due.lane;
        self.retry_counted(why);
        if let Some(broker) = self.brokers.get_mut(index) {
            let gone = matches!(why, "connect" | "closed" | "timeout" | "no_master");
            broker.failed(gone, words, now);
            if gone && broker.flow.is_short() {
                self.mute.insert(index);
            }
        }
        if matches!(why, "connect" | "no_master" | "unavailable") {
            self.look_for_masters(now);
        }
        let jitter = self.jitter.random();
        if let Some(slot) = self.lanes.get_mut(&id) {
            // A timeout also indicates that the broker is overloaded.
            let busy = busy || why == "timeout";
            slot.lane.failed(back, busy, now, &self.parts.pace, jitter);
            slot.course.failed(index, slot.broker, now);
            if let Some(broker) = self.brokers.get_mut(slot.broker) {
                broker.pausing.push(id);
            }
        }
        self.steer(id);
    }

    fn refused(&mut self, by: usize, back: Try, cause: Parked, words: &str, now: Duration) {
        let lsn = back.due.lsn;
        if cause != Parked::HungUp {
            self.suspects.acquit(lsn);
        }
        let Some(slot) = self.lanes.get_mut(&back.due.lane) else {
            return;
        };
        let refusing = slot.refusing.get_or_insert_with(|| Refusing::since(now, by));
        refusing.refusals += 1;
        words.clone_into(&mut refusing.words);
        refusing.by = by;
        let parked = slot.lane.refused(back, cause, now, &self.parts.pace);
        if refusing.refusals == 1 || (parked && !refusing.parked) {
            tracing::warn!(
                broker = self.brokers.get(by).map_or("", |by| by.name.as_str()),
                topic = %slot.key.topic.escape_ascii(),
                queue = slot.key.queue,
                lsn = lsn.0,
                ?cause,
                remark = words,
                park_after = ?self.parts.pace.park_after,
                "broker is rejecting messages; {}",
                if parked { "they are parked" } else { "retrying with backoff" }
            );
        }
        if parked {
            refusing.parked = true;
            if TOPIC_REFUSED.contains(&cause) {
                self.shut.insert((slot.key.topic.clone(), by));
            }
            self.redrive_at.get_or_insert(now + REDRIVE_AFTER);
            self.parts.metrics.dispatch_parked.inc();
        } else {
            self.retry_counted(if cause == Parked::HungUp { "hung_up" } else { "refused" });
        }
    }

    /// Handles a broker's report that the topic does not exist. Other brokers may have it.
    fn denied(&mut self, id: LaneId, broker: usize) {
        if let Some((slot, by)) = self.lanes.get(&id).zip(self.brokers.get(broker)) {
            self.routes.denied(&slot.key.topic, &by.name);
        }
        self.steer(id);
    }

    /// Handles a queue that no longer exists. The first such response triggers a route lookup. If
    /// the remapped queue is also invalid, the message counts as rejected.
    fn wrong_queue(&mut self, broker: usize, job: Job, now: Duration) {
        let id = job.tried.due.lane;
        let Some(slot) = self.lanes.get_mut(&id) else {
            return;
        };
        if broker != slot.course.home {
            // The failover queue came from the route, so the route is stale.
            let topic = slot.key.topic.clone();
            self.routes.want(&topic);
            return self.failed(broker, job.tried, ("queue", false), "queue not found", now);
        }
        if job.queue.is_some() && slot.queue == job.queue.map_or(Queue::AsAsked, Queue::Other) {
            slot.queue = Queue::AsAsked;
            let words = "queue not found, even after refreshing the route";
            let cause = Parked::Refused(response::SYSTEM_ERROR);
            return self.refused(broker, job.tried, cause, words, now);
        }
        slot.lane.untried(job.tried, now);
        if slot.queue == Queue::AsAsked {
            slot.queue = Queue::Asking;
            let topic = slot.key.topic.clone();
            self.routes.want(&topic);
            self.ask_routes();
        }
        self.retry_counted("queue");
    }

    fn broker_answered(&mut self, index: usize, now: Duration) {
        let was_gone = self.brokers.get_mut(index).is_some_and(|broker| broker.answered(now));
        if was_gone {
            self.hurry(Some(index));
        } else {
            self.rouse(index, now);
        }
    }

    fn retry_counted(&self, why: &'static str) {
        let why = Why { why };
        self.parts.metrics.dispatch_retries.get_or_create(&why).inc();
    }

    fn with(&mut self, id: LaneId, change: impl FnOnce(&mut Slot)) {
        if let Some(slot) = self.lanes.get_mut(&id) {
            change(slot);
        }
    }
}
