//! Lookups and changes by one id or key.

use std::time::Duration;

use tokio::time::Instant;

use super::describe::message_tag;
use super::resolve::{Operation, with_deadline};
use super::results::add_unconfirmed;
use super::timer::Timer;
use super::topic_scope::TopicScope;
use super::{BULK_TIMEOUT, MAX_MESSAGES, MAX_UNCONFIRMED, TimerError, TimerService};
use crate::api::changes::{Changed, Results};
use crate::api::messages::MatchedBy;
use crate::remoting::message_id;
use crate::remoting::recall_handle::RecallHandle;
use crate::store::{
    Candidates, Filter, Found, HistoryQuery, HistoryRecord, KeyQuery, KeyRequest, LookupError,
    Mark, TimerId,
};
use crate::util::slowdown::RequestTimeout;

/// Outcomes that are still unknown after this time are reported as undecided.
pub(super) const CHANGE_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(900);
/// Limits the history shown for a name. A heartbeat replaces its message thousands of times a day.
const MAX_COMPLETED_OF_NAME: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Selector {
    /// The message with this id, or else those with this unique key. Recall handles set `topic`.
    Name { id: Option<TimerId>, topic: Option<String>, unique_key: String, scope: TopicScope },
    /// One of a message's keys, or its unique key.
    Key { topic: Option<String>, key: String, tag: Option<String>, scope: TopicScope },
}

/// The messages that a request is about to change.
pub(crate) struct Selection {
    timers: Vec<Timer>,
    time_left: Duration,
}

impl Selection {
    pub(crate) fn may_have_pending(&self) -> bool {
        self.timers.iter().any(|it| it.state.may_be_held())
    }
}

