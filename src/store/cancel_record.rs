//! Cancel records: the durable evidence that a message was taken out of the schedule.
//!
//! ```text
//!  0 u64 id │ 8 u64 hash │ 16 i64 due │ 24 u64 LSN │ 32 i64 latest due │ 40 u32 lane hash
//! 44 u8 cause: a `Completion`, 4 replaced, 5 unknown, 6 forgotten, 7 transaction, 8 unrecorded,
//!    9 unconfirmed, 10 unconfirmed and possibly sent, 11 settled, 12 key request
//! 45 u8 origins │ 46 u8 ended as: 1 replaced by name, 2 expired │ 47 u8 flags: 1 floor, 2 transient
//! 48 u64 hash of the unique key, or zero; 0.2.0 (format 4) also wrote that of a name
//! ```
//!
//! A floor has cause 7, and the time of its stamp at offset 48. Bits 2 to 4 of its flags are the
//! fate of its message, and offset 16 may have the epoch second of the completion.

mod ending;
pub(super) mod migration_end;
mod migration_marker;
mod unrecorded;

use std::collections::HashSet;
use std::num::NonZeroU64;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use self::unrecorded::UNRECORDED_UNTIL_MS;
use super::completion::Completion;
use super::encoding::{PutFields, i64_at, u32_at, u64_at};
use super::keys::hash::unique_key_hash;
use super::keys::message_key::{KeyFields, MessageKey};
use super::marks::{Mark, kind};
use super::message::{Hold, Lsn, Place, TimerId};
use crate::clock::EpochMs;
use crate::domain::ending::{EndedAs, Fate};

pub(super) const CANCEL_RECORD_LEN: usize = 56;

/// How long the two records of a transaction are kept. A broker normally stops checking back after
/// about 15 minutes. After an outage, it can check back until it deletes the half message, by
/// default after 72 hours. The records are in different files, so one survives the loss of the
/// other.
pub(crate) const CHECK_BACK_WINDOWS_MS: [i64; 2] = [3_600_000, 72 * 3_600_000];

/// The lane hash of a record that belongs in every journal queue of its store.
const ANY_LANE: u32 = 0;

const FLOOR_FLAG: u8 = 1;
const TRANSIENT_FLAG: u8 = 2;
const FATE_SHIFT: u8 = 2;

