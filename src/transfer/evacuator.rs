//! The source's side of a handoff. One task owns it, and has at most one handoff open.

mod handle;
mod handoff;
mod migration;
mod name_target;
mod send;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use self::handle::EvacuatorCommand;
pub(crate) use self::handle::EvacuatorHandle;
use self::handoff::Handoff;
pub(crate) use self::migration::SendReport;
use self::send::{Attempt, Sent, send};
use super::handoff_files::{HandoffFiles, Intent, Outgoing};
use super::lines::encoding_failure;
use super::target::{EvacuationTarget, TargetClient};
use super::{TransferError, cancel_records};
use crate::api::messages::cursor;
use crate::api::transfer::{Evacuated, HandoffResolved, ImportOutcome, Owner, Refused};
use crate::dispatch::startup_gate::StartupGuard;
use crate::metrics::Metrics;
use crate::overrides::store::OverrideStore;
use crate::peers::Peers;
use crate::remoting::{message_id, stored};
use crate::store::{
    Filter, Held, HoldError, LookupError, LossReport, Lsn, MessagePage, Place, Scan, TimerId,
    WithdrawnMessage,
};
use crate::timers::{InDoubtHandoff, MAX_MESSAGES, TimerService};
use crate::util::page_join::join_page;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const RECOVERY_INTERVAL: Duration = Duration::from_millis(50);
const OPEN_COMMITS: &str = "transaction commits are still open here; keep this proxy running, \
    fix the cause in its log, and evacuate again";

pub(crate) struct Evacuator {
    timers: Arc<TimerService>,
    files: Arc<HandoffFiles>,
    peers: Arc<Peers>,
    overrides: Arc<OverrideStore>,
    in_doubt: Gauge,
    sequence: i64,
    open: Option<Handoff>,
    /// Until then, an open migration waits for its report without being in doubt.
    reserved_until: Option<Instant>,
    /// Results that have not been returned to an operator yet.
    unreported: Evacuated,
    /// What the pages of the current pass have left out.
    losses: LossReport,
    final_target: Option<EvacuationTarget>,
}

impl Evacuator {
    /// Loads the handoff state. Messages of an unresolved handoff are marked as in doubt.
    pub(crate) fn open(
        timers: Arc<TimerService>,
        files: Arc<HandoffFiles>,
        peers: Arc<Peers>,
        overrides: Arc<OverrideStore>,
        metrics: &Metrics,
    ) -> anyhow::Result<Self> {
        let Outgoing { sequence, intent } = files.read_outgoing().context(
            "cannot tell which messages were being evacuated; restore the file, or delete it and \
             its .version file and accept that up to 10000 messages may be delivered twice",
        )?;
        let mut this = Self {
            timers,
            files,
            peers,
            overrides,
            in_doubt: metrics.handoff_in_doubt.clone(),
            sequence,
            open: None,
            reserved_until: None,
            unreported: Evacuated::default(),
            losses: LossReport::default(),
            final_target: None,
        };
        if let Some(intent) = intent {
            let to = EvacuationTarget { name: intent.target.clone(), token: None };
            this.mark_in_doubt(
                Handoff { intent, to, messages: Vec::new(), decided: None },
                &anyhow!("this proxy was restarted"),
            );
        }
        Ok(this)
    }

    /// Returns the handle and the task. Nothing is delivered until messages in doubt are withdrawn.
    pub(crate) fn start(self, guard: StartupGuard) -> (EvacuatorHandle, impl Future<Output = ()>) {
        let (sender, commands) = mpsc::channel(4);
        let guard = if self.open.is_some() { Some(guard) } else { None };
        (EvacuatorHandle(sender), self.run(commands, guard))
    }

