//! Selects and cancels the messages that a client recalls.
//!
//! A recall means the message with the stated due time, and the copies from retries of its send.

use std::time::Duration;

use tokio::time::Instant;

use super::resolve::{Operation, with_deadline};
use super::timer::Timer;
use super::{MAX_MESSAGES, TimerError, TimerService};
use crate::api::changes::{Recall, RecallOutcome, Recalled, Results};
use crate::api::copies::SendIdentity;
use crate::store::{Found, HistoryQuery, KeyQuery, LookupError};

/// Shorter than the clients' timeout of 3 s.
const RECALL_TIMEOUT: Duration = Duration::from_millis(2_500);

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
        let is_for_broker = |record: &Found| {
            recall.broker.as_ref().is_none_or(|it| it == record.held.hold.lane.broker_name())
        };
        let candidates =
            timers.iter().filter(|it| it.history.is_some() || it.record.iter().all(is_for_broker));
        let has_due_time = |it: &SendIdentity| it.due_times().any(|ms| Some(ms) == recall.due_ms);
        let sent = candidates.map(Timer::send_identity).find(has_due_time);
        let before = timers.len();
        match &sent {
            Some(sent) => timers.retain(|it| {
                let other = it.send_identity();
                sent.is_same_message(&other) || sent.is_same_send(&other) || may_be(sent, it)
            }),
            None => timers.retain(|it| recall.broker.is_none() || may_be_rescheduled(it)),
        }
        let has_mismatch = sent.is_none() && timers.len() < before;
        self.apply(&mut timers, Operation::Cancel, deadline).await;
        let mut results = Results::default();
        timers.iter().for_each(|it| self.add_result_with_send(it, Operation::Cancel, &mut results));
        Ok(Recalled { has_mismatch, ..Recalled::new(results, if_empty) })
    }

    async fn with_unique_key(
        &self,
        Recall { topic, key, .. }: &Recall,
    ) -> Result<Vec<Timer>, LookupError> {
        let query = KeyQuery::id_or_unique_key(None, Some(topic.as_bytes()), key.as_bytes());
        let candidates = self.store.find_candidates(&query, MAX_MESSAGES, RECALL_TIMEOUT).await?;
        let records = candidates.into_records();
        let with_key = HistoryQuery::default().or_key(None, key.as_bytes());
        let mut history = self.whole_history(with_key, MAX_MESSAGES).await?;
        history.retain(|it| it.details.as_ref().is_some_and(|details| details.topic == topic));
        Ok(Timer::join(records, history))
    }
}

/// If so, the message's original due time is unknown.
fn may_be_rescheduled(timer: &Timer) -> bool {
    timer.history.is_some() || timer.record.as_ref().is_none_or(|record| record.lsn.0 != timer.id.0)
}

/// Whether `timer` may be the message, transferred back from a proxy that rescheduled it.
fn may_be(sent: &SendIdentity, timer: &Timer) -> bool {
    timer.has_changed_owner() && timer.accepted_ms == sent.accepted_ms
}
