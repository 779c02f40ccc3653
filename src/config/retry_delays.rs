//! `--retry-delays`: per consumer group, the delays before the retries of a failed message.

use std::fmt;
use std::str::FromStr;

use super::Invalid;
use super::pattern_rules::{PatternRules, RuleValue};
use super::units::{Millis, parse_duration};

/// Consumers retry 16 times by default.
const MAX_RETRY_DELAYS: usize = 256;

pub(crate) type RetryDelays = PatternRules<RetrySchedule>;

/// The delays in milliseconds. Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RetrySchedule(Vec<i64>);

impl RetrySchedule {
    /// The delay of a message that has been retried this often. The last delay repeats.
    pub(crate) fn delay_ms(&self, retries: i32) -> i64 {
        self.0[usize::try_from(retries).unwrap_or(0).min(self.0.len() - 1)]
    }
}

impl RetryDelays {
    pub(crate) fn check(&self, max_delay_ms: i64) -> Result<(), Invalid> {
        let Some(ms) = self.values().flat_map(|it| &it.0).find(|ms| **ms > max_delay_ms) else {
            return Ok(());
        };
        let [delay, max] = [*ms, max_delay_ms].map(|ms| Millis(ms.into()));
        Err(Invalid(format!("--retry-delays has {delay}, which exceeds --max-delay {max}")))
    }
}

impl RuleValue for RetrySchedule {
    fn check_bare(&self, _previous: Option<&Self>) -> Result<(), Invalid> {
        Err(Invalid(format!(
            "{self} has no group; separate the delays of one group with spaces, or write \
             '*={self}' for all other groups"
        )))
    }
}

impl FromStr for RetrySchedule {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let millis = |text| i64::try_from(parse_duration(text).ok()?.as_millis()).ok();
        let delays = text.split_whitespace().map(|it| millis(it).filter(|ms| *ms > 0));
        let delays: Option<Vec<_>> = delays.collect();
        delays.filter(|it| (1..=MAX_RETRY_DELAYS).contains(&it.len())).map(Self).ok_or_else(|| {
            Invalid(format!(
                "{text:?} is not off or a list of 1 to {MAX_RETRY_DELAYS} durations above 0s; \
                 separate delays with spaces and groups with commas, as in \
                 'pay-notify=15s 1m 30m,sms-*=5s'"
            ))
        })
    }
}

impl fmt::Display for RetrySchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let delays: Vec<_> = self.0.iter().map(|ms| Millis((*ms).into()).to_string()).collect();
        f.write_str(&delays.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_pattern_applies_and_its_last_delay_repeats() {
        let delays: RetryDelays = "pay-test=off, pay-*=15s  1m 1h30m,ns%sms=500ms".parse().unwrap();
        let of = |group: &str| {
            let schedule = delays.of(group.as_bytes())?;
            Some([-1, 0, 1, 2, 3, i32::MAX].map(|retries| schedule.delay_ms(retries)))
        };
        assert_eq!(of("pay-1"), Some([15_000, 15_000, 60_000, 5_400_000, 5_400_000, 5_400_000]));
        assert_eq!(of("ns%sms"), Some([500; 6]));
        assert_eq!([of("pay-test"), of("sms")], [None, None]);
        assert_eq!(delays.to_string(), "pay-test=off,pay-*=15s 1m 1h30m,ns%sms=500ms");
        assert_eq!(delays.unused_patterns(&["pay-test", "ns%sms"])[0].to_string(), "pay-*");
        assert!(delays.check(5_400_000).is_ok());
        assert!(delays.check(5_399_999).unwrap_err().0.contains("has 1h30m"));
    }

    #[test]
    fn a_comma_between_delays_does_not_change_other_groups() {
        let check = |text: &str| text.parse::<RetryDelays>().map(drop);
        assert!(check("pay=15s,1m").unwrap_err().0.contains("write '*=1m'"));
        assert_eq!([check("pay=15s,*=1m"), check("off")], [Ok(()), Ok(())]);
    }

    #[test]
    fn rejects_invalid_schedules() {
        let too_many = format!("g={}", "1s ".repeat(MAX_RETRY_DELAYS + 1));
        for text in ["", "g=", "g=15", "g=0s", "g=-1s", "g=1s;h=2s", "g", "g h=1s", &too_many] {
            assert!(text.parse::<RetryDelays>().is_err(), "{text}");
        }
    }
}
