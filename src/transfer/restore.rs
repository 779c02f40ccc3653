//! Brings back messages that only an operator has ended: those of a bulk cancel's backup, and those
//! whose successors an operator has cancelled.
//!
//! Each becomes a new message with a derived id, so the importer recognizes a repeat. Its stamp is
//! just above that of the cancelled message, so any later request for its name wins.

mod backups;
mod endings;
mod rules;

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use hyper::Method;

use self::backups::BackupReader;
use self::rules::{Goal, RestoreRules, Verdict};
use super::TransferError;
use super::import::Importer;
use super::lines::MAX_IMPORT_LINES;
use super::peer_check::PeerCheck;
use crate::api::client::Request;
use crate::api::problem::Problem;
use crate::api::transfer::{ImportOutcome, ImportResult, ImportedLine};
use crate::api::undo::{
    BackupId, Endings, EndingsRequest, EndingsResponse, MAX_ENDINGS, SavedCancels, SavedMessage,
    Undone,
};
use crate::api::{Merge, path};
use crate::config::topic_scope::TopicScope;
use crate::journal::Journal;
use crate::store::{MessageKey, TimerId};
use crate::timers::export_format::{self, ImportedMessage};
use crate::timers::{TimerService, text};
use crate::util::background::run_in_background;

/// A message, and the position of its line.
type Line = (usize, ImportedMessage);

pub(crate) struct Restorer {
    importer: Arc<Importer>,
    timers: Arc<TimerService>,
    journal: Option<Arc<Journal>>,
}

impl Restorer {
    pub(crate) fn new(
        importer: Arc<Importer>,
        timers: Arc<TimerService>,
        journal: Option<Arc<Journal>>,
    ) -> Self {
        Self { importer, timers, journal }
    }

    /// The bulk cancels that have backups at this proxy.
    pub(crate) async fn list(&self, scope: TopicScope) -> Result<SavedCancels, TransferError> {
        let dir = self.timers.settings.backup_dir.clone();
        read_backups(move || backups::list(&dir, &scope)).await
    }

    /// Restores this proxy's file number `step` of a bulk cancel.
    pub(crate) async fn undo(
        &self,
        id: BackupId,
        step: usize,
        again: bool,
        peers: &PeerCheck,
        scope: &TopicScope,
    ) -> Result<Undone, TransferError> {
        let (dir, topics) = (self.timers.settings.backup_dir.clone(), scope.clone());
        let open = move || BackupReader::open(&dir, id, step, &topics);
        let Some(mut reader) = read_backups(open).await? else {
            return Ok(Undone::default());
        };
        let mut undone = Undone { files: 1, more: reader.has_next_file, ..Undone::default() };
        loop {
            let (lines, returned) = read_backups(move || Ok((reader.next_page()?, reader))).await?;
            if lines.is_empty() {
                return Ok(undone);
            }
            reader = returned;
            for result in self.restore(lines, Goal::Undo, again, peers, scope).await? {
                undone.add(ImportedLine::from(result));
            }
        }
    }

    /// Imports the lines of an export, including the messages whose successors an operator has
    /// cancelled. One result for each line that is not blank.
    pub(crate) async fn import_with_replaced(
        &self,
        body: Bytes,
        again: bool,
        peers: &PeerCheck,
        scope: &TopicScope,
    ) -> Result<Vec<ImportResult>, TransferError> {
        let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
        let lines = Vec::from_iter(lines.take(MAX_IMPORT_LINES + 1).map(|it| body.slice_ref(it)));
        if lines.len() > MAX_IMPORT_LINES {
            return Err(TransferError::Conflict("one request may have at most 200000 lines"));
        }
        self.restore(lines, Goal::RestoreReplaced, again, peers, scope).await
    }

    /// What this proxy knows about the messages. Changes nothing.
    pub(crate) async fn find_endings(
        &self,
        messages: &[SavedMessage],
    ) -> Result<EndingsResponse, TransferError> {
        self.importer.await_recovery().await?;
        if let Some(journal) = &self.journal {
            journal.await_recovery().await.map_err(TransferError::JournalUnavailable)?;
        }
        Ok(EndingsResponse { endings: endings::find(&self.timers, messages).await? })
    }

