//! `--failover-after`: per topic, how long a broker must fail before another gets its messages.

use std::fmt;
use std::time::Duration;

use super::Invalid;
use super::pattern_rules::{PatternRules, RuleValue};
use super::units::{Millis, parse_duration};

/// The minimum and maximum failover delay.
const DELAY_RANGE: (&str, &str) = ("1s", "30d");

/// `off`, a duration, or a list of `PATTERN=VALUE` with a bare value for all other topics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FailoverAfter(PatternRules<FailoverDelay>);

/// For other flags with the same syntax and range.
pub(crate) type TopicDurations = FailoverAfter;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FailoverDelay(Duration);

impl FailoverAfter {
    /// Uses one delay for all topics, without checking its range.
    pub fn all(after: Duration) -> Self {
        Self(PatternRules::all(Some(FailoverDelay(after))))
    }

    /// What `off` parses to.
    pub(crate) fn off() -> Self {
        Self(PatternRules::all(None))
    }

    /// Whether any topic fails over.
    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_enabled()
    }

    /// The delay for `topic`; the first matching pattern applies. `None` if failover is disabled.
    pub fn of(&self, topic: &[u8]) -> Option<Duration> {
        self.0.of(topic).map(|delay| delay.0)
    }

    /// Like [`Self::of`], but ignores the value for all other topics.
    pub(crate) fn of_pattern(&self, topic: &[u8]) -> Option<Duration> {
        self.0.first_match(topic)?.map(|delay| delay.0)
    }
}

impl std::str::FromStr for FailoverAfter {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        text.parse().map(Self)
    }
}

impl std::str::FromStr for FailoverDelay {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let (min, max) = DELAY_RANGE;
        let allowed = parse_duration(min)?..=parse_duration(max)?;
        match parse_duration(text) {
            Ok(after) if allowed.contains(&after) => Ok(Self(after)),
            _ => Err(Invalid(format!(
                "{text:?} is not off or a duration from {min} to {max}; for per-topic values, \
                 list PATTERN=DURATION or PATTERN=off entries and one default, as in pay-*=off,1m"
            ))),
        }
    }
}

impl RuleValue for FailoverDelay {}

impl fmt::Display for FailoverDelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Millis::from(self.0).fmt(f)
    }
}

impl fmt::Display for FailoverAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_pattern_applies() {
        const S: Duration = Duration::from_secs(1);
        for (text, topic, after) in [
            ("off", "a", None),
            ("90s", "a", Some(90 * S)),
            ("pay-*=off,1m", "pay-1", None),
            ("pay-*=off,1m", "other", Some(60 * S)),
            ("1m,pay-*=off", "pay-1", None),
            ("pay-1=5s,pay-*=off", "pay-1", Some(5 * S)),
            ("pay-1=5s,pay-*=off", "pay-2", None),
            ("pay-*=off,pay-1=5s", "pay-1", None),
            ("pay-1=5s", "other", None),
            ("pay-*=off,1m", "Pay-1", None),
            ("pay=off,Pay=5s,1m", "Pay", Some(5 * S)),
            ("INST%*=2s,off", "INST%pay", Some(2 * S)),
        ] {
            let parsed: FailoverAfter = text.parse().unwrap();
            assert_eq!(parsed.of(topic.as_bytes()), after, "{text} {topic}");
            let printed: FailoverAfter = parsed.to_string().parse().unwrap();
            assert_eq!(printed, parsed, "{text}");
        }
        let parsed: FailoverAfter = "pay-*=off,90s".parse().unwrap();
        assert_eq!(parsed.to_string(), "pay-*=off,1m30s");
        assert_eq!(FailoverAfter::default().to_string(), "off");
        assert_eq!(FailoverAfter::default().of(b"a"), None);
    }

    #[test]
    fn rejects_invalid_values_with_a_hint() {
        for (text, expected) in [
            ("", "\"\" is not off or a duration from 1s to 30d"),
            ("on", "\"on\" is not off"),
            ("0s", "\"0s\" is not off"),
            ("999ms", "\"999ms\" is not off"),
            ("31d", "\"31d\" is not off"),
            ("a=1s,", "\"\" is not off"),
            ("a=", "\"\" is not off"),
            ("a=b=1s", "\"b=1s\" is not off"),
            ("=1s", "\"\" is not a valid topic pattern"),
            ("a b=1s", "\"a b\" is not a valid topic pattern"),
            ("1s,2s", "\"2s\" is a second value"),
        ] {
            let error = text.parse::<FailoverAfter>().unwrap_err().to_string();
            assert!(error.starts_with(expected), "{text:?}: {error}");
        }
    }
}
