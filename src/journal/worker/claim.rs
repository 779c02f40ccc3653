//! Appends the entry that takes a queue over, and starts the load.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use rand::Rng;

use super::load::{LoadSource, start_load};
use super::state::QueueState;
use super::{NextStandby, Standby, Tenure, Worker};
use crate::clock::{EpochMs, since_boot};
use crate::journal::coverage::Coverage;
use crate::journal::header::{EntryHeader, EntryKind};
use crate::journal::outbox::Mode;
use crate::journal::owner_state::OwnerState;
use crate::journal::view::LastEntry;

/// A valid claim.
pub(super) struct ClaimEntry {
    last: LastEntry,
    /// It got code 0, so the slave has the earlier entries too.
    is_replicated: bool,
}

impl Worker {
    /// `None` if another entry came first.
    pub(super) async fn append_claim(
        &mut self,
        mut header: EntryHeader,
    ) -> anyhow::Result<Option<ClaimEntry>> {
        header.part = 0;
        header.is_last_part = true;
        self.unfinished_claim = Some(header.owner);
        self.queue.state.update(|it| it.handover_since = Some(since_boot()));
        let appended = self.append((header, &[]), &self.owners_key(), true).await?;
        let entry = appended.zip(self.view.last.clone());
        Ok(entry.map(|(appended, last)| ClaimEntry { last, is_replicated: appended.code == 0 }))
    }

    /// Saves the ownership file for the claim.
    pub(super) async fn begin_tenure(
        &mut self,
        ClaimEntry { last, is_replicated }: ClaimEntry,
        needs_reset: bool,
    ) -> anyhow::Result<Tenure> {
        self.queues.claims.fetch_add(1, Ordering::AcqRel);
        let is_first_entry = last.header.sequence == 0;
        let unreplicated_from_ms = (!is_replicated && !is_first_entry).then_some(EpochMs::MIN);
        let mut tenure = Tenure::new(OwnerState {
            proxy: self.context.settings.name.clone(),
            journal: self.queue.journal.clone(),
            broker: self.queue.broker.clone(),
            processes: vec![self.context.process.clone()],
            journaled_before: last.header.coverage.filled,
            last,
            is_loaded: false,
            has_given_up_copies: false,
            needs_reset,
            unreplicated_from_ms,
        });
        tenure.save(self).await?;
        tenure.is_process_saved = true;
        self.set_problem(None);
        self.is_verified = true;
        self.asked_owner = None;
        self.unfinished_claim = None;
        self.queue.outbox.lock().set_mode(Mode::Journaled);
        self.queue.outbox.lock().set_unreplicated_from(unreplicated_from_ms);
        self.queue.commands.skips_unreadable.store(false, Ordering::Release);
        self.queue.state.update(QueueState::begin_tenure);
        self.queue.diagnostics.lock().skew_ms = None;
        Ok(tenure)
    }

    /// Records whether the previous owner's backfill was unfinished. Only the proxy that the
    /// journal is named for can have messages that predate the journal.
    fn record_unfinished_backfill(&self, previous: Option<&EntryHeader>) {
        let is_open = |header: &&EntryHeader| {
            header.writer == self.queue.journal && !header.coverage.is_backfilled()
        };
        let open = previous.filter(|_| !self.queue.is_own()).filter(is_open);
        self.queue.state.update(|it| {
            // After the first claim, a backfill has only messages that did not get code 0.
            it.tenure_mut().lacks_acknowledged =
                open.is_some_and(|it| it.former_owners.is_empty() || it.is_refilling);
            if let Some(header) = open {
                it.history.awaits_backfill_of = Some(header.writer.clone());
            }
        });
    }

    fn log_claim(&self, messages: u64, previous: Option<&EntryHeader>, is_complete: bool) {
        let journal = &self.queue.journal;
        let broker = &self.queue.broker;
        if let Some(previous) = previous.filter(|it| it.kind != EntryKind::Retire) {
            self.metrics.takeovers.inc();
            tracing::info!(journal, broker, from = previous.writer, messages, "journal taken over");
        }
        if !is_complete {
            tracing::error!(
                journal,
                broker,
                messages,
                "the journal is incomplete, so messages may be missing; if the former owner's data \
                 directory exists, start a proxy on it"
            );
        }
    }
}

