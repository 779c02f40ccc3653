//! The property string of a message: `name 0x01 value 0x02 name 0x01 value ...`
//!
//! Java up to 4.9.0 and Go end it with 0x02, Java since 4.9.1 does not; both are ordinary. Entries
//! that a stock broker would not see (shorter than 3, no 0x01, empty name or value) are no entries.
//!
//! Called by the views of sends and by what forwards a held message. Never interprets a value.

use super::byte_search::first_of;

/// Ends a name.
pub const NAME_END: u8 = 1;
/// Ends a property.
pub const PROPERTY_END: u8 = 2;

/// Names of the properties the proxy reads.
pub mod name {
    /// Absolute epoch milliseconds; the name the ONS SDK uses.
    pub const START_DELIVER_TIME: &str = "__STARTDELIVERTIME";
    /// Delay level, 1-based.
    pub const DELAY: &str = "DELAY";
    /// Absolute epoch milliseconds; the 5.x client's name.
    pub const TIMER_DELIVER_MS: &str = "TIMER_DELIVER_MS";
    /// Relative seconds.
    pub const TIMER_DELAY_SEC: &str = "TIMER_DELAY_SEC";
    /// Relative milliseconds.
    pub const TIMER_DELAY_MS: &str = "TIMER_DELAY_MS";
    /// "true" makes a message a half (transactional) message.
    pub const TRAN_MSG: &str = "TRAN_MSG";
    /// The producer group of a half.
    pub const PGROUP: &str = "PGROUP";
    /// Where a message is for that a broker keeps under another topic.
    pub const REAL_TOPIC: &str = "REAL_TOPIC";
    /// Its queue there.
    pub const REAL_QID: &str = "REAL_QID";
    /// How often a broker has asked what became of a half.
    pub const TRANSACTION_CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
    /// Where a half stood first.
    pub const TRAN_PREPARED_QUEUE_OFFSET: &str = "TRAN_PREPARED_QUEUE_OFFSET";
    /// Takes back the timer message with this unique key, and is none itself.
    pub const TIMER_DEL_UNIQKEY: &str = "TIMER_DEL_UNIQKEY";
    /// When a message was due that had been held: for consumers, and no wish for another delay.
    pub const DUE_TIMESTAMP: &str = "DUE_TIMESTAMP";
    /// Whether a broker waits for flush and replica before it answers.
    pub const WAIT: &str = "WAIT";
    /// More queues that a broker puts the message into.
    pub const INNER_MULTI_DISPATCH: &str = "INNER_MULTI_DISPATCH";
    /// The broker's cluster.
    pub const CLUSTER: &str = "CLUSTER";
    /// When a message was born that came in a batch, which has one such time for all.
    pub const BORN_TIMESTAMP: &str = "BORN_TIMESTAMP";
    /// The client's message id.
    pub const UNIQ_KEY: &str = "UNIQ_KEY";
    /// Index keys, separated by blanks.
    pub const KEYS: &str = "KEYS";
    /// What consumers filter by.
    pub const TAGS: &str = "TAGS";
    /// What a producer keeps in one order: ONS and 5.x clients.
    pub const SHARDING_KEY: &str = "__SHARDINGKEY";
    /// The same from the Go client.
    pub const SHARDING_KEY_GO: &str = "SHARDING_KEY";
    /// A request message: who waits for the reply.
    pub const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
    /// A request message: joins request and reply.
    pub const CORRELATION_ID: &str = "CORRELATION_ID";
    /// A request message: how long the requester waits.
    pub const TTL: &str = "TTL";
}

/// A property string, borrowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Properties<'a>(&'a [u8]);

impl<'a> Properties<'a> {
    /// A view of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The value of `name`; of a name that stands twice, the last, as the broker reads it.
    pub fn get(&self, name: &str) -> Option<&'a [u8]> {
        let value = |part: &'a [u8]| {
            let value = part.strip_prefix(name.as_bytes())?.strip_prefix(&[NAME_END])?;
            (!name.is_empty() && !value.is_empty()).then_some(value)
        };
        self.parts().filter_map(value).last()
    }

    /// The values of several names, each as by [`Properties::get`], in one pass.
    pub fn find<const N: usize>(&self, names: [&str; N]) -> [Option<&'a [u8]>; N] {
        let mut found = [None; N];
        for (name, value) in self.iter() {
            if let Some(at) = names.iter().position(|wanted| wanted.as_bytes() == name)
                && let Some(found) = found.get_mut(at)
            {
                *found = Some(value);
            }
        }
        found
    }

    /// The string with more entries behind it, ended by a separator as up to Java 4.9.0.
    pub(crate) fn with(&self, entries: &[(&str, &str)]) -> Vec<u8> {
        let entries = entries.iter().map(|(name, value)| {
            [name.as_bytes(), &[NAME_END], value.as_bytes(), &[PROPERTY_END]].concat()
        });
        self.and(Properties::new(&entries.collect::<Vec<_>>().concat()))
    }

    /// The string with another one behind it.
    pub(crate) fn and(&self, more: Properties<'_>) -> Vec<u8> {
        let joins = self.0.is_empty() || more.0.is_empty() || self.0.ends_with(&[PROPERTY_END]);
        let between: &[u8] = if joins { &[] } else { &[PROPERTY_END] };
        [self.0, between, more.0].concat()
    }

    /// The string.
    pub(crate) fn bytes(&self) -> &'a [u8] {
        self.0
    }

    /// Bytes of the string.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// All entries that a broker would see, in order, duplicates included.
    pub fn iter(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + 'a {
        self.parts().filter_map(entry)
    }

    /// What stands between separators.
    fn parts(&self) -> impl Iterator<Item = &'a [u8]> + 'a {
        let mut rest = Some(self.0);
        std::iter::from_fn(move || {
            let all = rest?;
            let end = first_of(PROPERTY_END, PROPERTY_END, all).unwrap_or(all.len());
            let (part, behind) = all.split_at(end);
            rest = behind.get(1..);
            Some(part)
        })
    }

    /// The string without any entry named in `names`; every other byte stays where it was, and the
    /// string ends with a separator exactly when it did before, unless nothing is left of it.
    pub fn without(&self, names: &[&str]) -> Vec<u8> {
        let goes = |part: &[u8]| {
            entry(part).is_some_and(|(name, _)| names.iter().any(|n| n.as_bytes() == name))
        };
        let mut kept = Vec::with_capacity(self.0.len());
        let mut last_goes = false;
        let mut first = true;
        for part in self.parts() {
            last_goes = goes(part);
            if last_goes {
                continue;
            }
            if !first {
                kept.push(PROPERTY_END);
            }
            kept.extend_from_slice(part);
            first = false;
        }
        // Separators in front of a last entry that went would now end the string.
        while last_goes && kept.last() == Some(&PROPERTY_END) {
            kept.pop();
        }
        kept
    }
}

/// Name and value, split at the first 0x01, of what stands between two separators.
fn entry(part: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = first_of(NAME_END, NAME_END, part)?;
    let (name, value) = (part.get(..at)?, part.get(at + 1..)?);
    (!name.is_empty() && !value.is_empty()).then_some((name, value))
}

#[cfg(test)]
mod tests;
