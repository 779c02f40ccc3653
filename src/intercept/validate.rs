//! Validates a message against the limits that all stock brokers share. This must happen before it
//! is held, because a rejection at the due time cannot be reported to the producer.
//!
//! Does no I/O. Called by [`crate::session`] before a send becomes a record. Broker-specific limits
//! (topics, maximum message size) come from [`crate::upstream`].

use anyhow::{Context, bail, ensure};

use super::hold;
use super::java_number;
use crate::remoting::command::Command;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{Send, SendField};

/// In UTF-16 code units.
const MAX_TOPIC_UNITS: usize = 127;
/// Includes the properties that the broker adds.
pub(crate) const MAX_PROPERTIES_BYTES: usize = 32_767;
/// Size of a stored message with IPv4 hosts, excluding its topic, properties and body.
const FIXED_BYTES: usize = 91;
/// Fields that every broker version requires.
const REQUIRED_NUMERIC_FIELDS: [SendField; 4] =
    [SendField::QueueId, SendField::SysFlag, SendField::BornTimestamp, SendField::Flag];
/// Properties that delivery removes (P10).
const REMOVED_ON_DELIVERY: [&str; 4] =
    [name::DELAY, name::TIMER_DELAY_SEC, name::TIMER_DELAY_MS, name::DUE_TIMESTAMP];

/// Size of the `DUE_TIMESTAMP` property that replaces them.
const DUE_PROPERTY_BYTES: usize = name::DUE_TIMESTAMP.len() + "\u{1}1766000000000\u{2}".len();

/// The size of a message as the broker stores it, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StoredSize {
    pub(crate) body: usize,
    pub(crate) properties: usize,
    pub(crate) total: usize,
    pub(crate) has_empty_body: bool,
}

impl StoredSize {
    /// The worst case of two messages, for each limit.
    pub(crate) fn max(self, other: Self) -> Self {
        Self {
            body: self.body.max(other.body),
            properties: self.properties.max(other.properties),
            total: self.total.max(other.total),
            has_empty_body: self.has_empty_body || other.has_empty_body,
        }
    }
}

/// Validates a send and returns its stored size on a broker in `cluster`.
pub(crate) fn check(send: &Command, cluster: &str) -> anyhow::Result<StoredSize> {
    hold::check(send)?;
    let view = Send::of(&send.header).context("not a send request")?;
    for field in REQUIRED_NUMERIC_FIELDS {
        let key = field.key(send.header.code);
        let value = view.field(field).with_context(|| format!("the field {key} is missing"))?;
        let is_number = match field {
            SendField::BornTimestamp => java_number::parse_long(value).is_ok(),
            _ => java_number::parse_int(value).is_some(),
        };
        ensure!(is_number, "the field {key} is not a valid integer");
    }
    if is_hidden_from_consumers(&view) {
        bail!(
            "sysFlag marks the message as prepared or rolled back, but TRAN_MSG is not set; \
             consumers would never receive it"
        );
    }
    let topic = String::from_utf8_lossy(view.topic());
    let units = topic.encode_utf16().count();
    if units > MAX_TOPIC_UNITS {
        bail!("the topic name has {units} characters; the limit is {MAX_TOPIC_UNITS}");
    }
    let properties = stored_properties_len(view.properties(), cluster);
    if properties > MAX_PROPERTIES_BYTES {
        bail!(
            "the properties take {properties} bytes on the broker; the limit is \
             {MAX_PROPERTIES_BYTES}"
        );
    }
    Ok(StoredSize {
        body: send.body.len(),
        properties,
        total: FIXED_BYTES + view.topic().len() + properties + send.body.len(),
        has_empty_body: send.body.is_empty(),
    })
}

/// Whether a broker would store the message but never show it to consumers. Real half messages
/// (`TRAN_MSG`) are not affected, because they are held only after their commit.
fn is_hidden_from_consumers(send: &Send<'_>) -> bool {
    const TRANSACTION: i32 = 0b1100;
    const COMMITTED: i32 = 0b1000;
    let flag = send.field(SendField::SysFlag).and_then(|flag| java_number::parse_int(flag));
    !matches!(flag.unwrap_or_default() & TRANSACTION, 0 | COMMITTED)
}

