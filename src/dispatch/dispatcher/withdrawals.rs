//! Returns messages to the store, either to spill them to disk or to prevent their delivery.

use super::Dispatcher;
use crate::dispatch::source::Source;
use crate::store::{Lsn, Shed, Withdrawal, Withdrawn};

impl<S: Source> Dispatcher<S> {
    /// Under memory pressure, returns each lane's excess messages to the store.
    pub(super) fn shed(&mut self, shed: Shed) {
        let mut given = Vec::new();
        for slot in self.lanes.values_mut() {
            let some = slot.lane.shed(shed.keep, &|due| shed.takes(due));
            if let Some(first) = some.first() {
                self.stops.lower(&slot.key, (first.due_ms, first.lsn));
            }
            given.extend(some);
        }
        let count = i64::try_from(given.len()).unwrap_or(i64::MAX);
        self.parts.metrics.dispatch_overdue.dec_by(count);
        shed.give(given);
    }

    /// Returns a message unless it has completed. If it is in flight, the reply is deferred until
    /// the attempt finishes.
    pub(super) fn withdraw(&mut self, wanted: Withdrawal) {
        let lsn = wanted.place.1;
        if wanted.is_probe() {
            let is_pending = self.under_way.contains_key(&lsn)
                || self.lanes.values().any(|slot| slot.lane.contains(wanted.place));
            return wanted.report(is_pending);
        }
        if self.under_way.contains_key(&lsn) {
            self.wanted.insert(lsn, wanted);
            return;
        }
        let mut lanes = self.lanes.iter_mut();
        let found = lanes.find_map(|(id, slot)| Some((*id, slot.lane.withdraw(wanted.place)?)));
        let Some((id, (due, was_parked))) = found else {
            return wanted.answer(Withdrawn::Gone);
        };
        self.parts.metrics.dispatch_overdue.dec();
        if was_parked {
            self.parts.metrics.dispatch_parked.dec();
        }
        self.suspects.acquit(lsn);
        let maybe_sent = self.unanswered.withdrawn(lsn);
        wanted.answer(Withdrawn::Here { due, maybe_sent });
        // The withdrawn message may have blocked others.
        self.list(id);
        self.settle(id);
        self.pump_all();
    }

    /// Marks an attempt as finished and runs any deferred withdrawal.
    pub(super) fn landed(&mut self, lsn: Lsn) {
        self.under_way.remove(&lsn);
        if !self.wanted.is_empty()
            && let Some(wanted) = self.wanted.remove(&lsn)
        {
            self.withdraw(wanted);
        }
    }
}
