//! `--failover-after`: per topic, how long a broker must fail before another gets its messages.

use std::fmt;
use std::time::Duration;

use super::Invalid;
use super::topics::{Pattern, join, split};
use super::units::{Millis, parse_duration};

/// The minimum and maximum failover delay.
const RANGE: (&str, &str) = ("1s", "30d");

/// `off`, a duration, or a list of `PATTERN=VALUE` with a bare value for all other topics.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FailoverAfter {
    rules: Vec<Rule>,
    others: Option<After>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    topics: Pattern,
    after: After,
}

/// `None` disables failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct After(Option<Duration>);

impl FailoverAfter {
    /// Uses one delay for all topics, without checking its range.
    pub fn all(after: Duration) -> Self {
        Self { rules: Vec::new(), others: Some(After(Some(after))) }
    }

    /// The delay for `topic`; the first matching pattern applies. `None` if failover is disabled.
    pub fn of(&self, topic: &[u8]) -> Option<Duration> {
        let rule = self.rules.iter().find(|rule| rule.topics.matches(topic));
        rule.map(|rule| rule.after).or(self.others)?.0
    }
}

impl std::str::FromStr for FailoverAfter {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let mut read = Self::default();
        for entry in split(text)? {
            match entry.split_once('=') {
                Some((topics, after)) => {
                    let topics = Pattern::new(topics)?;
                    read.rules.push(Rule { topics, after: after.parse()? });
                }
                None if read.others.is_some() => {
                    return Err(Invalid(format!(
                        "{entry:?} is a second value without a pattern; only one is allowed"
                    )));
                }
                None => read.others = Some(entry.parse()?),
            }
        }
        Ok(read)
    }
}

impl std::str::FromStr for After {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let (least, most) = RANGE;
        if text == "off" {
            return Ok(Self(None));
        }
        let allowed = parse_duration(least)?..=parse_duration(most)?;
        match parse_duration(text) {
            Ok(after) if allowed.contains(&after) => Ok(Self(Some(after))),
            _ => Err(Invalid(format!(
                "{text:?} is not off or a duration from {least} to {most}; for per-topic values, \
                 list PATTERN=DURATION or PATTERN=off entries and one default, as in pay-*=off,1m"
            ))),
        }
    }
}

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(after) => Millis::from(after).fmt(f),
            None => f.write_str("off"),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.topics, self.after)
    }
}

impl fmt::Display for FailoverAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        join(&self.rules, f)?;
        match (self.others, self.rules.is_empty()) {
            (Some(others), true) => others.fmt(f),
            (Some(others), false) => write!(f, ",{others}"),
            (None, true) => f.write_str("off"),
            (None, false) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_pattern_that_matches_counts() {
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
            ("INST%*=2s,off", "INST%pay", Some(2 * S)),
        ] {
            let read: FailoverAfter = text.parse().unwrap();
            assert_eq!(read.of(topic.as_bytes()), after, "{text} {topic}");
            let printed: FailoverAfter = read.to_string().parse().unwrap();
            assert_eq!(printed, read, "{text}");
        }
        let read: FailoverAfter = "pay-*=off,90s".parse().unwrap();
        assert_eq!(read.to_string(), "pay-*=off,1m30s");
        assert_eq!(FailoverAfter::default().to_string(), "off");
        assert_eq!(FailoverAfter::default().of(b"a"), None);
    }

    #[test]
    fn senseless_values_are_refused_with_what_is_allowed() {
        for (text, named) in [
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
            let refusal = text.parse::<FailoverAfter>().unwrap_err().to_string();
            assert!(refusal.starts_with(named), "{text:?}: {refusal}");
        }
    }
}
