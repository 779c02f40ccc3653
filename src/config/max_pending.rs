//! `--max-pending`: per topic, how many pending messages a proxy accepts.

use std::fmt;
use std::str::FromStr;

use super::Invalid;
use super::pattern_rules::{PatternRules, RuleValue};

pub(crate) type MaxPending = PatternRules<Quota>;

/// Above zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Quota(pub(crate) u64);

/// A proxy that has taken journals over has their proxies' messages, and so their quotas too.
pub(crate) fn with_takeovers(limit: u64, journals_taken_over: u64) -> u64 {
    limit.saturating_mul(1 + journals_taken_over)
}

impl RuleValue for Quota {
    /// Rejects what may be one number with a thousands separator, such as `orders=1,500`.
    fn check_bare(&self, previous: Option<&Self>) -> Result<(), Invalid> {
        match (previous, self) {
            (Some(Self(..1_000)), Self(100..1_000)) => Err(Invalid(format!(
                "{self} has no pattern; write numbers without separators, and '*={self}' for all \
                 other topics"
            ))),
            _ => Ok(()),
        }
    }
}

impl FromStr for Quota {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        // A leading zero probably follows a thousands separator, as in `orders=5,000`.
        let count = text.parse().ok().filter(|_| !text.starts_with(['0', '+']));
        count.map(Self).ok_or_else(|| {
            Invalid(format!(
                "{text:?} is not off or a number of messages above 0; write only digits, as in \
                 'promo-*=5000000,20000000'"
            ))
        })
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousands_separator_does_not_change_other_topics() {
        let is_valid = |text: &str| text.parse::<MaxPending>().is_ok();
        assert!(!is_valid("orders=1,500"));
        assert!(
            ["orders=1,*=500", "orders=5000,500", "orders=1,5000", "500"].map(is_valid)
                == [true; 4]
        );
    }

    #[test]
    fn a_bare_number_is_only_ambiguous_after_a_short_one() {
        for text in ["500,orders=5", "a=5,b=5000,500", "a=5,b=off,500", "a=5000,500,b=5"] {
            let quotas: MaxPending = text.parse().unwrap();
            assert_eq!(quotas.of(b"other"), Some(&Quota(500)), "{text}");
            assert_eq!(quotas.to_string().parse(), Ok(quotas));
        }
        assert!("a=1,500,b=5000".parse::<MaxPending>().is_err());
    }

    #[test]
    fn a_bare_number_applies_to_all_other_topics() {
        let quotas: MaxPending = "promo-*=5,orders=off,20".parse().unwrap();
        let limits = [&b"promo-1"[..], b"orders", b"other"].map(|topic| quotas.of(topic).copied());
        assert_eq!(limits, [Some(Quota(5)), None, Some(Quota(20))]);
        assert_eq!(quotas.to_string().parse(), Ok(quotas));
        for text in ["", "0", "a=5,000", "a=5M", "a=-1", "1,2", "a=99999999999999999999"] {
            assert!(text.parse::<MaxPending>().is_err(), "{text}");
        }
    }
}
