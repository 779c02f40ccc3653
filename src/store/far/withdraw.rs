//! Withdraws messages from the far levels for a cancel, reschedule or transfer.

use bytes::Bytes;

use super::Far;
use super::catalog::SlotWithdrawal;
use crate::store::level::UncopiedMessage;
use crate::store::message::{Due, Home, LaneKey, Lsn};
use crate::store::near::order_gate::{Notice, Withdrawal, Withdrawn};
use crate::store::queues::to_far::extract_withdrawn;

impl Far {
    /// Handles withdrawals of messages in the far levels and forwards the rest to the wheel.
    pub(super) fn handle_withdrawals(&mut self) {
        // In this order, so that no request overtakes a message that was returned before it.
        let (withdrawals, mut uncopied) = self.ctx.inbox.take_withdrawals();
        for key in self.ctx.inbox.take_returned() {
            self.needs_recount = true;
            if !self.catalog.undo_withdrawal(key) {
                let lsn = key.1.0;
                tracing::error!(
                    lsn,
                    "disk full: cannot undo a withdrawal; restart to deliver the message"
                );
            }
        }
        uncopied.extend(extract_withdrawn(&mut self.uncopied, &withdrawals));
        for withdrawal in withdrawals {
            let (lsn, is_probe) = (withdrawal.place.1, withdrawal.is_probe());
            if is_probe && (uncopied.contains_key(&lsn) || self.is_uncopied(lsn)) {
                withdrawal.reply_to_probe(true);
                continue;
            }
            if let Some(due) = uncopied.remove(&withdrawal.place.1) {
                // It will never be copied, so the next checkpoint must not claim to cover it.
                self.catalog.retain_in_log([due.lsn]);
                self.grant_withdrawal(withdrawal, due);
                continue;
            }
            match self.catalog.withdraw(withdrawal.place, is_probe) {
                Ok(SlotWithdrawal::File(_)) if is_probe => withdrawal.reply_to_probe(true),
                Ok(SlotWithdrawal::File(number)) => {
                    let (due_ms, lsn) = withdrawal.place;
                    let lane = self
                        .ctx
                        .lanes
                        .acquire_loaded(&placeholder_lane(withdrawal.topic.clone()), 1);
                    self.ctx.counts.record_loaded(1);
                    let home = Home::slot(number, 0);
                    self.grant_withdrawal(withdrawal, Due { due_ms, lsn, len: 0, lane, home });
                }
                Ok(SlotWithdrawal::Completed) => withdrawal.answer(Withdrawn::Gone),
                Ok(SlotWithdrawal::Elsewhere) => {
                    self.ctx.timer.notify(Notice::Withdraw(withdrawal));
                }
                // Drop the request without a response: the message's state is unknown.
                Err(err) => tracing::error!(%err, "cannot withdraw a message from a slot file"),
            }
        }
    }

    fn is_uncopied(&self, lsn: Lsn) -> bool {
        self.uncopied.binary_search_by_key(&lsn, UncopiedMessage::lsn).is_ok()
            || self.ctx.inbox.has_uncopied(lsn)
    }

    fn grant_withdrawal(&self, withdrawal: Withdrawal, due: Due) {
        self.ctx.counts.add_overdue(1);
        withdrawal.answer(Withdrawn::Here { due, maybe_sent: false });
    }
}

/// Returns a lane for a withdrawn message, of which only the topic matters.
fn placeholder_lane(topic: Bytes) -> LaneKey {
    LaneKey { broker: String::new(), topic, queue: 0, ordered: false }
}
