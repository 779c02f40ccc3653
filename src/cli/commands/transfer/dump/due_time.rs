//! Parses times as databases, Redis and spreadsheets write them.

use anyhow::anyhow;
use jiff::civil::DateTime;
use jiff::tz::{Disambiguation, Offset, TimeZone};

use crate::clock::EpochMs;
use crate::config::times::{DateError, parse_offset_ms, split_date, to_ascii};
use crate::intercept::recurrence::parse_zone;

/// The digits of a time in milliseconds since 1970, from 2001 to 2286.
const MS_DIGITS: usize = 13;
/// A spreadsheet shows no more significant digits of a long number.
const ROUNDED_DIGITS: usize = 6;
/// The years 1982 to 2119, as spreadsheets count days.
const DAY_NUMBERS: std::ops::Range<f64> = 30_000.0..80_000.0;

const NOT_A_TIME: TimeError = TimeError::Invalid(
    "is not a time: expected a date such as 2027-01-08 20:00:00, or seconds or milliseconds since \
     1970",
);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TimeError {
    NoZone,
    /// A predicate for the value.
    Invalid(&'static str),
}

/// The zone of the dates that have no offset.
#[derive(Debug)]
pub(super) struct Zone(TimeZone);

impl Zone {
    /// Parses a name or an offset.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let zone = fixed_zone(text).map_or_else(|| parse_zone(text), Ok);
        zone.map(Self).map_err(|cause| anyhow!("{text} {cause}, nor an offset such as +08:00"))
    }
}

fn fixed_zone(offset: &str) -> Option<TimeZone> {
    let seconds = i32::try_from(parse_offset_ms(offset)? / 1_000).ok()?;
    Some(TimeZone::fixed(Offset::from_seconds(seconds).ok()?))
}

/// A local time that is repeated or skipped means the later instant, so that no message is early.
pub(super) fn parse_due(text: &str, zone: Option<&Zone>) -> Result<EpochMs, TimeError> {
    parse(text, zone, Disambiguation::Later)
}

/// Here the earlier instant is the safe one.
pub(super) fn parse_as_of(text: &str, zone: Option<&Zone>) -> Result<EpochMs, TimeError> {
    parse(text, zone, Disambiguation::Earlier)
}

fn parse(text: &str, zone: Option<&Zone>, choice: Disambiguation) -> Result<EpochMs, TimeError> {
    let text = to_ascii(text);
    let text = text.trim();
    let is_compact = matches!(text.len(), 12 | 14) && text.starts_with("20") && is_digits(text);
    let (local, offset) = if is_compact {
        let local = DateTime::strptime("%Y%m%d%H%M%S", format!("{text:0<14}"));
        (local.map_err(|_| NOT_A_TIME)?, "")
    } else if let Ok(number) = text.parse() {
        return parse_number(text, number);
    } else {
        split_date(text).map_err(|err| explain(text, err))?
    };
    let zone = match offset {
        "" => zone.ok_or(TimeError::NoZone)?.0.clone(),
        _ => fixed_zone(offset).ok_or(NOT_A_TIME)?,
    };
    let at = zone.to_ambiguous_timestamp(local).disambiguate(choice).map_err(|_| NOT_A_TIME)?;
    Ok(at.as_millisecond() + i64::from(at.subsec_nanosecond() % 1_000_000 > 0))
}

/// The number of digits tells the unit. Works on the text, because a float would lose digits.
fn parse_number(text: &str, number: f64) -> Result<EpochMs, TimeError> {
    if DAY_NUMBERS.contains(&number) {
        return Err(TimeError::Invalid(
            "seems to be a spreadsheet's day number: format the column as yyyy-mm-dd hh:mm:ss",
        ));
    }
    if ![1e9, 1e12, 1e15, 1e18].iter().any(|&unit| (unit..unit * 10.0).contains(&number)) {
        return Err(NOT_A_TIME);
    }
    let mantissa = text.split(['e', 'E']).next().unwrap_or(text).replace('.', "");
    let digits = mantissa.trim_start_matches(['+', '0']);
    if text.contains("E+") && digits.len() <= ROUNDED_DIGITS {
        return Err(TimeError::Invalid(
            "has been rounded by a spreadsheet: dump it again, and format the column as text",
        ));
    }
    let (whole, fraction) = digits.split_at(digits.len().min(MS_DIGITS));
    let at_ms: EpochMs = format!("{whole:0<MS_DIGITS$}").parse().map_err(|_| NOT_A_TIME)?;
    Ok(at_ms + i64::from(fraction.bytes().any(|digit| digit != b'0')))
}

