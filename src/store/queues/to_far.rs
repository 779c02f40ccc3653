//! The inbox of the far thread: new far messages, completions, withdrawals and the synced position.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::mailbox::Mailbox;
use super::recent_cancels::RecentCancels;
use crate::clock::{Alarm, EpochMs};
use crate::store::counts::PendingCounts;
use crate::store::level::UncopiedMessage;
use crate::store::message::{Due, Lsn, Place};
use crate::store::near::order_gate::{Withdrawal, Withdrawn};

/// Updates are processed without further delay once they reach this many record bytes, this many
/// entries, or a quarter of the memory budget.
const FLUSH_THRESHOLD_BYTES: u64 = 64 << 20;
const FLUSH_THRESHOLD_ENTRIES: u64 = 256 << 10;

/// Shared by the writer and the far thread.
pub(crate) struct FarInbox {
    updates: Mailbox<FarUpdates>,
    counts: Arc<PendingCounts>,
    pub(crate) cancels: RecentCancels,
}

/// The updates accumulated since the far thread last took them.
#[derive(Debug, Default)]
pub(crate) struct FarUpdates {
    /// New far messages, sorted by LSN.
    pub(crate) uncopied: Vec<UncopiedMessage>,
    /// The withdrawn messages in `uncopied`. They are removed in bulk, to avoid shifting the list
    /// for each one.
    pub(crate) withdrawn: HashSet<Lsn>,
    pub(crate) completions: Vec<(EpochMs, Lsn)>,
    /// All far messages and completions before this LSN have been reported.
    pub(crate) position: Lsn,
    /// The first LSN of the oldest segment.
    pub(crate) oldest: Lsn,
    bytes: u64,
    /// The number of new cancel records.
    cancels: usize,
    /// When the oldest update arrived.
    pub(crate) since_ms: Option<EpochMs>,
    /// Whether the far thread must be woken when completions free memory.
    waits_for_memory: bool,
    /// Whether the far thread has been notified that a delivery backlog is filling memory.
    backlogged: bool,
    /// Messages that the dispatcher returned in a spill.
    spilled: Option<Vec<Due>>,
    withdrawals: Vec<Withdrawal>,
    /// Withdrawn messages that are pending again.
    returned: Vec<Place>,
    pub(crate) stopped: bool,
}

/// A summary of the waiting updates.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FarInboxStatus {
    /// When the oldest update arrived.
    pub(crate) since_ms: Option<EpochMs>,
    /// Whether the updates have reached a flush threshold.
    pub(crate) should_flush: bool,
    /// Whether shutdown was requested.
    pub(crate) stopped: bool,
}

impl FarInbox {
    pub(crate) fn new(alarm: Arc<dyn Alarm>, counts: Arc<PendingCounts>) -> Self {
        let updates = Mailbox::new(FarUpdates::default(), alarm);
        Self { updates, counts, cancels: RecentCancels::default() }
    }

    fn should_flush(&self, updates: &FarUpdates) -> bool {
        let count =
            (updates.uncopied.len() + updates.completions.len().max(updates.cancels)) as u64;
        updates.bytes >= FLUSH_THRESHOLD_BYTES || count >= self.flush_threshold() as u64
    }

    /// The number of updates that triggers an immediate flush.
    pub(crate) fn flush_threshold(&self) -> usize {
        FLUSH_THRESHOLD_ENTRIES.min(self.counts.limit / 4).max(1) as usize
    }

    /// Adds new far messages and completions. The log must be synced up to `position`.
    pub(crate) fn push(
        &self,
        uncopied: &mut Vec<UncopiedMessage>,
        completions: &mut Vec<Due>,
        position: Lsn,
        oldest: Lsn,
        now_ms: EpochMs,
    ) {
        self.updates.update(|updates| {
            let cancels = self.cancels.count_from(updates.position);
            updates.cancels += cancels;
            updates.position = position;
            updates.oldest = oldest;
            let new_backlog = !updates.backlogged && self.counts.is_backlogged();
            updates.backlogged |= new_backlog;
            if uncopied.is_empty() && completions.is_empty() && cancels == 0 {
                return new_backlog;
            }
            updates.bytes += uncopied.iter().map(|message| u64::from(message.due.len)).sum::<u64>();
            updates.uncopied.append(uncopied);
            updates.completions.extend(completions.drain(..).map(|due| (due.due_ms, due.lsn)));
            let first = updates.since_ms.is_none();
            updates.since_ms.get_or_insert(now_ms);
            new_backlog || first || self.should_flush(updates)
        });
    }

    /// Signals that completions have freed memory.
    pub(crate) fn memory_released(&self) {
        self.updates.update(|updates| std::mem::take(&mut updates.waits_for_memory));
    }

    /// Passes on the reply to a [`crate::store::near::order_gate::SpillRequest`].
    pub(crate) fn push_spilled(&self, dues: Vec<Due>) {
        self.updates.update_and_wake(|updates| updates.spilled = Some(dues));
    }

    pub(crate) fn take_spilled(&self) -> Option<Vec<Due>> {
        self.updates.lock().spilled.take()
    }

    /// Whether the writer has already passed on the message at `lsn`, so withdrawals can skip it.
    pub(crate) fn has_received(&self, lsn: Lsn) -> bool {
        lsn < self.updates.lock().position
    }

