//! The handle that Java clients since 5.3.2 use to recall a delayed message: Base64 of five
//! space-separated fields. The client decodes it to find the broker.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;

const VERSION: &str = "v1";

/// A decoded recall handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecallHandle {
    pub(crate) topic: String,
    pub(crate) broker: String,
    pub(crate) due_ms: i64,
    pub(crate) unique_key: String,
}

impl RecallHandle {
    /// Returns `None` if a field is empty, contains a space or is not valid UTF-8.
    pub(crate) fn encode(
        topic: &[u8],
        broker: &str,
        due_ms: i64,
        unique_key: &[u8],
    ) -> Option<String> {
        let is_valid_field = |text: &[u8]| {
            !text.is_empty() && !text.contains(&b' ') && std::str::from_utf8(text).is_ok()
        };
        if ![topic, broker.as_bytes(), unique_key].into_iter().all(is_valid_field) {
            return None;
        }
        // Brokers also add 1 ms.
        let time = due_ms.saturating_add(1).to_string();
        let fields = [VERSION.as_bytes(), topic, broker.as_bytes(), time.as_bytes(), unique_key];
        Some(URL_SAFE.encode(fields.join(&b' ')))
    }

    /// Returns `None` if `text` is not a valid handle.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let fields = String::from_utf8(URL_SAFE.decode(text).ok()?).ok()?;
        match fields.split(' ').collect::<Vec<_>>()[..] {
            [VERSION, topic, broker, time, key] if !topic.is_empty() && !key.is_empty() => {
                Some(Self {
                    topic: topic.to_owned(),
                    broker: broker.to_owned(),
                    due_ms: time.parse::<i64>().ok()?.saturating_sub(1),
                    unique_key: key.to_owned(),
                })
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In the format of a 5.3.3 broker.
    const BROKER_HANDLE: &str =
        "djEgT3JkZXJzIGJyb2tlci1hIDE3NjYwMDAwMDAwMDEgN0YwMDAwMDEwMDAwMDAwMDAwMDA=";

    #[test]
    fn matches_broker_format() {
        let key = b"7F000001000000000000";
        let handle = RecallHandle::encode(b"Orders", "broker-a", 1_766_000_000_000, key).unwrap();
        assert_eq!(handle, BROKER_HANDLE);
        let read = RecallHandle::decode(&handle).unwrap();
        assert_eq!((read.topic.as_str(), read.broker.as_str()), ("Orders", "broker-a"));
        assert_eq!(read.due_ms, 1_766_000_000_000);
        assert_eq!(read.unique_key.as_bytes(), key);
    }

    #[test]
    fn rejects_invalid_fields_and_handles() {
        for (topic, broker, key) in
            [("T", "a", ""), ("T", "a b", "k"), ("T", "a", "k k"), ("", "a", "k")]
        {
            assert_eq!(RecallHandle::encode(topic.as_bytes(), broker, 1, key.as_bytes()), None);
        }
        assert_eq!(RecallHandle::encode(b"T\xff", "a", 1, b"k"), None);
        for fields in
            ["", "v1", "v2 T a 1 k", "v1 T a 1", "v1 T a x k", "v1  a 1 k", "v1 T a 1 k k"]
        {
            assert_eq!(RecallHandle::decode(&URL_SAFE.encode(fields)), None, "{fields}");
        }
        for text in ["7F0000010000", "", "%", &BROKER_HANDLE[..20]] {
            assert_eq!(RecallHandle::decode(text), None, "{text}");
        }
    }
}
