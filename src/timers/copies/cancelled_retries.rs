//! Finds out whether a message is a copy of one that was cancelled without this proxy's response.

use std::cell::LazyCell;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::cancelled_keys::CancelEvidence;
use super::keyed_retries::KeyedSend;
use super::late_send::{IfUnknown, LateCause, LateSend};
use super::missed_requests::{requests_selecting, sent_ms};
use super::retry_comparison::{Retry, accepted_at, as_sent, classify, compare, is_cancelled};
use crate::api::cancelled_keys::{CancelledKey, MAX_CANCELS_PER_KEY};
use crate::api::client::Request;
use crate::api::copies::SendIdentity;
use crate::api::messages::{IdQuery, KeyQuery, Message, MessageState, Messages};
use crate::api::path;
use crate::api::problem::Problem;
use crate::clock::EpochMs;
use crate::peers::{FanOut, Responses};
use crate::remoting::send::Send;
use crate::remoting::stored;
use crate::store::{Found, KeyRequest};
use crate::timers::describe::{add_contents, text};
use crate::timers::timer::Timer;
use crate::timers::{Selector, TimerError, TimerService, TopicScope};

const CONCURRENT_LOOKUPS: usize = 16;

impl LateSend {
    /// Takes the due time as relative to the arrival, which gives the wider bounds.
    fn bounds(&self) -> CancelBounds {
        let sent_due_ms = Some(self.identity.due_ms);
        let send = SendIdentity { sent_due_ms, is_absolute: false, ..self.identity.clone() };
        let bounds = |since_ms| CancelBounds::of(&send, EpochMs::MIN, Some(since_ms));
        match self.cause {
            LateCause::Absence { since_ms, .. } => bounds(since_ms),
            LateCause::Overtaken { sent_ms } => {
                CancelBounds { is_proven: false, ..bounds(sent_ms) }
            }
        }
    }
}

/// The bounds for a cancel that covers a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CancelBounds {
    /// Zero without a unique key, which no cancel record matches.
    key_hash: u64,
    /// It was not made before this time.
    since_ms: EpochMs,
    /// Its message was not due before this time.
    due_from_ms: EpochMs,
    /// False if the bounds depend on the producer's clock, and so rule no cancel record out.
    is_proven: bool,
}

impl CancelBounds {
    /// This process started at `started_ms`. This proxy may have been absent from `absent_ms` on;
    /// `None` if that time is unknown.
    fn of(send: &SendIdentity, started_ms: EpochMs, absent_ms: Option<EpochMs>) -> Self {
        let sent_ms = if send.accepted_ms >= started_ms {
            absent_ms.unwrap_or(started_ms).max(started_ms)
        } else {
            // Only the producer's clock says whether an earlier process was frozen.
            absent_ms.or(send.born_ms).unwrap_or(send.accepted_ms)
        };
        let since_ms = sent_ms.min(send.accepted_ms);
        // A frozen proxy accepts a send much later than it was made.
        let due_from_ms = accepted_at(send, since_ms).earliest_copy_ms();
        let is_proven = send.accepted_ms >= started_ms || absent_ms.is_some();
        Self { key_hash: send.key_hash.unwrap_or(0), since_ms, due_from_ms, is_proven }
    }

    fn matches<'a>(&self, evidence: &'a CancelEvidence) -> Vec<&'a CancelledKey> {
        let with_key = evidence.cancels.iter().filter(|it| it.key_hash == self.key_hash);
        with_key.filter(|it| !self.is_proven || it.due_ms >= self.due_from_ms).collect()
    }

    fn is_covered_by(&self, evidence: &CancelEvidence) -> bool {
        evidence.complete_from_ms <= self.since_ms.max(self.due_from_ms)
            && self.matches(evidence).len() < MAX_CANCELS_PER_KEY
    }
}

/// An unjournaled message that is being checked.
struct StoredSend {
    record: Found,
    bounds: CancelBounds,
    /// The requests that select it.
    requests: Vec<KeyRequest>,
    /// From when on one of them applies to it, and may have been missed.
    missed_from_ms: EpochMs,
}

impl StoredSend {
    /// See [`CancelBounds::of`].
    fn new(record: Found, started_ms: EpochMs, absent_ms: Option<EpochMs>) -> Self {
        let send = as_sent(&Timer::from(record.clone()));
        let bounds = CancelBounds::of(&send, started_ms, absent_ms);
        let header = stored::decode(&record.held.hold.header).ok();
        let requests = header.as_ref().and_then(Send::of).map_or_else(Vec::new, requests_selecting);
        let later_bounds = sent_ms(&send).into_iter().chain(absent_ms);
        let missed_from_ms = later_bounds.fold(bounds.since_ms, EpochMs::max);
        Self { record, bounds, requests, missed_from_ms }
    }
}

