//! Parses and formats points in time: `2026-12-20T03:30:00+08:00`, Unix milliseconds, or a duration
//! from now such as `30m`. Formatted dates can be parsed again.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Invalid;
use super::units::parse_duration;
use crate::clock::EpochMs;

/// Unix seconds for the years 2001 to 2286. As milliseconds, these values would be in early 1970.
const UNIX_SECONDS_RANGE: std::ops::Range<EpochMs> = 1_000_000_000..10_000_000_000;

/// The lengths of dates such as 202701051000. As milliseconds, they would be in 1976 or after 2600.
const COMPACT_DATE_LENGTHS: [usize; 3] = [12, 14, 17];

/// Formats a time as RFC 3339 in UTC, or as milliseconds if it is out of range.
pub fn utc(at_ms: EpochMs) -> String {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at_ms) * 1_000_000);
    let text = time.ok().and_then(|time| time.format(&Rfc3339).ok());
    text.unwrap_or_else(|| format!("{at_ms} ms"))
}

/// Like [`utc`], but always with milliseconds, so that times align and sort as text.
pub fn stamp(at_ms: EpochMs) -> String {
    let seconds = OffsetDateTime::from_unix_timestamp(at_ms.div_euclid(1_000));
    match seconds.ok().and_then(|time| time.format(&Rfc3339).ok()) {
        Some(text) => format!("{}.{:03}Z", text.trim_end_matches('Z'), at_ms.rem_euclid(1_000)),
        None => utc(at_ms),
    }
}

/// Parses a time. A duration is relative to `now_ms` and may be negative, so callers that need a
/// future time must check the result.
pub fn parse_time(text: &str, now_ms: EpochMs) -> Result<EpochMs, Invalid> {
    let invalid = || {
        Invalid(
            "expected a date with a time zone, such as 2026-12-20T03:30:00+08:00, milliseconds \
             since 1970, or a duration from now, such as 30m"
                .to_owned(),
        )
    };
    let text = text.trim();
    if text.eq_ignore_ascii_case("now") {
        return Ok(now_ms);
    }
    if text != "0" && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let may_be_date = text.starts_with("20") && text.len() >= "20270105".len();
        let hint = if may_be_date { "; write a date as 2026-12-20T03:30:00+08:00" } else { "" };
        return match text.parse() {
            Ok(at_ms) if UNIX_SECONDS_RANGE.contains(&at_ms) => Err(Invalid(format!(
                "{text} seems to be in seconds; use milliseconds since 1970: {text}000{hint}"
            ))),
            Ok(at_ms) if (1..UNIX_SECONDS_RANGE.start).contains(&at_ms) => Err(Invalid(format!(
                "{text} has no unit; for seconds from now, write {text}s{hint}"
            ))),
            Ok(at_ms) if may_be_date && COMPACT_DATE_LENGTHS.contains(&text.len()) => {
                Err(Invalid(format!("{text} is {} as milliseconds since 1970{hint}", utc(at_ms))))
            }
            Ok(at_ms) => Ok(at_ms),
            Err(_) => Err(invalid()),
        };
    }
    if let Ok(duration) = parse_duration(text.strip_prefix(['+', '-']).unwrap_or(text)) {
        let ms = i64::try_from(duration.as_millis()).map_err(|_| invalid())?;
        let offset_ms = if text.starts_with('-') { -ms } else { ms };
        return now_ms.checked_add(offset_ms).ok_or_else(invalid);
    }
    // An unescaped plus sign in a URL arrives as a space.
    if let Some(at_ms) = rfc3339(&text.replace(' ', "+")) {
        return Ok(at_ms);
    }
    let (local, zone) = split_zone(text).ok_or_else(invalid)?;
    if zone.is_empty() && rfc3339(&format!("{local}Z")).is_some() {
        return Err(Invalid(format!(
            "{text} has no time zone: write {local}Z for UTC, or an offset, as in {local}+08:00"
        )));
    }
    utc_offset(zone).and_then(|offset| rfc3339(&format!("{local}{offset}"))).ok_or_else(invalid)
}

pub(crate) fn rfc3339(text: &str) -> Option<EpochMs> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok()?;
    time.unix_timestamp_nanos().div_euclid(1_000_000).try_into().ok()
}

