//! Handles results from broker workers: completes, requeues or parks each message, and updates logs
//! and metrics.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;

use super::lane_state::{LaneState, QueueChoice, RejectionStreak};
use super::{DispatchEvent, Dispatcher, REDRIVE_AFTER};
use crate::dispatch::broker_table::BrokerIndex;
use crate::dispatch::classify::Judgement;
use crate::dispatch::lane::{Attempt, Parked};
use crate::dispatch::send_attempt::{SendJob, SendOutcome, since_epoch};
use crate::dispatch::source::Source;
use crate::metrics::Why;
use crate::remoting::code::response;
use crate::store::LaneId;

/// Rejections that apply to a whole topic rather than one message.
pub(super) const TOPIC_REJECTIONS: [Parked; 3] = [
    Parked::Refused(response::NO_PERMISSION),
    Parked::Refused(response::TOPIC_NOT_EXIST),
    Parked::Refused(response::SUBSCRIPTION_GROUP_NOT_EXIST),
];

/// Maximum number of events handled before the affected lanes are dispatched.
const MAX_EVENTS_PER_PASS: usize = 256;

impl<S: Source> Dispatcher<S> {
    /// Handles queued task events, then starts the deliveries that they unblock.
    pub(super) fn on_event(&mut self, event: DispatchEvent) {
        let mut touched = BTreeSet::new();
        let mut next = Some(event);
        let mut handled = 0;
        while let Some(event) = next {
            match event {
                DispatchEvent::AttemptDone { broker, job, outcome } => {
                    touched.insert(broker);
                    self.on_attempt_done(broker, job, outcome);
                }
                DispatchEvent::Route { topic, route } => self.on_route(&topic, route),
                DispatchEvent::Probed { broker, up } => self.on_probe_result(broker, up),
            }
            handled += 1;
            if handled >= MAX_EVENTS_PER_PASS {
                break;
            }
            next = self.events.try_recv().ok();
        }
        for broker in std::mem::take(&mut self.unresponsive) {
            self.fail_waiting(broker);
        }
        touched.append(&mut self.changed_brokers);
        for broker in touched {
            self.dispatch(broker);
        }
    }

    fn on_attempt_done(&mut self, broker: BrokerIndex, job: SendJob, outcome: SendOutcome) {
        let (id, lsn) = (job.attempt.due.lane, job.attempt.due.lsn);
        let now = self.parts.clock.monotonic();
        let state = &mut self.brokers[broker];
        state.in_flight = state.in_flight.saturating_sub(1);
        if job.is_counted {
            state.flow.on_finish(match outcome {
                SendOutcome::Judged { latency, .. } => Some(latency),
                _ => None,
            });
        }
        if let Some(can_share) = job.can_share {
            self.with_lane(id, |state| state.lane.set_batchable(can_share));
        }
        if job.maybe_stored {
            self.unconfirmed.insert(lsn);
        }
        match outcome {
            SendOutcome::Judged { judgement, sent_at, .. } => {
                let lateness = sent_at.saturating_sub(since_epoch(job.attempt.due.due_ms));
                self.on_judgement(broker, job, judgement, lateness, now);
            }
            SendOutcome::Disconnected { error } => {
                self.on_lane_response(id, broker);
                self.on_rejection(broker, job.attempt, Parked::HungUp, &error, now);
                self.on_broker_response(broker, now);
            }
            SendOutcome::Unreachable { why, error } => {
                self.on_failure(broker, job.attempt, (why, false), &error, now);
            }
            SendOutcome::Early => {
                self.count_retry("clock");
                self.with_lane(id, |state| state.lane.untried(job.attempt, now));
            }
            SendOutcome::Unreadable { error } => {
                if let Some(unlogged) = self.log.may_log("unreadable", now) {
                    tracing::error!(
                        lsn = job.attempt.due.lsn.0,
                        reason = error,
                        unlogged,
                        "cannot read a held message from disk; it is parked and not delivered"
                    );
                }
                self.parts.metrics.dispatch_parked.inc();
                self.redrive_at.get_or_insert(now + REDRIVE_AFTER);
                self.with_lane(id, |state| state.lane.unreadable(job.attempt));
            }
            SendOutcome::Expired(held) => self.on_expired(broker, job, &held),
            SendOutcome::Postponed(delay) => self.postpone(job.attempt, now + delay),
            SendOutcome::Denied { remark } => {
                let cause = Parked::Refused(response::SYSTEM_ERROR);
                self.on_rejection(broker, job.attempt, cause, &remark, now);
            }
            SendOutcome::NotStarted => {
                self.with_lane(id, |state| state.lane.untried(job.attempt, now))
            }
        }
        self.finish_attempt(lsn);
        self.mark_ready(id);
        self.update_lane(id);
        // Last, so that a value of zero shows that the lanes are up to date.
        self.parts.metrics.dispatch_in_flight.dec();
    }