impl TimerService {
    /// Asks every proxy about up to [`crate::api::cancelled_keys::MAX_KEY_HASHES`] messages. Fails
    /// with the cause if one gives no result and no other has its journal. This proxy may have been
    /// absent from `absent_ms` on; `None` if that time is unknown.
    pub(crate) async fn find_cancelled_retries(
        &self,
        peers: &FanOut,
        records: Vec<Found>,
        absent_ms: Option<EpochMs>,
    ) -> Result<Vec<(Found, Retry)>, String> {
        let started_ms = self.now_ms().saturating_sub(self.uptime_ms());
        let sends = records.into_iter().map(|it| StoredSend::new(it, started_ms, absent_ms));
        let sends: Vec<_> = sends.collect();
        let Some(since_ms) = sends.iter().map(|send| send.bounds.since_ms).min() else {
            return Ok(Vec::new());
        };
        let mut hashes: Vec<_> = sends.iter().map(|send| send.bounds.key_hash).collect();
        hashes.extend(sends.iter().flat_map(|send| &send.requests).map(|it| it.key_hash));
        let mut peers = peers.clone();
        let evidence = self.gather_cancels(&mut peers, hashes, since_ms).await?;
        evidence.completeness.clone()?;
        let decisions: Vec<_> =
            sends.into_iter().map(|send| self.decide(peers.clone(), send, &evidence)).collect();
        stream::iter(decisions).buffer_unordered(CONCURRENT_LOOKUPS).try_collect().await
    }

    /// Like [`Self::find_cancelled_retries`], for sends that are not stored yet.
    pub(crate) async fn check_late_sends(
        &self,
        peers: &FanOut,
        sends: &[LateSend],
    ) -> Result<Vec<Result<Retry, String>>, String> {
        let bounds: Vec<_> = sends.iter().map(LateSend::bounds).collect();
        let Some(since_ms) = bounds.iter().map(|it| it.since_ms).min() else {
            return Ok(Vec::new());
        };
        let hashes = sends.iter().flat_map(|send| &send.requests).map(|it| it.key_hash).collect();
        let mut peers = peers.clone();
        let evidence = self.gather_cancels(&mut peers, hashes, since_ms).await?;
        let decisions: Vec<_> = sends
            .iter()
            .zip(bounds)
            .map(|(send, bounds)| self.decide_late(peers.clone(), send, bounds, &evidence))
            .collect();
        Ok(stream::iter(decisions).buffered(CONCURRENT_LOOKUPS).collect().await)
    }

    async fn decide_late(
        &self,
        mut peers: FanOut,
        send: &LateSend,
        bounds: CancelBounds,
        evidence: &CancelEvidence,
    ) -> Result<Retry, String> {
        let check = |from_ms| evidence.check_requests(&send.requests, from_ms);
        let by_key = send.missed_from_ms().map_or(Retry::NotCancelled, check);
        if by_key == Retry::Cancelled {
            return Ok(by_key);
        }
        let records = bounds.matches(evidence);
        if let Err(cause) = &evidence.completeness {
            return if records.is_empty() { Err(cause.clone()) } else { Ok(Retry::Cancelled) };
        }
        let mut is_cancelled = match send.cause {
            LateCause::Overtaken { .. } => {
                self.has_other_attempt(&mut peers, send, records).await?
            }
            // Any cancelled or postponed message with the same unique key counts as a retry.
            LateCause::Absence { .. } => {
                let is_postponed = |it: &SendIdentity| {
                    it.key_hash == Some(bounds.key_hash) && it.due_ms > send.identity.due_ms
                };
                !records.is_empty()
                    || evidence.postponed.iter().any(is_postponed)
                    || (evidence.needs_lookups
                        && self
                            .find_unique_key(&mut peers, &send.unique_key)
                            .await?
                            .iter()
                            .any(is_cancelled))
            }
        };
        // The lookup is too slow for all the sends that are checked only as a precaution.
        let is_suspect = send.if_unknown() == IfUnknown::Reject;
        let keyed = send.keyed.as_ref().filter(|it| is_suspect || it.client_renews_key());
        if let Some(keyed) = keyed.filter(|_| !is_cancelled) {
            is_cancelled = self
                .has_changed_retry(&mut peers, keyed, bounds.since_ms, &evidence.key_lookups)
                .await?;
        }
        Ok(match (is_cancelled, bounds.is_covered_by(evidence)) {
            (true, _) => Retry::Cancelled,
            (false, false) => Retry::MaybeCancelled,
            (false, true) => by_key,
        })
    }

