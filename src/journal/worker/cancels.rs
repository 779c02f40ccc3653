//! Keeps cancels in effect that were made while the queue was not writable, or had another owner.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{Claim, POLL_INTERVAL, Worker};
use crate::clock::EpochMs;
use crate::journal::header::EntryKind;
use crate::journal::owner_state::Urgency;
use crate::journal::unchecked_sends::{Moment, Presence, UNKNOWN_START};
use crate::journal::view::LastEntry;
use crate::store::{LookupError, TimerId};

impl Worker {
    /// Lets a restart know of unreplicated cancels before they complete. `position` precedes their
    /// entry, because a restart does not read the tombstones up to it.
    pub(super) async fn save_unreplicated(
        &self,
        claim: &mut Claim,
        from_ms: EpochMs,
        position: Option<&LastEntry>,
    ) -> anyhow::Result<()> {
        if claim.state.unreplicated_from_ms.is_some_and(|saved_ms| saved_ms <= from_ms) {
            return Ok(());
        }
        claim.finish_saving().await;
        claim.state.unreplicated_from_ms = Some(from_ms);
        let saved = self.save_task(claim, position, Urgency::Required).await;
        // Nothing is appended until a save has succeeded.
        claim.is_process_saved &= saved.is_ok();
        saved
    }

    /// Call it before the cancels in an earlier process's last entry complete, because its code is
    /// unknown. `position` precedes it.
    pub(super) async fn assume_unreplicated(
        &self,
        claim: &mut Claim,
        first_ms: EpochMs,
        position: Option<&LastEntry>,
    ) {
        let known_ms = self.queue.outbox.lock().unreplicated_from_ms();
        let from_ms = known_ms.map_or(first_ms, |ms| ms.min(first_ms));
        self.queue.outbox.lock().set_unreplicated_from(Some(from_ms));
        // After an error, the save precedes the next append.
        drop(self.save_unreplicated(claim, from_ms, position).await);
    }

    /// Puts the unconfirmed cancels of earlier processes into the outbox. Call it before the first
    /// connection, so that no release or removal misses them.
    pub(super) async fn resume_cancels(&self, claim: &Claim) {
        let last_entry_ms = claim.state.last.header.wall_ms;
        while !self.is_done() {
            let store = self.context.store();
            match store.resume_cancels(&self.queue.lane_broker, last_entry_ms).await {
                Ok(0) => return,
                Ok(cancels) => {
                    let journal = &self.queue.journal;
                    let broker = &self.queue.broker;
                    return tracing::info!(
                        journal,
                        broker,
                        cancels,
                        "resuming unconfirmed cancels"
                    );
                }
                Err(LookupError::NotReady) => {}
                Err(err) => self.set_problem(Some(format!("cannot search for cancels: {err}"))),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a release must wait beyond its deadline. Later cancels do not delay it further.
    pub(super) fn owes_cancels(&self, deadline: Duration) -> bool {
        let outbox = self.queue.outbox.lock();
        let is_caught_up =
            self.view.header().is_some_and(|it| it.coverage.end >= outbox.buffered_from());
        // Tombstones follow the catch-up, which a failed store may never complete.
        let can_append = is_caught_up || !self.context.store().has_failed();
        can_append && outbox.cancels.has_any_before(deadline)
    }

    /// Whether unjournaled messages are being checked for cancelled retries.
    pub(super) fn is_checking_retries(&self) -> bool {
        self.queue.outbox.lock().unchecked().is_checking()
    }

    /// Reports whether the queue has neither messages nor an owner.
    pub(super) fn report_unused(&self, is_unused: bool, caught_up_at: Duration) {
        self.report(|it| {
            it.is_unused = is_unused;
            it.caught_up_at = Some(caught_up_at);
        });
    }

    /// Call it when a read that began at `observed` has reached the end of the queue.
    pub(super) fn record_presence(&self, is_unused: bool, observed: Moment) {
        if let Some(since_ms) = self.without_standby_since_ms() {
            // A standby claims an unused queue only after this proxy has.
            let until = observed.since_boot + self.context.settings.lease * u32::from(is_unused);
            let presence = Presence { observed, since_ms: Some(since_ms), until };
            self.queue.outbox.lock().record_presence(presence);
        }
    }

    /// The time from which the queue, read to its end, shows that no other proxy has owned it.
    fn without_standby_since_ms(&self) -> Option<EpochMs> {
        if self.view.unreadable.is_some() {
            return None;
        }
        let Some(header) = self.view.header() else {
            // Otherwise entries have expired or were lost.
            let overrides = self.context.parts.overrides.snapshot();
            let is_listed = overrides.listing(&self.queue.journal, &self.queue.broker).is_some();
            return (self.view.next == 0 && !is_listed).then_some(UNKNOWN_START);
        };
        // A retire waits for the check, and a newer directory had no messages at that time.
        let covers_all_sends =
            header.kind == EntryKind::Retire || header.wall_ms <= self.context.host.first_start_ms;
        let since_ms = if covers_all_sends { UNKNOWN_START } else { header.wall_ms };
        (header.writer == self.context.settings.name).then_some(since_ms)
    }

    /// Call it before a claim. Returns where the claim's coverage starts. The messages before
    /// that position are journaled only after their check.
    pub(super) fn end_absence(&self) -> u64 {
        let had_standby = self.without_standby_since_ms().is_none();
        let mut outbox = self.queue.outbox.lock();
        if had_standby {
            let observed = self.context.now();
            outbox.record_presence(Presence { observed, since_ms: None, until: Duration::ZERO });
        }
        outbox.stored_end()
    }

    /// Stops journaling, because `owner` has taken the queue over. It gets the cancels that have
    /// not reached the queue.
    pub(super) fn begin_removal(&self, owner: &Arc<str>, unjournaled_from: TimerId) {
        let last_entry_ms = self.view.header().map_or(UNKNOWN_START, |header| header.wall_ms);
        let undone = {
            let mut outbox = self.queue.outbox.lock();
            outbox.update_unchecked(|it| it.begin_absence(last_entry_ms));
            let undone = outbox.cancels.ids();
            outbox.begin_removal(Arc::clone(owner), unjournaled_from);
            undone
        };
        if let Some(peers) = self.context.host.peer_cancels.as_ref().filter(|_| !undone.is_empty())
        {
            tokio::spawn(peers.pass_on_cancels(undone));
        }
    }
}
