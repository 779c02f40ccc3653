//! Selects and cancels the messages that a client recalls.
//!
//! A recall means the message with the stated due time, and the copies from retries of its send.
//! Usually the key has one message, and no body is read.

use std::time::Duration;

use tokio::time::Instant;

use super::resolve::{Operation, with_deadline};
use super::timer::{Timer, TimerState};
use super::{MAX_BULK_RECORDS, MAX_MESSAGES, TimerError, TimerService};
use crate::api::changes::{MessageResult, Recall, RecallOutcome, Recalled, Results};
use crate::api::copies::SendIdentity;
use crate::store::{Found, HistoryQuery, HistoryRecord, KeyQuery, LookupError};

/// Shorter than the clients' timeout of 3 s.
const RECALL_TIMEOUT: Duration = Duration::from_millis(2_500);

const AMBIGUOUS: &str = "nothing was cancelled, because messages with different content have this \
    unique key and due time; cancel one by its id, or all by their unique key, with the HTTP API";

impl TimerService {
    pub(crate) async fn recall(&self, recall: &Recall) -> Result<Recalled, TimerError> {
        let deadline = Instant::now() + RECALL_TIMEOUT;
        self.wait_for_commit(recall.key.as_bytes()).await?;
        let mut timers = with_deadline(deadline, self.with_unique_key(recall)).await?;
        let if_empty = if timers.iter().any(|it| it.record.is_some()) {
            RecallOutcome::Mismatch
        } else {
            RecallOutcome::Unknown
        };
        if timers.len() > 1 {
            Box::pin(self.prepare_comparison(recall, &mut timers, deadline)).await?;
        }
        let before = timers.len();
        let named = all_named(recall, &timers);
        let sent = named.first().map(|it| it.send_identity());
        let is_ambiguous = match sent {
            Some(_) => differ(named.into_iter().filter(|it| it.state != TimerState::Cancelled)),
            None => {
                timers.retain(|it| is_fallback(recall, it));
                differ(timers.iter().filter(|it| it.state.may_be_held()))
            }
        };
        let has_match = sent.is_some();
        let has_mismatch = timers.len() < before;
        let mut results = Results::default();
        if is_ambiguous && timers.iter().any(|it| it.state.may_be_held()) {
            let why = Some(AMBIGUOUS.to_owned());
            results.messages.push(MessageResult { why, ..MessageResult::default() });
        } else if let Some(sent) = sent {
            results = self.cancel_with_copies(&sent, timers, deadline).await;
        } else {
            self.apply(&mut timers, Operation::Cancel, deadline).await;
            for timer in &timers {
                self.add_result_with_send(timer, Operation::Cancel, &mut results);
            }
        }
        Ok(Recalled { has_mismatch, has_match, ..Recalled::new(results, if_empty) })
    }

    /// Finds out the states, and the content of the messages that the recall may concern.
    async fn prepare_comparison(
        &self,
        recall: &Recall,
        timers: &mut [Timer],
        deadline: Instant,
    ) -> Result<(), LookupError> {
        self.apply(timers, Operation::Inspect, deadline).await;
        let sent = all_named(recall, timers).first().map(|it| it.send_identity());
        let is_compared = |it: &Timer| match &sent {
            Some(sent) => {
                is_named(recall, it)
                    || may_be(sent, it)
                    || sent.may_be_same_send(&it.send_identity())
            }
            None => it.state.may_be_held() && is_fallback(recall, it),
        };
        let compared = timers.iter_mut().filter(|it| is_compared(it)).collect();
        with_deadline(deadline, self.read_content_hashes(compared)).await
    }

    async fn cancel_with_copies(
        &self,
        sent: &SendIdentity,
        timers: Vec<Timer>,
        deadline: Instant,
    ) -> Results {
        let is_proven = |it: &Timer| {
            let other = it.send_identity();
            sent.is_same_message(&other) || sent.is_proven_copy(&other) || may_be(sent, it)
        };
        let (mut proven, mut possible): (Vec<_>, Vec<_>) = timers.into_iter().partition(is_proven);
        possible.retain(|it| sent.may_be_same_send(&it.send_identity()));
        self.apply(&mut proven, Operation::Cancel, deadline).await;
        let mut results = Results::default();
        proven.iter().for_each(|it| self.add_result_with_send(it, Operation::Cancel, &mut results));
        // A second round must not reach the copies of a copy, which may be separate sends.
        for send in results.messages.iter_mut().filter_map(|it| it.send.as_mut()) {
            send.key_hash = send.key_hash.filter(|_| send.sent_due_ms == sent.sent_due_ms);
        }
        let Results { messages, transferred, .. } = self.results_of_copies(sent, &possible);
        results.transferred.extend(transferred);
        for copy in messages {
            match results.messages.first_mut() {
                Some(original) => original.include_copy(&copy),
                // The original was transferred, and its new owner reports on it.
                None => results.messages.push(copy),
            }
        }
        results
    }