    /// Whether another attempt of the send may have been cancelled, or is pending. The request that
    /// has overtaken the send may not have changed that one yet.
    async fn has_other_attempt(
        &self,
        peers: &mut FanOut,
        send: &LateSend,
        mut unexplained: Vec<&CancelledKey>,
    ) -> Result<bool, String> {
        let mut found = self.find_unique_key(peers, &send.unique_key).await?;
        found.retain(|it| it.state == MessageState::Cancelled || it.state.is_held());
        if found.len() > MAX_CANCELS_PER_KEY {
            // Too many to compare.
            return Ok(true);
        }
        for summary in &found {
            let other = self.with_details(peers, summary).await?;
            if compare(&send.identity, &other) != Retry::NotCancelled {
                return Ok(true);
            }
            unexplained.retain(|it| it.id != summary.id);
        }
        Ok(!unexplained.is_empty())
    }

    /// Only the cancel records prove that there was no cancel. Only a lookup shows whether a
    /// cancelled message is a copy.
    async fn decide(
        &self,
        mut peers: FanOut,
        send: StoredSend,
        evidence: &CancelEvidence,
    ) -> Result<(Found, Retry), String> {
        let StoredSend { record, bounds, requests, missed_from_ms } = send;
        let mut unexplained = bounds.matches(evidence);
        let is_covered = bounds.is_covered_by(evidence);
        let mut retry = if is_covered { Retry::NotCancelled } else { Retry::MaybeCancelled };
        if !unexplained.is_empty() || !is_covered || evidence.needs_lookups {
            for (id, found) in self.look_up_cancelled(&mut peers, &record).await? {
                unexplained.retain(|it| it.id != id);
                retry = retry.max(found);
            }
        }
        // It is not cancelled outright: the request may be a reschedule, and the clocks differ.
        let may_be_selected =
            evidence.check_requests(&requests, missed_from_ms) != Retry::NotCancelled;
        if may_be_selected || !unexplained.is_empty() || self.may_be_postponed(&record, evidence) {
            retry = retry.max(Retry::MaybeCancelled);
        }
        if retry == Retry::NotCancelled
            && let Some(keyed) = KeyedSend::stored(&self.with_content_hash(&record).await?)
            && self
                .has_changed_retry(&mut peers, &keyed, bounds.since_ms, &evidence.key_lookups)
                .await?
        {
            retry = Retry::MaybeCancelled;
        }
        Ok((record, retry))
    }

    async fn with_content_hash(&self, record: &Found) -> Result<Timer, String> {
        let mut timer = Timer::from(record.clone());
        self.read_content_hashes(vec![&mut timer]).await.map_err(|err| err.to_string())?;
        Ok(timer)
    }

    /// Whether the message would arrive before the time to which its retry has been rescheduled.
    fn may_be_postponed(&self, record: &Found, evidence: &CancelEvidence) -> bool {
        let mut later = evidence.postponed.iter().filter(|it| it.due_ms > record.held.hold.due_ms);
        let own = LazyCell::new(|| as_sent(&Timer::from(record.clone())));
        later.any(|other| classify(&own, other, self.now_ms()) != Retry::NotCancelled)
    }

    /// The id of each cancelled message with the record's unique key, and whether it is a copy.
    async fn look_up_cancelled(
        &self,
        peers: &mut FanOut,
        record: &Found,
    ) -> Result<Vec<(String, Retry)>, String> {
        let found = self.find_unique_key(peers, &record.held.hold.unique_key).await?;
        let mut results = Vec::new();
        for summary in found.iter().filter(|it| is_cancelled(it)) {
            let timer = self.with_content_hash(record).await?;
            let retry = compare(&as_sent(&timer), &self.with_details(peers, summary).await?);
            results.push((summary.id.clone(), retry));
        }
        Ok(results)
    }

    /// Adds the properties and the body, if a proxy still has the message's record.
    pub(super) async fn with_details(
        &self,
        peers: &mut FanOut,
        summary: &Message,
    ) -> Result<Message, String> {
        let body = IdQuery { body: Some(true) };
        let request = Request::get(&path::of_message(&summary.id)).query(&body);
        let selector = self.selector(&summary.id, false, TopicScope::All);
        let found = self.find_everywhere(peers, &request, &selector, true).await?;
        let is_detailed = |it: &Message| it.state == summary.state && it.properties.is_some();
        Ok(found.into_iter().find(is_detailed).unwrap_or_else(|| summary.clone()))
    }