fn explain(text: &str, err: DateError) -> TimeError {
    let shape = text.replace(|it: char| it.is_ascii_digit(), "0");
    match err {
        // That is how Excel and WPS save a date that had a fraction of a second.
        DateError::Malformed if shape == "00:00.0" => TimeError::Invalid(
            "has lost its date in a spreadsheet: import the original file, or format the column \
             as yyyy-mm-dd hh:mm:ss",
        ),
        DateError::Malformed => NOT_A_TIME,
        DateError::YearNotFirst => TimeError::Invalid(
            "does not start with the year, so day and month are ambiguous: write it as 2027-01-08",
        ),
        DateError::OutOfRange => TimeError::Invalid("is not a valid date"),
    }
}

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::times::stamp;

    fn due(text: &str, zone: &str) -> Result<String, TimeError> {
        parse_due(text, Some(&Zone::parse(zone).unwrap())).map(stamp)
    }

    #[test]
    fn reads_each_spelling_of_a_time() {
        for text in [
            "1799409600",
            "1799409600.000",
            "1799409600000",
            "1799409600000000",
            "1799409600000000000",
            "1.7994096e+18",
            "1.7994096E12",
            "1.7994096E+12",
            "202701082000",
            "20270108200000",
            " 2027-01-08 20:00 ",
            "2027-01-08T20:00:00",
            "2027-01-08 20:00:00.000",
            "2027/1/8 20:00",
            "2027.01.08 20:00",
            "2027年1月8日 20:00",
            "2027-01-08 20:00:00+08",
            "2027-01-08 17:30:00+05:30",
            "2027-01-08 7:00:00 -0500",
            "2027-01-08T12:00:00,000Z",
            "2027-01-08 12:00:00 UTC",
        ] {
            for zone in ["Asia/Shanghai", "+08:00"] {
                assert_eq!(due(text, zone).unwrap(), "2027-01-08T12:00:00.000Z", "{text}");
            }
        }
        assert_eq!(due("2027-01-08", "-05:00").unwrap(), "2027-01-08T05:00:00.000Z");
    }

    #[test]
    fn rounds_up_to_a_millisecond() {
        for text in [
            "1799409600.0999999",
            "1799409600099.5",
            "1799409600099001",
            "1.7994096000990001e+18",
            "2027-01-08 12:00:00.099001",
        ] {
            assert_eq!(due(text, "UTC").unwrap(), "2027-01-08T12:00:00.100Z", "{text}");
        }
    }

    #[test]
    fn a_change_of_daylight_saving_time_takes_the_safe_instant() {
        let zone = Zone::parse("Europe/Berlin").unwrap();
        for (text, earlier, later) in [
            ("2027-03-28 02:30", "2027-03-28T00:30:00.000Z", "2027-03-28T01:30:00.000Z"),
            ("2027-10-31 02:30", "2027-10-31T00:30:00.000Z", "2027-10-31T01:30:00.000Z"),
        ] {
            assert_eq!(stamp(parse_as_of(text, Some(&zone)).unwrap()), earlier);
            assert_eq!(stamp(parse_due(text, Some(&zone)).unwrap()), later);
        }
    }

    #[test]
    fn only_a_local_time_needs_a_zone() {
        assert_eq!(parse_due("2027-01-08 20:00", None), Err(TimeError::NoZone));
        assert_eq!(parse_due("20270108200000", None), Err(TimeError::NoZone));
        assert_eq!(parse_due("2027-01-08 12:00Z", None), Ok(1_799_409_600_000));
    }

    #[test]
    fn rejections_name_the_cause() {
        for (texts, expected) in [
            (&["1/8/2027 20:00", "08.01.2027", "27-01-08"][..], "ambiguous"),
            (&["46395", "46395.8333"], "day number"),
            (&["52:02.5"], "lost its date"),
            (&["1.79941E+12", "2E+12"], "rounded"),
            (&["0000-00-00 00:00:00", "2027-02-30", "2027-01-08 25:00"], "not a valid date"),
            (&["30m", "1800", "0", "-1799409600", "inf", "infinity", "NaN"], "not a time"),
            (&["17994096000", "20270108", "209913010000", "1,799,409,600"], "not a time"),
            (&["2027-01-08 8:00 PM", "2027-01-08 20:00 CST", "2027-01-08 20"], "not a time"),
        ] {
            for text in texts {
                let result = due(text, "UTC");
                let is_named =
                    matches!(result, Err(TimeError::Invalid(it)) if it.contains(expected));
                assert!(is_named, "{text}: {result:?}");
            }
        }
    }
}
