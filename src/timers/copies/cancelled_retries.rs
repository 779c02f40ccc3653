//! Finds out whether a message is a copy of one that was cancelled without this proxy's response.

use futures_util::{StreamExt, TryStreamExt, stream};

use super::cancelled_keys::{CancelEvidence, complete_body};
use super::older_peers::{identity, message_path};
use crate::api::cancelled_keys::{CancelledKey, MAX_CANCELS_PER_KEY};
use crate::api::client::Request;
use crate::api::copies::SendIdentity;
use crate::api::messages::{IdQuery, KeyQuery, Message, MessageState, Messages};
use crate::api::path;
use crate::api::problem::Problem;
use crate::clock::EpochMs;
use crate::config::times::parse_time;
use crate::peers::FanOut;
use crate::remoting::send::Send;
use crate::remoting::stored;
use crate::store::Found;
use crate::timers::describe::{add_contents, text};
use crate::timers::timer::Timer;
use crate::timers::{Selector, TimerError, TimerService};

const CONCURRENT_LOOKUPS: usize = 16;

/// What has become of the other attempts of a send, from the weakest evidence to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Retry {
    NotCancelled,
    /// A cancelled message can neither be shown to be one nor ruled out.
    MaybeCancelled,
    Cancelled,
}

/// The bounds for a cancel that covers a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CancelBounds {
    key_hash: u64,
    /// It was not made before this time.
    since_ms: EpochMs,
    /// Its message was not due before this time.
    due_from_ms: EpochMs,
    /// Whether the bounds depend on the producer's clock, and so rule no cancel record out.
    is_estimate: bool,
}

impl CancelBounds {
    /// This process started at `started_ms`, and this proxy may have been silent from `silent_ms` on.
    fn of(send: &SendIdentity, started_ms: EpochMs, silent_ms: Option<EpochMs>) -> Option<Self> {
        let sent_ms = if send.accepted_ms >= started_ms {
            silent_ms.unwrap_or(send.accepted_ms).max(started_ms)
        } else {
            // Only the producer's clock says whether an earlier process was frozen.
            silent_ms.or(send.born_ms).unwrap_or(send.accepted_ms)
        };
        let since_ms = sent_ms.min(send.accepted_ms);
        // A frozen proxy accepts a send much later than it was made.
        let due_from_ms = accepted_at(send, since_ms).earliest_copy_ms();
        let is_estimate = send.accepted_ms < started_ms && silent_ms.is_none();
        Some(Self { key_hash: send.key_hash?, since_ms, due_from_ms, is_estimate })
    }

    fn matches<'a>(&self, evidence: &'a CancelEvidence) -> Vec<&'a CancelledKey> {
        let with_key = evidence.cancels.iter().filter(|it| it.key_hash == self.key_hash);
        with_key.filter(|it| self.is_estimate || it.due_ms >= self.due_from_ms).collect()
    }

    fn is_covered_by(&self, evidence: &CancelEvidence) -> bool {
        evidence.complete_from_ms <= self.since_ms.max(self.due_from_ms)
            && self.matches(evidence).len() < MAX_CANCELS_PER_KEY
    }
}

impl TimerService {
    /// Asks every proxy about up to [`crate::api::cancelled_keys::MAX_KEY_HASHES`] messages. Fails
    /// with the cause if one gives no result and no other has its journal. This proxy may have been
    /// silent from `silent_ms` on.
    pub(crate) async fn find_cancelled_retries(
        &self,
        peers: &FanOut,
        records: Vec<Found>,
        silent_ms: Option<EpochMs>,
    ) -> Result<Vec<(Found, Retry)>, String> {
        let started_ms = self.now_ms().saturating_sub(self.uptime_ms());
        let with_bounds = |record: Found| {
            let send = as_sent(&Timer::from(record.clone()));
            let bounds = CancelBounds::of(&send, started_ms, silent_ms)?;
            Some((record, bounds))
        };
        let records: Vec<_> = records.into_iter().filter_map(with_bounds).collect();
        let Some(since_ms) = records.iter().map(|(_, bounds)| bounds.since_ms).min() else {
            return Ok(Vec::new());
        };
        let hashes: Vec<_> = records.iter().map(|(_, bounds)| bounds.key_hash).collect();
        let mut peers = peers.clone();
        let evidence = self.gather_cancels(&mut peers, &hashes, since_ms).await?;
        let decisions: Vec<_> = records
            .into_iter()
            .map(|(record, bounds)| self.decide(peers.clone(), record, bounds, &evidence))
            .collect();
        stream::iter(decisions).buffer_unordered(CONCURRENT_LOOKUPS).try_collect().await
    }