const NO_KEY: MessageKey = MessageKey { id: TimerId(0), hash: 0 };
/// The key of a marker that says that transaction records may have been lost.
const ANY_TRANSACTION: MessageKey = MessageKey { hash: 1, ..NO_KEY };
const NO_PLACE: Place = (EpochMs::MIN, Lsn(0));

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CancelCause {
    /// The message has completed. A delivery gets a record only if another proxy made it.
    Completed(Completion),
    /// A reschedule has replaced the record at this place. The message is still pending.
    Replaced,
    /// An earlier release has completed or replaced the record.
    Unknown,
    /// A gap marker: a former owner's cancel records up to `latest_due_ms` may be missing.
    Forgotten,
    /// A transaction's message was withdrawn. The key is derived from its transaction mark.
    Transaction,
    /// A gap marker: an earlier release may have cancelled messages without writing cancel records.
    /// It covers one store's ids below `key.id`. If `key.id` is zero, `key.hash` is a time, and the
    /// marker covers all messages accepted before it.
    Unrecorded,
    /// The message was cancelled here before its journal had the tombstone, so a takeover may undo
    /// that. A later record of [`Self::Completed`] has the result.
    Unconfirmed { maybe_sent: bool },
    /// The unconfirmed cancel at `place` has been resolved.
    Settled,
    /// Release 0.2.0 (format 4) confirmed a change by key although a proxy had not responded. The
    /// record's hashes identify a [`super::KeyRequest`] instead of a message. It is ignored.
    KeyRequest,
    /// The floor of the name that the key identifies. A commit or import must not hold a message
    /// with that name and a stamp before `time`. Only the floor of a message has a fate.
    Floor { time: u64, fate: Option<Fate>, ended_s: u32 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CancelRecord {
    pub(crate) key: MessageKey,
    /// The record that was withdrawn from this store, if any.
    pub(super) place: Place,
    /// The latest due time that the message has had. The record is kept until that has passed.
    pub(crate) latest_due_ms: EpochMs,
    /// Identifies the broker field of its lane, and so its journal queue.
    lane_hash: u32,
    /// How many origins the message had.
    pub(crate) origins: u8,
    pub(crate) cause: CancelCause,
    /// Part of the stored record and of its form in the journal; no search uses it.
    pub(crate) unique_key_hash: Option<NonZeroU64>,
    /// Whether the message was replaced or expired. It is needed to finish an unconfirmed
    /// withdrawal after a restart.
    pub(crate) ended_as: Option<EndedAs>,
    /// Whether the floor of the message's name already covers it. If so, only this store needs the
    /// cancel record, and only while the message's own record is on disk.
    pub(super) is_transient: bool,
}

/// A set of records that the key index finds without reading the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CancelSearch {
    /// The records of one message, transaction or name.
    Key(MessageKey),
    /// The unconfirmed cancels, and the records that settle them.
    Unconfirmed,
    /// The gap markers, which say that other records may be missing.
    Gaps,
    /// Also reads the files of transient records, which are not indexed.
    Transient,
}

impl CancelSearch {
    pub(super) fn hash(self) -> u64 {
        match self {
            Self::Key(key) => xxh3_64_with_seed(&key.id.0.to_le_bytes(), key.hash),
            Self::Unconfirmed => 1,
            Self::Gaps => 3,
            Self::Transient => 4,
        }
    }
}

impl CancelRecord {
    /// The searches that find this record.
    pub(super) fn searches(&self) -> impl Iterator<Item = CancelSearch> {
        let is_gap = matches!(self.cause, CancelCause::Forgotten | CancelCause::Unrecorded)
            || self.is_transaction_gap();
        let is_unconfirmed = self.is_unconfirmed() || self.cause == CancelCause::Settled;
        let searches = [
            (self.key != NO_KEY).then_some(CancelSearch::Key(self.key)),
            is_unconfirmed.then_some(CancelSearch::Unconfirmed),
            is_gap.then_some(CancelSearch::Gaps),
        ];
        searches.into_iter().flatten()
    }

    /// The records for a message that is withdrawn from `place`. There are two if its first id was
    /// not unique, because older exports have only that id.
    pub(super) fn all_of(
        message: KeyFields<'_>,
        place: Place,
        broker: &str,
        cause: CancelCause,
    ) -> impl Iterator<Item = Self> + use<> {
        let origins: Vec<_> =
            Mark::of_kind(kind::ORIGIN, message.keys).filter_map(Mark::into_origin).collect();
        let due_times =
            Mark::of_kind(kind::LATEST_DUE, message.keys).filter_map(Mark::into_latest_due);
        let unique_key = Some(message.unique_key).filter(|key| !key.is_empty());
        let record = Self {
            key: message.key(),
            place,
            latest_due_ms: due_times.fold(place.0, EpochMs::max),
            lane_hash: lane_hash(broker),
            origins: u8::try_from(origins.len()).unwrap_or(u8::MAX),
            cause,
            unique_key_hash: unique_key.map(unique_key_hash).and_then(NonZeroU64::new),
            ended_as: None,
            is_transient: false,
        };
        let first_id = origins.first().map(|origin| origin.id).filter(|id| *id != record.key.id);
        let alias = first_id.map(|id| Self { key: MessageKey { id, ..record.key }, ..record });
        alias.into_iter().chain([record])
    }

    /// Builds the record of a message that completed at a former owner of the journal queue.
    ///
    /// Special values encode other causes. `NO_KEY` means [`CancelCause::Forgotten`], and a due
    /// time of `UNRECORDED_UNTIL_MS` means [`CancelCause::Unrecorded`]. Any other key with an id of
    /// zero identifies a transaction.
    pub(crate) fn from_journal(
        key: MessageKey,
        latest_due_ms: EpochMs,
        broker: &str,
        completion: Completion,
    ) -> Self {
        if key == NO_KEY {
            return Self::forgotten(latest_due_ms);
        }
        if latest_due_ms == UNRECORDED_UNTIL_MS {
            return Self::unrecorded(key);
        }
        let cause = match key.id == NO_KEY.id {
            true => CancelCause::Transaction,
            false => CancelCause::Completed(completion),
        };
        Self { key, lane_hash: lane_hash(broker), ..Self::without_key(latest_due_ms, cause) }
    }

    /// Adds the hash to a result of [`Self::from_journal`]. A transaction record becomes a key
    /// request if it has a hash, because nothing else distinguishes the two.
    pub(super) fn with_unique_key_hash(mut self, hash: Option<u64>) -> Self {
        self.unique_key_hash = hash.and_then(NonZeroU64::new);
        if self.is_transaction() && self.unique_key_hash.is_some() {
            self.cause = CancelCause::KeyRequest;
        }
        self
    }

    /// Builds the transaction record of a committed message. It uses the last transaction mark
    /// without a suffix. One is enough, because a check-back searches for all such marks.
    pub(super) fn of_transaction(
        message: KeyFields<'_>,
        broker: &str,
        now_ms: EpochMs,
    ) -> Option<Self> {
        let is_plain = |mark: &Mark<'_>| match mark {
            Mark::Transaction(text) => !text.contains(['.', '@']),
            _ => false,
        };
        let mark = Mark::of_kind(kind::TRANSACTION, message.keys).filter(is_plain).last()?;
        let key = Self::transaction_key(message.topic, &mark.to_string());
        let [_, longest_ms] = CHECK_BACK_WINDOWS_MS;
        let record = Self::without_key(now_ms.saturating_add(longest_ms), CancelCause::Transaction);
        Some(Self { key, lane_hash: lane_hash(broker), ..record })
    }

    /// The key of the records for the transaction with this mark.
    pub(crate) fn transaction_key(topic: &[u8], mark: &str) -> MessageKey {
        MessageKey { hash: xxh3_64_with_seed(mark.as_bytes(), xxh3_64(topic)), ..NO_KEY }
    }

    /// The key of the floors of a name.
    pub(crate) fn name_key(topic: &[u8], name: &str) -> MessageKey {
        Self::transaction_key(topic, &Mark::Name(name).to_word())
    }

    /// Builds the floor record of a name. `broker` selects the journal queue that stores it.
    pub(crate) fn floor(
        topic: &[u8],
        name: &str,
        time: u64,
        until_ms: EpochMs,
        broker: &str,
    ) -> Self {
        let cause = CancelCause::Floor { time, fate: None, ended_s: 0 };
        let record = Self::without_key(until_ms, cause);
        Self { key: Self::name_key(topic, name), lane_hash: lane_hash(broker), ..record }
    }

    /// Builds the floor record to write when a named message completes. Until then, the pending
    /// message itself serves as the floor.
    pub(super) fn floor_of(hold: &Hold) -> Option<Self> {
        let name = hold.name()?;
        let [check_back_ms, _] = CHECK_BACK_WINDOWS_MS;
        let until_ms = hold.latest_due_ms().max(hold.accepted_ms.saturating_add(check_back_ms));
        Some(Self::floor(&hold.lane.topic, name, hold.stamp().time, until_ms, &hold.lane.broker))
    }

    pub(crate) fn floor_time(&self) -> Option<u64> {
        match self.cause {
            CancelCause::Floor { time, .. } => Some(time),
            _ => None,
        }
    }

    /// Returns this record and, for a transaction, a short-lived copy that is faster to find.
    pub(super) fn with_short_lived_copy(self, now_ms: EpochMs) -> impl Iterator<Item = Self> {
        let [shortest_ms, _] = CHECK_BACK_WINDOWS_MS;
        let until_ms = now_ms.saturating_add(shortest_ms);
        let has_copy = self.is_transaction() && until_ms < self.latest_due_ms;
        has_copy.then_some(Self { latest_due_ms: until_ms, ..self }).into_iter().chain([self])
    }

    /// A gap marker for lost transaction records that would have been kept until `until_ms`.
    pub(super) fn lost_transactions(until_ms: EpochMs) -> Self {
        Self { key: ANY_TRANSACTION, ..Self::without_key(until_ms, CancelCause::Transaction) }
    }

    pub(super) fn is_transaction_gap(&self) -> bool {
        self.key == ANY_TRANSACTION
    }

    pub(crate) fn is_transaction(&self) -> bool {
        self.cause == CancelCause::Transaction
    }

    pub(crate) fn forgotten(until_ms: EpochMs) -> Self {
        Self::without_key(until_ms, CancelCause::Forgotten)
    }

    pub(super) fn replaced(place: Place) -> Self {
        Self { place, ..Self::without_key(place.0, CancelCause::Replaced) }
    }

    fn without_key(latest_due_ms: EpochMs, cause: CancelCause) -> Self {
        Self {
            key: NO_KEY,
            place: NO_PLACE,
            latest_due_ms,
            lane_hash: ANY_LANE,
            origins: 0,
            cause,
            unique_key_hash: None,
            ended_as: None,
            is_transient: false,
        }
    }

    pub(super) fn with_cause(self, cause: CancelCause) -> Self {
        Self { cause, ..self }
    }

    /// The completion, if it is a cancel.
    pub(crate) fn as_cancel(&self) -> Option<Completion> {
        match self.cause {
            CancelCause::Completed(completion) if completion.is_cancel() => Some(completion),
            _ => None,
        }
    }

    /// Like [`Self::as_cancel`], but also for a cancel that was not confirmed.
    pub(crate) fn as_requested_cancel(&self) -> Option<Completion> {
        match self.cause {
            CancelCause::Unconfirmed { maybe_sent } => Some(Completion::of_cancel(maybe_sent)),
            _ => self.as_cancel(),
        }
    }

    /// Whether the message may still be delivered despite this withdrawal. Always false for an
    /// expiry. For a named message, a revocable withdrawal is not applied to another owner's copy,
    /// because a `keep` may have returned that copy since.
    pub(crate) fn is_revocable(&self) -> bool {
        (self.is_unconfirmed() || self.may_arrive()) && self.ended_as != Some(EndedAs::Expired)
    }

    /// Whether it is a cancel that may have come too late.
    fn may_arrive(&self) -> bool {
        self.as_requested_cancel() == Some(Completion::MaybeDelivered)
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        matches!(self.cause, CancelCause::Unconfirmed { .. })
    }

    /// Returns a copy that is kept until `max(latest_due_ms, from_ms) + extra_ms`.
    pub(super) fn with_extended_retention(self, from_ms: EpochMs, extra_ms: i64) -> Self {
        Self { latest_due_ms: self.latest_due_ms.max(from_ms).saturating_add(extra_ms), ..self }
    }

    /// Whether a store passes the record on to its journal and to the target of an evacuation.
    pub(super) fn is_propagated(&self) -> bool {
        (self.as_cancel().is_some() && !self.is_transient)
            || self.is_transaction()
            || self.floor_time().is_some()
            || matches!(self.cause, CancelCause::Forgotten | CancelCause::Unrecorded)
    }

    /// Returns a test for the records that belong in the journal queue of this broker field.
    pub(crate) fn has_broker(broker: &str) -> impl Fn(&Self) -> bool + use<> {
        let hash = lane_hash(broker);
        move |record| record.lane_hash == hash || record.lane_hash == ANY_LANE
    }

    /// Assigns another store's records to journal queues. A record that matches none of `brokers`
    /// is assigned to every queue.
    pub(crate) fn assign_to_brokers(records: &mut [Self], brokers: &[String]) {
        let hashes: HashSet<_> = brokers.iter().map(|broker| lane_hash(broker)).collect();
        for record in records.iter_mut().filter(|record| !hashes.contains(&record.lane_hash)) {
            record.lane_hash = ANY_LANE;
        }
    }

    /// True for a gap marker.
    pub(crate) fn is_for_any_broker(&self) -> bool {
        self.lane_hash == ANY_LANE
    }

    /// A copy that belongs in the queue of another broker.
    pub(crate) fn for_broker(&self, broker: &str) -> Self {
        Self { place: NO_PLACE, lane_hash: lane_hash(broker), ..*self }
    }

    /// The form in which an evacuation passes the record to another store.
    pub(crate) fn export(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(CANCEL_RECORD_LEN);
        Self { place: NO_PLACE, ..self.without_completion_time() }.encode(&mut out);
        out
    }

    /// Accepts only what [`crate::store::Store::list_cancels`] returns.
    pub(crate) fn import(bytes: &[u8]) -> Option<Self> {
        let record = Self::decode(bytes).filter(|_| bytes.len() == CANCEL_RECORD_LEN)?;
        let is_valid = record.place == NO_PLACE && record.key.id < TimerId::LIMIT;
        (record.is_propagated() && is_valid).then_some(record)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64s([self.key.id.0, self.key.hash]);
        let (fate_code, ended_s) = self.fate_code_and_time();
        out.put_i64(if ended_s == 0 { self.place.0 } else { ended_s.into() });
        out.put_u64s([self.place.1.0]);
        out.put_i64(self.latest_due_ms);
        out.put_u32s([self.lane_hash]);
        let cause = match self.cause {
            CancelCause::Completed(completion) => completion as u8,
            CancelCause::Replaced => 4,
            CancelCause::Unknown => 5,
            CancelCause::Forgotten => 6,
            CancelCause::Transaction | CancelCause::Floor { .. } => 7,
            CancelCause::Unrecorded => 8,
            CancelCause::Unconfirmed { maybe_sent } => 9 + u8::from(maybe_sent),
            CancelCause::Settled => 11,
            CancelCause::KeyRequest => 12,
        };
        let ended_as = match self.ended_as {
            None => 0,
            Some(EndedAs::Replaced) => 1,
            Some(EndedAs::Expired) => 2,
        };
        let flags = (FLOOR_FLAG * u8::from(self.floor_time().is_some()))
            | (TRANSIENT_FLAG * u8::from(self.is_transient))
            | (fate_code << FATE_SHIFT);
        out.extend([cause, self.origins, ended_as, flags]);
        out.put_u64s([self
            .floor_time()
            .or(self.unique_key_hash.map(NonZeroU64::get))
            .unwrap_or(0)]);
    }

    /// Decodes consecutive records. Ignores an incomplete one at the end.
    pub(super) fn decode_each(bytes: &[u8]) -> impl Iterator<Item = Option<Self>> {
        let (records, _) = bytes.as_chunks::<CANCEL_RECORD_LEN>();
        records.iter().map(|record| Self::decode(record))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let is_floor = bytes.get(47)? & FLOOR_FLAG != 0;
        let place = (i64_at(bytes, 16)?, Lsn(u64_at(bytes, 24)?));
        let cause = match *bytes.get(44)? {
            4 => CancelCause::Replaced,
            5 => CancelCause::Unknown,
            6 => CancelCause::Forgotten,
            7 if is_floor => {
                let ended_s = u32::try_from(place.0).unwrap_or(0);
                CancelCause::floor(u64_at(bytes, 48)?, *bytes.get(47)? >> FATE_SHIFT, ended_s)
            }
            7 => CancelCause::Transaction,
            8 => CancelCause::Unrecorded,
            9 => CancelCause::Unconfirmed { maybe_sent: false },
            10 => CancelCause::Unconfirmed { maybe_sent: true },
            11 => CancelCause::Settled,
            12 => CancelCause::KeyRequest,
            code => CancelCause::Completed(Completion::from_code(code)?),
        };
        Some(Self {
            key: MessageKey { id: TimerId(u64_at(bytes, 0)?), hash: u64_at(bytes, 8)? },
            place: if is_floor { NO_PLACE } else { place },
            latest_due_ms: i64_at(bytes, 32)?,
            lane_hash: u32_at(bytes, 40)?,
            origins: *bytes.get(45)?,
            cause,
            unique_key_hash: NonZeroU64::new(u64_at(bytes, 48)?).filter(|_| !is_floor),
            ended_as: match bytes.get(46)? {
                1 => Some(EndedAs::Replaced),
                2 => Some(EndedAs::Expired),
                _ => None,
            },
            is_transient: bytes.get(47)? & TRANSIENT_FLAG != 0,
        })
    }
}

fn lane_hash(broker: &str) -> u32 {
    xxh3_64(broker.as_bytes()) as u32
}
