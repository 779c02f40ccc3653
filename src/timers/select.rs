//! Lookups and changes by one id or key.

use std::time::Duration;

use tokio::time::Instant;

use super::describe::message_tag;
use super::resolve::{Operation, with_deadline};
use super::timer::Timer;
use super::{MAX_MESSAGES, MAX_UNCONFIRMED, TimerError, TimerService};
use crate::api::changes::{Changed, Results};
use crate::api::messages::MatchedBy;
use crate::remoting::message_id;
use crate::remoting::recall_handle::RecallHandle;
use crate::store::{Found, HistoryQuery, HistoryRecord, LookupError, TimerId};

/// Outcomes that are still unknown after this time are reported as undecided.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_millis(900);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Selector {
    /// The message with this id, or else those with this unique key. Recall handles set `topic`.
    Name { id: Option<TimerId>, topic: Option<String>, unique_key: String },
    /// One of a message's keys, or its unique key.
    Key { topic: Option<String>, key: String, tag: Option<String> },
}

impl TimerService {
    /// Parses an id, a unique key or a recall handle.
    pub(crate) fn selector(&self, name: &str, is_forwarded: bool) -> Selector {
        match RecallHandle::decode(name) {
            Some(RecallHandle { topic, unique_key, .. }) => {
                Selector::Name { id: None, topic: Some(topic), unique_key }
            }
            None => Selector::Name {
                id: self.parse_id(name, is_forwarded),
                topic: None,
                unique_key: name.to_owned(),
            },
        }
    }

    /// An id that several stores may have issued is valid only at the proxy the user addressed.
    pub(super) fn parse_id(&self, name: &str, is_forwarded: bool) -> Option<TimerId> {
        message_id::decode(name)
            .map(TimerId)
            .filter(|id| !is_forwarded || id.is_unique() || self.store.has_unique_ids())
    }

    /// Finds held and completed messages.
    pub(crate) async fn find(
        &self,
        selector: &Selector,
    ) -> Result<(MatchedBy, Vec<Timer>), TimerError> {
        let records = self.records(selector).await?;
        let history = self.history(selector, &records).await?;
        let mut timers = Timer::join(records, history);
        self.inspect(&mut timers).await;
        if timers.is_empty() {
            Err(TimerError::NotFound)
        } else {
            Ok((selector.matched_by(&timers), timers))
        }
    }

    /// The latest state of the message with this id.
    pub(crate) async fn find_id(&self, id: TimerId) -> Result<Timer, TimerError> {
        let (_, timers) = self.find(&self.selector(&message_id::short(id.0), false)).await?;
        let with_id = timers.into_iter().filter(|it| [it.id, it.local_id].contains(&id));
        with_id.max_by_key(|it| it.local_id).ok_or(TimerError::NotFound)
    }

