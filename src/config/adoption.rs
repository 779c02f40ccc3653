//! Gradual rollout: hold messages for all topics, for some topics, or only observe.

use super::topics::TopicPatterns;
use super::{Invalid, name_in};

/// Default of `--mode`.
pub const DEFAULT_MODE: &str = "hold";
/// Default of `--hold-topics`.
pub const DEFAULT_HOLD_TOPICS: &str = "*";
pub(crate) const MODES: [(&str, Mode); 2] = [("hold", Mode::Hold), ("observe", Mode::Observe)];

/// How delayed sends are handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// Hold them until they are due.
    #[default]
    Hold,
    /// Relay them unchanged, and record what would have happened to them.
    Observe,
}

/// The rollout settings: `--mode`, `--hold-topics` and `--skip-topics`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Adoption {
    /// How delayed sends are handled.
    pub mode: Mode,
    /// The topics that `mode` applies to.
    pub topics: TopicPatterns,
    /// Topics that are relayed unchanged even if they match `topics`.
    pub skipped: TopicPatterns,
}

impl Default for Adoption {
    fn default() -> Self {
        let topics = DEFAULT_HOLD_TOPICS.parse().unwrap_or_default();
        Self { mode: Mode::Hold, topics, skipped: TopicPatterns::default() }
    }
}

impl Adoption {
    /// Rejects an empty topic list.
    pub fn check(&self) -> Result<(), Invalid> {
        match self.topics == TopicPatterns::default() {
            true => Err(Invalid(
                "--hold-topics is empty, so no delayed message would be held; use * for all \
                 topics, or --mode observe to hold none"
                    .to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// Whether `topic` is in scope: it matches `topics` and not `skipped`. Only `skipped` respects
    /// case, so that a wrong case in either list lets no delay through.
    pub fn concerns(&self, topic: &[u8]) -> bool {
        self.topics.matches_any_case(topic) && !self.skipped.matches(topic)
    }

    /// The flag name and value of each setting, in command-line syntax.
    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        vec![
            ("mode", name_in(&MODES, self.mode)),
            ("hold-topics", self.topics.to_string()),
            ("skip-topics", self.skipped.to_string()),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_list_can_exclude_a_topic() {
        let rollout = |topics: &str, skipped: &str| Adoption {
            topics: topics.parse().unwrap(),
            skipped: skipped.parse().unwrap(),
            ..Adoption::default()
        };
        assert!(Adoption::default().concerns(b"any") && Adoption::default().check().is_ok());
        let some = rollout("orders-*,pay", "orders-old");
        for (topic, in_scope) in
            [("orders-1", true), ("pay", true), ("orders-old", false), ("mail", false)]
        {
            assert_eq!(some.concerns(topic.as_bytes()), in_scope, "{topic}");
        }
        let none = rollout("", "").check().unwrap_err().to_string();
        assert!(none.contains("--mode observe"), "{none}");
    }
}
