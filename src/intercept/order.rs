//! Decides which messages need strictly ordered delivery (policy P8).
//!
//! Does no I/O. Called by [`crate::session`] for held sends.

use std::collections::HashSet;

use bytes::Bytes;

use crate::config::topics::TopicPatterns;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::send::Send;

/// The sharding key property of ONS and 5.x clients, and that of the Go client. Producers set it on
/// messages that must stay in order.
const SHARDING_KEYS: [&str; 2] = [name::SHARDING_KEY, name::SHARDING_KEY_GO];

/// Whether `send` must be delivered one message at a time within its queue: its topic matches
/// `patterns` or is `configured` as ordered, or it has a sharding key.
pub fn is_ordered(send: &Command, patterns: &TopicPatterns, configured: &HashSet<Bytes>) -> bool {
    let Some(send) = Send::of(&send.header) else {
        return false;
    };
    let properties = send.properties();
    properties.find(SHARDING_KEYS) != [None; 2]
        || patterns.matches_any_case(send.topic())
        || configured.contains(send.topic())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::header::Header;

    fn send(code: i32, topic: &str, properties: &str) -> Command {
        let mut command = Command::request(code, &[], Bytes::new());
        let keys = if code == 10 { ["topic", "properties"] } else { ["b", "i"] };
        let mut header = Header { code, ..Header::default() };
        for (key, value) in keys.into_iter().zip([topic, properties]) {
            header.ext.set(key.into(), Bytes::copy_from_slice(value.as_bytes()));
        }
        command.header = header;
        command
    }

    #[test]
    fn ordered_by_pattern_configuration_or_sharding_key() {
        let patterns: TopicPatterns = "pay-*".parse().unwrap();
        let configured = HashSet::from([Bytes::from_static(b"ledger")]);
        for (topic, properties, ordered) in [
            ("other", "DELAY\u{1}3", false),
            ("pay-1", "DELAY\u{1}3", true),
            ("repay-1", "DELAY\u{1}3", false),
            ("ledger", "DELAY\u{1}3", true),
            ("ledger2", "DELAY\u{1}3", false),
            ("INST%ledger", "DELAY\u{1}3", false),
            ("other", "DELAY\u{1}3\u{2}__SHARDINGKEY\u{1}42", true),
            ("other", "SHARDING_KEY\u{1}42\u{2}DELAY\u{1}3\u{2}", true),
            // Entries that a broker would ignore are ignored here too.
            ("other", "DELAY\u{1}3\u{2}__SHARDINGKEY\u{1}", false),
            ("other", "DELAY\u{1}3\u{2}MY__SHARDINGKEY\u{1}42", false),
        ] {
            for code in [10, 310] {
                let send = send(code, topic, properties);
                let actual = is_ordered(&send, &patterns, &configured);
                assert_eq!(actual, ordered, "{code} {topic} {properties:?}");
                let sharded = properties.contains("SHARDING") && ordered;
                let without_config = is_ordered(&send, &TopicPatterns::default(), &HashSet::new());
                assert_eq!(without_config, sharded, "{code} {topic} {properties:?}");
            }
        }
    }

    #[test]
    fn non_send_requests_are_not_ordered() {
        let patterns: TopicPatterns = "*".parse().unwrap();
        assert!(!is_ordered(&send(34, "pay-1", ""), &patterns, &HashSet::new()));
    }
}
