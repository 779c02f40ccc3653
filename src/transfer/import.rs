//! Imports messages from an export file or a handoff, skipping duplicates.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::dedup::{self, DuplicateMatch};
use super::destination::{Destinations, may_create_topic};
use super::handoff_files::{HandoffFiles, HandoffReceipt};
use super::identity::MessageIdentity;
use super::import_source::ImportSource;
use super::in_flight::{InFlight, InFlightGuard};
use super::known_outcome::{self, Known};
use super::lines::MAX_IMPORT_LINES;
use super::peer_check::{self, PeerCheck, PeerOutcomes};
use super::{TransferError, cancel_records};
use crate::api::transfer::{ImportCheck, ImportChecked, ImportOutcome, ImportResult};
use crate::config::Settings;
use crate::config::adoption::Mode;
use crate::config::max_pending::{MaxPending, with_takeovers};
use crate::config::topic_scope::TopicScope;
use crate::domain::actor::{Actor, Means};
use crate::domain::import_kind::ImportKind;
use crate::domain::unfinished::{Unfinished, Work};
use crate::journal::Journal;
use crate::names::{ImportWithdrawal, ImportedName, NameService, NamedImport};
use crate::overrides::store::OverrideStore;
use crate::peers::Peers;
use crate::remoting::message_id;
use crate::store::{CancelRecord, Filter, Hold, HoldError, LookupError, Origin, Outcome, TimerId};
use crate::task::spawn_boxed;
use crate::timers::export_format::{self, ImportedMessage};
use crate::timers::{Operation, TimerService, TimerState, text};
use crate::upstream::broker_metadata::BrokerRegistry;
use crate::util::background::run_in_background;

const STORE_TIMEOUT: Duration = Duration::from_secs(8);
const RECOVERY_INTERVAL: Duration = Duration::from_millis(50);
const RECOVERY_INTERVAL_AFTER_ERROR: Duration = Duration::from_secs(1);
/// How far the clock of a handoff's source may be ahead.
const CLOCK_MARGIN_MS: i64 = 300_000;
const ENDED_SERIES: &str =
    "it has replaced a series, which has ended; if that was a mistake, register the series again";
const ENDED_KEY: &str = "a message with its unique key was delivered, cancelled or replaced";

pub(crate) struct Importer {
    timers: Arc<TimerService>,
    names: Arc<NameService>,
    files: Arc<HandoffFiles>,
    brokers: Arc<BrokerRegistry>,
    overrides: Arc<OverrideStore>,
    peers: Arc<Peers>,
    journal: Option<Arc<Journal>>,
    /// Whether the proxy runs with `--mode observe`.
    observe_mode: bool,
    max_pending: MaxPending,
    /// Serializes imports, so that duplicate detection sees the earlier ones.
    permit: Semaphore,
    in_flight: InFlight,
    /// The result of the latest attempt of [`Self::recover`].
    recovery: watch::Sender<Option<Result<(), String>>>,
}

/// A message without an outcome yet, and the position of its line.
type ImportLine = (usize, ImportedMessage);

/// The named messages of a request that are pending, each with the position of its line.
#[derive(Default)]
struct PendingNames {
    new: Vec<(usize, ImportedName)>,
    /// Those that were pending before, here or at a peer.
    known: Vec<(usize, NamedImport)>,
}

/// The messages of one request.
#[derive(Default)]
struct Page {
    /// One for each line.
    results: Vec<ImportResult>,
    /// Those that are valid and not repeated.
    lines: Vec<ImportLine>,
    /// The topic and last origin of each.
    seen: HashSet<(Bytes, Option<String>)>,
}

