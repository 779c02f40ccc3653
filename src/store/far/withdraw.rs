//! Withdraws messages from the far levels for a cancel, reschedule or transfer.

use bytes::Bytes;

use super::Far;
use super::catalog::Whereabouts;
use crate::store::level::Fresh;
use crate::store::message::{Due, Home, LaneKey, Lsn};
use crate::store::near::order_gate::{Notice, Withdrawal, Withdrawn};
use crate::store::queues::to_far::take_out;

impl Far {
    /// Handles withdrawals of messages in the far levels and forwards the rest to the wheel.
    pub(super) fn withdraw(&mut self) {
        for place in self.parts.inbox.take_returned() {
            self.recount = true;
            if !self.catalog.give_back(place) {
                let lsn = place.1.0;
                tracing::error!(
                    lsn,
                    "disk full: cannot undo a withdrawal; restart to deliver the message"
                );
            }
        }
        let (all, mut new) = self.parts.inbox.take_withdrawals();
        new.extend(take_out(&mut self.fresh, &all));
        for wanted in all {
            let (lsn, is_probe) = (wanted.place.1, wanted.is_probe());
            if is_probe && (new.contains_key(&lsn) || self.is_fresh(lsn)) {
                wanted.report(true);
                continue;
            }
            if let Some(due) = new.remove(&wanted.place.1) {
                // It will never be copied, so the next checkpoint must not claim to cover it.
                self.catalog.keep([due.lsn]);
                self.give(wanted, due);
                continue;
            }
            match self.catalog.take_out_one(wanted.place, is_probe) {
                Ok(Whereabouts::File(_)) if is_probe => wanted.report(true),
                Ok(Whereabouts::File(number)) => {
                    let (due_ms, lsn) = wanted.place;
                    let lane = self.parts.lanes.take_fed(&nobody(wanted.topic.clone()), 1);
                    self.parts.counts.taken_in(1);
                    let home = Home::slot(number, 0);
                    self.give(wanted, Due { due_ms, lsn, len: 0, lane, home });
                }
                Ok(Whereabouts::Ended) => wanted.answer(Withdrawn::Gone),
                Ok(Whereabouts::Elsewhere) => {
                    self.parts.timer.tell(Notice::Withdraw(wanted));
                }
                // Drop the request without a response: the message's state is unknown.
                Err(err) => tracing::error!(%err, "cannot read slot index to withdraw a message"),
            }
        }
    }

    fn is_fresh(&self, lsn: Lsn) -> bool {
        self.fresh.binary_search_by_key(&lsn, Fresh::lsn).is_ok() || self.parts.inbox.has_fresh(lsn)
    }

    fn give(&self, wanted: Withdrawal, due: Due) {
        self.parts.counts.handed_over(1);
        wanted.answer(Withdrawn::Here { due, maybe_sent: false });
    }
}

/// Returns a lane for a withdrawn message, of which only the topic matters.
fn nobody(topic: Bytes) -> LaneKey {
    LaneKey { broker: String::new(), topic, queue: 0, ordered: false }
}
