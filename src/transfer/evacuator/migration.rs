//! A handoff to stock brokers. The caller sends the messages, because it has the credentials.
//!
//! A broker keeps no receipt, so the sends cannot be repeated. Without the caller's report, the
//! messages are in doubt until the caller must have ended. Then they are delivered here, which may
//! duplicate them but loses none. An operator can decide sooner.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use super::Evacuator;
use super::handoff::Handoff;
use crate::api::changes::Transferred;
use crate::api::transfer::{HandoffResolved, MigrationReserved, Owner};
use crate::clock::EpochMs;
use crate::remoting::{message_id, stored};
use crate::store::{Held, Hold, LookupError, Lsn, TimerId};
use crate::timers::{TimerState, text};
use crate::transfer::TransferError;
use crate::transfer::lines::MAX_PAGE_BYTES;
use crate::transfer::target::EvacuationTarget;
use crate::util::page_join::try_join_page;

/// From then on, `status` reports the messages, and an operator can decide.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// From the reservation. Outlasts the caller's sends and its ten minutes of repeated reports.
const MAX_DOUBT_MS: i64 = 12 * 60_000;
const MAX_CONCURRENT_LOOKUPS: usize = 32;
const RUNNING: &str = "a `migrate` command is moving messages of this proxy; retry when it has \
    ended. If it was killed, `handoff` shows its messages within 30 s";
const IN_DOUBT: &str = "`migrate` was interrupted, or a broker has not confirmed its sends. \
    This proxy takes the messages back within 12 minutes, or at once with \
    `handoff --owner source`; those that a broker has then arrive twice";
const ENDED: &str = "this proxy has no such reservation, and no record that its messages have \
    moved; if it has taken them back, they arrive twice";

/// What became of reserved messages. Those in neither set are in doubt.
pub(crate) struct SendReport {
    pub(crate) reservation: i64,
    pub(crate) moved: HashSet<TimerId>,
    pub(crate) kept: HashSet<TimerId>,
}

impl Evacuator {
    pub(super) async fn reserve(
        &mut self,
        namesrv: &str,
        wanted: Vec<(TimerId, EpochMs)>,
    ) -> Result<MigrationReserved, TransferError> {
        self.retry(None).await?;
        let page = self.read_unchanged(wanted).await?;
        let page = self.mark_in_journal(page).await?;
        let to = EvacuationTarget { name: Transferred::cluster(namesrv), token: None };
        let Some(handoff) = self.begin(page, &to, None).await? else {
            return Ok(MigrationReserved::default());
        };
        let ids = handoff.intent.ids.iter().copied().map(message_id::short).collect();
        self.open = Some(handoff);
        self.reserved_until = Some(Instant::now() + REPORT_TIMEOUT);
        Ok(MigrationReserved { reservation: self.sequence, ids })
    }

    /// A standby does not know the intent, so its copies must say that a broker may have them.
    /// Returns the records with that mark. Does nothing without a journal.
    async fn mark_in_journal(
        &self,
        page: Vec<(Lsn, Held)>,
    ) -> Result<Vec<(Lsn, Held)>, TransferError> {
        let store = &self.timers.store;
        let mut confirmations = Vec::new();
        for (_, held) in &page {
            confirmations.extend(store.begin_change(held).map_err(TransferError::ChangeRefused)?);
        }
        if confirmations.is_empty() {
            return Ok(page);
        }
        let mut messages = Vec::new();
        let withdrawn = self.withdraw(page, i64::MAX, &mut messages).await;
        let mut marked = Vec::new();
        for message in messages {
            marked.push((message.held().id, message.held().hold.due_ms));
            message.put_back_as_maybe_sent();
        }
        withdrawn?;
        store.sync().await?;
        try_join_page(confirmations).await.map_err(TransferError::ChangeRefused)?;
        let mut page = self.read_unchanged(marked).await?;
        page.retain(|(_, held)| held.hold.is_maybe_sent());
        Ok(page)
    }

    /// The latest records that have the wanted due times, in that order, up to the size of a page.
    async fn read_unchanged(
        &self,
        wanted: Vec<(TimerId, EpochMs)>,
    ) -> Result<Vec<(Lsn, Held)>, LookupError> {
        let store = &self.timers.store;
        let lookups = stream::iter(wanted)
            .map(|(id, due_ms)| async move { (store.current().find_record(id).await, due_ms) });
        let mut lookups = lookups.buffered(MAX_CONCURRENT_LOOKUPS);
        let mut page = Vec::new();
        let mut bytes = 0;
        while bytes <= MAX_PAGE_BYTES {
            let Some((found, due_ms)) = lookups.next().await else { break };
            let Some((lsn, held)) = found? else { continue };
            if held.hold.due_ms == due_ms && self.may_migrate(&held.hold) {
                bytes += held.hold.body.len();
                page.push((lsn, held));
            }
        }
        page.sort_by_key(|(lsn, held)| (held.hold.due_ms, *lsn));
        Ok(page)
    }