    async fn run(
        mut self,
        mut commands: mpsc::Receiver<EvacuatorCommand>,
        guard: Option<StartupGuard>,
    ) {
        while let Some(mut handoff) = self.open.take() {
            let Err(err) = self.withdraw_again(&mut handoff).await else {
                self.open = Some(handoff);
                break;
            };
            self.mark_in_doubt(
                handoff,
                &anyhow!(
                    "this proxy delivers nothing until it has read the messages in doubt: {err}"
                ),
            );
            sleep(RECOVERY_INTERVAL).await;
        }
        drop(guard);
        loop {
            let command = tokio::select! {
                Some(command) = commands.recv() => command,
                () = sleep(RETRY_INTERVAL), if self.open.is_some() => {
                    drop(self.retry(None).await);
                    continue;
                }
                else => return,
            };
            match command {
                EvacuatorCommand::Page { to, page, is_stopping, reply } => {
                    self.final_target = is_stopping.then(|| to.clone());
                    let next = self.page(&to, page).await;
                    drop(reply.send(next.map(|next| Evacuated {
                        next: next.map(|(due_ms, lsn)| cursor(due_ms, lsn.0)),
                        pending: self.timers.store.pending_with_unloaded(),
                        stopping: is_stopping,
                        ..std::mem::take(&mut self.unreported)
                    })));
                }
                EvacuatorCommand::Reserve(namesrv, wanted, reply) => {
                    drop(reply.send(self.reserve(&namesrv, wanted).await))
                }
                EvacuatorCommand::Complete(report, reply) => {
                    drop(reply.send(self.complete(report).await))
                }
                EvacuatorCommand::Resolve(owner, reply) => {
                    drop(reply.send(self.resolve(owner).await))
                }
                EvacuatorCommand::Finish(limit, reply) => {
                    drop(reply.send(self.finish(limit).await))
                }
            }
        }
    }

    /// Withdraws the intent's messages after a restart. Missing ones completed before the crash.
    async fn withdraw_again(
        &self,
        Handoff { intent, messages, .. }: &mut Handoff,
    ) -> Result<(), TransferError> {
        let ids: HashSet<_> = intent.ids.iter().collect();
        let filter = Filter { due_ms: intent.due_ms.clone(), ..Filter::default() };
        let mut after = None;
        loop {
            let scan = Scan::new(&filter, after, MAX_MESSAGES).with_bodies(true).with_urgency(true);
            let mut page = self.timers.store.raw().scan(scan).await?.check_completions()?;
            page.messages.retain(|(_, held)| ids.contains(&held.id.0));
            // They have not been deliverable since the intent was written.
            self.withdraw(page.messages, intent.last_attempt_ms(), messages).await?;
            after = page.next;
            if after.is_none() || messages.len() == ids.len() {
                return Ok(());
            }
        }
    }

    /// Adds every successfully withdrawn message to `withdrawn_messages`, even if others fail.
    async fn withdraw(
        &self,
        messages: Vec<(Lsn, Held)>,
        as_of_ms: i64,
        withdrawn_messages: &mut Vec<WithdrawnMessage>,
    ) -> Result<(), HoldError> {
        let withdrawals = messages.into_iter().map(|(lsn, held)| {
            let maybe_sent = held.hold.due_ms <= as_of_ms
                && self.timers.maybe_sent_before_start(lsn, &held.hold);
            self.timers.store.withdraw_for_transfer(lsn, held, maybe_sent)
        });
        let mut result = Ok(());
        for withdrawn in join_page(withdrawals).await {
            result = result.and(withdrawn.map(|it| withdrawn_messages.extend(it)));
        }
        result
    }

    /// Returns where the next page starts.
    async fn page(
        &mut self,
        to: &EvacuationTarget,
        (after, limit): (Option<Place>, usize),
    ) -> Result<Option<Place>, TransferError> {
        self.retry(Some(to)).await?;
        let rejected = |err| rejection(to, &err);
        let target = TargetClient::connect(&self.peers, to, None).await.map_err(rejected)?;
        // An empty import checks the token and the target's state before anything is withdrawn.
        target.import(Vec::new(), None).await.map_err(|err| rejected(err.into()))?;
        target.copy_overrides(&self.overrides.current()).await.map_err(rejected)?;
        if after.is_none() {
            self.losses = LossReport::default();
        }
        let scan = Scan::new(&Filter::default(), after, limit).with_bodies(true);
        let page = self.timers.store.current().scan(scan).await?;
        let next = self.hand_off(page, to, &target).await?;
        self.unreported.warning = target.warning(&self.peers, &self.overrides.snapshot());
        if next.is_none() {
            // A target that is not a peer confirms no change until this proxy has left its topics.
            // Queued completions still count as pending.
            drop(self.timers.store.sync().await);
            self.timers.claims.release_unused().await;
            // Copy the cancel records last, because cancels can arrive until the last page is
            // withdrawn.
            let copied = cancel_records::send(&self.timers, &target).await;
            copied.map_err(|err| TransferError::CancelsNotCopied(format!("{err:#}")))?;
            let open_commits =
                (self.timers.commits.open_count() > 0).then(|| OPEN_COMMITS.to_owned());
            let losses = self.losses.lines().into_iter().chain(open_commits);
            self.unreported.refused.extend(losses.map(|why| Refused { id: String::new(), why }));
        }
        Ok(next)
    }

