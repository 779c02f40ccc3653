//! Finds and changes the local copies of a message that were left by a producer's retries.

mod content;
mod everywhere;
mod older_peers;
mod results;

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use tokio::time::Instant;

pub(crate) use self::everywhere::Originals;
use super::describe::text;
use super::resolve::{Operation, with_deadline};
use super::select::CHANGE_TIMEOUT;
use super::timer::{Timer, TimerState};
use super::{BULK_TIMEOUT, MAX_BULK_RECORDS, MAX_UNCONFIRMED, TimerError, TimerService};
use crate::api::changes::{BulkResults, LineResult, Results};
use crate::api::copies::{ChangeCopies, SendIdentity};
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::intercept::delay::{Kind, RequestedDelay};
use crate::remoting::properties::Properties;
use crate::remoting::send::Send;
use crate::remoting::{message_id, stored};
use crate::store::KeyRequest;
use crate::store::{Found, HistoryQuery, HistoryRecord, LookupError, unique_key_hash};

/// Limits the work for a request whose messages share their unique key with many others.
const MAX_COMPARISONS: usize = 10_000_000;

/// A fixed policy, so that all proxies parse a delay alike, regardless of their flags.
static ANY_DELAY: LazyLock<Policy> =
    LazyLock::new(|| Policy { max_delay_ms: i64::MAX, ..Policy::default() });

impl Timer {
    pub(super) fn send_identity(&self) -> SendIdentity {
        let mut send = SendIdentity {
            id: message_id::short(self.id.0),
            content_hash: self.content_hash,
            accepted_ms: self.accepted_ms,
            ..SendIdentity::default()
        };
        if let Some(record) = &self.record {
            self.add_record(record, &mut send);
        }
        if let Some((history, details)) = self.history.as_ref().zip(self.details()) {
            send.topic = text(&details.topic);
            send.key_hash = send.key_hash.or(history.unique_key_hash());
            // The record may predate a reschedule.
            send.due_ms = details.due_ms;
        }
        send
    }

    fn add_record(&self, record: &Found, send: &mut SendIdentity) {
        let hold = &record.held.hold;
        send.topic = text(&hold.lane.topic);
        send.due_ms = hold.due_ms;
        send.set_unique_key(&hold.unique_key);
        let header = stored::decode(&hold.header).ok();
        let request = header.as_ref().and_then(Send::of);
        send.set_requested_delay(request.map_or(Properties::new(&[]), |it| it.properties()));
        send.born_ms = request.and_then(|it| it.born_ms());
        if record.lsn.0 == self.id.0 {
            // It is the message's first record.
            send.sent_due_ms = Some(hold.due_ms);
        }
    }
}

impl SendIdentity {
    fn set_unique_key(&mut self, key: &[u8]) {
        self.key_hash = (!key.is_empty()).then(|| unique_key_hash(key));
        self.unique_key = Some(text(key));
    }

    /// Recovers the original due time from the properties, which a reschedule does not change.
    fn set_requested_delay(&mut self, properties: Properties<'_>) {
        self.sent_due_ms = Some(self.due_ms);
        let delay = RequestedDelay::of(properties, self.accepted_ms, &ANY_DELAY);
        if let RequestedDelay::Later { kind, value, due_ms } = delay {
            self.sent_due_ms = Some(due_ms);
            self.level = (kind == Kind::Level).then(|| text(value));
            self.is_absolute = matches!(kind, Kind::StartDeliverTime | Kind::DeliverMs);
        }
    }
}

impl TimerService {
    /// Adds a timer's result, with the identity that [`Self::extend_to_copies`] needs.
    pub(super) fn add_result_with_send(
        &self,
        timer: &Timer,
        operation: Operation,
        results: &mut Results,
    ) {
        let before = results.messages.len();
        self.add_result(timer, results);
        let Some(result) = results.messages.get_mut(before) else { return };
        let new_due_ms = operation.new_due_ms().filter(|_| timer.state == TimerState::Rescheduled);
        result.send = Some(Box::new(SendIdentity { new_due_ms, ..timer.send_identity() }));
    }