    fn on_judgement(
        &mut self,
        broker: BrokerIndex,
        job: SendJob,
        judgement: Judgement,
        lateness: Duration,
        now: Duration,
    ) {
        let id = job.attempt.due.lane;
        if !matches!(judgement, Judgement::RetryLane { .. }) {
            self.on_lane_response(id, broker);
        }
        match judgement {
            Judgement::Stored { lesser } => self.on_stored(broker, job, lesser, lateness, now),
            Judgement::RetryLane { why, busy, words } => {
                if why == "closed" {
                    self.suspects.on_disconnect(job.attempt.due.lsn);
                }
                if matches!(why, "closed" | "timeout") {
                    // A single disconnect may be a broker restart, so it does not disable batching.
                    let suspect = self.suspects.contains(job.attempt.due.lsn);
                    if job.attempt.together && (why == "timeout" || suspect) {
                        self.with_lane(id, |state| state.lane.go_singly(now));
                    }
                }
                return self.on_failure(broker, job.attempt, (why, busy), &words, now);
            }
            Judgement::OtherQueue => self.on_invalid_queue(broker, job, now),
            // Normally the worker splits rejected batches itself.
            Judgement::Apart => self.with_lane(id, |state| state.lane.apart(job.attempt, now)),
            Judgement::RetrySlowly { code, words } => {
                match code {
                    response::TOPIC_NOT_EXIST => self.on_topic_missing(id, broker),
                    response::NOT_LEADER_FOR_QUEUE => self.on_queue_moved(id),
                    _ => {}
                }
                let moved = self.lanes.get(&id).is_some_and(|state| state.broker != broker);
                if moved
                    && matches!(code, response::TOPIC_NOT_EXIST | response::NOT_LEADER_FOR_QUEUE)
                {
                    // The lane's new broker may have the topic or the queue.
                    self.count_retry("refused");
                    self.with_lane(id, |state| state.lane.untried(job.attempt, now));
                } else if self.is_write_rejection(id, broker, code) {
                    self.count_retry("refused");
                    self.on_write_rejection(job.attempt, now);
                } else {
                    self.on_rejection(broker, job.attempt, Parked::Refused(code), &words, now);
                }
            }
        }
        self.on_broker_response(broker, now);
    }

    fn on_stored(
        &mut self,
        broker: BrokerIndex,
        mut job: SendJob,
        lesser: Option<&'static str>,
        lateness: Duration,
        now: Duration,
    ) {
        self.parts.metrics.series.delivered.inc_by(job.occurrence.is_some().into());
        let has_advanced = self.advance_series(broker, &mut job);
        let SendJob { attempt, mut identity, stored_at, .. } = job;
        let due = attempt.due;
        self.suspects.clear(due.lsn);
        let metrics = &self.parts.metrics;
        metrics.dispatch_delivered.inc();
        metrics.dispatch_overdue.dec();
        metrics.record_lateness(lateness);
        if let Some(code) = lesser {
            let why = Why { why: code };
            metrics.dispatch_stored_less.get_or_create(&why).inc();
        }
        let routing = self.lanes.get(&due.lane).map(|state| &state.routing);
        if routing.is_some_and(|it| it.home != broker && !it.is_static) {
            metrics.dispatch_failed_over.inc();
        }
        if self.unconfirmed.remove(&due.lsn) {
            metrics.dispatch_possible_duplicates.inc();
        }
        if let Some(identity) = &mut identity {
            identity.set_delivered(&self.brokers[broker].name, stored_at, attempt.rejections());
        }
        if !has_advanced {
            self.parts.source.complete(due, identity.as_ref());
        }
        self.retry_rejected_topic(due.lane, broker);
        let Some(state) = self.lanes.get_mut(&due.lane) else {
            return;
        };
        self.delivered.add(&state.key.topic);
        state.lane.stored(attempt, &self.parts.pace);
        self.routes.on_stored(&state.key.topic, &self.brokers[broker].name);
        self.new_topics.remove(&self.brokers[broker].name, &state.key.topic);
        if state.lane.refused_now() == 0
            && let Some(streak) = state.rejections.take_if(|streak| !streak.parked)
        {
            tracing::info!(
                broker = state.key.broker_name(),
                topic = %state.key.topic.escape_ascii(),
                queue = state.key.queue,
                after = ?now.saturating_sub(streak.since),
                rejections = streak.count,
                "broker accepted the previously rejected messages"
            );
        }
    }

