//! Validates a message against the limits that all stock brokers share. This must happen before it
//! is held, because a rejection at the due time cannot be reported to the producer.
//!
//! Does no I/O. Called by [`crate::session`] before a send becomes a record. Broker-specific limits
//! (topics, maximum message size) come from [`crate::upstream`].

use super::hold;
use super::java_number::{self, Number};
use crate::remoting::command::Command;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{Send, SendField};

/// In UTF-16 code units.
const TOPIC_UNITS: usize = 127;
/// Includes the properties that the broker adds.
const PROPERTIES_BYTES: usize = 32_767;
/// Size of a stored message with IPv4 hosts, excluding its topic, properties and body.
const FIXED_BYTES: usize = 91;
/// Fields that every broker version requires.
const NUMBERS: [SendField; 4] =
    [SendField::QueueId, SendField::SysFlag, SendField::BornTimestamp, SendField::Flag];
/// Properties that delivery removes (P10).
const REMOVED: [&str; 4] =
    [name::DELAY, name::TIMER_DELAY_SEC, name::TIMER_DELAY_MS, name::DUE_TIMESTAMP];

/// Size of the `DUE_TIMESTAMP` property that replaces them.
const DUE: usize = name::DUE_TIMESTAMP.len() + "\u{1}1766000000000\u{2}".len();

/// The size of a message as the broker stores it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    /// Body length in bytes.
    pub(crate) body: usize,
    /// Bytes stored in addition to the body.
    pub(crate) around: usize,
}

impl Size {
    /// Returns the size with the larger total.
    pub(crate) fn max(self, other: Self) -> Self {
        if other.body + other.around > self.body + self.around { other } else { self }
    }
}

/// Validates a send and returns its stored size on a broker in `cluster`.
pub(crate) fn check(send: &Command, cluster: &str) -> Result<Size, String> {
    hold::check(send).map_err(|poison| poison.to_string())?;
    let view = Send::of(&send.header).ok_or("not a send request")?;
    for field in NUMBERS {
        let key = field.key(send.header.code);
        let Some(value) = view.field(field) else {
            return Err(format!("the field {key} is missing"));
        };
        let is_number = match field {
            SendField::BornTimestamp => matches!(java_number::long(value), Number::Is(_)),
            _ => java_number::int(value).is_some(),
        };
        if !is_number {
            return Err(format!("the field {key} is not a valid integer"));
        }
    }
    if is_for_nobody(&view) {
        return Err(
            "sysFlag marks the message as prepared or rolled back, but TRAN_MSG is not set; \
             consumers would never receive it"
                .to_owned(),
        );
    }
    let topic = String::from_utf8_lossy(view.topic());
    let units = topic.encode_utf16().count();
    if units > TOPIC_UNITS {
        return Err(format!("the topic name has {units} characters; the limit is {TOPIC_UNITS}"));
    }
    let properties = stored_properties(view.properties(), cluster);
    if properties > PROPERTIES_BYTES {
        return Err(format!(
            "the properties take {properties} bytes on the broker; the limit is \
             {PROPERTIES_BYTES}"
        ));
    }
    Ok(Size { body: send.body.len(), around: FIXED_BYTES + view.topic().len() + properties })
}

/// Whether a broker would store the message but never show it to consumers. Real half messages
/// (`TRAN_MSG`) are not affected, because they are held only after their commit.
fn is_for_nobody(send: &Send<'_>) -> bool {
    const TRANSACTION: i32 = 0b1100;
    const COMMITTED: i32 = 0b1000;
    let flag = send.field(SendField::SysFlag).and_then(|flag| java_number::int(flag));
    !matches!(flag.unwrap_or_default() & TRANSACTION, 0 | COMMITTED)
}