impl TimerService {
    /// Parses an id, a unique key or a recall handle.
    pub(crate) fn selector(&self, name: &str, is_forwarded: bool, scope: TopicScope) -> Selector {
        match RecallHandle::decode(name) {
            Some(RecallHandle { topic, unique_key, .. }) => {
                Selector::Name { id: None, topic: Some(topic), unique_key, scope }
            }
            None => Selector::Name {
                id: self.parse_id(name, is_forwarded),
                topic: None,
                unique_key: name.to_owned(),
                scope,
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
        self.prepare_lookup(selector.topic_and_key().1, selector.id()).await?;
        let records = self.records(selector).await?;
        let history = self.history(selector, &records).await?;
        let mut timers = Timer::join(records, history);
        if selector.schedule_name().is_some() {
            timers.sort_by_key(|timer| (timer.accepted_ms, timer.local_id));
        }
        self.inspect_or_fail(&mut timers).await?;
        if timers.is_empty() {
            Err(self.not_found(selector).await)
        } else {
            Ok((selector.matched_by(&timers), timers))
        }
    }

    /// The latest state of the message with this id.
    pub(crate) async fn find_id(&self, id: TimerId) -> Result<Timer, TimerError> {
        let selector = self.selector(&message_id::short(id.0), false, TopicScope::All);
        let (_, timers) = self.find(&selector).await?;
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
        let selection = self.select(selector, expect).await?;
        self.execute(selector, selection, operation).await
    }

    /// The first half of [`Self::change`], which changes nothing.
    pub(crate) async fn select(
        &self,
        selector: &Selector,
        expect: Option<usize>,
    ) -> Result<Selection, TimerError> {
        let mut deadline = Instant::now() + CHANGE_TIMEOUT.get();
        self.prepare_change_of(selector.topic_and_key().1, selector.id()).await?;
        let candidates = self.candidates(selector, deadline - Instant::now()).await?;
        if candidates.omitted > 0 {
            deadline = Instant::now() + CHANGE_TIMEOUT.get();
        }
        let select = self.select_for_change(selector, candidates, expect);
        let timers = with_deadline(deadline, select).await?;
        Ok(Selection { timers, time_left: deadline - Instant::now() })
    }

    pub(crate) async fn execute(
        &self,
        selector: &Selector,
        Selection { mut timers, time_left }: Selection,
        operation: Operation,
    ) -> Result<Changed, TimerError> {
        let deadline = Instant::now() + time_left;
        let by = selector.matched_by(&timers);
        if by == MatchedBy::Id && is_ambiguous(&timers) {
            return Err(TimerError::AmbiguousId);
        }
        let candidates = with_deadline(deadline, self.untagged_imports(selector)).await?;
        let more = is_truncated(&timers).then_some(true);
        if by == MatchedBy::Id {
            let read = self.read_content_hashes(timers.iter_mut().collect());
            Box::pin(with_deadline(deadline, read)).await?;
        } else {
            let copies = with_deadline(deadline, self.delivered_copies(&timers)).await?;
            timers.extend(copies.timers);
        }
        // A change by id is recorded when it is extended to the message's copies.
        let recorded = (by != MatchedBy::Id)
            .then(|| self.record_for_replaced_proxies(operation, || selector.key_requests()));
        self.apply(&mut timers, operation, deadline).await;
        if let Some(recorded) = recorded {
            recorded.await;
        }
        let mut results =
            Results { candidates: self.results(&candidates).messages, ..Results::default() };
        for timer in &timers {
            match by {
                MatchedBy::Id => self.add_result_with_send(timer, operation, &mut results),
                _ => self.add_result(timer, &mut results),
            }
        }
        if by == MatchedBy::Key {
            results.messages.extend(self.result_for_set_aside(&Filter::default().due_ms));
        }
        if !results.is_empty() {
            if by == MatchedBy::Key {
                let query = selector.history_query(&[]);
                add_unconfirmed(&mut results, self.store.check_confirmed(&query));
                let reachable =
                    self.store.check_reachable(|| selector.query().lookup_hashes()).await;
                add_unconfirmed(&mut results, reachable);
                let (topic, key) = selector.topic_and_key();
                // The query has no key if the selector has a tag.
                self.add_unreplicated(&mut results, query.or_key(topic, key)).await;
            }
            return Ok(Changed { more, ..Changed::new(by, results) });
        }
        if let Selector::Name { unique_key: name, scope, .. } = selector {
            let limit = if scope.is_limited() { MAX_UNCONFIRMED } else { 1 };
            for key in [name.clone(), Mark::Name(name).to_string()] {
                let by_key = self.store.lookup_key(None, key.as_bytes(), limit).await?;
                if by_key.iter().any(|it| scope.has_record(it) && it.held.hold.unique_key != name) {
                    return Err(TimerError::KeyWithoutTopic(name.clone()));
                }
            }
        }
        Err(self.not_found(selector).await)
    }

    /// The error for a selector that has matched nothing.
    async fn not_found(&self, selector: &Selector) -> TimerError {
        let intact = Box::pin(self.check_history_intact(selector.history_query(&[]))).await;
        intact.map_or_else(TimerError::Lookup, |()| TimerError::NotFound)
    }

    async fn select_for_change(
        &self,
        selector: &Selector,
        mut candidates: Candidates,
        expect: Option<usize>,
    ) -> Result<Vec<Timer>, TimerError> {
        let has_transfers = self.has_recent_transfers();
        if !candidates.open.is_empty() && !has_transfers {
            // A message that completed before its due time was cancelled. Unless it is a copy, drop
            // it to avoid reading the history.
            let Candidates { open, completed, .. } = &mut candidates;
            let is_copy = |it: &Found| {
                open.iter().any(|open| open.held.hold.unique_key == it.held.hold.unique_key)
            };
            completed.retain(|it| it.held.hold.due_ms <= self.now_ms() || is_copy(it));
        }
        let records = match candidates.open.is_empty() && selector.schedule_name().is_none() {
            true => self.all_records(selector, candidates).await?,
            false => candidates.into_records(),
        };
        let has_records = !records.is_empty();
        let is_counted = records.len() > MAX_UNCONFIRMED || expect.is_some();
        let mut history = match !has_records || has_transfers {
            true => self.history(selector, &records).await?,
            false => Vec::new(),
        };
        if !has_transfers {
            // The older entries have completed, so omitting them does not affect the change.
            history.truncate(MAX_MESSAGES);
        }
        let mut timers = Timer::join(records, history);
        // A key may be in use again, so earlier messages are reported only if nothing else matches.
        timers.retain(|it| !has_records || it.record.is_some() || it.has_changed_owner());
        if is_counted {
            self.inspect(&mut timers).await;
            self.replace_reassigned(&mut timers).await;
            let held = timers.iter().filter(|it| it.state.may_be_held()).count();
            check_count(held, expect)?;
            timers.retain(|it| held == 0 || it.state.may_be_held() || it.has_changed_owner());
        }
        Ok(timers)
    }

    /// For a selector with a tag: completed imports with its key, whatever their tag.
    async fn untagged_imports(&self, selector: &Selector) -> Result<Vec<Timer>, LookupError> {
        if !matches!(selector, Selector::Key { tag: Some(_), .. }) || !self.has_recent_transfers() {
            return Ok(Vec::new());
        }
        let (topic, key) = selector.topic_and_key();
        let with_key = HistoryQuery::default().or_key(topic, key);
        let mut history = self.query_full_history(with_key, MAX_MESSAGES).await?;
        selector.scope().filter_history(&mut history, &[]);
        Ok(history.into_iter().map(Timer::from).filter(Timer::has_changed_owner).collect())
    }

    /// `step_timeout` limits each step of the search. Only the first search for a frequently used
    /// key takes many steps.
    pub(super) async fn candidates(
        &self,
        selector: &Selector,
        step_timeout: Duration,
    ) -> Result<Candidates, LookupError> {
        let query = selector.query();
        let find = self.store.find_candidates(&query, MAX_MESSAGES, step_timeout);
        let mut candidates = with_deadline(Instant::now() + BULK_TIMEOUT.get(), find).await?;
        candidates.open.retain(|it| selector.admits(it));
        candidates.completed.retain(|it| selector.admits(it));
        // A change by key with pending matches applies to them first, and runs this check later.
        if candidates.open.is_empty() || !matches!(selector, Selector::Key { .. }) {
            self.store.check_reachable(|| query.lookup_hashes()).await?;
        }
        Ok(candidates)
    }

    /// Adds the omitted records of completed messages, unless there are too many.
    async fn all_records(
        &self,
        selector: &Selector,
        candidates: Candidates,
    ) -> Result<Vec<Found>, LookupError> {
        if candidates.omitted == 0 || candidates.omitted + candidates.open.len() > MAX_MESSAGES {
            return Ok(candidates.into_records());
        }
        let mut records = self.store.lookup(&selector.query(), 2 * MAX_MESSAGES).await?;
        records.retain(|it| selector.admits(it));
        Ok(records)
    }

    /// The records of all pending messages, and of completed ones if there are few enough.
    async fn records(&self, selector: &Selector) -> Result<Vec<Found>, LookupError> {
        if selector.schedule_name().is_some() {
            return Ok(self.candidates(selector, BULK_TIMEOUT.get()).await?.open);
        }
        let mut records = self.store.lookup(&selector.query(), MAX_MESSAGES + 1).await?;
        if records.len() > MAX_MESSAGES {
            match self.candidates(selector, BULK_TIMEOUT.get()).await {
                Ok(candidates) => return Ok(candidates.into_records()),
                // Return the truncated list, unless the tag or scope filter could empty it.
                Err(LookupError::TooMany)
                    if selector.tag().is_none() && records.iter().all(|it| selector.admits(it)) => {
                }
                Err(err) => return Err(err),
            }
        }
        records.retain(|it| selector.admits(it));
        Ok(records)
    }

    async fn history(
        &self,
        selector: &Selector,
        records: &[Found],
    ) -> Result<Vec<HistoryRecord>, LookupError> {
        let query = selector.history_query(records);
        let limit = selector.schedule_name().map_or(MAX_MESSAGES + 1, |_| MAX_COMPLETED_OF_NAME);
        let mut history = self.store.query_history(query, limit).await?;
        let is_truncated = history.len() > MAX_MESSAGES;
        selector.scope().filter_history(&mut history, records);
        if is_truncated && history.len() <= MAX_MESSAGES {
            // Entries of other topics may have displaced a match.
            return Err(LookupError::TooMany);
        }
        Ok(history)
    }
}

impl Selector {
    fn key_requests(&self) -> Vec<KeyRequest> {
        let (topic, key) = self.topic_and_key();
        self.scope().restrict(KeyRequest::new(topic, key, self.tag().map(String::as_bytes)))
    }

    /// Set if the key is the mark of a `SCHEDULE_NAME`.
    fn schedule_name(&self) -> Option<&str> {
        Mark::name_in(self.topic_and_key().1)
    }

    fn history_query(&self, records: &[Found]) -> HistoryQuery {
        let wanted = HistoryQuery::ids(records.iter().map(|it| it.held.id));
        let (topic, key) = self.topic_and_key();
        match self {
            Self::Name { id: Some(id), .. } => wanted.or_key(topic, key).or_id(*id),
            // Not every history entry has its tag.
            Self::Key { tag: Some(_), .. } => wanted,
            Self::Key { topic: None, .. } => wanted.or_key(None, key).or_key_in_any_topic(key),
            _ => wanted.or_key(topic, key),
        }
    }

    fn query(&self) -> KeyQuery {
        let (topic, key) = self.topic_and_key();
        match self {
            Self::Name { id, .. } => KeyQuery::id_or_unique_key(*id, topic, key),
            Self::Key { .. } => match topic.zip(self.schedule_name()) {
                Some((topic, name)) => KeyQuery::name(topic, name),
                None => KeyQuery::any_key(topic, key),
            },
        }
    }

    fn id(&self) -> Option<TimerId> {
        match self {
            Self::Name { id, .. } => *id,
            Self::Key { .. } => None,
        }
    }

    fn tag(&self) -> Option<&String> {
        match self {
            Self::Key { tag, .. } => tag.as_ref(),
            Self::Name { .. } => None,
        }
    }

    fn scope(&self) -> &TopicScope {
        let (Self::Name { scope, .. } | Self::Key { scope, .. }) = self;
        scope
    }

    /// Checks the topic scope and the tag, which the indexes do not cover.
    fn admits(&self, record: &Found) -> bool {
        self.scope().has_record(record)
            && self.tag().is_none_or(|tag| message_tag(&record.held.hold).as_ref() == Some(tag))
    }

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
