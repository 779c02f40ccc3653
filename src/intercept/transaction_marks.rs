//! Marks that identify a committed transaction, so that a repeated commit is not held twice. They
//! are stored as extra words in the record's keys, where the key index and the history find them.
//!
//! An offset does not identify a transaction: a check-back stores the half message at a new one,
//! and a replaced broker reuses old ones. The identity is a hash of what a check-back preserves.
//! The offset only separates two identical half messages born in the same millisecond, if neither
//! commit follows a check-back.
//!
//! A broker may be renamed before it checks back, so a check-back also searches for a mark without
//! the broker's name.

use bytes::Bytes;
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::properties::name;
use crate::store::Mark;

const IDENTIFYING_PROPERTIES: [&str; 7] = [
    name::UNIQ_KEY,
    name::PGROUP,
    name::REAL_QID,
    name::KEYS,
    name::TAGS,
    name::START_DELIVER_TIME,
    name::TIMER_DELIVER_MS,
];

/// The marks for one commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransactionMarks {
    /// Stored with the message if this commit holds it.
    pub(crate) written: Vec<String>,
    /// If a record has one of these, the transaction has been held before.
    pub(crate) searched: Vec<String>,
}

impl TransactionMarks {
    pub(crate) fn of(half: &BrokerMessage, broker: &str, is_check_back: bool) -> Self {
        let properties =
            half.properties().find(IDENTIFYING_PROPERTIES).map(Option::unwrap_or_default);
        let born = half.born_ms.to_le_bytes();
        let mark_on = |broker: &str| {
            let mut hash = Xxh3::new();
            for part in properties.into_iter().chain([&born, broker.as_bytes(), &half.body]) {
                hash.update(&(part.len() as u64).to_le_bytes());
                hash.update(part);
            }
            Mark::Transaction(&format!("{:x}", hash.digest128())).to_string()
        };
        let any = mark_on(broker);
        let anywhere = mark_on("");
        let (checked, at_offset) = (format!("{any}.c"), format!("{any}@{}", half.log_offset));
        let (written, mut searched) = match is_check_back {
            true => (vec![any.clone(), checked, anywhere.clone()], vec![any, anywhere]),
            false => (vec![any, at_offset.clone(), anywhere], vec![at_offset, checked]),
        };
        // The marks of release 0.1.0, except the one that consists of an offset alone.
        let key = String::from_utf8_lossy(properties[0]);
        let text = format!("{}@{broker}@{key}", half.born_ms).replace(' ', "_");
        let legacy = |kind| Mark::LegacyTransaction(kind, &text).to_string();
        searched.extend(['a', 'f'].map(legacy));
        Self { written, searched }
    }

    /// The same for a transaction's first commit and its check-backs.
    pub(crate) fn identity(&self) -> u64 {
        self.written.last().map_or(0, |anywhere| xxh3_64(anywhere.as_bytes()))
    }

    /// The producer's keys followed by the marks.
    pub(crate) fn append_to(&self, keys: &[u8]) -> Bytes {
        [keys, b" ", self.written.join(" ").as_bytes()].concat().into()
    }
}

/// Whether a word of a record's keys is one of [`TransactionMarks::written`].
pub(crate) fn is_transaction_mark(word: &[u8]) -> bool {
    matches!(Mark::parse(word), Some(Mark::Transaction(_)))
}

/// Sanitizes a producer's key for indexing: replaces the byte that starts a mark, so that a key
/// cannot forge one. The delivered message keeps the original.
pub(crate) fn without_marks(key: &[u8]) -> Bytes {
    key.iter().map(|&byte| if char::from(byte) == Mark::PREFIX { b'?' } else { byte }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::intercept::hold::record;
    use crate::remoting::broker_message::tests::sample;
    use crate::remoting::command::Command;
    use crate::store::producer_keys;

    fn is_repeat(held: (&BrokerMessage, bool), now: (&BrokerMessage, bool)) -> bool {
        let keys = TransactionMarks::of(held.0, "broker a", held.1).append_to(b"k1 k2");
        assert_eq!(producer_keys(&keys), b"k1 k2");
        let searched = TransactionMarks::of(now.0, "broker a", now.1).searched;
        keys.split(|byte| *byte == b' ').any(|word| searched.iter().any(|it| it.as_bytes() == word))
    }

    #[test]
    fn a_transaction_is_recognized_by_its_content_and_not_by_its_offset() {
        let first = BrokerMessage { properties: "UNIQ_KEY\u{1}A1".into(), ..sample() };
        let moved = BrokerMessage { log_offset: 77, ..first.clone() };
        assert!(is_repeat((&first, false), (&first, false)));
        assert!(is_repeat((&first, false), (&moved, true)));
        assert!(is_repeat((&moved, true), (&moved, true)));
        assert!(is_repeat((&moved, true), (&first, false)), "the first commit arrives last");
        assert!(!is_repeat((&first, false), (&moved, false)), "one message object sent twice");
        for other in [
            BrokerMessage { born_ms: first.born_ms + 1, ..first.clone() },
            BrokerMessage { properties: "UNIQ_KEY\u{1}A2".into(), ..first.clone() },
            BrokerMessage { body: "other".into(), ..first.clone() },
        ] {
            assert!(!is_repeat((&first, false), (&other, false)), "{other:?}");
            assert!(!is_repeat((&first, false), (&other, true)), "{other:?}");
        }
    }

    #[test]
    fn only_a_check_back_matches_under_another_broker_name() {
        let written = TransactionMarks::of(&sample(), "old", false).written;
        for is_check_back in [true, false] {
            let searched = TransactionMarks::of(&sample(), "new", is_check_back).searched;
            assert_eq!(searched.iter().any(|mark| written.contains(mark)), is_check_back);
        }
    }

    #[test]
    fn a_producer_cannot_write_a_mark() {
        let properties = "KEYS\u{1}k \u{1}t1\u{2}UNIQ_KEY\u{1}\u{1}m2";
        let send = Command::request(310, &[("i", properties)], Bytes::new());
        let hold = record(&send, "a", 2, 1, String::new(), false);
        assert_eq!((hold.keys, hold.unique_key), ("k ?t1".into(), "?m2".into()));
    }
}
