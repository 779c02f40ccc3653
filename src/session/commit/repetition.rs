//! Decides whether a commit repeats one that this proxy or a peer has completed. Holding its
//! message again would undo a cancel.

use std::future::ready;

use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use super::set_aside::set_aside_at_ms;
use super::{CommitError, HoldAttempt, Holding, real_topic};
use crate::api::client::Request;
use crate::api::path;
use crate::api::transactions::{TransactionFound, TransactionQuery};
use crate::intercept::transaction_marks::TransactionMarks;
use crate::peers::{Extent, FanOut};
use crate::remoting::properties::name;
use crate::store::LookupError;
use crate::timers::{PendingCommits, TransactionLookup, TransactionSearch, text};
use crate::util::slowdown::RequestTimeout;

const SEARCH_WAIT: RequestTimeout = RequestTimeout::from_millis(500);
/// How long a commit waits for an operator to restore a history file. Giving up risks only a
/// duplicate delivery.
const RESTORE_TIMEOUT_MS: i64 = 3_600_000;
/// The born time comes from the producer's clock.
const CLOCK_TOLERANCE_MS: i64 = 600_000;

impl HoldAttempt<'_> {
    pub(super) fn key_hash(&self) -> u64 {
        PendingCommits::hash_of(self.half.properties().get(name::UNIQ_KEY).unwrap_or_default())
    }

    pub(super) fn may_be_repeated(&self) -> bool {
        let commits = &self.parts.timers.commits;
        !self.commit.is_first()
            || self.commit.open_since.is_some()
            || !commits.is_before_check_back(self.key_hash(), self.half.born_ms)
    }

    /// Limits concurrent searches, so that a backlog of commits does not overload the peers. Waits
    /// only briefly, because the transaction is locked meanwhile.
    pub(super) async fn search_permit(&self) -> Result<Option<SemaphorePermit<'_>>, CommitError> {
        if !self.may_be_repeated() {
            return Ok(None);
        }
        let permit = timeout(SEARCH_WAIT.get(), self.commits.searches.acquire()).await;
        // The semaphore is never closed.
        permit.map(Result::ok).map_err(|_| CommitError::retry("many late commits are waiting"))
    }

    /// Searches for a message held by an earlier commit of the same transaction.
    pub(super) async fn find_earlier(
        &self,
        may_be_repeated: bool,
    ) -> Result<Option<Holding>, CommitError> {
        let broker = &self.commit.admission.broker.name;
        // Search the journal first, because a takeover moves messages from there into the store.
        if let Some(journal) = self.parts.journal.as_ref().filter(|_| may_be_repeated) {
            let found =
                journal.has_transaction(broker, real_topic(self.half), &self.marks.searched);
            if found.await.map_err(CommitError::retry)? {
                return Ok(Some(Holding::default()));
            }
        }
        let unconfirmed = &self.commits.unconfirmed;
        if let Some(holding) = self.find_held().await.map_err(CommitError::retry)? {
            self.marks.written.iter().for_each(|mark| drop(unconfirmed.remove(mark)));
            return Ok(Some(holding));
        }
        if self.marks.searched.iter().any(|mark| unconfirmed.contains_key(mark)) {
            return Err(CommitError::retry("the disk has not confirmed the write yet"));
        }
        if !may_be_repeated {
            return Ok(None);
        }
        match Box::pin(self.is_withdrawn_or_at_peer()).await {
            Ok(is_found) => Ok(is_found.then(Holding::default)),
            Err(cause) => self.wait_or_set_aside(cause).await.map(Some),
        }
    }

    /// Handles a message that may have been cancelled: retries until a deadline, and then sets the
    /// message aside.
    async fn wait_or_set_aside(&self, cause: String) -> Result<Holding, CommitError> {
        let now_ms = self.parts.clock.wall_ms();
        let since_ms = *self.commit.undecided_since_ms.get_or_init(|| now_ms);
        if now_ms < set_aside_at_ms(self.half, since_ms) {
            return Err(CommitError::Retry(cause));
        }
        let broker = &self.commit.admission.broker.name;
        let policy = self.policy()?;
        let saved = self.commits.set_aside.save(self.half, broker, &policy).await;
        let unsaved = |err| CommitError::Retry(format!("{cause}; cannot set it aside: {err}"));
        let file = saved.map_err(unsaved)?;
        tracing::error!(
            file = %file.display(),
            cause,
            "a committed message is set aside; look its key up when all proxies are back, and \
             then restore it with send --from FILE, or delete the file"
        );
        Ok(Holding::default())
    }

    /// Searches the records and the history. A gap in the history does not delay a first commit.
    async fn find_held(&self) -> Result<Option<Holding>, LookupError> {
        let (half, is_first) = (self.half, self.commit.is_first());
        let lookup = self.lookup(&self.marks.searched);
        let search = match is_first {
            true => lookup.find_for_first_commit().await?,
            false => Box::pin(lookup.find()).await?,
        };
        let gap = match search {
            TransactionSearch::Held(record) => {
                return Ok(Some(Holding { record, ..Holding::default() }));
            }
            TransactionSearch::NotFound(gap) => gap,
        };
        let earliest_ms = half.born_ms.min(half.stored_ms).saturating_sub(CLOCK_TOLERANCE_MS);
        let Some(gap) = gap.filter(|gap| !is_first && gap.until_ms >= earliest_ms) else {
            return Ok(None);
        };
        if self.parts.clock.wall_ms() < half.stored_ms.saturating_add(RESTORE_TIMEOUT_MS) {
            return Err(LookupError::Io(gap.to_string()));
        }
        tracing::error!(
            topic = %real_topic(half).escape_ascii(),
            half.born_ms,
            "completing a commit although its message may have been delivered: {gap}"
        );
        Ok(None)
    }

    /// Whether this proxy has cancelled or transferred the message, or a peer has held it.
    async fn is_withdrawn_or_at_peer(&self) -> Result<bool, String> {
        // A cancel record has only the mark that a check-back searches for.
        let marks =
            TransactionMarks::of(self.half, &self.commit.admission.broker.name, true).searched;
        let local = self.lookup(&marks).is_withdrawn(self.half.born_ms).await;
        if local == Ok(true) {
            return Ok(true);
        }
        let mut peers = self.parts.peers.fan_out().for_messages(Extent::Cancels);
        if peers.has_peers() {
            let query = TransactionQuery {
                topic: text(real_topic(self.half)),
                marks: marks.join(" "),
                key_hash: self.key_hash(),
                born_ms: self.half.born_ms,
            };
            if ask_peers(&mut peers, &query).await? {
                return Ok(true);
            }
        }
        local.map_err(|err| err.to_string())
    }

    fn lookup<'a>(&'a self, marks: &'a [String]) -> TransactionLookup<'a> {
        TransactionLookup { service: &self.parts.timers, topic: real_topic(self.half), marks }
    }
}

/// Returns whether a peer has held the message. Fails if none has, but some result is missing.
async fn ask_peers(peers: &mut FanOut, query: &TransactionQuery) -> Result<bool, String> {
    let request = Request::get(path::TRANSACTIONS).query(query);
    let responses = peers.gather(&request, ready(Ok(TransactionFound::default()))).await;
    let merged = responses.merge().map_err(|problem| problem.detail)?;
    if merged.body.held || !merged.is_partial() {
        return Ok(merged.body.held);
    }
    let silent = |peer| format!("no response from {peer}: start it, or remove it if it is gone");
    let missing: Vec<_> = merged.unanswered.iter().map(silent).chain(merged.problems).collect();
    Err(format!("another proxy may have held or cancelled the message: {}", missing.join("; ")))
}