impl Page {
    /// Returns the message's record, unless it repeats an earlier line.
    fn add(&mut self, mut message: ImportedMessage) -> Option<&mut Hold> {
        let ImportedMessage { id, origins, hold, .. } = &mut message;
        let id = id.clone();
        if !self.seen.insert((hold.lane.topic.clone(), origins.last().map(|it| it.mark.clone()))) {
            let reason = Some("an earlier line is the same message".to_owned());
            self.results.push(ImportResult { id, outcome: ImportOutcome::Known(None), reason });
            return None;
        }
        // Keep the id from the first proxy that issued a globally unique one.
        hold.set_original_id(origins.iter().map(|it| it.id).find(|id| id.is_unique()));
        self.lines.push((self.results.len(), message));
        self.results.push(ImportResult { id, outcome: ImportOutcome::Undecided, reason: None });
        self.lines.last_mut().map(|(_, message)| &mut message.hold)
    }

    fn reject(&mut self, id: String, cause: String) {
        let outcome = ImportOutcome::Refused(cause);
        self.results.push(ImportResult { id, outcome, reason: None });
    }
}

impl Importer {
    pub(crate) fn new(
        names: Arc<NameService>,
        files: Arc<HandoffFiles>,
        brokers: Arc<BrokerRegistry>,
        overrides: Arc<OverrideStore>,
        peers: Arc<Peers>,
        journal: Option<Arc<Journal>>,
        settings: &Settings,
    ) -> Self {
        Self {
            timers: Arc::clone(&names.timers),
            names,
            files,
            brokers,
            overrides,
            peers,
            journal,
            observe_mode: settings.adoption.mode == Mode::Observe,
            max_pending: settings.max_pending.clone(),
            permit: Semaphore::new(1),
            in_flight: InFlight::default(),
            recovery: watch::Sender::new(None),
        }
    }

    /// Settles the receipts that a crash interrupted, while their records still exist. For receipts
    /// of an earlier release, records that cancels are missing. Retries until it succeeds.
    pub(crate) async fn recover(self: Arc<Self>) {
        self.timers.store.wait_recovered().await;
        loop {
            match self.recover_receipts().await {
                Ok(()) => return drop(self.recovery.send_replace(Some(Ok(())))),
                Err(TransferError::Lookup(LookupError::NotReady | LookupError::Busy)) => {
                    sleep(RECOVERY_INTERVAL).await;
                }
                Err(err) => {
                    if self.recovery.send_replace(Some(Err(err.to_string()))).is_none() {
                        tracing::error!(%err, "imports are rejected until this succeeds");
                    }
                    sleep(RECOVERY_INTERVAL_AFTER_ERROR).await;
                }
            }
        }
    }

    /// One failure does not hold up the other receipts.
    async fn recover_receipts(&self) -> Result<(), TransferError> {
        let mut result = Ok(());
        for source in self.files.sources().await? {
            let _permit = self.permit.acquire().await;
            result = result.and(self.settled_receipt(source).await.map(drop));
        }
        result
    }

    /// `None` once [`Self::recover`] has succeeded.
    pub(crate) fn unfinished(&self) -> Option<Unfinished> {
        let work = Unfinished::new(Work::Handoffs);
        match &*self.recovery.borrow() {
            None => Some(work),
            Some(Err(cause)) => Some(work.blocked_by(Some(cause.clone()))),
            Some(Ok(())) => None,
        }
    }

    /// Waits for [`Self::recover`], and fails unless it succeeded. Until then, a missing cancel
    /// record does not prove that a message was not cancelled.
    pub(crate) async fn await_recovery(&self) -> Result<(), TransferError> {
        let mut attempts = self.recovery.subscribe();
        let latest = timeout(STORE_TIMEOUT, attempts.wait_for(Option::is_some)).await;
        let result = latest.ok().and_then(Result::ok).and_then(|it| it.clone());
        if result.ok_or(LookupError::NotReady)?.is_ok() {
            return Ok(());
        }
        // An operator may have repaired the cause since the latest attempt.
        let repeated = self.recover_receipts().await;
        repeated.map_err(|err| TransferError::ReceiptsUnchecked(err.to_string()))?;
        self.recovery.send_replace(Some(Ok(())));
        Ok(())
    }