    /// Returns where the next page starts.
    async fn hand_off(
        &mut self,
        mut page: MessagePage,
        to: &EvacuationTarget,
        target: &TargetClient,
    ) -> Result<Option<Place>, TransferError> {
        // An unreadable message is parked here at its due time.
        page.messages.retain(|(_, held)| {
            let failure = stored::decode(&held.hold.header).err();
            self.losses.extend(failure.iter().map(|err| encoding_failure(held, err)));
            failure.is_none()
        });
        self.losses.extend(std::mem::take(&mut page.losses));
        // A superseded message stays in this store, so it fails the evacuation with its cause.
        for (_, held) in page.messages.iter().chain(&page.superseded) {
            let change = self.timers.store.begin_change(held);
            change.map(drop).map_err(TransferError::ChangeRefused)?;
        }
        let recorded = name_target::record(&page, (to, target), &self.overrides, &self.peers).await;
        recorded.map_err(|err| rejection(to, &err))?;
        let Some(handoff) = self.begin(page.messages, to, Some(target.store.clone())).await? else {
            return Ok(page.next);
        };
        let account = self.timers.settings.account.as_ref();
        let sent = match send(&handoff, self.sequence, target, account, Attempt::First).await {
            Ok(sent) => sent,
            Err(err) => return Err(self.mark_in_doubt(handoff, &err)),
        };
        // Rejected messages get new records after the cursor and would be listed forever.
        if sent.outcomes.iter().all(|it| matches!(it, ImportOutcome::Refused(_))) {
            page.next = page.next.map(|(due_ms, _)| (due_ms, Lsn(u64::MAX)));
        }
        self.settle(handoff, sent.outcomes).await?;
        let Some(err) = sent.rejection else { return Ok(page.next) };
        // The error below covers these rejections, so the next page must not repeat them.
        self.unreported.refused.clear();
        Err(rejection(to, &name_target::mention_entry(err, to, &self.overrides)))
    }

    /// Withdraws the messages, which must be sorted by due time, and writes their intent.
    async fn begin(
        &mut self,
        page: Vec<(Lsn, Held)>,
        to: &EvacuationTarget,
        target_store: Option<String>,
    ) -> Result<Option<Handoff>, TransferError> {
        let mut messages = Vec::with_capacity(page.len());
        let record = async {
            self.withdraw(page, i64::MAX, &mut messages).await?;
            let (Some(first), Some(last)) = (messages.first(), messages.last()) else {
                return Ok(None);
            };
            let intent = Intent {
                target: to.name.clone(),
                target_store,
                started_ms: self.timers.now_ms(),
                attempted_until_ms: Some(self.timers.settings.attempts.latest_ms()),
                ids: messages.iter().map(|it| it.held().id.0).collect(),
                due_ms: first.held().hold.due_ms..last.held().hold.due_ms.saturating_add(1),
            };
            // Based on the time, so that it also grows across a restore from a backup.
            self.sequence = intent.started_ms.max(self.sequence.saturating_add(1));
            self.files.write_outgoing(self.sequence, Some(intent.clone())).await?;
            Ok(Some(intent))
        };
        match record.await {
            Ok(intent) => {
                Ok(intent.map(|intent| Handoff { intent, to: to.clone(), messages, decided: None }))
            }
            Err(err) => {
                messages.into_iter().for_each(WithdrawnMessage::put_back);
                Err(err)
            }
        }
    }

