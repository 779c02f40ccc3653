//! Holds the message of a committed transaction, unless an earlier commit has.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use super::{Commit, CommitError, Holding, real_topic};
use crate::acl::Signer;
use crate::admission::{Admission, AdmissionAction};
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::intercept::delay::has_level;
use crate::intercept::half_message::{CommittedMessage, committed_message};
use crate::intercept::hold::signed_record;
use crate::intercept::order::is_ordered;
use crate::intercept::transaction_marks::TransactionMarks;
use crate::metrics::Why;
use crate::names::NamedCommit;
use crate::remoting::broker_message::BrokerMessage;
use crate::session::local_requests::LocalRequests;
use crate::store::{Found, Held, Hold, Lsn, Outcome};

/// After this long, a commit is held even if the journal cannot be written.
const JOURNAL_TIMEOUT: Duration = Duration::from_secs(30);

impl LocalRequests {
    /// Holds the message unless an earlier commit did. Returns `None` if the message is due and the
    /// broker can commit it.
    pub(super) async fn hold_once(
        &self,
        half: &BrokerMessage,
        marks: TransactionMarks,
        commit: &Commit,
    ) -> Result<Option<Holding>, CommitError> {
        let Commit { request, admission, open_since, .. } = commit;
        let admitted = match admission.admit(request, AdmissionAction::Commit).await {
            Err(rejection) if rejection.is_denial() => {
                return Err(CommitError::Final { code: rejection.code, remark: rejection.remark });
            }
            other => other,
        };
        if let Some(cause) = self.parts.store.poisoned() {
            // The store has failed, so a record found now may be missing after a restart.
            return Err(CommitError::Retry(cause));
        }
        self.record_if_check_back(half, commit);
        let search = self.search_permit(half, commit).await?;
        // Register before the search, so that two proxies that ask each other cannot both hold it.
        let _holding = self.parts.timers.commits.begin_hold(&marks.written);
        let may_be_repeated = self.may_be_repeated(half, commit);
        if let Some(holding) = self.find_earlier(half, &marks, commit, may_be_repeated).await? {
            return Ok(Some(holding));
        }
        drop(search);
        let now_ms = self.now_ms();
        let policy = self.policy_for(half, admission)?;
        let expired = self.expired_by_default(half, now_ms, &policy);
        let has_expired = expired.is_some();
        let message = expired.or_else(|| committed_message(half, now_ms, &policy));
        let is_due_at_broker = message.is_none();
        // A peer may be retrying the same commit, and would not notice if the broker executed it.
        let is_shared = may_be_repeated && self.parts.peers.is_enabled();
        let overdue = || committed_message(half, half.born_ms, &policy).filter(|_| is_shared);
        let Some(message) = message.or_else(overdue) else { return Ok(None) };
        // Another proxy that gets a check-back would not find an unjournaled message.
        if let Some(journal) = &self.parts.journal
            && open_since.is_none_or(|since| since.elapsed() < JOURNAL_TIMEOUT)
        {
            journal.check_not_recovering(&admission.broker.name).map_err(CommitError::Retry)?;
        }
        let needs_proxy = has_expired || !message.schedule.is_empty();
        match admitted {
            Ok(it) => {
                let held = self.hold(&message, marks, it.signer, now_ms, commit, may_be_repeated);
                match held.await? {
                    Ok(holding) => Ok(Some(holding)),
                    Err(_) if is_due_at_broker => Ok(None),
                    Err(refusal) => Err(CommitError::Retry(refusal)),
                }
            }
            Err(_) if message.due_ms <= now_ms && !needs_proxy => Ok(None),
            Err(rejection) => Err(CommitError::Retry(rejection.remark)),
        }
    }

    /// The message with its original due time, if the commit is too late for `--expire-after`.
    fn expired_by_default(
        &self,
        half: &BrokerMessage,
        now_ms: EpochMs,
        policy: &Policy,
    ) -> Option<CommittedMessage> {
        let lateness_ms = self.parts.timers.default_expiry_ms(real_topic(half))?;
        let message = committed_message(half, half.born_ms, policy)?;
        let is_late = message.due_ms.saturating_add_unsigned(lateness_ms) < now_ms;
        // A relative delay counts from the commit.
        let is_overdue =
            committed_message(half, now_ms, policy).is_none_or(|it| it.due_ms <= now_ms);
        (is_late && is_overdue && message.schedule.expire_ms.is_none()).then_some(message)
    }

    /// A message with a delay level needs its broker's table.
    pub(super) fn policy_for(
        &self,
        half: &BrokerMessage,
        admission: &Admission,
    ) -> Result<Cow<'_, Policy>, CommitError> {
        match admission.policy(&self.parts.policy) {
            Err(unknown) if has_level(half.properties()) => Err(CommitError::Retry(unknown.remark)),
            known => Ok(known.unwrap_or(Cow::Borrowed(&self.parts.policy))),
        }
    }

    /// Stores the message. The inner error means that the store rejected it and wrote nothing.
    async fn hold(
        &self,
        message: &CommittedMessage,
        marks: TransactionMarks,
        signer: Signer,
        now_ms: EpochMs,
        commit: &Commit,
        may_be_repeated: bool,
    ) -> Result<Result<Holding, String>, CommitError> {
        let CommittedMessage { send, due_ms, kind, schedule, name } = message;
        let (parts, Admission { broker, client, .. }) = (&self.parts, &*commit.admission);
        if let Some(cause) = parts.bound.borrow().refusal(&broker.cluster) {
            return Err(CommitError::Retry(cause));
        }
        let _budget = parts.budget.take(send.body.len()).await;
        let ordered = is_ordered(send, &parts.policy.ordered_topics, &parts.order_topics.borrow());
        let mut hold =
            signed_record(send, signer, &broker.name, *due_ms, now_ms, client.clone(), ordered);
        hold.keys = marks.append_to(&hold.keys);
        if may_be_repeated && *due_ms <= now_ms && schedule.is_empty() {
            // An earlier commit may have gone to the broker, which leaves no record here.
            hold.set_maybe_sent();
        }
        if let Some(lateness_ms) = schedule.expire_ms {
            hold.set_expiry_ms(lateness_ms);
        }
        let record = parts.journal.as_ref().map(|_| Hold { body: Bytes::new(), ..hold.clone() });
        let (outcome, named) = match name.clone() {
            Some(name) => {
                let held = Box::pin(parts.names.hold_committed(name, hold, !may_be_repeated));
                match held.await.map_err(CommitError::Retry)? {
                    None => return Ok(Ok(Holding { record: None, named: NamedCommit::Void })),
                    Some((outcome, named)) => (Some(outcome), named),
                }
            }
            None => (parts.store.submit_async(hold).await, NamedCommit::Unknown),
        };
        match outcome {
            Some(Outcome::Held(id) | Outcome::Unreplicated { id, .. }) => {
                parts.metrics.intercept_held.get_or_create(&Why { why: kind }).inc();
                parts.metrics.intercept_accepted.inc();
                let found = |hold| Box::new(Found { lsn: Lsn(id.0), held: Held { id, hold } });
                Ok(Ok(Holding { record: record.map(found), named }))
            }
            Some(Outcome::Unconfirmed { why, .. }) => {
                for mark in marks.written {
                    let holding = parts.timers.commits.begin_hold(std::slice::from_ref(&mark));
                    self.commits.unconfirmed.insert(mark, holding);
                }
                Err(CommitError::retry(why))
            }
            Some(Outcome::Refused(why)) => Ok(Err(why.to_string())),
            None => Err(CommitError::retry("shutting down")),
        }
    }
}