    /// One result for each line that is not blank. Completes even if the caller gives up.
    pub(crate) async fn import(
        self: Arc<Self>,
        body: Bytes,
        source: ImportSource,
        peers: PeerCheck,
        scope: TopicScope,
    ) -> Result<Vec<ImportResult>, TransferError> {
        self.check_can_hold()?;
        if memchr::memchr_iter(b'\n', &body).count() > MAX_IMPORT_LINES {
            return Err(TransferError::Conflict("one request may have at most 200000 lines"));
        }
        let timers = Arc::clone(&self.timers);
        let page = run_in_background(move || parse(&body, source, &timers)).await?;
        self.import_page(page, source, peers, scope).await
    }

    /// Imports new messages like the lines of a file. One result for each, in order.
    pub(crate) async fn import_messages(
        self: Arc<Self>,
        messages: Vec<ImportedMessage>,
        again: bool,
        peers: PeerCheck,
        scope: TopicScope,
    ) -> Result<Vec<ImportResult>, TransferError> {
        self.check_can_hold()?;
        let mut page = Page::default();
        for message in messages {
            page.add(message);
        }
        self.import_page(page, ImportSource::File { again }, peers, scope).await
    }

    pub(crate) fn check_can_hold(&self) -> Result<(), TransferError> {
        if self.observe_mode {
            return Err(TransferError::Conflict(
                "this proxy runs with --mode observe and cannot hold messages",
            ));
        }
        if self.brokers.cluster.bound().borrow().is_foreign() {
            return Err(TransferError::Conflict(
                "this proxy's data directory belongs to another cluster; check its --namesrv",
            ));
        }
        Ok(())
    }

    async fn import_page(
        self: Arc<Self>,
        Page { mut results, mut lines, .. }: Page,
        source: ImportSource,
        peers: PeerCheck,
        scope: TopicScope,
    ) -> Result<Vec<ImportResult>, TransferError> {
        lines.retain(|(position, message)| {
            let Err(cause) = scope.check(&message.hold.lane.topic) else { return true };
            results[*position].outcome = ImportOutcome::Refused(cause);
            false
        });
        // An evacuation begins with an empty import, and does not depend on the receipts.
        if source == (ImportSource::File { again: false }) && !results.is_empty() {
            self.await_recovery().await?;
        }
        let work = async move {
            let _permit = self.permit.acquire().await;
            // An earlier import's unconfirmed writes cannot be found yet.
            self.sync().await?;
            // Duplicates in slots that are set aside cannot be found either.
            self.timers.store.check_none_set_aside(&Filter::default().due_ms)?;
            let destinations = self.redirect(&mut lines, scope);
            let brokers = self.journaled_brokers(&lines, &destinations).await?;
            if !lines.is_empty()
                && let Some(journal) = &self.journal
            {
                journal.await_recovery().await.map_err(TransferError::JournalUnavailable)?;
            }
            let names = match source {
                ImportSource::Handoff { store, sequence } => {
                    self.receive(lines, &destinations, (store, sequence), &mut results).await?;
                    PendingNames::default()
                }
                ImportSource::File { .. } if lines.is_empty() => PendingNames::default(),
                ImportSource::File { again } => {
                    self.hold_file(lines, &destinations, again, &peers, &mut results).await?
                }
            };
            if let Some(journal) = &self.journal {
                let brokers = brokers.iter().map(String::as_str);
                journal.flush(brokers).await.map_err(TransferError::NotJournaled)?;
            }
            // Only now, so that a crash cannot leave a name without a message.
            for (position, withdrawal) in self.replace_earlier(names).await {
                if withdrawal.has_ended_series {
                    results[position].reason = Some(ENDED_SERIES.to_owned());
                }
                if withdrawal.is_unfinished && !peers.ignores_missing {
                    results[position].outcome = ImportOutcome::Undecided;
                }
            }
            Ok(results)
        };
        spawn_boxed(work).await.map_err(|_| HoldError::Closed)?
    }