    /// Only the cancel records prove that there was no cancel. Only a lookup shows whether a
    /// cancelled message is a copy.
    async fn decide(
        &self,
        mut peers: FanOut,
        record: Found,
        bounds: CancelBounds,
        evidence: &CancelEvidence,
    ) -> Result<(Found, Retry), String> {
        let mut unexplained = bounds.matches(evidence);
        let is_covered = bounds.is_covered_by(evidence);
        let mut retry = if is_covered { Retry::NotCancelled } else { Retry::MaybeCancelled };
        if !unexplained.is_empty() || !is_covered || evidence.needs_lookups {
            for (id, found) in self.look_up_cancelled(&mut peers, &record).await? {
                unexplained.retain(|it| it.id != id);
                retry = retry.max(found);
            }
        }
        if !unexplained.is_empty() {
            retry = retry.max(Retry::MaybeCancelled);
        }
        Ok((record, retry))
    }

    /// The id of each cancelled message with the record's unique key, and whether it is a copy.
    async fn look_up_cancelled(
        &self,
        peers: &mut FanOut,
        record: &Found,
    ) -> Result<Vec<(String, Retry)>, String> {
        let key = text(&record.held.hold.unique_key);
        // Cancel records do not have the topic, so those of other topics must be found too.
        let query = KeyQuery { topic: None, key: key.clone(), tag: None, body: None };
        let request = Request::get(path::TIMERS).query(&query);
        let selector = Selector::Key { topic: None, key, tag: None };
        let found = self.find_everywhere(peers, &request, &selector, false).await?;
        let mut timer = Timer::from(record.clone());
        let mut results = Vec::new();
        let is_cancelled = |it: &&Message| it.state == MessageState::Cancelled;
        for summary in found.iter().filter(is_cancelled) {
            self.read_content_hashes(vec![&mut timer]).await.map_err(|err| err.to_string())?;
            let body = IdQuery { body: Some(true) };
            let request = Request::get(&message_path(&summary.id)).query(&body);
            let selector = self.selector(&summary.id, false);
            let found = self.find_everywhere(peers, &request, &selector, true).await?;
            let detailed = found.iter().filter(is_cancelled).find(|it| it.properties.is_some());
            let retry = compare(&as_sent(&timer), detailed.unwrap_or(summary));
            results.push((summary.id.clone(), retry));
        }
        Ok(results)
    }