    /// Changes all matching messages, or none if their number is not the expected one.
    pub(crate) async fn change(
        &self,
        selector: &Selector,
        operation: Operation,
        expect: Option<usize>,
    ) -> Result<Changed, TimerError> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.wait_for_commit(selector.topic_and_key().1).await?;
        let mut timers = with_deadline(deadline, self.select_for_change(selector, expect)).await?;
        let by = selector.matched_by(&timers);
        if by == MatchedBy::Id && is_ambiguous(&timers) {
            return Err(TimerError::AmbiguousId);
        }
        let candidates = with_deadline(deadline, self.untagged_imports(selector)).await?;
        let more = is_truncated(&timers).then_some(true);
        if by != MatchedBy::Id {
            let copies = with_deadline(deadline, self.delivered_copies(&timers)).await?;
            timers.extend(copies.timers);
        }
        self.apply(&mut timers, operation, deadline).await;
        let mut results =
            Results { candidates: self.results(&candidates).messages, ..Results::default() };
        for timer in &timers {
            match by {
                MatchedBy::Id => self.add_result_with_send(timer, operation, &mut results),
                _ => self.add_result(timer, &mut results),
            }
        }
        if !results.is_empty() {
            return Ok(Changed { more, ..Changed::new(by, results) });
        }
        if let Selector::Name { unique_key: name, .. } = selector {
            let by_key = self.store.lookup_key(None, name.as_bytes(), 1).await?;
            if by_key.iter().any(|it| it.held.hold.unique_key != name) {
                return Err(TimerError::KeyWithoutTopic(name.clone()));
            }
        }
        Err(TimerError::NotFound)
    }

    async fn select_for_change(
        &self,
        selector: &Selector,
        expect: Option<usize>,
    ) -> Result<Vec<Timer>, TimerError> {
        let records = self.records(selector).await?;
        if records.len() > MAX_MESSAGES {
            return Err(LookupError::TooMany.into());
        }
        let (has_records, is_counted) =
            (!records.is_empty(), records.len() > MAX_UNCONFIRMED || expect.is_some());
        let history = match !has_records || is_counted || self.has_recent_transfers() {
            true => self.history(selector, &records).await?,
            false => Vec::new(),
        };
        let mut timers = Timer::join(records, history);
        // A key may be in use again, so earlier messages are reported only if nothing else matches.
        timers.retain(|it| !has_records || it.record.is_some() || it.has_changed_owner());
        if is_counted {
            self.inspect(&mut timers).await;
            let held = timers.iter().filter(|it| it.state.may_be_held()).count();
            check_count(held, expect)?;
            timers.retain(|it| held == 0 || it.state.may_be_held() || it.has_changed_owner());
        }
        Ok(timers)
    }

    /// For a selector with a tag: completed imports with its key. The history has no tags.
    async fn untagged_imports(&self, selector: &Selector) -> Result<Vec<Timer>, LookupError> {
        if !matches!(selector, Selector::Key { tag: Some(_), .. }) || !self.has_recent_transfers() {
            return Ok(Vec::new());
        }
        let (topic, key) = selector.topic_and_key();
        let with_key = HistoryQuery::default().or_key(topic, key);
        let history = self.whole_history(with_key, MAX_MESSAGES).await?;
        Ok(history.into_iter().map(Timer::from).filter(Timer::has_changed_owner).collect())
    }

    /// Returns up to [`MAX_MESSAGES`] + 1 records, so that callers can detect too many matches.
    async fn records(&self, selector: &Selector) -> Result<Vec<Found>, LookupError> {
        let (topic, key) = selector.topic_and_key();
        let mut records = match selector {
            Selector::Name { id, .. } => {
                self.store.find_by_id_or_key(*id, topic, key, MAX_MESSAGES + 1).await?
            }
            Selector::Key { .. } => self.store.lookup_key(topic, key, MAX_MESSAGES + 1).await?,
        };
        if let Selector::Key { tag: tag @ Some(_), .. } = selector {
            if records.len() > MAX_MESSAGES {
                return Err(LookupError::TooMany);
            }
            records.retain(|it| message_tag(&it.held.hold) == *tag);
        }
        Ok(records)
    }

    async fn history(
        &self,
        selector: &Selector,
        records: &[Found],
    ) -> Result<Vec<HistoryRecord>, LookupError> {
        let (wanted, (topic, key)) =
            (HistoryQuery::ids(records.iter().map(|it| it.held.id)), selector.topic_and_key());
        let wanted = match selector {
            Selector::Name { id: Some(id), .. } => wanted.or_key(topic, key).or_id(*id),
            // The history has no tags.
            Selector::Key { tag: Some(_), .. } => wanted,
            Selector::Key { topic: None, .. } => wanted.or_key(None, key).or_key_in_any_topic(key),
            _ => wanted.or_key(topic, key),
        };
        self.store.query_history(wanted, MAX_MESSAGES + 1).await
    }
}

impl Selector {
    fn topic_and_key(&self) -> (Option<&[u8]>, &[u8]) {
        let (Self::Name { topic, unique_key: key, .. } | Self::Key { topic, key, .. }) = self;
        (topic.as_deref().map(str::as_bytes), key.as_bytes())
    }

    fn matched_by(&self, timers: &[Timer]) -> MatchedBy {
        match self {
            Self::Key { .. } => MatchedBy::Key,
            Self::Name { id: Some(id), .. }
                if timers.iter().any(|it| [it.id, it.local_id].contains(id)) =>
            {
                MatchedBy::Id
            }
            Self::Name { topic: Some(_), .. } => MatchedBy::RecallHandle,
            Self::Name { .. } => MatchedBy::UniqueKey,
        }
    }
}

/// Whether a lookup has reached its limit, so that more messages may match.
pub(crate) fn is_truncated(timers: &[Timer]) -> bool {
    timers.len() > MAX_MESSAGES
}

pub(crate) fn check_count(held: usize, expect: Option<usize>) -> Result<(), TimerError> {
    if held == expect.unwrap_or(held.min(MAX_UNCONFIRMED)) {
        Ok(())
    } else {
        Err(TimerError::UnexpectedCount(held))
    }
}

/// Whether timers with one id are different messages. A restored directory issues ids again.
pub(super) fn is_ambiguous<'a>(timers: impl IntoIterator<Item = &'a Timer>) -> bool {
    let mut times = timers.into_iter().map(|it| it.accepted_ms).filter(|ms| *ms != 0);
    times.next().is_some_and(|first| times.any(|other| other != first))
}