    /// Changes the copies at this proxy. Returns their results for each message of the request.
    pub(crate) async fn change_copies(
        &self,
        request: &ChangeCopies,
    ) -> Result<BulkResults, TimerError> {
        let sends = &request.of;
        let limit =
            if sends.len() > MAX_UNCONFIRMED { BULK_TIMEOUT.get() } else { CHANGE_TIMEOUT.get() };
        let deadline = Instant::now() + limit;
        let hashes: Vec<_> = sends.iter().filter_map(|it| it.key_hash).collect();
        self.prepare_change(hashes, &[]).await.check_empty()?;
        let mut candidates = with_deadline(deadline, self.with_unique_keys(sends)).await?;
        let compared = possible_copies(&mut candidates, sends);
        with_deadline(deadline, self.read_content_hashes(compared)).await?;
        let Copies { mut timers, indexes_by_send, is_proven } = Copies::among(candidates, sends)?;
        let operation = request.due_ms.map_or(Operation::Cancel, Operation::Reschedule);
        let select = |send: &SendIdentity| {
            Some(KeyRequest::of_hash(Some(send.topic.as_bytes()), send.key_hash?, None))
        };
        let recorded = self
            .record_for_replaced_proxies(operation, || sends.iter().filter_map(select).collect());
        self.apply_to_proven_copies(&mut timers, &is_proven, operation, deadline).await;
        recorded.await;
        let result = |(send, copies): (&SendIdentity, Option<Vec<usize>>)| LineResult {
            results: self.results_of_copies(send, copies.iter().flatten().map(|at| &timers[*at])),
            many: copies.is_none(),
        };
        Ok(BulkResults(sends.iter().zip(indexes_by_send).map(result).collect()))
    }

    /// Applies `operation` to the proven copies, and only inspects the other timers.
    pub(super) async fn apply_to_proven_copies(
        &self,
        timers: &mut [Timer],
        is_proven: &[bool],
        operation: Operation,
        deadline: Instant,
    ) {
        for (wanted, operation) in [(true, operation), (false, Operation::Inspect)] {
            let selected = timers.iter_mut().zip(is_proven).filter(|(_, it)| **it == wanted);
            self.apply_to(selected.map(|(timer, _)| timer).collect(), operation, deadline).await;
        }
    }

    /// Finds copies of `timers` that may have been delivered and remain only in the history. Use it
    /// after a lookup by key, which has already found the copies that have records.
    pub(super) async fn delivered_copies(&self, timers: &[Timer]) -> Result<Copies, LookupError> {
        let latest_ms = self.settings.attempts.recent_ms();
        let sends: Vec<_> = timers.iter().map(Timer::send_identity).collect();
        let may_have_delivered_copy =
            |it: &&SendIdentity| it.sent_due_ms.is_some() && it.earliest_copy_ms() <= latest_ms;
        let mut history = self.in_history(sends.iter().filter(may_have_delivered_copy)).await?;
        if history.is_empty() {
            return Ok(Copies::default());
        }
        let selected: HashSet<_> = timers.iter().map(|it| it.local_id).collect();
        history.retain(|it| !selected.contains(&it.ending.id));
        let mut candidates = Timer::join(Vec::new(), history);
        candidates
            .retain(|it| matches!(it.state, TimerState::Delivered | TimerState::MaybeDelivered));
        Copies::among(candidates, &sends)
    }

    /// Finds the messages that share a unique key with `sends`. Reads the history only if a copy
    /// may have been delivered or transferred, or if a cancel may be unreplicated.
    async fn with_unique_keys(&self, sends: &[SendIdentity]) -> Result<Vec<Timer>, LookupError> {
        let hashes = sends.iter().filter_map(|it| it.key_hash).collect();
        let records = self.store.find_by_unique_key_hashes(hashes, MAX_BULK_RECORDS).await?;
        let latest_ms = match self.has_recent_transfers() || self.check_all_replicated().is_err() {
            true => EpochMs::MAX,
            false => self.settings.attempts.recent_ms(),
        };
        let history = self.in_history(sends.iter().filter(|it| it.earliest_copy_ms() <= latest_ms));
        Ok(Timer::join(records, history.await?))
    }