    /// Withdraws a message that the writer no longer owns. The reply comes at once if the message is
    /// in the inbox, and otherwise from another thread.
    pub(crate) fn withdraw(&self, withdrawal: Withdrawal) {
        if let Some(due) = self.withdraw_uncopied(withdrawal.place.1, withdrawal.is_probe()) {
            return self.grant(withdrawal, due);
        }
        self.updates.update(|updates| {
            updates.withdrawals.push(withdrawal);
            updates.withdrawals.len() == 1
        });
    }

    fn withdraw_uncopied(&self, lsn: Lsn, is_probe: bool) -> Option<Due> {
        let mut updates = self.updates.lock();
        let due = find_uncopied(&updates.uncopied, lsn)?;
        let is_pending = if is_probe {
            !updates.withdrawn.contains(&lsn)
        } else {
            updates.withdrawn.insert(lsn)
        };
        is_pending.then_some(due)
    }

    /// Replies to a request whose message is pending.
    pub(crate) fn grant(&self, withdrawal: Withdrawal, due: Due) {
        if withdrawal.is_probe() {
            return withdrawal.reply_to_probe(true);
        }
        self.counts.add_overdue(1);
        withdrawal.answer(Withdrawn::Here { due, maybe_sent: false });
    }

    pub(crate) fn take_withdrawals(&self) -> Vec<Withdrawal> {
        std::mem::take(&mut self.updates.lock().withdrawals)
    }

    /// Undoes the withdrawal of a message that is in a slot file.
    pub(crate) fn undo_withdrawal(&self, key: Place) {
        self.updates.update_and_wake(|updates| updates.returned.push(key));
    }

    pub(crate) fn take_returned(&self) -> Vec<Place> {
        std::mem::take(&mut self.updates.lock().returned)
    }

    /// Stops the far thread.
    pub(crate) fn stop(&self) {
        self.updates.update_and_wake(|updates| updates.stopped = true);
    }

    /// Takes the new messages and completions. Other requests stay in the inbox.
    pub(crate) fn take(&self) -> FarUpdates {
        let mut updates = self.updates.lock();
        let next = FarUpdates {
            position: updates.position,
            oldest: updates.oldest,
            stopped: updates.stopped,
            backlogged: updates.backlogged,
            spilled: updates.spilled.take(),
            withdrawals: std::mem::take(&mut updates.withdrawals),
            returned: std::mem::take(&mut updates.returned),
            ..FarUpdates::default()
        };
        let mut taken = std::mem::replace(&mut *updates, next);
        drop(updates);
        taken.uncopied.retain(|message| !taken.withdrawn.contains(&message.lsn()));
        taken
    }

    pub(crate) fn status(&self) -> FarInboxStatus {
        let updates = self.updates.lock();
        let should_flush = self.should_flush(&updates);
        FarInboxStatus { since_ms: updates.since_ms, should_flush, stopped: updates.stopped }
    }

    /// Whether the waiting updates, plus `taken` messages in progress, exceed a flush threshold.
    pub(crate) fn is_falling_behind(&self, taken: usize) -> bool {
        let updates = self.updates.lock();
        self.should_flush(&updates) || taken + updates.uncopied.len() > self.flush_threshold()
    }

    /// Whether memory is low because brokers are not accepting due messages.
    pub(crate) fn is_backlogged(&self) -> bool {
        self.updates.lock().backlogged
    }

    /// Marks the backlog as handled, so that the next one wakes the thread again.
    pub(crate) fn clear_backlogged(&self) {
        self.updates.lock().backlogged = false;
    }

    /// The lowest LSN of the messages in the inbox.
    pub(crate) fn first_uncopied(&self) -> Option<Lsn> {
        let updates = self.updates.lock();
        let mut lsns = updates.uncopied.iter().map(UncopiedMessage::lsn);
        lsns.find(|lsn| !updates.withdrawn.contains(lsn))
    }

    /// Makes the next [`FarInbox::memory_released`] wake the thread.
    pub(crate) fn request_memory_wakeup(&self) {
        self.updates.lock().waits_for_memory = true;
    }

    /// Sleeps until the wall time `until`, or until there is work.
    pub(crate) fn wait(&self, until: Option<EpochMs>) {
        self.updates.wait(until);
    }
}

/// `uncopied` is sorted by LSN.
pub(crate) fn find_uncopied(uncopied: &[UncopiedMessage], lsn: Lsn) -> Option<Due> {
    let index = uncopied.binary_search_by_key(&lsn, UncopiedMessage::lsn).ok()?;
    Some(uncopied[index].due)
}

/// Removes and returns the messages that `wanted` ask for, except for probes.
pub(crate) fn extract_withdrawn(
    uncopied: &mut Vec<UncopiedMessage>,
    wanted: &[Withdrawal],
) -> HashMap<Lsn, Due> {
    let wanted = wanted.iter().filter(|wanted| !wanted.is_probe());
    let found = wanted.filter_map(|wanted| find_uncopied(uncopied, wanted.place.1));
    let found: HashMap<_, _> = found.map(|due| (due.lsn, due)).collect();
    if !found.is_empty() {
        let mut removed: Vec<_> = found.keys().copied().collect();
        removed.sort_unstable();
        let mut removed = removed.into_iter().peekable();
        uncopied.retain(|message| removed.next_if_eq(&message.lsn()).is_none());
    }
    found
}