/// The size of the properties after the broker adds `CLUSTER`, as it does since 4.6. Older brokers
/// add more than that to a message with a delay level.
fn stored_properties(properties: Properties<'_>, cluster: &str) -> usize {
    let added = name::CLUSTER.len() + cluster.len() + 2;
    let all = properties.len() + added;
    if all + DUE <= PROPERTIES_BYTES {
        return all;
    }
    let left = properties.without(&REMOVED).len();
    if left == properties.len() { all } else { left + DUE + added }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const FIELDS: [(&str, &str); 5] =
        [("topic", "T"), ("queueId", "0"), ("sysFlag", "0"), ("bornTimestamp", "1"), ("flag", "0")];

    fn with(key: &str, value: &str) -> Result<Size, String> {
        let mut send = Command::request(10, &FIELDS, Bytes::from_static(b"body"));
        let value = Bytes::copy_from_slice(value.as_bytes());
        send.header.ext.set(Bytes::copy_from_slice(key.as_bytes()), value);
        check(&send, "DefaultCluster")
    }

    #[test]
    fn numbers_are_there_and_whole() {
        for field in ["queueId", "sysFlag", "flag", "bornTimestamp"] {
            // The last two values set sysFlag bits that hide the message from consumers.
            let all = if field == "sysFlag" { 3 } else { 5 };
            for value in ["0", "+3", "003", "-1", "2147483647"].into_iter().take(all) {
                assert!(with(field, value).is_ok(), "{field} {value}");
            }
            for value in ["0.0", "", "x", "1e3", " 1", "null", "9223372036854775808"] {
                let words = format!("the field {field} is not a valid integer");
                assert_eq!(with(field, value), Err(words), "{value}");
            }
            let left = FIELDS.into_iter().filter(|(key, _)| *key != field);
            let send = Command::request(10, &left.collect::<Vec<_>>(), Bytes::new());
            assert_eq!(check(&send, "c"), Err(format!("the field {field} is missing")));
        }
        assert!(with("queueId", "2147483648").is_err());
        assert!(with("bornTimestamp", "1766000000000").is_ok());
        let letters = [("b", "T"), ("e", "0.0"), ("f", "0"), ("g", "1"), ("h", "0")];
        let send = Command::request(310, &letters, Bytes::new());
        assert_eq!(check(&send, "c"), Err("the field e is not a valid integer".to_owned()));
    }

    #[test]
    fn what_consumers_would_never_see_is_refused() {
        for (flag, fits) in [("1", true), ("8", true), ("9", true), ("4", false), ("13", false)] {
            assert_eq!(with("sysFlag", flag).is_ok(), fits, "{flag}");
        }
    }

    #[test]
    fn a_topic_has_127_characters_at_most() {
        for letter in ["t", "é"] {
            assert!(with("topic", &letter.repeat(127)).is_ok());
            let words = "the topic name has 128 characters; the limit is 127";
            assert_eq!(with("topic", &letter.repeat(128)), Err(words.to_owned()));
        }
    }

    #[test]
    fn properties_fit_with_the_broker_s_own_and_without_the_delay() {
        let room = 32_767 - "CLUSTER\u{1}DefaultCluster\u{2}".len();
        let of = |len: usize| format!("k\u{1}{}", "v".repeat(len - 2));
        let around = 91 + "T".len() + 32_767;
        assert_eq!(with("properties", &of(room)), Ok(Size { body: 4, around }));
        let words = "the properties take 32768 bytes on the broker; the limit is 32767";
        assert_eq!(with("properties", &of(room + 1)), Err(words.to_owned()));
        for delay in ["DELAY\u{1}3", "TIMER_DELAY_MS\u{1}5000", "TIMER_DELAY_SEC\u{1}5"] {
            let room = room - DUE;
            assert!(with("properties", &format!("{delay}\u{2}{}", of(room))).is_ok());
            assert!(with("properties", &format!("{delay}\u{2}{}", of(room + 1))).is_err());
        }
        assert!(with("properties", &"é".repeat(16_383)).is_err(), "bytes, not characters");
    }

    #[test]
    fn what_the_broker_s_json_reader_obeys_is_refused() {
        let words =
            "ext field \"@type\" is not allowed: the name is reserved by the broker's JSON parser";
        assert_eq!(with("@type", "x"), Err(words.to_owned()));
    }
}