    /// Responds to a peer that is about to import these messages.
    pub(crate) async fn check(
        &self,
        request: &ImportCheck,
    ) -> Result<ImportChecked, TransferError> {
        peer_check::check(&self.timers, &self.in_flight, request).await
    }

    /// Takes the cancel records of an evacuating proxy. Returns when they are durable.
    pub(crate) async fn import_cancels(&self, body: &[u8]) -> Result<(), TransferError> {
        self.add_cancels(cancel_records::parse(body)?).await
    }

    /// A release without cancel records may have cancelled any message accepted until now.
    fn missing_cancels(&self) -> CancelRecord {
        // Rounded up, so that the pages of an evacuation give the same record.
        let steps = self.timers.now_ms() / CLOCK_MARGIN_MS + 2;
        CancelRecord::unrecorded_before(steps * CLOCK_MARGIN_MS)
    }

    async fn add_cancels(&self, mut records: Vec<CancelRecord>) -> Result<(), TransferError> {
        let brokers: Vec<_> = self.brokers.cluster.master_clusters().into_keys().collect();
        CancelRecord::assign_to_brokers(&mut records, &brokers);
        self.timers.store.add_cancels(records.clone()).await?;
        if let Some(journal) = &self.journal {
            journal.add_cancels(&brokers, &records).await.map_err(TransferError::NotJournaled)?;
        }
        Ok(())
    }

    /// Assigns the messages of missing brokers to the targets of their redirects.
    fn redirect(&self, lines: &mut [ImportLine], scope: TopicScope) -> Destinations {
        let destinations = Destinations {
            masters: self.brokers.cluster.master_clusters(),
            overrides: self.overrides.current(),
            scope,
        };
        for (_, ImportedMessage { hold, .. }) in lines {
            if let Some(to) = destinations.replacement(&hold.lane.broker) {
                hold.replace_broker(to);
            }
        }
        destinations
    }

    /// The brokers of these messages. Fails unless their journals are writable.
    async fn journaled_brokers(
        &self,
        lines: &[ImportLine],
        destinations: &Destinations,
    ) -> Result<Vec<String>, TransferError> {
        let Some(journal) = &self.journal else { return Ok(Vec::new()) };
        let named: BTreeSet<_> = lines.iter().map(|(_, it)| &it.hold.lane.broker).collect();
        let brokers: Vec<_> =
            destinations.masters.keys().filter(|it| named.contains(it)).cloned().collect();
        for broker in &brokers {
            journal.prepare_import(broker).await.map_err(TransferError::JournalUnavailable)?;
        }
        Ok(brokers)
    }

    async fn receive(
        &self,
        mut lines: Vec<ImportLine>,
        destinations: &Destinations,
        (store, sequence): (u64, i64),
        results: &mut [ImportResult],
    ) -> Result<(), TransferError> {
        let mut receipt = self.settled_receipt(store).await?;
        if sequence < receipt.sequence {
            return Err(TransferError::Conflict(
                "a later handoff from the same data directory has been received",
            ));
        } else if sequence > receipt.sequence {
            receipt = HandoffReceipt { sequence, has_cancels: true, ..HandoffReceipt::default() };
        }
        for result in &mut *results {
            receipt.outcomes.get(&result.id).inspect(|outcome| result.outcome.clone_from(outcome));
        }
        lines.retain(|(_, line)| !receipt.outcomes.contains_key(&line.id));
        if results.iter().all(|it| receipt.outcomes.contains_key(&it.id)) {
            return Ok(());
        }
        let entry = |(_, it): &ImportLine| {
            Some([it.id.clone(), text(&it.hold.lane.topic), it.origins.last()?.mark.clone()])
        };
        let unsettled = lines.iter().filter_map(entry).collect();
        let position = self.timers.store.log_end().0;
        self.files
            .write_receipt(store, HandoffReceipt { unsettled, position, ..receipt.clone() })
            .await?;
        let source = ImportSource::Handoff { store, sequence };
        let mut known = known_outcome::find(&self.timers, &identities_of(&lines), source).await?;
        // Every replace in the group has already covered a peer's messages.
        if !source.is_peer(&self.peers) {
            let messages = lines.iter().map(|(_, it)| it);
            known_outcome::add_replaced(&self.names, messages, &mut known, source, false).await?;
        }
        self.hold_new(lines, known, destinations, source, None, results).await?;
        if results.iter().all(|it| it.outcome != ImportOutcome::Undecided) {
            receipt.outcomes.extend(results.iter().map(|it| (it.id.clone(), it.outcome.clone())));
            self.files.write_receipt(store, receipt).await?;
        }
        Ok(())
    }

