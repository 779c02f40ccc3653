//! Lookups and changes by one id or key.

pub(super) mod selector;

use std::slice;
use std::time::Duration;

use tokio::time::Instant;

use self::selector::{Selector, SelectorKind};
use super::change::UNSTORED_TIMEOUT;
use super::completeness::SendStage;
use super::resolve::{Operation, with_deadline};
use super::target::{SearchScope, Target};
use super::timer::Timer;
use super::undecided::Undecided;
use super::{
    BULK_TIMEOUT, CHANGE_TIMEOUT, MAX_BULK_RECORDS, MAX_MESSAGES, MAX_UNCONFIRMED, TimerError,
    TimerService,
};
use crate::api::changes::{Changed, Results};
use crate::api::messages::MatchedBy;
use crate::config::topic_scope::TopicScope;
use crate::remoting::message_id;
use crate::remoting::recall_handle::RecallHandle;
use crate::store::{
    BulkQuery, Candidates, Found, HistoryQuery, HistoryRecord, LookupError, Mark, OnCorrupt,
    TimerId,
};

/// Limits the history shown for a name. A heartbeat replaces its message thousands of times a day.
const MAX_COMPLETED_OF_NAME: usize = 100;

/// The messages that a request is about to change.
pub(crate) struct Matches {
    target: Target,
    timers: Vec<Timer>,
    time_left: Duration,
}

impl Matches {
    pub(crate) fn may_have_pending(&self) -> bool {
        self.timers.iter().any(|it| it.state.may_be_held())
    }
}

impl TimerService {
    /// Parses an id, a unique key or a recall handle.
    pub(crate) fn selector(&self, text: &str, is_forwarded: bool, scope: TopicScope) -> Selector {
        let (id, topic, key) = match RecallHandle::decode(text) {
            Some(handle) => (None, Some(handle.topic), handle.unique_key),
            None => (self.parse_id(text, is_forwarded), None, text.to_owned()),
        };
        Selector { kind: SelectorKind::IdOrUniqueKey(id), topic, key, tag: None, scope }
    }

    /// An id that several stores may have issued is valid only at the proxy the user addressed.
    pub(super) fn parse_id(&self, text: &str, is_forwarded: bool) -> Option<TimerId> {
        message_id::decode(text)
            .map(TimerId)
            .filter(|id| !is_forwarded || id.is_unique() || self.store.has_unique_ids())
    }

    /// Finds held and completed messages.
    pub(crate) async fn find(
        &self,
        selector: &Selector,
    ) -> Result<(MatchedBy, Vec<Timer>), TimerError> {
        let mut targets = [Target { search_scope: SearchScope::History, ..selector.target() }];
        // Sends at earlier stages have not been acknowledged.
        self.check_before_lookup(&mut targets, SendStage::Queued, UNSTORED_TIMEOUT.get()).await;
        targets[0].check()?;
        let records = self.records(selector).await?;
        let history = self.history(selector, &records).await?;
        let mut timers = Timer::join(records, history);
        if selector.kind == SelectorKind::Name {
            timers.sort_by_key(|timer| (timer.accepted_ms, timer.local_id));
        }
        self.inspect_or_fail(&mut timers).await?;
        if selector.matched_by(&timers) != MatchedBy::Id && self.store.may_have_migrated() {
            Box::pin(self.find_migrated(&mut targets)).await;
            for migrated in &targets[0].migrated {
                if timers.iter().all(|it| it.id != migrated.id) {
                    timers.push(Timer::migrated(migrated.id));
                }
            }
        }
        if timers.is_empty() {
            self.check_after_lookup(&mut targets).await;
            targets[0].check()?;
            return Err(TimerError::NotFound);
        }
        Ok((selector.matched_by(&timers), timers))
    }

    /// The latest state of the message with this id.
    pub(crate) async fn find_id(&self, id: TimerId) -> Result<Timer, TimerError> {
        let selector = self.selector(&message_id::short(id.0), false, TopicScope::All);
        let (_, timers) = self.find(&selector).await?;
        let with_id = timers.into_iter().filter(|it| it.has_id(Some(id)));
        with_id.max_by_key(|it| it.local_id).ok_or(TimerError::NotFound)
    }

    /// Changes all matching messages, or none if their number is not the expected one.
    pub(crate) async fn change(
        &self,
        selector: &Selector,
        operation: Operation<'_>,
        expect: Option<usize>,
    ) -> Result<Changed, TimerError> {
        let matches = self.select(selector, expect).await?;
        self.execute(selector, matches, operation).await
    }

    /// The first half of [`Self::change`], which changes nothing.
    pub(crate) async fn select(
        &self,
        selector: &Selector,
        expect: Option<usize>,
    ) -> Result<Matches, TimerError> {
        let mut deadline = Instant::now() + CHANGE_TIMEOUT.get();
        let mut target = selector.target();
        self.begin_change(slice::from_mut(&mut target), UNSTORED_TIMEOUT.get()).await;
        // A retry soon finds an unstored message. A count needs every match.
        if target.cause == Some(Undecided::Unstored) || expect.is_some() {
            target.check()?;
        }
        let candidates = self.candidates(selector, deadline - Instant::now()).await?;
        if candidates.omitted > 0 {
            deadline = Instant::now() + CHANGE_TIMEOUT.get();
        }
        let select = self.select_for_change(selector, candidates, expect);
        let timers = with_deadline(deadline, select).await?;
        Ok(Matches { target, timers, time_left: deadline - Instant::now() })
    }

