//! Selects and cancels the messages that a client recalls.
//!
//! A unique key is not unique: a client's retry repeats it, and so does a consumer that resends a
//! message. A recall means the message with the stated due time, and retries of the same send.

use std::time::Duration;

use tokio::time::Instant;

use super::resolve::{Operation, with_deadline};
use super::timer::Timer;
use super::{MAX_MESSAGES, TimerError, TimerService};
use crate::api::changes::{Recall, RecallOutcome, Recalled};
use crate::clock::EpochMs;
use crate::store::{Found, HistoryQuery, LookupError};

/// Shorter than the clients' timeout of 3 s.
const RECALL_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long a client may keep retrying one send.
const RETRY_WINDOW_MS: u64 = 120_000;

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
        let sent = candidates.flat_map(times).find(|it| Some(it.due_ms) == recall.due_ms);
        match sent {
            Some(sent) => timers
                .retain(|it| times(it).any(|other| sent.is_retried_as(other)) || sent.may_be(it)),
            None => timers.retain(|it| recall.broker.is_none() || may_be_rescheduled(it)),
        }
        self.apply(&mut timers, Operation::Cancel, deadline).await;
        Ok(Recalled::new(self.results(&timers), if_empty))
    }

    async fn with_unique_key(
        &self,
        Recall { topic, key, .. }: &Recall,
    ) -> Result<Vec<Timer>, LookupError> {
        let mut records =
            self.store.lookup_key(Some(topic.as_bytes()), key.as_bytes(), MAX_MESSAGES).await?;
        if records.len() == MAX_MESSAGES {
            return Err(LookupError::TooMany);
        }
        records.retain(|it| it.held.hold.unique_key == key);
        let mut history = self
            .store
            .query_history(HistoryQuery::default().or_key(None, key.as_bytes()), MAX_MESSAGES)
            .await?;
        history.retain(|it| it.details.as_ref().is_some_and(|details| details.topic == topic));
        Ok(Timer::join(records, history))
    }
}

/// If so, the message's original due time is unknown.
fn may_be_rescheduled(timer: &Timer) -> bool {
    timer.history.is_some() || timer.record.as_ref().is_none_or(|record| record.lsn.0 != timer.id.0)
}

fn times(timer: &Timer) -> impl Iterator<Item = SendTimes> {
    let due = timer
        .record
        .iter()
        .map(|it| it.held.hold.due_ms)
        .chain(timer.details().map(|it| it.due_ms));
    due.map(|due_ms| SendTimes { due_ms, accepted_ms: timer.accepted_ms })
}

#[derive(Debug, Clone, Copy)]
struct SendTimes {
    due_ms: EpochMs,
    accepted_ms: EpochMs,
}

impl SendTimes {
    fn is_retried_as(self, other: Self) -> bool {
        let later = self.accepted_ms.saturating_sub(other.accepted_ms);
        let has_same_delay = self.due_ms.saturating_sub(other.due_ms) == later;
        self.due_ms == other.due_ms || (has_same_delay && later.unsigned_abs() <= RETRY_WINDOW_MS)
    }

    /// Whether `timer` may be this message, transferred back from a proxy that rescheduled it.
    fn may_be(self, timer: &Timer) -> bool {
        timer.has_changed_owner() && timer.accepted_ms == self.accepted_ms
    }
}