/// The date and time of day in the form of RFC 3339, and the text that follows them.
fn split_zone(text: &str) -> Option<(String, &str)> {
    let (date, rest) = text.split_at_checked("2027-01-05".len())?;
    let rest = if rest.is_empty() { "00:00" } else { rest.strip_prefix(['T', 't', ' '])? };
    let len = rest.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b':' | b'.')).count();
    let (clock, zone) = rest.split_at(len);
    let seconds = if clock.len() == "10:00".len() { ":00" } else { "" };
    Some((format!("{date}T{clock}{seconds}"), zone.trim_start()))
}

/// `Z`, `UTC`, `+08`, `+0800` or `+08:00` in the form of RFC 3339. The plus sign is optional.
fn utc_offset(zone: &str) -> Option<String> {
    if zone.eq_ignore_ascii_case("Z") || zone.eq_ignore_ascii_case("UTC") {
        return Some("Z".to_owned());
    }
    let sign = if zone.starts_with('-') { '-' } else { '+' };
    let (hours, rest) = zone.strip_prefix(sign).unwrap_or(zone).split_at_checked(2)?;
    let minutes = if rest.is_empty() { "00" } else { rest.strip_prefix(':').unwrap_or(rest) };
    Some(format!("{sign}{hours}:{minutes}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_dates_timestamps_and_durations() {
        let now = 1_000;
        for (text, at_ms) in [
            ("2026-12-20T03:30:00+08:00", 1_797_708_600_000),
            ("2026-12-20T03:30:00 08:00", 1_797_708_600_000),
            ("2026-12-19T19:30:00.25Z", 1_797_708_600_250),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000),
            ("1797708600000", 1_797_708_600_000),
            ("30m", 1_801_000),
            ("0", 1_000),
            ("0s", 1_000),
            ("now", 1_000),
            ("-1h", -3_599_000),
            ("-1h 30m", -5_399_000),
            ("+1.5h", 5_401_000),
            (" 30min", 1_801_000),
        ] {
            assert_eq!(parse_time(text, now), Ok(at_ms), "{text}");
        }
        assert_eq!(parse_time(&utc(1_797_708_600_250), now), Ok(1_797_708_600_250));
        assert_eq!(stamp(1_797_708_600_000), "2026-12-19T19:30:00.000Z");
    }

    #[test]
    fn rejects_invalid_times_and_wrong_units() {
        for text in [
            "",
            "2026-02-30T03:30Z",
            "2026-12-20 03:30 PM",
            "2026-12-20 03:30 CST",
            "2026-12-20T03:30+080",
            "2026-12-20+08:00",
            "2026-12-20T03:30:00+08:00[Asia/Tokyo]",
            "2026年12月20日",
            "--1h",
            "tomorrow",
            "-5",
            "99999999999999999999",
            "5e3",
            "20270105",
            "2027010510",
        ] {
            let error = parse_time(text, 0).unwrap_err().0;
            assert!(error.contains("2026-12-20T03:30:00+08:00"), "{text}: {error}");
        }
        assert!(parse_time("30", 0).unwrap_err().0.contains("30s"));
        let error = parse_time("1797708600", 0).unwrap_err().0;
        assert!(error.ends_with("1797708600000"), "{error}");
    }

    #[test]
    fn dates_mean_the_same_in_every_spelling_and_in_a_url() {
        for text in [
            "2026-12-20T03:30+08:00",
            "2026-12-20T03:30+0800",
            "2026-12-20 03:30+08",
            "2026-12-20 03:30:00.000 +0800",
            "2026-12-19 16:00 -0330",
            "2026-12-19t19:30z",
            "2026-12-19 19:30 UTC",
        ] {
            assert_eq!(parse_time(text, 0), Ok(1_797_708_600_000), "{text}");
            assert_eq!(parse_time(&text.replace('+', " "), 0), Ok(1_797_708_600_000), "{text}");
        }
    }

    #[test]
    fn reports_missing_time_zone() {
        for text in ["2027-01-05", "2027-01-05 10:00", "2027-01-05T10:00", "2027-01-05T10:00:00.5"]
        {
            let err = parse_time(text, 0).unwrap_err().0;
            assert!(err.contains("has no time zone"), "{err}");
            assert!(parse_time(err.rsplit(' ').next().unwrap(), 0).is_ok(), "{err}");
        }
    }
}
