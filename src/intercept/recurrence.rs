//! The rule of a series: parses it from a send, and computes its occurrences. Does no I/O.

mod dialects;

use anyhow::{Context, anyhow};
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use xxhash_rust::xxh3::xxh3_64;

use super::delay::Excerpt;
use super::java_number::parse_long;
use super::schedule::{LONGEST_DELAY_MS, MIN_DUE_MS, NameMode, name_hash};
use crate::clock::EpochMs;
use crate::config::times::rfc3339;
use crate::config::units::parse_duration;
use crate::remoting::header::Header;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{Send, SendField};
use crate::remoting::stored;
use crate::store::Hold;

const MAX_VALUE_BYTES: usize = 512;
const INTERVALS_MS: std::ops::RangeInclusive<i64> = 1_000..=LONGEST_DELAY_MS;
/// The year 2286. A later time is in another unit.
const MAX_TIME_MS: EpochMs = 10 * MIN_DUE_MS;

/// When the occurrences of a series are due.
#[derive(Debug, Clone)]
pub(crate) struct Recurrence {
    /// The same for two registrations with the same repeat, zone, start and end.
    pub(crate) digest: u64,
    pattern: Pattern,
    /// No occurrence is earlier.
    pub(crate) start_ms: Option<EpochMs>,
    /// No occurrence is later.
    pub(crate) until_ms: Option<EpochMs>,
}

#[derive(Debug, Clone)]
enum Pattern {
    Interval { period_ms: i64, phase_ms: i64 },
    Cron(Box<Cron>, TimeZone),
}

impl Recurrence {
    /// Fails with the remark for the producer.
    pub(crate) fn of_registration(header: &Header) -> anyhow::Result<Self> {
        Self::of(&in_stored_syntax(header)?)
    }

    /// For a rule that is [`in_stored_syntax`].
    pub(crate) fn of(header: &Header) -> anyhow::Result<Self> {
        let [given_name, mode] =
            header.properties().find([name::SCHEDULE_NAME, name::SCHEDULE_MODE]);
        let send = Send::of(header).filter(|_| mode == Some(NameMode::Repeat.as_str().as_bytes()));
        let (send, given_name) = send
            .zip(given_name)
            .context("a series needs SCHEDULE_NAME and SCHEDULE_MODE=repeat")?;
        let start_ms = parse_property(header, name::START_DELIVER_TIME, parse_start)?;
        let until_ms = parse_property(header, name::SCHEDULE_UNTIL, parse_until)?;
        let zone = parse_property(header, name::SCHEDULE_ZONE, parse_zone)?;
        // Every registration gets the same phase, and different series spread over the period.
        let hash = name_hash(&String::from_utf8_lossy(given_name), send.topic());
        let phase_ms = start_ms.unwrap_or(hash.cast_signed());
        let pattern =
            parse_property(header, name::SCHEDULE_REPEAT, |it| Pattern::parse(it, phase_ms, zone))?;
        let pattern = pattern.context("SCHEDULE_MODE=repeat needs SCHEDULE_REPEAT")?;
        let digest = xxh3_64(
            &header
                .properties()
                .find(name::RULE)
                .map(|it| it.unwrap_or_default().trim_ascii())
                .join(&0),
        );
        Ok(Self { digest, pattern, start_ms, until_ms })
    }

    /// `None` unless the message is a series with a valid rule.
    pub(crate) fn of_record(hold: &Hold) -> Option<Self> {
        hold.is_series().then(|| Self::of(&stored::decode(&hold.header).ok()?).ok())?
    }

    /// The first occurrence after this time. `None` if the series has ended by then.
    pub(crate) fn next_after(&self, after_ms: EpochMs) -> Option<EpochMs> {
        let earliest_ms = after_ms.checked_add(1)?.max(self.start_ms.unwrap_or(0));
        let next_ms = match &self.pattern {
            Pattern::Interval { period_ms, phase_ms } => {
                earliest_ms.checked_add((phase_ms - earliest_ms).rem_euclid(*period_ms))?
            }
            Pattern::Cron(cron, zone) => {
                let second = Timestamp::from_second((earliest_ms - 1).div_euclid(1_000)).ok()?;
                let local = ZonedDateTime::new(second, zone.clone());
                let next = cron.find_next_occurrence(&local, false).ok()?;
                next.timestamp().as_millisecond()
            }
        };
        self.until_ms.is_none_or(|until_ms| next_ms <= until_ms).then_some(next_ms)
    }

    /// Leaves out the cron times that no `--max-delay` allows at `now_ms`. For a rule that never
    /// matches, a search would otherwise go through thousands of years, and take seconds.
    pub(super) fn within_longest_delay(mut self, now_ms: EpochMs) -> Self {
        const YEAR_MS: i64 = 365 * 86_400_000;
        let last_year = 1971 + now_ms.saturating_add(LONGEST_DELAY_MS) / YEAR_MS;
        if let Pattern::Cron(cron, _) = &mut self.pattern
            && let Ok(limited) = CronParser::new().parse(&format!("* * * * * * 1970-{last_year}"))
        {
            cron.pattern.years = limited.pattern.years;
        }
        self
    }

