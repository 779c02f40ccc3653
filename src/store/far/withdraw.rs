//! Withdraws messages from the far levels for a cancel, reschedule or transfer.

use super::Far;
use super::catalog::SlotWithdrawal;
use super::unsealed_slots::grant_from_file;
use crate::store::near::order_gate::{Notice, Withdrawn};
use crate::store::queues::to_far::{extract_withdrawn, find_uncopied};

impl Far {
    /// Handles withdrawals of messages in the far levels and forwards the rest to the wheel.
    pub(super) fn handle_withdrawals(&mut self) {
        // Take the withdrawals first, so that each one sees all messages returned before it.
        let withdrawals = self.ctx.inbox.take_withdrawals();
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
        let mut uncopied = extract_withdrawn(&mut self.uncopied, &withdrawals);
        for withdrawal in withdrawals {
            let (lsn, is_probe) = (withdrawal.place.1, withdrawal.is_probe());
            let is_uncopied = || find_uncopied(&self.uncopied, lsn).is_some();
            if is_probe && (uncopied.contains_key(&lsn) || is_uncopied()) {
                withdrawal.reply_to_probe(true);
                continue;
            }
            if let Some(due) = uncopied.remove(&withdrawal.place.1) {
                // It will never be copied, so the next checkpoint must not claim to cover it.
                self.catalog.retain_in_log([due.lsn]);
                self.ctx.inbox.grant(withdrawal, due);
                continue;
            }
            match self.catalog.withdraw(withdrawal.place, is_probe) {
                Ok(SlotWithdrawal::File(_)) if is_probe => withdrawal.reply_to_probe(true),
                Ok(SlotWithdrawal::File(number)) => {
                    self.ctx.counts.record_loaded(1);
                    grant_from_file(withdrawal, number, &self.ctx.lanes, &self.ctx.inbox);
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
}