    /// The messages with the key, without those in the history that cannot matter.
    async fn with_unique_key(&self, recall: &Recall) -> Result<Vec<Timer>, LookupError> {
        let Recall { topic, key, due_ms, .. } = recall;
        let query = KeyQuery::id_or_unique_key(None, Some(topic.as_bytes()), key.as_bytes());
        let candidates = self.store.find_candidates(&query, MAX_MESSAGES, RECALL_TIMEOUT).await?;
        let timers = Timer::join(candidates.into_records(), Vec::new());
        let targets = timers.iter().filter(|it| due_ms.is_none() || is_named(recall, it));
        let targets: Vec<_> = targets.map(Timer::send_identity).collect();
        let mut history = if targets.is_empty() || self.has_recent_transfers() {
            self.history_of_key(recall, &timers).await?
        } else {
            let latest_ms = self.settings.attempts.recent_ms();
            self.in_history(targets.iter().filter(|it| it.earliest_copy_ms() <= latest_ms)).await?
        };
        history.retain(|it| it.details.as_ref().is_some_and(|details| details.topic == topic));
        Ok(Timer::join(timers.into_iter().filter_map(|it| it.record).collect(), history))
    }

    /// For a much-used key, only the entries around the due times of the recall and of `timers`.
    async fn history_of_key(
        &self,
        recall: &Recall,
        timers: &[Timer],
    ) -> Result<Vec<HistoryRecord>, LookupError> {
        let with_key = || HistoryQuery::default().or_key(None, recall.key.as_bytes());
        let newest = self.store.query_history(with_key(), MAX_MESSAGES + 1).await?;
        if newest.is_empty() && timers.is_empty() {
            Box::pin(self.check_history_intact(with_key())).await?;
        }
        if newest.len() <= MAX_MESSAGES {
            return Ok(newest);
        }
        let named = recall.due_ms.map(|due_ms| SendIdentity { due_ms, ..SendIdentity::default() });
        let sends: Vec<_> = timers.iter().map(Timer::send_identity).chain(named).collect();
        match SendIdentity::all_copy_due_times(&sends) {
            Some(due_ms) => self.whole_history(with_key().due_in(due_ms), MAX_BULK_RECORDS).await,
            None => Ok(newest),
        }
    }
}

/// Whether the message has the recall's due time and broker.
fn is_named(recall: &Recall, timer: &Timer) -> bool {
    let is_for_broker = |record: &Found| {
        recall.broker.as_ref().is_none_or(|it| it == record.held.hold.lane.broker_name())
    };
    timer.record.iter().all(is_for_broker)
        && recall.due_ms.is_some_and(|ms| timer.send_identity().due_times().any(|it| it == ms))
}

/// The pending ones come first, because the others may be earlier uses of the same object.
fn all_named<'a>(recall: &Recall, timers: &'a [Timer]) -> Vec<&'a Timer> {
    let mut named: Vec<_> = timers.iter().filter(|it| is_named(recall, it)).collect();
    // Another message may have been rescheduled to the same time.
    let was_sent_so = |it: &&Timer| it.send_identity().sent_due_ms == recall.due_ms;
    if named.len() > 1 && named.iter().any(was_sent_so) {
        named.retain(was_sent_so);
    }
    named.sort_by_key(|it| !it.state.may_be_held());
    named
}

/// Whether the recall means this message if none [`is_named`].
fn is_fallback(recall: &Recall, timer: &Timer) -> bool {
    (recall.broker.is_none() && !recall.is_exact) || may_be_rescheduled(timer)
}

/// Whether any two of the messages are known to have different content.
fn differ<'a>(timers: impl Iterator<Item = &'a Timer>) -> bool {
    let mut hashes = timers.filter_map(|it| it.content_hash);
    hashes.next().is_some_and(|first| hashes.any(|other| other != first))
}

/// Whether the message's original due time is unknown. A record has it in its properties, unless
/// they give a level.
fn may_be_rescheduled(timer: &Timer) -> bool {
    let has_level = || timer.send_identity().level.is_some();
    timer.record.as_ref().is_none_or(|record| record.lsn.0 != timer.id.0 && has_level())
}

/// Whether `timer` may be the message, transferred back from a proxy that rescheduled it.
fn may_be(sent: &SendIdentity, timer: &Timer) -> bool {
    let has_other_content = timer.content_hash.zip(sent.content_hash).is_some_and(|(a, b)| a != b);
    timer.has_changed_owner() && timer.accepted_ms == sent.accepted_ms && !has_other_content
}
