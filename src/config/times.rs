//! Parses and formats points in time: `2026-12-20T03:30:00+08:00`, Unix milliseconds, or a duration
//! from now such as `30m`. Formatted dates can be parsed again.

mod chinese;

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time, date};
use jiff::fmt::strtime;

pub(crate) use self::chinese::to_ascii;
use super::Invalid;
use super::units::parse_duration;
use crate::clock::EpochMs;

/// Unix seconds for the years 2001 to 2286. As milliseconds, these values would be in early 1970.
const UNIX_SECONDS_RANGE: std::ops::Range<EpochMs> = 1_000_000_000..10_000_000_000;

/// The lengths of dates such as 202701051000. As milliseconds, they would be in 1976 or after 2600.
const COMPACT_DATE_LENGTHS: [usize; 3] = [12, 14, 17];

/// Times are converted as civil times in UTC, because jiff's timestamps end before 9999-12-31.
const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// Formats a time as RFC 3339 in UTC, or as milliseconds if it is out of range.
pub fn utc(at_ms: EpochMs) -> String {
    civil(at_ms).map_or_else(|| format!("{at_ms} ms"), |time| format!("{time}Z"))
}

/// Like [`utc`], but always with milliseconds, so that times align and sort as text.
pub fn stamp(at_ms: EpochMs) -> String {
    civil(at_ms).map_or_else(|| utc(at_ms), |time| format!("{time:.3}Z"))
}

/// The date and time in UTC, if RFC 3339 can express its year.
fn civil(at_ms: EpochMs) -> Option<DateTime> {
    EPOCH.checked_add(SignedDuration::from_millis(at_ms)).ok().filter(|time| time.year() >= 0)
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
    let text = to_ascii(text);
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
    let (local, zone) = split_date(text).map_err(|_| invalid())?;
    if zone.is_empty() {
        return Err(Invalid(format!(
            "{text} has no time zone: write {local}Z for UTC, or an offset, as in {local}+08:00"
        )));
    }
    utc_offset(zone).and_then(|offset| rfc3339(&format!("{local}{offset}"))).ok_or_else(invalid)
}

/// Parses exactly RFC 3339, with any separator before the time. A series stores its end as it was
/// given, so all releases must agree on this syntax; jiff alone would accept more.
pub(crate) fn rfc3339(text: &str) -> Option<EpochMs> {
    let (date, rest) = text.split_at_checked("2027-01-05".len())?;
    let rest = rest.get(1..)?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);
    let shape = format!("{date}T{clock}").replace(|it: char| it.is_ascii_digit(), "0");
    let fraction = shape.strip_prefix("0000-00-00T00:00:00")?;
    if !fraction.is_empty() && !fraction.strip_prefix(".0")?.bytes().all(|it| it == b'0') {
        return None;
    }
    let clock = clock.get(.."10:00:00.000".len()).unwrap_or(clock);
    let local: DateTime = format!("{date}T{clock}").parse().ok()?;
    let at_ms = EpochMs::try_from(local.duration_since(EPOCH).as_millis()).ok()? - offset_ms(zone)?;
    if !clock.contains(":60") {
        return Some(at_ms);
    }
    // A leap second ends a month in UTC, and counts as its last millisecond.
    let next_ms = (at_ms.div_euclid(1_000) + 1) * 1_000;
    let ends_month = civil(next_ms).is_none_or(|it| it.day() == 1 && it.time() == Time::MIN);
    ends_month.then_some(next_ms - 1)
}

/// Parses the offset of a date, in the forms that [`parse_time`] accepts.
pub(crate) fn parse_offset_ms(zone: &str) -> Option<i64> {
    offset_ms(&utc_offset(zone)?)
}

/// Parses `Z` or `+08:00`.
fn offset_ms(zone: &str) -> Option<i64> {
    if zone.eq_ignore_ascii_case("Z") {
        return Some(0);
    }
    let seconds = strtime::parse("%:z", zone).ok()?.offset()?.seconds();
    (zone.len() == "+08:00".len() && seconds.abs() < 86_400).then_some(i64::from(seconds) * 1_000)
}

/// Why a text does not start with a date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DateError {
    Malformed,
    /// Day and month could be in either order.
    YearNotFirst,
    /// No calendar or clock has such a value.
    OutOfRange,
}