    fn on_failure(
        &mut self,
        index: BrokerIndex,
        attempt: Attempt,
        (why, busy): (&'static str, bool),
        error: &str,
        now: Duration,
    ) {
        let id = attempt.due.lane;
        self.count_retry(why);
        let broker = &mut self.brokers[index];
        let unreachable = matches!(why, "connect" | "closed" | "timeout" | "no_master");
        broker.on_failure(unreachable, error, now);
        if unreachable && broker.flow.is_saturated() {
            self.unresponsive.insert(index);
        }
        if matches!(why, "connect" | "no_master" | "unavailable") {
            self.poll_for_masters(now);
        }
        let jitter = self.rng.random();
        if let Some(state) = self.lanes.get_mut(&id) {
            // A timeout also indicates that the broker is overloaded.
            let busy = busy || why == "timeout";
            state.lane.failed(attempt, busy, now, &self.parts.pace, jitter);
            state.routing.on_failure(index, state.broker, now);
            self.brokers[state.broker].back_off(id);
        }
        self.reroute(id);
    }

    fn on_rejection(
        &mut self,
        by: BrokerIndex,
        attempt: Attempt,
        cause: Parked,
        remark: &str,
        now: Duration,
    ) {
        let lsn = attempt.due.lsn;
        if cause != Parked::HungUp {
            self.suspects.clear(lsn);
        }
        let Some(state) = self.lanes.get_mut(&attempt.due.lane) else {
            return;
        };
        let streak =
            state.rejections.get_or_insert(RejectionStreak { since: now, ..Default::default() });
        streak.count += 1;
        remark.clone_into(&mut streak.remark);
        streak.broker = by;
        let message = attempt.due;
        let mut config = self.parts.pace.clone();
        config.park_after = self.parked_lanes.park_after(&state.key, message, config.park_after);
        let parked = state.lane.refused(attempt, cause, now, &config);
        if streak.count == 1 || (parked && !streak.parked) {
            tracing::warn!(
                broker = self.brokers[by].name,
                topic = %state.key.topic.escape_ascii(),
                queue = state.key.queue,
                lsn = lsn.0,
                ?cause,
                remark,
                park_after = ?config.park_after,
                "broker is rejecting messages; {}",
                if parked { "they are parked" } else { "retrying with backoff" }
            );
        }
        if parked {
            streak.parked = true;
            self.parked_lanes.record(&state.key, message, self.parts.clock.wall_ms());
            if TOPIC_REJECTIONS.contains(&cause) {
                self.rejected_topics.insert((state.key.topic.clone(), by));
            }
            self.redrive_at.get_or_insert(now + REDRIVE_AFTER);
            self.parts.metrics.dispatch_parked.inc();
        } else {
            self.count_retry(if cause == Parked::HungUp { "hung_up" } else { "refused" });
        }
    }

    /// Handles a broker's report that the topic does not exist. Other brokers may have it.
    fn on_topic_missing(&mut self, id: LaneId, broker: BrokerIndex) {
        if let Some(state) = self.lanes.get(&id) {
            self.routes.on_topic_missing(&state.key.topic, &self.brokers[broker].name);
        }
        self.reroute(id);
    }

    /// Handles a broker's report that it does not lead a static topic's queue. The route says who does.
    fn on_queue_moved(&mut self, id: LaneId) {
        if let Some(state) = self.lanes.get(&id) {
            self.routes.request_refresh(&state.key.topic);
        }
        self.reroute(id);
    }

    /// Handles a queue that no longer exists. The first such response triggers a route lookup. If
    /// the remapped queue is also invalid, the message counts as rejected.
    fn on_invalid_queue(&mut self, broker: BrokerIndex, job: SendJob, now: Duration) {
        let id = job.attempt.due.lane;
        let Some(state) = self.lanes.get_mut(&id) else {
            return;
        };
        if broker != state.routing.home {
            // The failover queue came from the route, so the route is stale.
            let topic = state.key.topic.clone();
            self.routes.request_refresh(&topic);
            return self.on_failure(broker, job.attempt, ("queue", false), "queue not found", now);
        }
        if job.queue.map(QueueChoice::Remapped) == Some(state.queue) {
            state.queue = QueueChoice::Original;
            let remark = "queue not found, even after refreshing the route";
            let cause = Parked::Refused(response::SYSTEM_ERROR);
            return self.on_rejection(broker, job.attempt, cause, remark, now);
        }
        state.lane.untried(job.attempt, now);
        if state.queue == QueueChoice::Original {
            state.queue = QueueChoice::AwaitingRoute;
            let topic = state.key.topic.clone();
            self.routes.request_refresh(&topic);
            self.start_route_lookups();
        }
        self.count_retry("queue");
    }

    fn on_broker_response(&mut self, index: BrokerIndex, now: Duration) {
        let was_unreachable = self.brokers[index].on_response(now);
        if was_unreachable {
            self.end_backoffs(Some(index));
        } else {
            self.wake_some_lanes(index, now);
        }
    }

    fn count_retry(&self, why: &'static str) {
        let why = Why { why };
        self.parts.metrics.dispatch_retries.get_or_create(&why).inc();
    }

    fn with_lane(&mut self, id: LaneId, change: impl FnOnce(&mut LaneState)) {
        if let Some(state) = self.lanes.get_mut(&id) {
            change(state);
        }
    }
}
