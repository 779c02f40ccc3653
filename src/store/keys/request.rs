//! Identifies the messages that a cancel or reschedule by key has selected.
//!
//! When a standby responds on behalf of a proxy, it records the request in that proxy's journal
//! queue.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::hash::unique_key_hash;
use crate::store::message::TimerId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyRequest {
    /// The hash of the key alone, used to search for records.
    pub(crate) key_hash: u64,
    /// The hash of the key, topic and tag.
    pub(crate) selector_hash: u64,
}

/// A cancel or a reschedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyChange {
    pub(crate) request: KeyRequest,
    /// `None` for a cancel.
    pub(crate) new_due_ms: Option<i64>,
}

impl KeyRequest {
    /// Without a topic, the key is a unique key.
    pub(crate) fn new(topic: Option<&[u8]>, key: &[u8], tag: Option<&[u8]>) -> Self {
        Self::of_hash(topic, unique_key_hash(key), tag)
    }

    /// An id is its own hash.
    pub(crate) fn of_id(topic: Option<&[u8]>, id: TimerId) -> Self {
        Self::of_hash(topic, id.0, None)
    }

    pub(crate) fn of_hash(topic: Option<&[u8]>, key_hash: u64, tag: Option<&[u8]>) -> Self {
        let with_topic = xxh3_64_with_seed(topic.unwrap_or_default(), key_hash);
        let selector_hash = xxh3_64_with_seed(tag.unwrap_or_default(), with_topic);
        Self { key_hash, selector_hash }
    }

    /// Replaces a request without a topic by one for each of `topics`.
    pub(crate) fn within<'a>(self, topics: impl IntoIterator<Item = &'a [u8]>) -> Vec<Self> {
        if self != Self::of_hash(None, self.key_hash, None) {
            return vec![self];
        }
        topics.into_iter().map(|it| Self::of_hash(Some(it), self.key_hash, None)).collect()
    }

    /// The requests that select a message. Its keys are separated by spaces.
    pub(crate) fn selecting(
        topic: &[u8],
        unique_key: &[u8],
        keys: &[u8],
        tag: Option<&[u8]>,
    ) -> Vec<Self> {
        let mut requests = vec![Self::new(None, unique_key, None)];
        let keys = keys.split(|byte| *byte == b' ').chain([unique_key]);
        for key in keys.filter(|key| !key.is_empty()) {
            requests.push(Self::new(Some(topic), key, None));
            if tag.is_some() {
                requests.push(Self::new(Some(topic), key, tag));
            }
        }
        requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_within_topics_selects_nothing_in_others() {
        let requests = KeyRequest::new(None, b"UNIQUE", None).within([&b"Orders"[..]]);
        let selects = |topic: &[u8]| {
            KeyRequest::selecting(topic, b"UNIQUE", b"", None)
                .iter()
                .any(|it| requests.contains(it))
        };
        assert!(selects(b"Orders") && !selects(b"Rides"));
        let with_topic = KeyRequest::new(Some(b"Orders"), b"one", None);
        assert_eq!(with_topic.within([&b"Orders"[..], &b"Rides"[..]]), [with_topic]);
    }

    #[test]
    fn a_request_selects_by_topic_key_and_tag() {
        let selecting = KeyRequest::selecting(b"Orders", b"UNIQUE", b"one  two", Some(b"close"));
        for (topic, key, tag, expected) in [
            (None, "UNIQUE", None, true),
            (Some("Orders"), "UNIQUE", None, true),
            (Some("Orders"), "one", None, true),
            (Some("Orders"), "two", Some("close"), true),
            (Some("Orders"), "two", Some("remind"), false),
            (Some("Orders"), "three", None, false),
            (Some("Rides"), "one", None, false),
            (None, "one", None, false),
        ] {
            let request =
                KeyRequest::new(topic.map(str::as_bytes), key.as_bytes(), tag.map(str::as_bytes));
            assert_eq!(selecting.contains(&request), expected, "{topic:?} {key} {tag:?}");
        }
    }
}