impl Standby {
    /// `None` if another entry came first.
    pub(super) async fn claim(
        &mut self,
        worker: &mut Worker,
    ) -> anyhow::Result<Option<Box<Tenure>>> {
        self.set_old_copies_aside(worker).await?;
        worker.apply_missed_changes().await?;
        let copied_until = worker.view.last.clone();
        let previous = worker.view.header().cloned();
        let lease = worker.context.settings.lease;
        let may_have_lease = |it: &EntryHeader| {
            it.kind == EntryKind::Data && worker.unfinished_claim != Some(it.owner)
        };
        let is_free = !previous.as_ref().is_some_and(may_have_lease)
            || worker.view.is_abandoned(lease, since_boot());
        assert!(is_free, "leases do not overlap");
        let has_gap = worker.view.unreadable.is_some()
            || self.replay.iter().any(|it| it.gap.is_some() || it.is_refilling);
        let is_forced = worker.queue.commands.skips_unreadable.load(Ordering::Acquire);
        assert!(is_forced || !has_gap, "missing entries block a takeover");
        let is_complete = !has_gap && self.is_complete();
        let owner = worker.rng.random();
        let coverage = Coverage::starting_at(worker.queue.outbox.lock().stored_end());
        let mut header = match &previous {
            Some(previous) => previous.claimed_by(owner, coverage),
            None => {
                EntryHeader { lineage: worker.rng.random(), owner, coverage, ..Default::default() }
            }
        };
        header.is_refilling = false;
        let starts_anew = previous.as_ref().is_none_or(|it| it.kind == EntryKind::Retire);
        if starts_anew {
            // Record the loss first, because the new base hides it from the next claim.
            let was_reset = previous.is_none() && worker.is_listed_on_this_broker();
            if has_gap || was_reset || !(is_complete || worker.has_ended()) {
                worker.record_loss().await?;
            }
            worker.start_generation(&mut header, &worker.owners_key());
        }
        if !is_complete {
            // A former owner may have the only copy of a message, and must not just remove it.
            header.former_owners.clear();
        }
        let appended = worker.append_claim(header).await;
        self.has_failed_append = appended.is_err();
        let Some(entry) = appended? else { return Ok(None) };
        if !is_complete && !starts_anew {
            worker.record_loss().await?;
        }
        self.keep_last_holds(worker, previous.as_ref());
        // Expired entries need only a compaction pass, which keeps the rest protected.
        let mut tenure = worker.begin_tenure(entry, has_gap).await?;
        worker.record_unfinished_backfill(previous.as_ref());
        let messages = self.replay.as_ref().map_or(0, |replay| replay.copies.len());
        worker.log_claim(messages, previous.as_ref(), is_complete);
        if let Some(replay) = self.replay.take() {
            let source = LoadSource {
                copies: Arc::clone(&replay.copies),
                overrides: replay.overrides.clone(),
                base_ms: previous.as_ref().map(|header| header.base.wall_ms),
                precedence: None,
            };
            tenure.load = Some(start_load(worker, source, previous.as_ref()));
            let copied_until = copied_until.filter(|_| is_complete && !starts_anew);
            tenure.next_standby = copied_until.map(|last| NextStandby::continuing(replay, last));
        }
        Ok(Some(Box::new(tenure)))
    }

    /// Keeps only the lists from the process that wrote the last entry. They are current, because a
    /// process writes them only when it stops.
    fn keep_last_holds(&mut self, worker: &Worker, previous: Option<&EntryHeader>) {
        let lists = self.replay.as_mut().map(|it| std::mem::take(&mut it.last_holds));
        let mut lists = Vec::from_iter(lists.unwrap_or_default().into_values());
        lists.retain(|list| previous.is_some_and(|header| header.process == list.process));
        *worker.queue.last_holds.lock() = lists;
    }
}