/// The size of the properties after the broker adds `CLUSTER`, as it does since 4.6. Older brokers
/// add more than that to a message with a delay level.
fn stored_properties_len(properties: Properties<'_>, cluster: &str) -> usize {
    let added = name::CLUSTER.len() + cluster.len() + 2;
    let all = properties.len() + added;
    if all + DUE_PROPERTY_BYTES <= MAX_PROPERTIES_BYTES {
        return all;
    }
    let remaining = properties.without(&REMOVED_ON_DELIVERY).len();
    if remaining == properties.len() { all } else { remaining + DUE_PROPERTY_BYTES + added }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const FIELDS: [(&str, &str); 5] =
        [("topic", "T"), ("queueId", "0"), ("sysFlag", "0"), ("bornTimestamp", "1"), ("flag", "0")];

    fn check_with(key: &str, value: &str) -> Result<StoredSize, String> {
        let mut send = Command::request(10, &FIELDS, Bytes::from_static(b"body"));
        let value = Bytes::copy_from_slice(value.as_bytes());
        send.header.ext.set(Bytes::copy_from_slice(key.as_bytes()), value);
        check(&send, "DefaultCluster").map_err(|err| err.to_string())
    }

    #[test]
    fn numeric_fields_must_be_present_and_integers() {
        for field in ["queueId", "sysFlag", "flag", "bornTimestamp"] {
            // The last two values set sysFlag bits that hide the message from consumers.
            let all = if field == "sysFlag" { 3 } else { 5 };
            for value in ["0", "+3", "003", "-1", "2147483647"].into_iter().take(all) {
                assert!(check_with(field, value).is_ok(), "{field} {value}");
            }
            for value in ["0.0", "", "x", "1e3", " 1", "null", "9223372036854775808"] {
                let expected = format!("the field {field} is not a valid integer");
                assert_eq!(check_with(field, value), Err(expected), "{value}");
            }
            let remaining = FIELDS.into_iter().filter(|(key, _)| *key != field);
            let send = Command::request(10, &remaining.collect::<Vec<_>>(), Bytes::new());
            assert_eq!(
                check(&send, "c").unwrap_err().to_string(),
                format!("the field {field} is missing")
            );
        }
        assert!(check_with("queueId", "2147483648").is_err());
        assert!(check_with("bornTimestamp", "1766000000000").is_ok());
        let letters = [("b", "T"), ("e", "0.0"), ("f", "0"), ("g", "1"), ("h", "0")];
        let send = Command::request(310, &letters, Bytes::new());
        assert_eq!(
            check(&send, "c").unwrap_err().to_string(),
            "the field e is not a valid integer"
        );
    }

    #[test]
    fn rejects_sys_flags_that_hide_the_message() {
        for (flag, is_valid) in [("1", true), ("8", true), ("9", true), ("4", false), ("13", false)]
        {
            assert_eq!(check_with("sysFlag", flag).is_ok(), is_valid, "{flag}");
        }
    }

    #[test]
    fn a_topic_has_127_characters_at_most() {
        for letter in ["t", "é"] {
            assert!(check_with("topic", &letter.repeat(127)).is_ok());
            let expected = "the topic name has 128 characters; the limit is 127";
            assert_eq!(check_with("topic", &letter.repeat(128)), Err(expected.to_owned()));
        }
    }

    #[test]
    fn properties_limit_applies_to_the_stored_form() {
        let available = 32_767 - "CLUSTER\u{1}DefaultCluster\u{2}".len();
        let properties_of_len = |len: usize| format!("k\u{1}{}", "v".repeat(len - 2));
        let total = 91 + "T".len() + 32_767 + 4;
        assert_eq!(
            check_with("properties", &properties_of_len(available)),
            Ok(StoredSize { body: 4, properties: 32_767, total, has_empty_body: false })
        );
        let expected = "the properties take 32768 bytes on the broker; the limit is 32767";
        assert_eq!(
            check_with("properties", &properties_of_len(available + 1)),
            Err(expected.to_owned())
        );
        for delay in ["DELAY\u{1}3", "TIMER_DELAY_MS\u{1}5000", "TIMER_DELAY_SEC\u{1}5"] {
            let available = available - DUE_PROPERTY_BYTES;
            assert!(
                check_with("properties", &format!("{delay}\u{2}{}", properties_of_len(available)))
                    .is_ok()
            );
            assert!(
                check_with(
                    "properties",
                    &format!("{delay}\u{2}{}", properties_of_len(available + 1))
                )
                .is_err()
            );
        }
        assert!(check_with("properties", &"é".repeat(16_383)).is_err(), "bytes, not characters");
    }

    #[test]
    fn rejects_fields_reserved_by_the_broker_json_parser() {
        let expected =
            "ext field \"@type\" is not allowed: the name is reserved by the broker's JSON parser";
        assert_eq!(check_with("@type", "x"), Err(expected.to_owned()));
    }
}
