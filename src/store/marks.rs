//! Marks: metadata stored as extra words in a message's keys, so that the record format does not
//! change. A mark starts with the byte 0x01, which producers cannot put in a key. Numbers are
//! hexadecimal. Unknown marks are preserved.
//!
//! ```text
//! 0x01 i {id}                      original id; indexed like an id
//! 0x01 j {id}                      journal id; not indexed
//! 0x01 s                           a delivery was attempted and its result is unknown
//! 0x01 d {epoch ms}                the latest due time that it has had; not indexed
//! 0x01 b {hash of a name}          a forced redirect took it from this broker; not indexed
//! 0x01 e {hash of a name}          exported for this broker, imported for another; not indexed
//! 0x01 r                           imported from a backup, which may have undone a cancel
//! 0x01 m {id}.{accepted}.{hash}    origin
//! 0x01 n {name}                    SCHEDULE_NAME
//! 0x01 o {time}.{store id}         the stamp of a named message; not indexed
//! 0x01 x {ms}                      SCHEDULE_EXPIRE_MS; not indexed
//! 0x01 p                           a series, whose rule is in its request
//! 0x01 e :{text}                   the recent runs of a series; 0.4.0 keeps it, and does not index it
//! 0x01 e ={text}                   who last rescheduled it; 0.5.0 keeps it, and does not index it
//! 0x01 e <                         it has replaced a message; 0.6.0 keeps it, and does not index it
//! 0x01 c {offset or hash}         a retry of the message with this log offset or unique key
//! 0x01 t {text}                    a committed transaction; 0.1.0 wrote `a` and `f` instead
//! ```
//!
//! A message has a new local id in each store that holds it: the LSN of its HOLD record there. Each
//! export and import adds an origin, which has the local id in the exporting store. The original id
//! is the first of them that is unique across stores, and is the one that users see. The journal id
//! is the id under which a journal has the message. It equals the original id if there is one.

mod rescheduling;
mod restoring;
mod runs;
mod schedule;

use std::fmt::{self, Write};

use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::rescheduling::Rescheduling;
pub(crate) use self::schedule::{NEVER_EXPIRES, Replacement};
use super::message::{Held, Hold, TimerId};
use crate::clock::EpochMs;
use crate::domain::stamp::Stamp;

/// Stores created by the first 0.1.0 release all count from 0, and stay below this (64 TiB of log).
/// Later ones start at a random position below 2^61.
const FIRST_UNIQUE_ID: u64 = 1 << 46;

/// Enough for a stamp, and for most names.
const TYPICAL_MARK_BYTES: usize = 64;