    /// A crash can lose the history of messages that the handoff had already completed here.
    async fn restore_history(&self, handoff: &Handoff) -> Result<(), LookupError> {
        let withdrawn: HashSet<_> = handoff.messages.iter().map(|it| it.held().id).collect();
        let ids = handoff.intent.ids.iter().copied().map(TimerId);
        let (completed, store): (Vec<_>, _) =
            (ids.filter(|id| !withdrawn.contains(id)).collect(), &self.timers.store);
        if completed.is_empty() || store.key_index_failed() || store.poisoned().is_some() {
            return Ok(());
        }
        for timer in self.timers.by_local_ids(&completed).await? {
            if let (Some(record), None) = (timer.record, timer.history) {
                store.record_transfer(&record.held, &handoff.owner());
            }
        }
        Ok(())
    }

    /// Tries to resolve the open handoff. `hint` may have a new address or token of its target.
    async fn retry(&mut self, hint: Option<&EvacuationTarget>) -> Result<(), TransferError> {
        let Some(mut handoff) = self.open.take() else { return Ok(()) };
        if handoff.is_migration() {
            return self.await_report(handoff).await;
        }
        if let Some(outcomes) = handoff.decided.take() {
            return self.settle(handoff, outcomes).await;
        }
        if let Err(err) = self.restore_history(&handoff).await {
            return Err(self.mark_in_doubt(handoff, &err.into()));
        }
        if handoff.messages.is_empty() {
            return self.close(handoff).await;
        }
        let store = handoff.intent.target_store.as_ref();
        if let Some(to) = hint
            && (to.name == handoff.to.name
                || store.is_some() && TargetClient::connect(&self.peers, to, store).await.is_ok())
        {
            handoff.to = to.clone();
        }
        let attempt = async {
            let target = TargetClient::connect(&self.peers, &handoff.to, store).await?;
            target.copy_overrides(&self.overrides.current()).await?;
            let account = self.timers.settings.account.as_ref();
            send(&handoff, self.sequence, &target, account, Attempt::Repeated).await
        };
        match attempt.await {
            Ok(Sent { outcomes, .. }) => self.settle(handoff, outcomes).await,
            Err(err) => Err(self.mark_in_doubt(handoff, &err)),
        }
    }

    /// Completes the messages that the target has, and keeps the others.
    async fn settle(
        &mut self,
        mut handoff: Handoff,
        outcomes: Vec<ImportOutcome>,
    ) -> Result<(), TransferError> {
        if let Err(err) = self.files.record_handoff().await {
            handoff.decided = Some(outcomes);
            return Err(self.mark_in_doubt(handoff, &TransferError::Disk(err).into()));
        }
        self.timers.settled_handoffs.fetch_add(1, Ordering::Release);
        self.unreported.refused.clear();
        self.unreported.ids.truncate(MAX_MESSAGES);
        for (message, outcome) in std::mem::take(&mut handoff.messages).into_iter().zip(outcomes) {
            let id = message_id::short(message.held().public_id().0);
            if let ImportOutcome::Refused(why) = outcome {
                self.unreported.refused.push(Refused { id, why });
                handoff.messages.push(message);
                continue;
            }
            if let ImportOutcome::Held(new) | ImportOutcome::Known(Some(new)) = outcome {
                self.unreported.ids.push([id, new]);
            }
            self.unreported.moved += 1;
            message.transferred_to(&handoff.owner());
        }
        self.close(handoff).await
    }

    /// Writes the next intent once all completions of `handoff` are durable.
    async fn replace_intent(&self, handoff: &Handoff, next: Option<Intent>) -> anyhow::Result<()> {
        let store = &self.timers.store;
        handoff.wait_for_completions(store).await?;
        store.flush_history().await;
        self.files.write_outgoing(self.sequence, next).await.map_err(TransferError::Disk)?;
        Ok(())
    }