    /// An operator may have restricted the topic since the caller has checked it.
    fn may_migrate(&self, hold: &Hold) -> bool {
        let overrides = self.overrides.snapshot();
        let topic = text(&hold.lane.topic);
        let now_ms = self.timers.now_ms();
        let is_paused = overrides.paused.get(&topic).is_some_and(|it| it.until_ms > now_ms);
        !is_paused && !overrides.rates.contains_key(&topic) && !hold.is_series()
    }

    pub(super) async fn complete(&mut self, report: SendReport) -> Result<(), TransferError> {
        let is_current = report.reservation == self.sequence;
        if let Some(handoff) = self.open.take_if(|it| is_current && it.is_migration()) {
            return self.apply_report(handoff, &report).await;
        }
        // The response to an earlier report may have been lost.
        let moved = Vec::from_iter(report.moved);
        if moved.is_empty() {
            return Ok(());
        }
        let timers = self.timers.by_local_ids(&moved).await?;
        let recorded = timers.iter().filter(|it| matches!(it.state, TimerState::Transferred(_)));
        if recorded.count() < moved.len() {
            return Err(TransferError::Conflict(ENDED));
        }
        Ok(())
    }

    async fn apply_report(
        &mut self,
        mut handoff: Handoff,
        SendReport { moved, kept, .. }: &SendReport,
    ) -> Result<(), TransferError> {
        self.reserved_until = None;
        if let Err(err) = self.files.record_handoff().await {
            return Err(self.mark_in_doubt(handoff, &TransferError::Disk(err).into()));
        }
        let confirmed = handoff.messages.extract_if(.., |it| moved.contains(&it.held().id));
        let confirmed = Vec::from_iter(confirmed);
        self.timers.store.complete_migrated(confirmed, &handoff.owner(), stored::tag);
        if handoff.messages.iter().all(|it| kept.contains(&it.held().id)) {
            return self.close(handoff).await;
        }
        let mut narrowed = handoff.intent.clone();
        let open = handoff.messages.iter().map(|it| it.held().id);
        narrowed.ids = open.filter(|id| !kept.contains(id)).map(|id| id.0).collect();
        if let Err(err) = self.replace_intent(&handoff, Some(narrowed.clone())).await {
            return Err(self.mark_in_doubt(handoff, &err));
        }
        handoff.intent = narrowed;
        for message in handoff.messages.extract_if(.., |it| kept.contains(&it.held().id)) {
            message.put_back();
        }
        drop(self.mark_in_doubt(handoff, &anyhow!(IN_DOUBT)));
        Ok(self.timers.store.sync().await?)
    }

    fn is_reserved(&self) -> bool {
        self.reserved_until.is_some_and(|until| Instant::now() < until)
    }

    /// Fails while the migration has messages.
    pub(super) async fn await_report(&mut self, handoff: Handoff) -> Result<(), TransferError> {
        if self.is_reserved() {
            self.open = Some(handoff);
            return Err(TransferError::Conflict(RUNNING));
        }
        if let Err(err) = self.restore_history(&handoff).await {
            return Err(self.mark_in_doubt(handoff, &err.into()));
        }
        if handoff.messages.is_empty() {
            return self.close(handoff).await;
        }
        if self.timers.now_ms().saturating_sub(handoff.intent.started_ms) >= MAX_DOUBT_MS {
            tracing::warn!(
                messages = handoff.messages.len(),
                to = handoff.to.name,
                "taking back the messages of a migration in doubt; they may arrive twice"
            );
            return self.take_back(handoff).await;
        }
        drop(self.mark_in_doubt(handoff, &anyhow!(IN_DOUBT)));
        Err(TransferError::Conflict(IN_DOUBT))
    }

    pub(super) async fn resolve_migration(
        &mut self,
        handoff: Handoff,
        owner: Owner,
    ) -> Result<HandoffResolved, TransferError> {
        if self.is_reserved() {
            self.open = Some(handoff);
            return Err(TransferError::Conflict(RUNNING));
        }
        let count = handoff.messages.len();
        tracing::warn!(
            ?owner,
            messages = count,
            to = handoff.to.name,
            "resolving a migration in doubt by operator decision"
        );
        if owner == Owner::Target {
            let moved = handoff.messages.iter().map(|it| it.held().id).collect();
            let report = SendReport { reservation: self.sequence, moved, kept: HashSet::new() };
            self.apply_report(handoff, &report).await?;
            return Ok(HandoffResolved { moved: count, kept: 0, forced: true });
        }
        self.take_back(handoff).await?;
        Ok(HandoffResolved { moved: 0, kept: count, forced: true })
    }

    /// The marks must be durable before the intent is cleared, or a cancel could report success.
    async fn take_back(&mut self, mut handoff: Handoff) -> Result<(), TransferError> {
        let ids: HashSet<_> = handoff.messages.iter().map(|it| it.held().id.0).collect();
        handoff.intent.ids.retain(|id| !ids.contains(id));
        for message in std::mem::take(&mut handoff.messages) {
            message.put_back_as_maybe_sent();
        }
        self.close(handoff).await
    }
}