    async fn find_unique_key(
        &self,
        peers: &mut FanOut,
        unique_key: &[u8],
    ) -> Result<Vec<Message>, String> {
        if unique_key.is_empty() {
            return Ok(Vec::new());
        }
        let key = text(unique_key);
        // Cancel records do not have the topic, so those of other topics must be found too.
        let query = KeyQuery { topic: None, key: key.clone(), tag: None, body: None };
        let request = Request::get(path::TIMERS).query(&query);
        let selector = Selector::Key { topic: None, key, tag: None, scope: TopicScope::All };
        self.find_everywhere(peers, &request, &selector, false).await
    }

    async fn find_everywhere(
        &self,
        peers: &mut FanOut,
        request: &Request,
        selector: &Selector,
        with_bodies: bool,
    ) -> Result<Vec<Message>, String> {
        let responses = self.ask_everywhere(peers, request, selector, with_bodies).await;
        let merged = responses.merge().map_err(|it| it.detail)?;
        Ok(merged.into_complete()?.messages)
    }

    pub(super) async fn ask_everywhere(
        &self,
        peers: &mut FanOut,
        request: &Request,
        selector: &Selector,
        with_bodies: bool,
    ) -> Responses<Messages> {
        let local = async { Ok::<_, Problem>(self.find_here(selector, with_bodies).await?) };
        let responses = peers.gather(request, Box::pin(local)).await;
        responses.only_missing(peers.unanswered())
    }

    async fn find_here(
        &self,
        selector: &Selector,
        with_bodies: bool,
    ) -> Result<Messages, TimerError> {
        let timers = match self.find(selector).await {
            Err(TimerError::NotFound) => Vec::new(),
            found => found?.1,
        };
        let mut messages = Vec::new();
        for timer in timers {
            let mut message = timer.describe(self.now_ms());
            if with_bodies && let Some(held) = self.store.find_with_body(timer.local_id).await? {
                add_contents(&mut message, &held.hold);
            }
            messages.push(message);
        }
        Ok(Messages { messages, ..Messages::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::retry_comparison::tests::{DELAY_MS, SKEW_MS, send};
    use super::*;

    #[test]
    fn the_producers_clock_bounds_a_cancel_only_if_nothing_else_does() {
        let since_ms = |started_ms, absent_ms| {
            CancelBounds::of(&send(100_000, 600_000), started_ms, absent_ms).since_ms
        };
        assert_eq!(since_ms(5_000, None), 5_000);
        assert_eq!(since_ms(0, Some(10_000)), 10_000);
        assert_eq!(since_ms(500_000, Some(10_000)), 500_000);
        assert_eq!(since_ms(700_000, Some(10_000)), 10_000);
        assert_eq!(since_ms(700_000, Some(650_000)), 600_000);
        assert_eq!(since_ms(700_000, None), 100_000 - SKEW_MS);
    }

    #[test]
    fn only_complete_cancel_records_rule_a_cancel_out() {
        let bounds = CancelBounds::of(&send(100_000, 600_000), 0, Some(90_000));
        let due_from_ms = 90_000 + DELAY_MS - 120_000;
        assert_eq!(
            bounds,
            CancelBounds { key_hash: 7, since_ms: 90_000, due_from_ms, is_proven: true }
        );
        let evidence = |complete_from_ms, cancels: &[(u64, i64)]| CancelEvidence {
            cancels: cancels
                .iter()
                .map(|&(key_hash, due_ms)| CancelledKey { key_hash, id: "1".into(), due_ms })
                .collect(),
            complete_from_ms,
            ..CancelEvidence::default()
        };
        assert!(bounds.is_covered_by(&evidence(due_from_ms, &[])));
        assert!(!bounds.is_covered_by(&evidence(due_from_ms + 1, &[])));
        assert!(!bounds.is_covered_by(&evidence(0, &[(7, i64::MAX); MAX_CANCELS_PER_KEY])));
        assert!(bounds.is_covered_by(&evidence(0, &[(7, 0); MAX_CANCELS_PER_KEY])));
        let found = evidence(0, &[(7, due_from_ms), (7, due_from_ms - 1), (8, due_from_ms)]);
        assert_eq!(bounds.matches(&found).len(), 1);
        assert_eq!(CancelBounds { is_proven: false, ..bounds }.matches(&found).len(), 2);
    }
}
