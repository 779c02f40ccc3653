//! The kinds of traffic that the load generator sends.

/// One in this many messages goes to the other topic, if there is one.
const OTHER_TOPIC_INTERVAL: usize = 199;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Identical messages from one Java producer.
    Uniform,
    /// Like `Uniform`, all to one queue.
    OneQueue,
    /// Like `Uniform`, with the longest stock delay level (2 h) instead of a due time.
    DelayLevel,
    /// Interleaved groups, versions, languages, field orders, signatures and resent messages.
    MixedClients,
    /// One in this many messages is marked as compressed, at random.
    Compressed(usize),
    /// Mixed sizes and a key per message, spread over this many topics.
    Orders { topics: usize },
}

pub(super) fn is_for_other_topic(id: usize) -> bool {
    id.is_multiple_of(OTHER_TOPIC_INTERVAL)
}

/// The topic and the key of message `id` of [`Traffic::Orders`].
pub(super) fn order_of(topic: &str, topics: usize, id: usize) -> (String, String) {
    (format!("{topic}{:04}", id % topics), format!("order-{id:010}"))
}

/// Reads the message number at the start of a body.
pub(super) fn message_number(body: &[u8]) -> Option<usize> {
    body.first_chunk().and_then(|id| usize::try_from(u64::from_be_bytes(*id)).ok())
}