    /// Reads a source's receipt, and adds the messages that an interrupted attempt stored. If the
    /// receipt is from an earlier release, records that the source's cancels are missing.
    async fn settled_receipt(&self, source: u64) -> Result<HandoffReceipt, TransferError> {
        let Some(mut receipt) = self.files.read_receipt(source).await? else {
            return Ok(HandoffReceipt { has_cancels: true, ..HandoffReceipt::default() });
        };
        if !receipt.has_cancels {
            self.timers.store.add_cancels(vec![self.missing_cancels()]).await?;
            receipt.has_cancels = true;
            self.files.write_receipt(source, receipt.clone()).await?;
        }
        let unsettled = std::mem::take(&mut receipt.unsettled);
        if unsettled.is_empty() {
            return Ok(receipt);
        }
        self.sync().await?;
        let origins: Vec<_> = unsettled.iter().map(|[.., mark]| Origin::read(mark)).collect();
        let lines: Vec<_> = unsettled
            .iter()
            .zip(&origins)
            .map(|([_, topic, _], it)| (topic.as_bytes(), it.as_slice()))
            .collect();
        for ([id, ..], found) in unsettled.iter().zip(dedup::find(&self.timers, &lines).await?) {
            if let Some(written) =
                found.matches.iter().find(|it| it.timer.local_id.0 >= receipt.position)
            {
                receipt
                    .outcomes
                    .insert(id.clone(), ImportOutcome::Held(message_id::short(written.timer.id.0)));
            }
        }
        self.files.write_receipt(source, receipt.clone()).await?;
        Ok(receipt)
    }

    async fn hold_file(
        &self,
        lines: Vec<ImportLine>,
        destinations: &Destinations,
        again: bool,
        peers: &PeerCheck,
        results: &mut [ImportResult],
    ) -> Result<PendingNames, TransferError> {
        let (source, messages) = (ImportSource::File { again }, identities_of(&lines));
        let in_flight = self.in_flight.publish(&messages);
        // Ask the peers first. If this proxy takes over a journal meanwhile, the local search still
        // finds its messages.
        let at_peers = peers.ask(&messages, again).await;
        let mut known = known_outcome::find(&self.timers, &messages, source).await?;
        add_peer_outcomes(&mut known, at_peers)?;
        let (messages, ignores_peers) = (lines.iter().map(|(_, it)| it), peers.ignores_missing);
        known_outcome::add_replaced(&self.names, messages, &mut known, source, ignores_peers)
            .await?;
        self.hold_new(lines, known, destinations, source, Some(in_flight), results).await
    }