    pub(super) async fn in_history(
        &self,
        sends: impl Iterator<Item = &SendIdentity>,
    ) -> Result<Vec<HistoryRecord>, LookupError> {
        let sends: Vec<_> = sends.filter(|it| it.key_hash.is_some()).collect();
        let Some(due_ms) = SendIdentity::all_copy_due_times(sends.iter().copied()) else {
            return Ok(Vec::new());
        };
        let query = HistoryQuery::new([], sends.iter().filter_map(|it| it.key_hash));
        self.query_full_history(query.due_in(due_ms), MAX_BULK_RECORDS).await
    }
}

/// The candidates that share their unique key with another message of the request. Usually there
/// are none.
fn possible_copies<'a>(candidates: &'a mut [Timer], sends: &[SendIdentity]) -> Vec<&'a mut Timer> {
    let mut by_hash: HashMap<_, Vec<_>> = HashMap::new();
    for send in sends.iter().filter(|it| it.content_hash.is_some()) {
        by_hash.entry(send.key_hash).or_default().push(send);
    }
    let has_other = |candidate: &Timer| {
        let own = candidate.send_identity();
        by_hash.get(&own.key_hash).into_iter().flatten().any(|it| !it.is_same_message(&own))
    };
    candidates.iter_mut().filter(|it| has_other(it)).collect()
}

/// The copies of several messages.
#[derive(Default)]
pub(super) struct Copies {
    pub(super) timers: Vec<Timer>,
    /// For each message, the indexes of its copies in `timers`. `None` if there are too many to be
    /// retries of one send.
    pub(super) indexes_by_send: Vec<Option<Vec<usize>>>,
    /// For each timer, whether it is certainly a copy.
    is_proven: Vec<bool>,
}

impl Copies {
    fn among(candidates: Vec<Timer>, sends: &[SendIdentity]) -> Result<Self, LookupError> {
        let mut by_hash: HashMap<_, Vec<_>> = HashMap::new();
        for (at, candidate) in candidates.iter().enumerate() {
            let send = candidate.send_identity();
            by_hash.entry(send.key_hash).or_default().push((at, send));
        }
        // The request's own messages have their results already.
        let requested: HashSet<_> = sends.iter().map(|it| (&it.id, it.accepted_ms)).collect();
        for group in by_hash.values_mut().filter(|group| group.len() > MAX_UNCONFIRMED) {
            group.retain(|(_, it)| !requested.contains(&(&it.id, it.accepted_ms)));
        }
        let group = |send: &SendIdentity| by_hash.get(&send.key_hash).map_or(&[][..], |it| it);
        if sends.iter().map(|send| group(send).len()).sum::<usize>() > MAX_COMPARISONS {
            return Err(LookupError::TooMany);
        }
        let mut candidates: Vec<_> = candidates.into_iter().map(Some).collect();
        let mut copies = Self::default();
        let mut positions = HashMap::new();
        for send in sends {
            let is_copy =
                |it: &SendIdentity| send.may_be_same_send(it) && !send.is_same_message(it);
            let matches = group(send).iter().filter(|(_, it)| is_copy(it));
            let matches: Vec<_> = matches.take(MAX_UNCONFIRMED + 1).collect();
            if matches.len() > MAX_UNCONFIRMED {
                copies.indexes_by_send.push(None);
                continue;
            }
            let position = |(at, copy): &(usize, SendIdentity)| {
                let position = *positions.entry(*at).or_insert_with(|| {
                    copies.timers.extend(candidates[*at].take());
                    copies.is_proven.push(false);
                    copies.timers.len() - 1
                });
                copies.is_proven[position] |= send.is_proven_copy(copy);
                position
            };
            let own = matches.into_iter().map(position).collect();
            copies.indexes_by_send.push(Some(own));
        }
        Ok(copies)
    }
}
