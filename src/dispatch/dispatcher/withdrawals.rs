//! Returns messages to the store, to spill them to disk, to prevent their delivery, or after
//! they have expired.

use std::time::Duration;

use super::Dispatcher;
use crate::dispatch::broker_table::BrokerIndex;
use crate::dispatch::lane::Attempt;
use crate::dispatch::send_attempt::SendJob;
use crate::dispatch::source::Source;
use crate::domain::runs::RunOutcome;
use crate::store::{Due, Held, Lsn, SpillRequest, Withdrawal, Withdrawn};

impl<S: Source> Dispatcher<S> {
    /// Under memory pressure, returns each lane's excess messages to the store.
    pub(super) fn shed(&mut self, shed: SpillRequest) {
        // Do not spill a message with an unconfirmed attempt: slot files do not record attempts.
        let can_spill = |due: &Due| shed.takes(due) && !self.unconfirmed.contains(&due.lsn);
        let mut spilled = Vec::new();
        for state in self.lanes.values_mut() {
            let excess = state.lane.shed(shed.keep, &can_spill);
            if let Some(first) = excess.first() {
                self.order_gate.lower(&state.key, (first.due_ms, first.lsn));
            }
            spilled.extend(excess);
        }
        let count = i64::try_from(spilled.len()).unwrap_or(i64::MAX);
        self.parts.metrics.dispatch_overdue.dec_by(count);
        shed.give(spilled);
    }

    /// Returns a message unless it has completed. If it is in flight, the reply is deferred until
    /// the attempt finishes.
    pub(super) fn withdraw(&mut self, withdrawal: Withdrawal) {
        let lsn = withdrawal.place.1;
        if withdrawal.is_probe() {
            let is_pending = self.in_flight.contains_key(&lsn)
                || self.lanes.values().any(|state| state.lane.contains(withdrawal.place));
            let may_be_sent = self.in_flight.contains_key(&lsn) || self.unconfirmed.contains(&lsn);
            let is_parked = || self.lanes.values().any(|state| state.lane.is_parked(lsn));
            let is_excluded = withdrawal.requires_unsent && (may_be_sent || is_parked());
            return withdrawal.reply_to_probe(is_pending && !is_excluded);
        }
        if let Some((_, deferred)) = self.in_flight.get_mut(&lsn) {
            return deferred.push(withdrawal);
        }
        let mut lanes = self.lanes.iter_mut();
        let found =
            lanes.find_map(|(id, state)| Some((*id, state.lane.withdraw(withdrawal.place)?)));
        let Some((id, (due, was_parked))) = found else {
            return withdrawal.answer(Withdrawn::Gone);
        };
        self.parts.metrics.dispatch_overdue.dec();
        if was_parked {
            self.parts.metrics.dispatch_parked.dec();
        }
        self.suspects.clear(lsn);
        let maybe_sent = self.unconfirmed.remove(&lsn);
        withdrawal.answer(Withdrawn::Here { due, maybe_sent });
        // The withdrawn message may have blocked others.
        self.mark_ready(id);
        self.update_lane(id);
        self.dispatch_all();
    }

    /// Marks an attempt as finished and runs the deferred withdrawals.
    pub(super) fn finish_attempt(&mut self, lsn: Lsn) {
        let Some((_, deferred)) = self.in_flight.remove(&lsn) else { return };
        for withdrawal in deferred {
            self.withdraw(withdrawal);
        }
    }

    /// Returns false unless the job is a series with a further occurrence.
    pub(super) fn advance_series(&self, broker: BrokerIndex, job: &mut SendJob) -> bool {
        job.occurrence.take().is_some_and(|occurrence| {
            self.checks.series.advance(
                *occurrence,
                job.attempt.due,
                self.brokers[broker].clock.wall_ms(),
                &mut job.permit,
            )
        })
    }

    pub(super) fn on_expired(&mut self, broker: BrokerIndex, mut job: SendJob, held: &Held) {
        let due = job.attempt.due;
        self.suspects.clear(due.lsn);
        self.parts.metrics.dispatch_overdue.dec();
        let maybe_sent = self.unconfirmed.remove(&due.lsn);
        let outcome = job.occurrence.as_ref().and_then(|it| it.outcome);
        self.parts.metrics.series.expired.inc_by((outcome == Some(RunOutcome::Expired)).into());
        if !self.advance_series(broker, &mut job) {
            self.checks.expirer.complete(due, held, maybe_sent);
        }
        if let Some(state) = self.lanes.get_mut(&due.lane) {
            self.gates.refund(&state.key.topic);
            state.lane.expired(job.attempt);
        }
    }

    pub(super) fn postpone(&mut self, attempt: Attempt, until: Duration) {
        if let Some(state) = self.lanes.get_mut(&attempt.due.lane) {
            self.gates.refund(&state.key.topic);
            state.lane.postpone(attempt, until);
        }
    }
}