    async fn hold_new(
        &self,
        lines: Vec<ImportLine>,
        known: Vec<Known>,
        destinations: &Destinations,
        source: ImportSource,
        in_flight: Option<InFlightGuard>,
        results: &mut [ImportResult],
    ) -> Result<PendingNames, TransferError> {
        match source {
            ImportSource::File { .. } => self.files.record_import().await?,
            ImportSource::Handoff { .. } => self.files.record_handoff().await?,
        }
        let (mut submitted, mut names) = (Vec::new(), PendingNames::default());
        let (is_from_peer, mut room) = (source.is_peer(&self.peers), HashMap::new());
        for ((position, message), known) in lines.into_iter().zip(known) {
            let Known { outcome, reason, matches, name } = known;
            let ImportedMessage { kind, hold, given_key_hash, .. } = message;
            if let Some(outcome) = outcome {
                if matches!(outcome, ImportOutcome::Known(Some(_))) {
                    names.known.extend(NamedImport::of(&hold, kind).map(|it| (position, it)));
                }
                let has_ended_key =
                    given_key_hash.is_some() && outcome == ImportOutcome::Known(None);
                results[position].reason =
                    reason.or_else(|| has_ended_key.then(|| ENDED_KEY.to_owned()));
                let is_outdated = matches!(source, ImportSource::Handoff { .. })
                    && !self.update_due(matches, hold.due_ms).await;
                results[position].outcome =
                    if is_outdated { ImportOutcome::Undecided } else { outcome };
            } else if let Some(cause) = self.rejection(&hold, destinations, &mut room) {
                results[position].outcome = ImportOutcome::Refused(cause);
            } else {
                if may_create_topic(&hold, is_from_peer) {
                    self.brokers.new_topics.insert(hold.lane.broker_name(), &hold.lane.topic);
                }
                let original_id = hold.original_id();
                let submit = |hold: Hold| self.timers.store.submit_async(hold);
                let stored = match &name {
                    Some(name) => name.unless_withdrawn(hold, submit),
                    None => Ok(submit(hold)),
                };
                match stored {
                    Ok(outcome) => submitted.push((position, original_id, outcome)),
                    Err(reason) => {
                        results[position].outcome = ImportOutcome::Known(None);
                        results[position].reason = Some(reason.to_owned());
                    }
                }
                names.new.extend(name.map(|it| (position, it)));
            }
        }
        let written = await_writes(submitted, results).await;
        if !written.is_empty() {
            // The preview at their former owner may have begun after they left.
            self.timers.store.previews().end_all();
        }
        // The source drops its copy on this response, so `--flush async` is not enough.
        if self.sync().await.is_err() {
            // The messages may still be stored, and no lookup finds them until then.
            self.names.keep_until_synced((std::mem::take(&mut names.new), in_flight));
        } else if self.brokers.new_topics.wait_saved().await {
            for (position, id) in written {
                results[position].outcome = ImportOutcome::Held(message_id::short(id.0));
            }
        }
        names.new.retain(|(at, _)| matches!(results[*at].outcome, ImportOutcome::Held(_)));
        Ok(names)
    }

    /// Returns the position of each line, and what has become of the earlier messages of its name.
    async fn replace_earlier(&self, names: PendingNames) -> Vec<(usize, ImportWithdrawal)> {
        let (mut positions, new): (Vec<_>, Vec<_>) = names.new.into_iter().unzip();
        let (known_positions, known): (Vec<_>, Vec<_>) = names.known.into_iter().unzip();
        positions.extend(known_positions);
        let mut withdrawals = self.names.withdraw_replaced(&new).await;
        drop(new);
        withdrawals.extend(self.names.finish_interrupted(&known).await);
        positions.into_iter().zip(withdrawals).collect()
    }

    /// Why a new message cannot be held. Otherwise it takes its share of `room`, which has what this
    /// page has left of each quota.
    fn rejection(
        &self,
        hold: &Hold,
        destinations: &Destinations,
        room: &mut HashMap<Bytes, u64>,
    ) -> Option<String> {
        let cause = destinations.rejection(&hold.lane.broker);
        if cause.is_some() || !destinations.scope.is_limited() {
            return cause;
        }
        let topic = &hold.lane.topic;
        let left = room.entry(topic.clone()).or_insert_with(|| {
            let taken_over = self.journal.as_ref().map_or(0, |it| it.journals_taken_over());
            let quota = self.overrides.quota(topic, &self.max_pending).unwrap_or(u64::MAX);
            with_takeovers(quota, taken_over).saturating_sub(self.timers.store.pending_of(topic))
        });
        if *left == 0 {
            return Some(format!("topic {} has reached its quota", text(topic)));
        }
        *left -= 1;
        None
    }

