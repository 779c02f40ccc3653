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
    /// Like `Keyed`. One in this many messages is marked as compressed, at random.
    Compressed(usize),
    /// Mixed sizes and a key per message, spread over this many topics.
    Orders { topics: usize },
    /// Like `Uniform`, with a key per message.
    Keyed,
    /// Like `Keyed`, with one of this many names, in a scattered order.
    Named { names: usize },
    /// Sends with `TIMER_DEL_UNIQKEY`, which cancel the selected messages.
    Cancels(Selection),
    /// Like `Cancels`. Message `orders + n` cancels message `n`.
    OrderCancels { orders: usize },
    /// Cancels the names of `Named`, in the same order.
    NamedCancels { names: usize },
}

/// The messages `first..first + count`, in a scattered order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Selection {
    pub(super) first: usize,
    pub(super) count: usize,
}

impl Selection {
    /// The number of a message. Positions below `count` give different messages.
    pub(super) fn get(self, position: usize) -> usize {
        /// Larger than any count, so the two have no common divisor.
        const PRIME: u128 = 2_654_435_761;
        self.first + (position as u128 * PRIME % self.count.max(1) as u128) as usize
    }
}

/// A key that all messages of [`Traffic::Uniform`] have.
pub(super) const SHARED_KEY: &str = "user-17";

/// The key of a message of [`Traffic::Keyed`] or [`Traffic::Orders`].
pub(super) fn key_of(number: usize) -> String {
    format!("order-{number:010}")
}

pub(super) fn is_for_other_topic(id: usize) -> bool {
    id.is_multiple_of(OTHER_TOPIC_INTERVAL)
}

/// The topic and the key of message `id` of [`Traffic::Orders`].
pub(super) fn order_of(topic: &str, topics: usize, id: usize) -> (String, String) {
    (format!("{topic}{:04}", id % topics), key_of(id))
}

/// Reads the message number at the start of a body.
pub(super) fn message_number(body: &[u8]) -> Option<usize> {
    body.first_chunk().and_then(|id| usize::try_from(u64::from_be_bytes(*id)).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selection_has_each_message_once() {
        let selection = Selection { first: 70, count: 1_000 };
        let mut numbers: Vec<_> = (0..1_000).map(|position| selection.get(position)).collect();
        assert!(!numbers.is_sorted());
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(70..1_070));
    }
}