    /// Clears the intent, then puts the remaining messages back.
    async fn close(&mut self, mut handoff: Handoff) -> Result<(), TransferError> {
        if let Err(err) = self.replace_intent(&handoff, None).await {
            let kept = ImportOutcome::Refused("the target did not accept it".to_owned());
            handoff.decided = Some(vec![kept; handoff.messages.len()]);
            return Err(
                self.mark_in_doubt(handoff, &anyhow!("this proxy cannot record the result: {err}"))
            );
        }
        handoff.messages.into_iter().for_each(WithdrawnMessage::put_back);
        self.in_doubt.set(0);
        if self.timers.in_doubt.swap(None).is_some() {
            tracing::info!(to = handoff.to.name, "the handoff in doubt is resolved");
        }
        Ok(self.timers.store.sync().await?)
    }

    fn mark_in_doubt(&mut self, handoff: Handoff, cause: &anyhow::Error) -> TransferError {
        let to = handoff.to.name.clone();
        let count = handoff.intent.ids.len();
        let cause = format!("{cause:#}");
        let ids = handoff.intent.ids.iter().copied().map(TimerId).collect();
        let doubt = InDoubtHandoff {
            ids,
            target: to.clone(),
            since_ms: handoff.intent.started_ms,
            cause: cause.clone(),
        };
        let former = self.timers.in_doubt.swap(Some(Arc::new(doubt)));
        if former.is_none_or(|former| former.cause != cause) {
            tracing::warn!(
                to,
                messages = count,
                cause,
                "a handoff is in doubt; its messages wait until it is resolved"
            );
        }
        self.in_doubt.set(count.try_into().unwrap_or(i64::MAX));
        self.open = Some(handoff);
        TransferError::InDoubt { to, count, cause }
    }

    async fn resolve(&mut self, owner: Owner) -> Result<HandoffResolved, TransferError> {
        if let Some(handoff) = self.open.take_if(|it| it.is_migration()) {
            return self.resolve_migration(handoff, owner).await;
        }
        let count = self.open.as_ref().map(|handoff| handoff.messages.len());
        let count = count.ok_or(TransferError::Conflict("no handoff is in doubt at this proxy"))?;
        self.unreported = Evacuated::default();
        // If the target responds, its results take precedence over the operator's decision.
        let forced = match self.retry(None).await {
            Err(err) if self.open.as_ref().is_some_and(|it| it.decided.is_some()) => {
                return Err(err);
            }
            result => result.is_err(),
        };
        if let Some(handoff) = self.open.take() {
            tracing::warn!(
                ?owner,
                messages = count,
                to = handoff.to.name,
                "resolving a handoff in doubt by operator decision"
            );
            match owner {
                Owner::Source => self.close(handoff).await?,
                Owner::Target => {
                    self.settle(handoff, vec![ImportOutcome::Known(None); count]).await?
                }
            }
        }
        let moved = std::mem::take(&mut self.unreported).moved;
        Ok(HandoffResolved { moved, kept: count - moved, forced })
    }

    async fn finish(&mut self, limit: Duration) -> anyhow::Result<()> {
        const MAX_FINAL_PASSES: u32 = 10;
        let Some(to) = self.final_target.take() else { return Ok(()) };
        let started = Instant::now();
        // A pass misses a series that advances between its listing and its transfer.
        for _ in 0..MAX_FINAL_PASSES {
            let mut after = None;
            while let Some(next) = self.page(&to, (after, MAX_MESSAGES)).await?
                && started.elapsed() < limit
            {
                after = Some(next);
            }
            let has_failed = started.elapsed() >= limit || !self.unreported.refused.is_empty();
            if has_failed || self.timers.store.pending_with_unloaded() == 0 {
                break;
            }
        }
        let losses = &self.losses;
        ensure!(losses.is_empty(), "the messages that could not be read stay here: {losses}");
        let is_empty = self.timers.store.pending_with_unloaded() == 0;
        ensure!(is_empty, "the grace period was too short, or the target rejected some messages");
        tracing::info!(transferred = self.unreported.moved, to = to.name, "evacuation complete");
        Ok(())
    }
}

fn rejection(to: &EvacuationTarget, err: &anyhow::Error) -> TransferError {
    TransferError::Rejected { to: to.name.clone(), cause: format!("{err:#}") }
}