    /// One result for each line.
    async fn restore(
        &self,
        lines: Vec<Bytes>,
        goal: Goal,
        again: bool,
        peers: &PeerCheck,
        scope: &TopicScope,
    ) -> Result<Vec<ImportResult>, TransferError> {
        self.importer.check_can_hold()?;
        let (timers, topics) = (Arc::clone(&self.timers), scope.clone());
        let (mut results, messages) =
            run_in_background(move || parse(&lines, &timers, &topics)).await?;
        let endings = self.find_endings_in_group(&messages, peers).await?;
        let now_ms = self.timers.now_ms();
        let rules = RestoreRules { goal, again, now_ms, history_ms: self.timers.history_ms() };
        let (mut positions, mut imports, mut in_doubt) = (Vec::new(), Vec::new(), Vec::new());
        for ((at, mut message), endings) in messages.into_iter().zip(endings) {
            match rules.decide(&message.hold, &endings) {
                Verdict::Leave(outcome, reason) => {
                    results[at].outcome = outcome;
                    results[at].reason = reason.map(str::to_owned);
                    continue;
                }
                Verdict::InDoubt(restore, cause) => {
                    results[at].outcome = ImportOutcome::Refused(cause.to_owned());
                    in_doubt.push((at, restore.renew(message)));
                    continue;
                }
                Verdict::Held => {
                    results[at].outcome = ImportOutcome::Known(Some(message.id));
                    continue;
                }
                // The proxy that exported it may have attempted it.
                Verdict::ImportAsIs if message.hold.due_ms <= now_ms => {
                    message.hold.set_maybe_sent();
                }
                Verdict::ImportAsIs => {}
                Verdict::Restore(restore) => message = restore.renew(message),
            }
            positions.push(at);
            imports.push(message);
        }
        // A late repeat must not ask the operator to take a risk for what is already done.
        let restored = self.find_endings_in_group(&in_doubt, peers).await?;
        for ((at, message), endings) in in_doubt.into_iter().zip(restored) {
            if endings.is_pending {
                results[at].outcome = ImportOutcome::Known(Some(message.id));
            }
        }
        if imports.is_empty() {
            return Ok(results);
        }
        let peers = PeerCheck { peers: peers.peers.clone(), ..*peers };
        let imported = Arc::clone(&self.importer)
            .import_messages(imports, again, peers, scope.clone())
            .await?;
        for (at, result) in positions.into_iter().zip(imported) {
            results[at] = ImportResult { id: std::mem::take(&mut results[at].id), ..result };
        }
        Ok(results)
    }

    /// One result for each message.
    async fn find_endings_in_group(
        &self,
        messages: &[Line],
        peers: &PeerCheck,
    ) -> Result<Vec<Endings>, TransferError> {
        let mut endings = Vec::with_capacity(messages.len());
        for page in messages.chunks(MAX_ENDINGS) {
            let request = EndingsRequest { messages: page.iter().map(describe).collect() };
            // Ask the peers first. If this proxy takes over a journal meanwhile, the local search
            // still finds its endings.
            let mut all = ask_peers(&request, peers).await?;
            all.merge(self.find_endings(&request.messages).await?);
            endings.extend(all.endings);
        }
        Ok(endings)
    }
}

async fn ask_peers(
    body: &EndingsRequest,
    check: &PeerCheck,
) -> Result<EndingsResponse, TransferError> {
    let nothing = EndingsResponse { endings: vec![Endings::default(); body.messages.len()] };
    if !check.peers.has_peers() {
        return Ok(nothing);
    }
    let request = Request::new(Method::POST, path::IMPORT_ENDINGS).json(body);
    let mut responses = check.gather(&request, nothing).await;
    explain_old_peers(&mut responses.errors);
    if let Some((peer, _)) =
        responses.bodies.iter().find(|(_, it)| it.endings.len() != body.messages.len())
    {
        return Err(TransferError::PeersUnchecked(format!("{peer} gave an incomplete response")));
    }
    let merged = responses.merge().map_err(|err| TransferError::PeersUnchecked(err.detail))?;
    if check.ignores_missing {
        return Ok(merged.body);
    }
    merged.into_complete().map_err(|err| TransferError::PeersUnchecked(err.to_string()))
}

/// A merge would take the status 404 of a peer without the route for an empty result.
pub(crate) fn explain_old_peers(errors: &mut [(String, Problem)]) {
    for (_, problem) in errors.iter_mut().filter(|(_, it)| it.is_not_found()) {
        *problem = Problem::conflict("its release cannot undo a cancel; upgrade it");
    }
}

async fn read_backups<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, TransferError> {
    run_in_background(read).await.flatten().map_err(TransferError::BackupUnreadable)
}

/// A preliminary result for each line, and the valid messages with their positions.
fn parse(
    lines: &[Bytes],
    timers: &TimerService,
    scope: &TopicScope,
) -> (Vec<ImportResult>, Vec<Line>) {
    let (account, now_ms) = (timers.settings.account.as_deref(), timers.now_ms());
    let (mut results, mut messages) = (Vec::new(), Vec::new());
    for (at, line) in lines.iter().enumerate() {
        let read = export_format::read(line, account, now_ms).and_then(|message| {
            scope.check(&message.hold.lane.topic).map_err(anyhow::Error::msg)?;
            Ok(message)
        });
        let (id, outcome) = match read {
            Ok(message) => {
                let id = message.id.clone();
                messages.push((at, message));
                (id, ImportOutcome::Undecided)
            }
            Err(cause) => (format!("line-{}", at + 1), ImportOutcome::Refused(cause.to_string())),
        };
        results.push(ImportResult { id, outcome, reason: None });
    }
    (results, messages)
}

fn describe((_, ImportedMessage { origins, hold, .. }): &Line) -> SavedMessage {
    SavedMessage {
        topic: text(&hold.lane.topic),
        name: hold.name().map(str::to_owned),
        origins: origins.iter().map(|origin| origin.mark.clone()).collect(),
        key_hash: MessageKey::of(TimerId(0), hold).hash,
        accepted_ms: hold.accepted_ms,
        stamp_time: hold.stamp().time,
    }
}
