//! What a proxy publishes about its topics, and its text in a client id.

use std::collections::BTreeMap;

/// Twice the topics of the largest supported cluster. Further ones are not claimed.
pub(super) const MAX_TOPICS: usize = 10_000;

/// Which messages of a topic a proxy has, or may accept without looking for other proxies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    #[default]
    None,
    Unnamed,
    /// Any message.
    Named,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TopicUse {
    pub(super) claim: Claim,
    /// Whether the proxy gets cancels, reschedules or named sends, even if it refuses them.
    pub(super) has_changes: bool,
    /// Whether it has accepted a message under this claim. Following each last message instead would
    /// change a large summary all the time.
    pub(super) has_held: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Summary {
    /// Orders the summaries of one process.
    pub(super) revision: u64,
    /// By the hash of the topic.
    pub(super) topics: BTreeMap<u64, TopicUse>,
}

impl Summary {
    /// The revision, and `,HASH:FLAGS` for each topic.
    pub(super) fn encode(&self) -> String {
        let topics = self.topics.iter().map(|(hash, usage)| {
            let claim = match usage.claim {
                Claim::None => "",
                Claim::Unnamed => "u",
                Claim::Named => "n",
            };
            let changes = if usage.has_changes { "c" } else { "" };
            let held = if usage.has_held { "h" } else { "" };
            format!(",{hash:x}:{claim}{changes}{held}")
        });
        std::iter::once(self.revision.to_string()).chain(topics).collect()
    }

    /// Later releases may add flags.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        let revision = fields.next()?.parse().ok()?;
        let parse_topic = |field: &str| {
            let (hash, flags) = field.split_once(':')?;
            let claim = match (flags.contains('n'), flags.contains('u')) {
                (true, _) => Claim::Named,
                (false, true) => Claim::Unnamed,
                (false, false) => Claim::None,
            };
            let (has_changes, has_held) = (flags.contains('c'), flags.contains('h'));
            Some((u64::from_str_radix(hash, 16).ok()?, TopicUse { claim, has_changes, has_held }))
        };
        let topics = fields.take(MAX_TOPICS).map(parse_topic).collect::<Option<_>>()?;
        Some(Self { revision, topics })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_keeps_its_text_and_bad_text_is_rejected() {
        let text = "7,1:c,ab:u,ffffffffffffffff:nch";
        let summary = Summary::parse(text).unwrap();
        assert_eq!(
            summary.topics[&0xab],
            TopicUse { claim: Claim::Unnamed, ..TopicUse::default() }
        );
        assert_eq!(summary.encode(), text);
        assert_eq!(Summary::parse("7,1:cx,ab:u,ffffffffffffffff:nch"), Some(summary));
        for bad in ["", "x", "7,", "7,ab", "7,xy:n"] {
            assert_eq!(Summary::parse(bad), None, "{bad}");
        }
    }
}