    pub(crate) fn has_occurrence_at(&self, at_ms: EpochMs) -> bool {
        self.next_after(at_ms.saturating_sub(1)) == Some(at_ms)
    }
}

impl Pattern {
    fn parse(text: &str, phase_ms: i64, zone: Option<TimeZone>) -> Result<Self, String> {
        let Ok(period) = parse_duration(text) else {
            let cron = parse_cron(text)?;
            let zone = zone.ok_or("needs a SCHEDULE_ZONE, such as Asia/Shanghai or UTC")?;
            return Ok(Self::Cron(cron.into(), zone));
        };
        let period_ms = period.as_millis().try_into().ok().filter(|ms| INTERVALS_MS.contains(ms));
        let period_ms = period_ms.ok_or("is not an interval from 1s to 3660d")?;
        Ok(Self::Interval { period_ms, phase_ms: phase_ms.rem_euclid(period_ms) })
    }
}

/// The header of a registration, with its rule in the stored syntax.
pub(super) fn in_stored_syntax(header: &Header) -> anyhow::Result<Header> {
    let mut zone = parse_property(header, name::SCHEDULE_ZONE, |it| Ok(dialects::zone(it)?))?;
    let rule = parse_property(header, name::SCHEDULE_REPEAT, |text| {
        let (prefix, rule) = dialects::split_zone(text);
        if let Some(own) = prefix.map(dialects::zone).transpose()?
            && !zone.get_or_insert(own.clone()).eq_ignore_ascii_case(&own)
        {
            return Err("names another time zone than SCHEDULE_ZONE".to_owned());
        }
        Ok(dialects::rule(rule)?)
    })?;
    let mut header = header.clone();
    for (name, value) in [(name::SCHEDULE_REPEAT, rule), (name::SCHEDULE_ZONE, zone)] {
        if let Some(value) = value.filter(|it| header.properties().get(name) != Some(it.as_bytes()))
        {
            let others = header.properties().without(&[name]);
            let all = Properties::new(&others).with_entries(&[(name, &value)]);
            header.set_field(SendField::Properties, all);
        }
    }
    Ok(header)
}

/// The errors of `parse` have no subject, as in "is not a time zone".
fn parse_property<T>(
    header: &Header,
    property: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> anyhow::Result<Option<T>> {
    let Some(value) = header.properties().get(property) else { return Ok(None) };
    let parsed = match value.len() {
        ..=MAX_VALUE_BYTES => parse(String::from_utf8_lossy(value).trim()),
        _ => Err(format!("is longer than {MAX_VALUE_BYTES} bytes")),
    };
    parsed.map(Some).map_err(|cause| anyhow!("{property}={} {cause}", Excerpt(value)))
}

/// Zero aligns an interval with the clock.
fn parse_start(text: &str) -> Result<EpochMs, String> {
    match parse_long(text.as_bytes()) {
        Ok(ms @ (0 | MIN_DUE_MS..MAX_TIME_MS)) => Ok(ms),
        _ => Err("is not a time in milliseconds since 1970".to_owned()),
    }
}

fn parse_until(text: &str) -> Result<EpochMs, String> {
    rfc3339(text)
        .map_or_else(|| parse_start(text), Ok)
        .map_err(|cause| format!("{cause}, nor a date such as 2030-12-31T23:59:59+08:00"))
}

/// Uses the bundled rules, not the machine's, so that all proxies agree on the due times.
pub(crate) fn parse_zone(text: &str) -> Result<TimeZone, String> {
    let zone = TimeZoneDatabase::bundled().get(text).ok().filter(|zone| !zone.is_unknown());
    zone.ok_or_else(|| "is not an IANA time zone, such as Asia/Shanghai or UTC".to_owned())
}

/// Accepts what has the same meaning in Unix cron, Spring and Quartz.
fn parse_cron(text: &str) -> Result<Cron, String> {
    let mut fields: Vec<_> = text.split_whitespace().collect();
    if fields.len() == 7 && fields.pop() != Some("*") {
        return Err("has a year; end the series with SCHEDULE_UNTIL instead".to_owned());
    }
    match fields[..] {
        [_, _, day, _, weekday] | [_, _, _, day, _, weekday] => check_days(day, weekday)?,
        [nickname] if nickname.starts_with('@') => {}
        _ => {
            return Err("is neither an interval with a unit, such as 30s, nor a cron expression \
                        with five fields, or six with the seconds first"
                .to_owned());
        }
    }
    let parser = CronParser::builder()
        .sloppy_ranges(true)
        // Weekdays are names, so this only allows ranges such as FRI-MON.
        .alternative_weekdays(true)
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard);
    parser.build().parse(&fields.join(" ")).map_err(|err| format!("is not valid cron: {err}"))
}

fn check_days(day: &str, weekday: &str) -> Result<(), &'static str> {
    let mut weekdays = weekday.split(',').filter_map(|it| it.split('#').next());
    if weekdays.any(|it| it.contains(|c: char| c.is_ascii_digit())) {
        Err("has a number as its weekday; write names such as MON-FRI")
    } else if [day, weekday].iter().all(|it| !matches!(*it, "*" | "?")) {
        Err(
            "restricts both the day of the month and the weekday, of which Unix cron needs either, \
             and Spring both; set one of them to *",
        )
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