    pub(crate) async fn execute(
        &self,
        selector: &Selector,
        Matches { mut target, mut timers, time_left }: Matches,
        operation: Operation<'_>,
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
            // The change is recorded when it is extended to the message's copies.
            target.request = None;
        } else {
            let copies = with_deadline(deadline, self.delivered_copies(&timers)).await?;
            timers.extend(copies.timers);
        }
        target.search_scope = match by {
            MatchedBy::Key if !timers.is_empty() => SearchScope::Pending,
            _ => SearchScope::of_send(&timers),
        };
        self.execute_change(operation, slice::from_mut(&mut target), &mut timers, deadline).await;
        if timers.is_empty() {
            target.check()?;
        }
        let candidates = self.results(&candidates).messages;
        let results = Results { candidates, ..self.results_of(operation, &target, &timers) };
        if !results.is_empty() {
            return Ok(Changed { more, ..Changed::new(by, results) });
        }
        if let Selector { kind: SelectorKind::IdOrUniqueKey(_), key: text, scope, .. } = selector {
            let limit = if scope.is_limited() { MAX_UNCONFIRMED } else { 1 };
            for key in [text.clone(), Mark::Name(text).to_string()] {
                let by_key = self.store.current().lookup_key(None, key.as_bytes(), limit).await?;
                if by_key.iter().any(|it| scope.has_record(it) && it.held.hold.unique_key != text) {
                    return Err(TimerError::KeyWithoutTopic(text.clone()));
                }
            }
        }
        Err(TimerError::NotFound)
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
        let records = match candidates.open.is_empty() && selector.kind != SelectorKind::Name {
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
        if selector.tag.is_none() || !self.has_recent_transfers() {
            return Ok(Vec::new());
        }
        let (topic, key) = selector.topic_and_key();
        let with_key = HistoryQuery::default().or_key(topic, key);
        let mut history = self.query_full_history(with_key, MAX_MESSAGES).await?;
        selector.scope.filter_history(&mut history, &[]);
        Ok(history.into_iter().map(Timer::from).filter(Timer::has_changed_owner).collect())
    }

    /// `step_timeout` limits each step of the search. Only the first search for a frequently used
    /// key takes many steps.
    async fn candidates(
        &self,
        selector: &Selector,
        step_timeout: Duration,
    ) -> Result<Candidates, LookupError> {
        let query = selector.query();
        let find = self.store.current().search_key(&query, MAX_MESSAGES, step_timeout);
        let mut candidates = with_deadline(Instant::now() + BULK_TIMEOUT.get(), find).await?;
        candidates.open.retain(|it| selector.admits(it));
        candidates.completed.retain(|it| selector.admits(it));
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
        let mut records = self.store.current().lookup(&selector.query(), 2 * MAX_MESSAGES).await?;
        records.retain(|it| selector.admits(it));
        Ok(records)
    }

    /// The records of all pending messages, and of completed ones if there are few enough.
    async fn records(&self, selector: &Selector) -> Result<Vec<Found>, LookupError> {
        if selector.kind == SelectorKind::Name {
            return Ok(self.candidates(selector, BULK_TIMEOUT.get()).await?.open);
        }
        let mut records = self.store.current().lookup(&selector.query(), MAX_MESSAGES + 1).await?;
        if records.len() > MAX_MESSAGES {
            match self.candidates(selector, BULK_TIMEOUT.get()).await {
                Ok(candidates) => return Ok(candidates.into_records()),
                // Return the truncated list, unless the tag or scope filter could empty it.
                Err(LookupError::TooMany)
                    if selector.tag.is_none() && records.iter().all(|it| selector.admits(it)) => {}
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
        let is_name = selector.kind == SelectorKind::Name;
        let limit = if is_name { MAX_COMPLETED_OF_NAME } else { MAX_MESSAGES + 1 };
        let mut history = self.store.current().query_history(query, limit).await?;
        let is_truncated = history.len() > MAX_MESSAGES;
        selector.scope.filter_history(&mut history, records);
        if is_truncated && history.len() <= MAX_MESSAGES {
            // Entries of other topics may have displaced a match.
            return Err(LookupError::TooMany);
        }
        Ok(history)
    }

    /// The messages with these ids in this store, by due time.
    pub(crate) async fn by_local_ids(&self, ids: &[TimerId]) -> Result<Vec<Timer>, LookupError> {
        let wanted = BulkQuery::ids(ids.iter().copied());
        let mut records =
            self.store.current().find_all(wanted, MAX_BULK_RECORDS, OnCorrupt::Fail).await?;
        records.sort_by_key(|(_, it)| (it.held.hold.due_ms, it.lsn));
        let query = HistoryQuery::ids(ids.iter().copied());
        let history = self.store.current().query_history(query, usize::MAX).await?;
        let mut timers = Timer::join(records.into_iter().map(|(_, it)| it).collect(), history);
        let wanted: std::collections::HashSet<_> = ids.iter().collect();
        timers.retain(|it| wanted.contains(&it.local_id));
        self.inspect(&mut timers).await;
        Ok(timers)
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
