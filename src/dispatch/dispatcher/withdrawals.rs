//! What the store takes back: messages for which memory is short, and those that are not to be sent.

use super::Dispatcher;
use crate::dispatch::source::Source;
use crate::store::{Lsn, Shed, Withdrawal, Withdrawn};

impl<S: Source> Dispatcher<S> {
    /// Memory is short: the store takes back what lanes have beyond their share.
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

    /// Gives a message back unless it has ended. Of one that is under way its courier knows more soon.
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
        // Others may have waited for it.
        self.list(id);
        self.settle(id);
        self.pump_all();
    }

    /// A courier has given a message back, or has seen to its end.
    pub(super) fn landed(&mut self, lsn: Lsn) {
        self.under_way.remove(&lsn);
        if !self.wanted.is_empty()
            && let Some(wanted) = self.wanted.remove(&lsn)
        {
            self.withdraw(wanted);
        }
    }
}