/// The letters of the marks that are searched for by kind.
pub(super) mod kind {
    pub(crate) const ORIGINAL_ID: u8 = b'i';
    pub(crate) const JOURNAL_ID: u8 = b'j';
    pub(crate) const MAYBE_SENT: u8 = b's';
    pub(crate) const RESTORED: u8 = b'r';
    pub(crate) const LATEST_DUE: u8 = b'd';
    pub(crate) const FORMER_BROKER: u8 = b'b';
    pub(crate) const ORIGIN: u8 = b'm';
    pub(crate) const NAME: u8 = b'n';
    pub(crate) const STAMP: u8 = b'o';
    pub(crate) const EXPIRY: u8 = b'x';
    pub(crate) const SERIES: u8 = b'p';
    pub(crate) const TRANSACTION: u8 = b't';
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Mark<'a> {
    OriginalId(TimerId),
    JournalId(TimerId),
    MaybeSent,
    Restored,
    /// Set by a reschedule to an earlier time. An older export has a due time up to this one.
    LatestDue(EpochMs),
    FormerBroker(u64),
    ExportedBroker(u64),
    Origin(Origin),
    Name(&'a str),
    Stamp(Stamp),
    Expiry(u64),
    Series,
    Runs(&'a str),
    Rescheduled(&'a str),
    Replacing,
    RetryOf(u64),
    Transaction(&'a str),
    /// The kind is `a` or `f`. Such marks are searched for, but no longer written.
    LegacyTransaction(char, &'a str),
}

/// The identity of a message at a previous proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The text of its mark.
    pub(crate) mark: String,
    pub(crate) id: TimerId,
    pub(crate) accepted_ms: EpochMs,
    /// Distinguishes messages if two proxies have issued the same id.
    key_hash: u64,
}

/// The producer's keys of a held message, without the proxy's marks.
pub(crate) fn producer_keys(keys: &[u8]) -> &[u8] {
    let end = keys.iter().position(|byte| char::from(*byte) == Mark::PREFIX).unwrap_or(keys.len());
    let (own, marks) = keys.split_at(end);
    // The space before the marks was added with them.
    if marks.is_empty() { own } else { own.strip_suffix(b" ").unwrap_or(own) }
}

// === impl Mark ===

impl<'a> Mark<'a> {
    /// The first character of every mark.
    pub(crate) const PREFIX: char = '\u{1}';

    /// Returns `None` for a producer's key and for an unknown mark.
    pub(crate) fn parse(word: &'a [u8]) -> Option<Self> {
        if word.first().copied().map(char::from) != Some(Self::PREFIX) {
            return None;
        }
        let mark = std::str::from_utf8(word).ok()?;
        let (kind, value) = mark.get(1..)?.split_at_checked(1)?;
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let id = || number(value).map(TimerId).filter(|id| *id < TimerId::LIMIT);
        match kind {
            "i" => id().map(Self::OriginalId),
            "j" => id().map(Self::JournalId),
            "s" if value.is_empty() => Some(Self::MaybeSent),
            "r" if value.is_empty() => Some(Self::Restored),
            "d" => number(value).map(|ms| Self::LatestDue(ms.cast_signed())),
            "b" => number(value).map(Self::FormerBroker),
            "e" if value.starts_with(':') => value.get(1..).map(Self::Runs),
            "e" if value.starts_with('=') => value.get(1..).map(Self::Rescheduled),
            "e" if value == "<" => Some(Self::Replacing),
            "e" => number(value).map(Self::ExportedBroker),
            "m" => {
                let mut parts = value.split('.').map(number);
                Some(Self::Origin(Origin {
                    mark: mark.to_owned(),
                    id: TimerId(parts.next()??),
                    accepted_ms: parts.next()??.cast_signed(),
                    key_hash: parts.next()??,
                }))
            }
            "n" if !value.is_empty() => Some(Self::Name(value)),
            "o" => {
                let (time, store) = value.split_once('.')?;
                Some(Self::Stamp(Stamp { time: number(time)?, store: number(store)? }))
            }
            "x" => number(value).map(Self::Expiry),
            "p" if value.is_empty() => Some(Self::Series),
            "c" => number(value).map(Self::RetryOf),
            "t" => Some(Self::Transaction(value)),
            "a" => Some(Self::LegacyTransaction('a', value)),
            "f" => Some(Self::LegacyTransaction('f', value)),
            _ => None,
        }
    }

    /// Like `to_string`, which would grow its buffer several times for each request.
    pub(crate) fn to_word(&self) -> String {
        let mut word = String::with_capacity(TYPICAL_MARK_BYTES);
        let _cannot_fail = write!(word, "{self}");
        word
    }

    /// The known marks among a record's keys.
    pub(crate) fn all(keys: &'a [u8]) -> impl Iterator<Item = Self> {
        words(keys).filter_map(Self::parse)
    }

    /// Like [`Self::all`], but parses only the marks with this letter.
    pub(super) fn of_kind(kind: u8, keys: &'a [u8]) -> impl Iterator<Item = Self> {
        let start = [Self::PREFIX as u8, kind];
        words(keys).filter(move |word| word.starts_with(&start)).filter_map(Self::parse)
    }

    /// Whether lookups can find a message by this word of its keys.
    pub(super) fn is_indexed(word: &[u8]) -> bool {
        !matches!(word, [1, b'j' | b'd' | b'b' | b'e' | b'o' | b'x', ..])
    }

    /// The original id or the journal id among a record's keys.
    pub(super) fn id_of_kind(kind: u8, keys: &'a [u8]) -> Option<TimerId> {
        match Self::of_kind(kind, keys).next()? {
            Self::OriginalId(id) | Self::JournalId(id) => Some(id),
            _ => None,
        }
    }

    pub(super) fn into_latest_due(self) -> Option<EpochMs> {
        if let Self::LatestDue(due_ms) = self { Some(due_ms) } else { None }
    }

    pub(crate) fn into_origin(self) -> Option<Origin> {
        if let Self::Origin(origin) = self { Some(origin) } else { None }
    }
}

impl fmt::Display for Mark<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = Self::PREFIX;
        match self {
            Self::OriginalId(id) => write!(f, "{prefix}i{:x}", id.0),
            Self::JournalId(id) => write!(f, "{prefix}j{:x}", id.0),
            Self::MaybeSent => write!(f, "{prefix}s"),
            Self::Restored => write!(f, "{prefix}r"),
            Self::LatestDue(due_ms) => write!(f, "{prefix}d{due_ms:x}"),
            Self::FormerBroker(hash) => write!(f, "{prefix}b{hash:x}"),
            Self::ExportedBroker(hash) => write!(f, "{prefix}e{hash:x}"),
            Self::Origin(Origin { id, accepted_ms, key_hash, .. }) => {
                write!(f, "{prefix}m{:x}.{accepted_ms:x}.{key_hash:x}", id.0)
            }
            Self::Name(name) => write!(f, "{prefix}n{name}"),
            Self::Stamp(Stamp { time, store }) => write!(f, "{prefix}o{time:x}.{store:x}"),
            Self::Expiry(lateness_ms) => write!(f, "{prefix}x{lateness_ms:x}"),
            Self::Series => write!(f, "{prefix}p"),
            Self::Runs(text) => write!(f, "{prefix}e:{text}"),
            Self::Rescheduled(text) => write!(f, "{prefix}e={text}"),
            Self::Replacing => write!(f, "{prefix}e<"),
            Self::RetryOf(hash) => write!(f, "{prefix}c{hash:x}"),
            Self::Transaction(text) => write!(f, "{prefix}t{text}"),
            Self::LegacyTransaction(kind, text) => write!(f, "{prefix}{kind}{text}"),
        }
    }
}

// === impl Origin ===

impl Origin {
    /// The origin of a message that had the local id `id`.
    pub(crate) fn new(id: TimerId, hold: &Hold) -> Self {
        let key_hash = xxh3_64(&hold.unique_key);
        let origin = Self { mark: String::new(), id, accepted_ms: hold.accepted_ms, key_hash };
        Self { mark: Mark::Origin(origin.clone()).to_string(), ..origin }
    }

    pub(crate) fn read(mark: &str) -> Option<Self> {
        Mark::parse(mark.as_bytes())?.into_origin()
    }

    /// Whether `held` is the original message that this origin identifies.
    pub(crate) fn is_original(&self, held: &Held) -> bool {
        let Hold { accepted_ms, unique_key, .. } = &held.hold;
        self.id == held.id
            && self.accepted_ms == *accepted_ms
            && self.key_hash == xxh3_64(unique_key)
    }

    /// Whether a message with these keys is an imported copy of the original.
    pub(crate) fn is_in_keys(&self, keys: &[u8]) -> bool {
        words(keys).any(|key| key == self.mark.as_bytes())
    }
}

impl TimerId {
    /// The exclusive upper bound of timer ids. A message id has 62 bits for the timer id.
    pub(crate) const LIMIT: Self = Self(1 << 62);

    /// Whether this id is unique across stores.
    pub(crate) fn is_unique(self) -> bool {
        self.0 >= FIRST_UNIQUE_ID
    }

    /// Whether this id may be an earlier id of the same store as `end`.
    pub(super) fn may_precede(self, end: Self) -> bool {
        self < end && end.0 - self.0 <= FIRST_UNIQUE_ID
    }
}

impl Held {
    /// The id that users know the message by.
    pub(crate) fn public_id(&self) -> TimerId {
        self.hold.original_id().unwrap_or(self.id)
    }

    /// Returns a copy of the message for another broker. It keeps its public id, as after an
    /// import.
    pub(crate) fn reassigned_to(&self, broker: &str) -> Hold {
        let mut hold = self.hold.clone();
        hold.add_mark(&Mark::Origin(Origin::new(self.id, &hold)));
        hold.add_mark(&Mark::FormerBroker(xxh3_64(hold.lane.broker_name().as_bytes())));
        hold.set_original_id(Some(self.public_id()));
        hold.set_journal_id(None);
        broker.clone_into(&mut hold.lane.broker);
        hold
    }

    pub(crate) fn has_id(&self, id: TimerId) -> bool {
        self.id == id || self.hold.original_id() == Some(id)
    }
}

// === impl Hold ===

impl Hold {
    pub(crate) fn original_id(&self) -> Option<TimerId> {
        Mark::id_of_kind(kind::ORIGINAL_ID, &self.keys)
    }

    /// Drops an id that is not unique, because it could identify another message in this store.
    pub(crate) fn set_original_id(&mut self, id: Option<TimerId>) {
        self.remove_marks(|mark| matches!(mark, Mark::OriginalId(_)));
        if let Some(id) = id.filter(|id| id.is_unique()) {
            self.add_mark(&Mark::OriginalId(id));
        }
    }

    /// Set if the message was loaded from a journal.
    pub(crate) fn journal_id(&self) -> Option<TimerId> {
        Mark::id_of_kind(kind::JOURNAL_ID, &self.keys)
    }

    pub(crate) fn set_journal_id(&mut self, id: Option<TimerId>) {
        self.remove_marks(|mark| matches!(mark, Mark::JournalId(_)));
        if let Some(id) = id {
            self.add_mark(&Mark::JournalId(id));
        }
    }

    /// How often the message has been [reassigned](Held::reassigned_to).
    pub(crate) fn reassignments(&self) -> usize {
        Mark::of_kind(kind::FORMER_BROKER, &self.keys).count()
    }

    /// Holds an imported message for another broker. Its recall handle stays valid.
    pub(crate) fn replace_broker(&mut self, broker: &str) {
        self.add_mark(&Mark::ExportedBroker(xxh3_64(self.lane.broker_name().as_bytes())));
        broker.clone_into(&mut self.lane.broker);
    }

    /// Whether the message is held for this broker, or was before it was reassigned or imported.
    pub(crate) fn has_had_broker(&self, name: &str) -> bool {
        let hash = xxh3_64(name.as_bytes());
        let former = [Mark::FormerBroker(hash), Mark::ExportedBroker(hash)];
        self.lane.broker_name() == name || Mark::all(&self.keys).any(|mark| former.contains(&mark))
    }

    pub(crate) fn is_maybe_sent(&self) -> bool {
        self.mark_of_kind(kind::MAYBE_SENT).is_some()
    }

    pub(crate) fn set_maybe_sent(&mut self) {
        if !self.is_maybe_sent() {
            self.add_mark(&Mark::MaybeSent);
        }
    }

    /// Whether the message was imported from a backup. If so, an earlier cancel must not drop it.
    pub(crate) fn is_restored(&self) -> bool {
        self.mark_of_kind(kind::RESTORED).is_some()
    }

    /// Whether the message was restored from a backup after a cancel. `origins` is the number of
    /// origins that it had at the cancel.
    pub(crate) fn is_restored_since(&self, origins: u8) -> bool {
        let until_restored = Mark::all(&self.keys).take_while(|mark| *mark != Mark::Restored);
        self.is_restored()
            && until_restored.filter_map(Mark::into_origin).count() > usize::from(origins)
    }

    pub(crate) fn set_restored(&mut self) {
        // Move the mark to the end, after the origin that this import added.
        self.remove_marks(|mark| mark == Mark::Restored);
        self.add_mark(&Mark::Restored);
    }

    /// Adds an origin to a message from a journal, unless it has one. This prevents a duplicate if
    /// an export from its former owner is imported later.
    pub(crate) fn ensure_origin(&mut self, id: TimerId) {
        if !self.has_origin() {
            self.add_mark(&Mark::Origin(Origin::new(id, self)));
        }
    }

    /// Whether the message was imported, or loaded from a journal.
    pub(crate) fn has_origin(&self) -> bool {
        self.mark_of_kind(kind::ORIGIN).is_some()
    }

    /// The latest due time that the message has had, including its current one.
    pub(crate) fn latest_due_ms(&self) -> EpochMs {
        Mark::of_kind(kind::LATEST_DUE, &self.keys)
            .filter_map(Mark::into_latest_due)
            .fold(self.due_ms, EpochMs::max)
    }

    /// Changes the due time, and remembers the latest one.
    pub(super) fn set_due(&mut self, due_ms: EpochMs) {
        let latest_ms = self.latest_due_ms();
        self.due_ms = due_ms;
        self.remove_marks(|mark| matches!(mark, Mark::LatestDue(_)));
        if latest_ms > due_ms {
            self.add_mark(&Mark::LatestDue(latest_ms));
        }
    }

    pub(crate) fn is_from_transaction(&self) -> bool {
        self.mark_of_kind(b't').is_some()
    }

    fn mark_of_kind(&self, kind: u8) -> Option<Mark<'_>> {
        Mark::of_kind(kind, &self.keys).next()
    }

    pub(crate) fn add_mark(&mut self, mark: &Mark<'_>) {
        self.keys = [&self.keys, &b" "[..], mark.to_word().as_bytes()].concat().into();
    }

    fn remove_marks(&mut self, is_removed: impl Fn(Mark<'_>) -> bool) {
        let is_kept = |word: &&[u8]| !Mark::parse(word).is_some_and(&is_removed);
        if !words(&self.keys).all(|word| is_kept(&word)) {
            let kept: Vec<_> = words(&self.keys).filter(is_kept).collect();
            self.keys = kept.join(&b' ').into();
        }
    }
}

fn words(keys: &[u8]) -> impl Iterator<Item = &[u8]> {
    keys.split(|byte| *byte == b' ')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::hold;

    #[test]
    fn the_stored_bytes_round_trip() {
        let words = [
            "\x01i1f",
            "\x01j20",
            "\x01s",
            "\x01b2a",
            "\x01d3e8",
            "\x01m7.5.ab",
            "\x01norder-4711",
            "\x01o5.ab",
            "\x01x3e8",
            "\x01e<",
            "\x01tff.c",
            "\x01a1@b@k",
        ];
        for word in words {
            assert_eq!(Mark::parse(word.as_bytes()).unwrap().to_string(), word);
        }
        for other in ["", "i1f", "\x01", "\x01i", "\x01sx", "\x01m7.5", "\x01z1", "\x01é"] {
            assert_eq!(Mark::parse(other.as_bytes()), None, "{other:?}");
        }
    }

    #[test]
    fn a_restore_undoes_only_the_cancels_before_it() {
        let mut hold = Hold { keys: "k \x01m1.5.a".into(), ..hold(0x30, b"") };
        assert!(!hold.is_restored_since(0));
        hold.set_restored();
        hold.add_mark(&Mark::parse(b"\x01m2.5.a").unwrap());
        assert_eq!([0, 1, 2].map(|origins| hold.is_restored_since(origins)), [true, false, false]);
        hold.set_restored();
        assert_eq!([0, 1, 2].map(|origins| hold.is_restored_since(origins)), [true, true, false]);
    }

    #[test]
    fn the_latest_due_time_is_remembered_and_unknown_marks_are_preserved() {
        let mut hold = Hold { keys: "k \x01z1".into(), ..hold(0x30, b"") };
        for (due_ms, keys) in [(0x10, "k \x01z1 \x01d30"), (0x20, "k \x01z1 \x01d30")] {
            hold.set_due(due_ms);
            assert_eq!((hold.latest_due_ms(), &hold.keys[..]), (0x30, keys.as_bytes()));
        }
        hold.set_due(0x40);
        assert_eq!((hold.latest_due_ms(), &hold.keys[..]), (0x40, &b"k \x01z1"[..]));
    }
}