    /// A copy from an export file takes the due time of the original that it replaces.
    async fn update_due(&self, matches: Vec<DuplicateMatch>, due_ms: i64) -> bool {
        let mut copies: Vec<_> = matches.into_iter().map(|it| it.timer).collect();
        copies.retain(|it| {
            it.state == TimerState::Held && it.record.iter().any(|it| it.held.hold.due_ms != due_ms)
        });
        copies.truncate(1);
        let actor = Actor::only_means(Means::Import);
        self.timers
            .apply(
                &mut copies,
                Operation::Reschedule(due_ms, &actor),
                Instant::now() + STORE_TIMEOUT,
            )
            .await;
        copies
            .iter()
            .all(|it| matches!(it.state, TimerState::Rescheduled | TimerState::MaybeDelivered))
    }

    async fn sync(&self) -> Result<(), TransferError> {
        timeout(STORE_TIMEOUT, self.timers.store.sync()).await.map_err(|_| LookupError::Busy)??;
        Ok(())
    }
}

/// Returns the position and id of each message that the store has written, and records rejections.
async fn await_writes(
    submitted: Vec<(usize, Option<TimerId>, impl Future<Output = Option<Outcome>>)>,
    results: &mut [ImportResult],
) -> Vec<(usize, TimerId)> {
    let mut written = Vec::with_capacity(submitted.len());
    for (position, original_id, outcome) in submitted {
        match outcome.await {
            Some(
                Outcome::Held(id) | Outcome::Unconfirmed { id, .. } | Outcome::Unjournaled(id),
            ) => written.push((position, original_id.unwrap_or(id))),
            Some(Outcome::Refused(cause)) => {
                results[position].outcome = ImportOutcome::Refused(cause.to_string())
            }
            None => {}
        }
    }
    written
}

/// A missing response matters only if this proxy does not know every message.
fn add_peer_outcomes(known: &mut [Known], at_peers: PeerOutcomes) -> Result<(), TransferError> {
    if at_peers.is_err() && known.iter().all(|it| it.outcome.is_some()) {
        return Ok(());
    }
    for (known, outcome) in known.iter_mut().zip(at_peers?) {
        // A peer may know what has become of a message that this proxy cannot account for.
        if !matches!(known.outcome, Some(ImportOutcome::Known(_))) {
            known.outcome = ImportOutcome::most_certain(outcome, known.outcome.take());
        }
    }
    Ok(())
}

fn identities_of(lines: &[ImportLine]) -> Vec<MessageIdentity> {
    lines.iter().map(|(_, it)| MessageIdentity::of(it)).collect()
}

fn parse(body: &[u8], source: ImportSource, timers: &TimerService) -> Page {
    let mut page = Page::default();
    let account = timers.settings.account.as_deref();
    let now_ms = timers.now_ms();
    for (number, line) in
        (1..).zip(body.split(|byte| *byte == b'\n')).filter(|(_, it)| !it.trim_ascii().is_empty())
    {
        match export_format::read(line, account, now_ms) {
            Err(cause) => {
                // An earlier attempt may have accepted the line, and its receipt is keyed by id.
                let id = match source {
                    ImportSource::Handoff { .. } => id_of(line),
                    _ => None,
                };
                page.reject(id.unwrap_or_else(|| format!("line-{number}")), cause.to_string());
            }
            Ok(mut message) => {
                if !source.is_file() {
                    message.kind = ImportKind::Handoff;
                }
                // The proxy that exported it may have attempted it, before or after the export.
                if let Some(hold) = page.add(message)
                    && source.is_file()
                    && hold.due_ms <= now_ms
                {
                    hold.set_maybe_sent();
                }
            }
        }
    }
    page
}

/// The message id of a line that may be invalid otherwise.
fn id_of(line: &[u8]) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct IdOnly {
        id: String,
    }
    let IdOnly { id } = serde_json::from_slice(line).ok()?;
    message_id::decode(&id).map(|_| id)
}