    async fn find_everywhere(
        &self,
        peers: &mut FanOut,
        request: &Request,
        selector: &Selector,
        with_bodies: bool,
    ) -> Result<Vec<Message>, String> {
        let local = async { Ok::<_, Problem>(self.find_here(selector, with_bodies).await?) };
        let responses = peers.gather(request, Box::pin(local)).await;
        let merged = responses.only_missing(peers.unanswered()).merge().map_err(|it| it.detail)?;
        Ok(complete_body(merged)?.messages)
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

/// A send that was overdue when it arrived has lost the due time that its producer gave it.
fn as_sent(timer: &Timer) -> SendIdentity {
    let mut send = timer.send_identity();
    let header = timer.record.as_ref().and_then(|it| stored::decode(&it.held.hold.header).ok());
    if let Some(request) = header.as_ref().and_then(Send::of)
        && let Some(born_ms) = send.born_ms.filter(|_| send.due_ms <= send.accepted_ms)
    {
        send.accepted_ms = born_ms;
        send.set_requested_delay(request.properties());
        send.accepted_ms = timer.accepted_ms;
    }
    send
}

fn compare(own: &SendIdentity, cancelled: &Message) -> Retry {
    let Some(mut other) = identity(cancelled) else { return Retry::NotCancelled };
    // The history does not show the key, but the lookup has matched it.
    other.key_hash = other.key_hash.or(own.key_hash);
    let ended_ms = cancelled.ended.as_deref().and_then(|it| parse_time(it, 0).ok());
    classify(own, &other, ended_ms.unwrap_or(other.accepted_ms))
}

/// `other` was cancelled at `cancelled_ms`. That covers the copies which were sent before.
fn classify(own: &SendIdentity, other: &SendIdentity, cancelled_ms: EpochMs) -> Retry {
    // A frozen proxy accepts a send much later than it was made.
    let clock_offset_ms = other.born_ms.map_or(0, |ms| other.accepted_ms.saturating_sub(ms));
    let sent_ms = own.born_ms.map_or(own.accepted_ms, |ms| ms.saturating_add(clock_offset_ms));
    let was_accepted_before = own.accepted_ms <= cancelled_ms;
    if own.is_same_message(other) || !(was_accepted_before || sent_ms <= cancelled_ms) {
        return Retry::NotCancelled;
    }
    let is_order_certain = was_accepted_before || other.born_ms.is_some();
    let variants = [own.clone(), accepted_at(own, sent_ms)];
    if is_order_certain && variants.iter().any(|it| it.is_proven_copy(other)) {
        Retry::Cancelled
    } else if variants.iter().any(|it| it.may_be_same_send(other)) {
        Retry::MaybeCancelled
    } else {
        Retry::NotCancelled
    }
}

/// What the send would be like if it had been accepted at that time.
fn accepted_at(send: &SendIdentity, accepted_ms: EpochMs) -> SendIdentity {
    let shift_ms = if send.is_absolute { 0 } else { accepted_ms.saturating_sub(send.accepted_ms) };
    SendIdentity {
        accepted_ms,
        due_ms: send.due_ms.saturating_add(shift_ms),
        sent_due_ms: send.sent_due_ms.map(|due_ms| due_ms.saturating_add(shift_ms)),
        ..send.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::Retry::{Cancelled, MaybeCancelled, NotCancelled};
    use super::*;

    const DELAY_MS: i64 = 3_600_000;
    /// How far the producer's clock is behind.
    const SKEW_MS: i64 = 50_000;

    fn send(sent_ms: i64, accepted_ms: i64) -> SendIdentity {
        SendIdentity {
            key_hash: Some(7),
            content_hash: Some(1),
            born_ms: Some(sent_ms - SKEW_MS),
            accepted_ms,
            due_ms: accepted_ms + DELAY_MS,
            sent_due_ms: Some(accepted_ms + DELAY_MS),
            ..SendIdentity::default()
        }
    }

    #[test]
    fn the_producers_clock_bounds_a_cancel_only_if_nothing_else_does() {
        let since_ms = |started_ms, silent_ms| {
            CancelBounds::of(&send(100_000, 600_000), started_ms, silent_ms).unwrap().since_ms
        };
        assert_eq!(since_ms(0, None), 600_000);
        assert_eq!(since_ms(0, Some(10_000)), 10_000);
        assert_eq!(since_ms(500_000, Some(10_000)), 500_000);
        assert_eq!(since_ms(700_000, Some(10_000)), 10_000);
        assert_eq!(since_ms(700_000, Some(650_000)), 600_000);
        assert_eq!(since_ms(700_000, None), 100_000 - SKEW_MS);
    }

    #[test]
    fn only_complete_cancel_records_rule_a_cancel_out() {
        let bounds = CancelBounds::of(&send(100_000, 600_000), 0, Some(90_000)).unwrap();
        let due_from_ms = 90_000 + DELAY_MS - 120_000;
        assert_eq!(
            bounds,
            CancelBounds { key_hash: 7, since_ms: 90_000, due_from_ms, is_estimate: false }
        );
        let evidence = |complete_from_ms, cancels: &[(u64, i64)]| CancelEvidence {
            cancels: cancels
                .iter()
                .map(|&(key_hash, due_ms)| CancelledKey { key_hash, id: "1".into(), due_ms })
                .collect(),
            complete_from_ms,
            needs_lookups: false,
        };
        assert!(bounds.is_covered_by(&evidence(due_from_ms, &[])));
        assert!(!bounds.is_covered_by(&evidence(due_from_ms + 1, &[])));
        assert!(!bounds.is_covered_by(&evidence(0, &[(7, i64::MAX); MAX_CANCELS_PER_KEY])));
        assert!(bounds.is_covered_by(&evidence(0, &[(7, 0); MAX_CANCELS_PER_KEY])));
        let found = evidence(0, &[(7, due_from_ms), (7, due_from_ms - 1), (8, due_from_ms)]);
        assert_eq!(bounds.matches(&found).len(), 1);
        assert_eq!(CancelBounds { is_estimate: true, ..bounds }.matches(&found).len(), 2);
    }

    #[test]
    fn a_cancel_covers_the_attempts_that_were_sent_before_it() {
        let retry = || send(3_000, 3_000);
        let frozen = || send(0, 600_000);
        let in_history = SendIdentity { content_hash: None, born_ms: None, ..retry() };
        for (own, other, expected) in [
            (frozen(), retry(), Cancelled),
            (send(0, 0), retry(), Cancelled),
            (send(6_000, 600_000), retry(), Cancelled),
            (send(11_000, 11_000), retry(), NotCancelled),
            (send(-200_000, 600_000), retry(), NotCancelled),
            (SendIdentity { content_hash: Some(2), ..frozen() }, retry(), NotCancelled),
            (SendIdentity { sent_due_ms: Some(1), ..frozen() }, retry(), NotCancelled),
            (frozen(), SendIdentity { born_ms: None, ..retry() }, MaybeCancelled),
            (send(0, 0), in_history, MaybeCancelled),
        ] {
            assert_eq!(classify(&own, &other, 10_000), expected, "{own:?} {other:?}");
        }
    }
}