/// Parses a date and an optional time of day, as people, databases and spreadsheets write them.
/// Also returns the text that follows the time.
pub(crate) fn split_date(text: &str) -> Result<(DateTime, &str), DateError> {
    use DateError::{Malformed, OutOfRange, YearNotFirst};
    let (year, rest) = split_digits(text);
    let (month, rest) = split_digits(rest.strip_prefix(['-', '/', '.', '年']).ok_or(Malformed)?);
    let (day, rest) = split_digits(rest.strip_prefix(['-', '/', '.', '月']).ok_or(Malformed)?);
    if year.len() <= 2 && month.len() <= 2 {
        return Err(YearNotFirst);
    }
    let rest = rest.trim_start_matches(['日', 'T', 't']).trim_start();
    let is_clock = |it: char| it.is_ascii_digit() || matches!(it, ':' | '.' | ',');
    let zone = rest.trim_start_matches(is_clock);
    let clock = if rest.is_empty() { "0:00" } else { &rest[..rest.len() - zone.len()] };
    let (hour, minutes) = clock.split_once(':').filter(|it| !it.0.is_empty()).ok_or(Malformed)?;
    let local = format!("{year}-{month:0>2}-{day:0>2}T{hour:0>2}:{minutes}").parse();
    Ok((local.map_err(|_| OutOfRange)?, zone.trim_start()))
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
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
            ("３０分钟后", 1_801_000),
            ("1个小时30分前", -5_399_000),
            ("现在", 1_000),
        ] {
            assert_eq!(parse_time(text, now), Ok(at_ms), "{text}");
        }
        assert_eq!(parse_time(&utc(1_797_708_600_250), now), Ok(1_797_708_600_250));
        assert_eq!(stamp(1_797_708_600_000), "2026-12-19T19:30:00.000Z");
    }

    #[test]
    fn formats_the_years_0_to_9999() {
        for (at_ms, short, long) in [
            (0, "1970-01-01T00:00:00Z", "1970-01-01T00:00:00.000Z"),
            (-750, "1969-12-31T23:59:59.25Z", "1969-12-31T23:59:59.250Z"),
            (-62_167_219_200_000, "0000-01-01T00:00:00Z", "0000-01-01T00:00:00.000Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z", "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!([utc(at_ms), stamp(at_ms)], [short, long]);
            assert_eq!([rfc3339(short), rfc3339(long)], [Some(at_ms); 2]);
        }
        for at_ms in [EpochMs::MIN, -62_167_219_200_001, 253_402_300_800_000, EpochMs::MAX] {
            assert_eq!(stamp(at_ms), format!("{at_ms} ms"));
        }
    }

    #[test]
    fn the_stored_syntax_is_exactly_rfc_3339() {
        for (text, at_ms) in [
            ("1970-01-01 00:00:01z", 1_000),
            ("1970-01-01_00:00:00.123999999999-00:00", 123),
            ("1970-01-01T00:00:00-23:59", 86_340_000),
            ("1970-01-01T07:59:60+08:00", -1),
            ("9999-12-31T23:59:59-08:00", 253_402_329_599_000),
        ] {
            assert_eq!(rfc3339(text), Some(at_ms), "{text}");
        }
        for rest in [
            "10:00Z",
            "100000Z",
            "10:00:00",
            "10:00:00.Z",
            "10:00:00,5Z",
            "10:00:60Z",
            "24:00:00Z",
            "10:00:00+08",
            "10:00:00+0800",
            "10:00:00+24:00",
            "10:00:00+08:00:00",
            "10:00:00Z[UTC]",
        ] {
            assert_eq!(rfc3339(&format!("2027-01-05T{rest}")), None, "{rest}");
        }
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
            "12/20/2026 03:30+08:00",
            "--1h",
            "tomorrow",
            "9点30分",
            "2026年12月20日 上午12点+08",
            "2026年12月20日 晚上12点+08",
            "2026年12月20日 下午",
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
            "2026/12/20 3:30 +08:00",
            "2026年12月20日 03:30+08",
            "２０２６／１２／２０　３：３０　＋０８：００",
            "2026 年 12 月 20 号 凌晨3点半+08",
            "2026年12月19日 晚上7时30分0秒 UTC",
            "2026/12/19 下午 7:30:00 UTC",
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
