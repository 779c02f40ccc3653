//! The inbox of the loader thread: sealed files, spills and withdrawals from sealed files.

use std::collections::VecDeque;
use std::sync::Arc;

use super::mailbox::Mailbox;
use crate::clock::{Alarm, EpochMs};
use crate::store::message::Due;
use crate::store::near::order_gate::Withdrawal;

/// A bulk cancel must not keep the loader from loading.
const WITHDRAWALS_PER_STEP: usize = 256;

pub(crate) struct LoaderInbox(Mailbox<State>);

#[derive(Default)]
struct State {
    work: LoaderWork,
    /// Each belongs to a running request.
    withdrawals: VecDeque<Withdrawal>,
    /// Whether the loader must be woken when completions free memory.
    waits_for_memory: bool,
}

/// What has happened since the loader last looked.
#[derive(Default)]
pub(crate) struct LoaderWork {
    /// The files to scan from their start, if they are sealed.
    pub(crate) files: Vec<u32>,
    /// Every file with messages due before this time is sealed.
    pub(crate) sealed_until: Option<EpochMs>,
    pub(crate) should_spill: bool,
    /// Messages that the dispatcher returned in a spill.
    pub(crate) spilled: Option<Vec<Due>>,
    pub(crate) stopped: bool,
}

impl LoaderInbox {
    pub(crate) fn new(alarm: Arc<dyn Alarm>) -> Self {
        Self(Mailbox::new(State::default(), alarm))
    }

    pub(crate) fn scan(&self, files: Vec<u32>) {
        self.0.update_and_wake(|state| state.work.files.extend(files));
    }

    pub(crate) fn set_sealed_until(&self, until_ms: EpochMs) {
        self.0.update_and_wake(|state| state.work.sealed_until = Some(until_ms));
    }

    pub(crate) fn request_spill(&self) {
        self.0.update_and_wake(|state| state.work.should_spill = true);
    }

    /// Passes on the reply to a [`crate::store::near::order_gate::SpillRequest`].
    pub(crate) fn push_spilled(&self, dues: Vec<Due>) {
        self.0.update_and_wake(|state| state.work.spilled = Some(dues));
    }

    pub(crate) fn withdraw(&self, withdrawal: Withdrawal) {
        self.0.update(|state| {
            state.withdrawals.push_back(withdrawal);
            state.withdrawals.len() == 1
        });
    }

    /// Signals that completions have freed memory.
    pub(crate) fn memory_released(&self) {
        self.0.update(|state| std::mem::take(&mut state.waits_for_memory));
    }

    pub(crate) fn stop(&self) {
        self.0.update_and_wake(|state| state.work.stopped = true);
    }

    // === Called by the loader ===

    pub(crate) fn take(&self) -> LoaderWork {
        std::mem::take(&mut self.0.lock().work)
    }

    pub(crate) fn take_withdrawals(&self) -> Vec<Withdrawal> {
        let mut taken = Vec::new();
        self.0.update(|State { withdrawals, .. }| {
            taken.extend(withdrawals.drain(..withdrawals.len().min(WITHDRAWALS_PER_STEP)));
            !withdrawals.is_empty()
        });
        taken
    }

    /// Makes the next [`Self::memory_released`] wake the thread.
    pub(crate) fn request_memory_wakeup(&self) {
        self.0.lock().waits_for_memory = true;
    }

    /// Sleeps until the wall time `until`, or until there is work.
    pub(crate) fn wait(&self, until: Option<EpochMs>) {
        self.0.wait(until);
    }
}
