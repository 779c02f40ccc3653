//! The messages that broker workers own, and the withdrawals that wait for them.

use std::collections::HashMap;

use crate::store::{Due, Lsn, Withdrawal};

#[derive(Default)]
pub(super) struct InFlight {
    messages: HashMap<Lsn, Due>,
    withdrawals: HashMap<Lsn, Vec<Withdrawal>>,
}

impl InFlight {
    pub(super) fn start(&mut self, due: Due) {
        self.messages.insert(due.lsn, due);
    }

    /// Returns the withdrawals that waited for this message.
    pub(super) fn finish(&mut self, lsn: Lsn) -> Vec<Withdrawal> {
        self.messages.remove(&lsn);
        self.withdrawals.remove(&lsn).unwrap_or_default()
    }

    /// Keeps the withdrawal until its message finishes. Returns it if the message is not in flight.
    pub(super) fn defer(&mut self, withdrawal: Withdrawal) -> Option<Withdrawal> {
        let lsn = withdrawal.place.1;
        if !self.contains(lsn) {
            return Some(withdrawal);
        }
        self.withdrawals.entry(lsn).or_default().push(withdrawal);
        None
    }

    pub(super) fn contains(&self, lsn: Lsn) -> bool {
        self.messages.contains_key(&lsn)
    }

    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn messages(&self) -> Vec<Due> {
        self.messages.values().copied().collect()
    }
}
