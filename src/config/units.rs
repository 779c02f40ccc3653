//! Parses and formats durations and sizes: `1h30m`, `500ms`, `128MiB`. The output can be parsed
//! again.
//!
//! The command line, the logged configuration and rejection remarks all use these formats.

use std::fmt;
use std::time::Duration;

use super::Invalid;

const DURATION_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

const SIZE_UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
    ("TB", 1_000_000_000_000),
    ("GB", 1_000_000_000),
    ("MB", 1_000_000),
    ("KB", 1_000),
    ("B", 1),
];

/// Parses `500ms`, `30min`, `1.5h`, `1h 30m` or `2w`: numbers with units, larger units first. Only
/// zero may omit the unit.
///
/// Years and months are not supported: they have no fixed length, and `M` is easily confused with
/// `m`.
pub fn parse_duration(text: &str) -> Result<Duration, Invalid> {
    let expected = || {
        Invalid("a duration is a number with a unit, such as 500ms, 90s, 1h30m or 366d".to_owned())
    };
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    let mut rest = text;
    let mut total_ms: u64 = 0;
    let mut finer_than = u64::MAX;
    while !rest.is_empty() {
        let (number, after) = take_number(rest).ok_or_else(expected)?;
        let (fraction, after) = take_fraction(after).ok_or_else(expected)?;
        let after = after.trim_start();
        let unit_len = after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len());
        let (unit, next) = after.split_at(unit_len);
        let unit_ms = unit_ms(unit).filter(|ms| *ms < finer_than).ok_or_else(expected)?;
        let fraction_ms = fraction_ms(fraction, unit_ms).ok_or_else(|| {
            Invalid("a duration must be a whole number of milliseconds".to_owned())
        })?;
        total_ms = number
            .checked_mul(unit_ms)
            .and_then(|part| total_ms.checked_add(part)?.checked_add(fraction_ms))
            .ok_or_else(|| Invalid("the duration is too long".to_owned()))?;
        finer_than = unit_ms;
        rest = next.trim_start();
    }
    if finer_than == u64::MAX {
        return Err(expected());
    }
    Ok(Duration::from_millis(total_ms))
}

fn unit_ms(unit: &str) -> Option<u64> {
    let symbol = match unit {
        "w" | "week" | "weeks" => return Some(7 * unit_ms("d")?),
        "day" | "days" => "d",
        "hr" | "hrs" | "hour" | "hours" => "h",
        "min" | "mins" | "minute" | "minutes" => "m",
        "sec" | "secs" | "second" | "seconds" => "s",
        symbol => symbol,
    };
    DURATION_UNITS.into_iter().find_map(|(name, ms)| (name == symbol).then_some(ms))
}

/// The digits after a leading decimal point, if any, and the rest. `None` for a bare point.
fn take_fraction(text: &str) -> Option<(&str, &str)> {
    let Some(text) = text.strip_prefix('.') else { return Some(("", text)) };
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    (digits > 0).then(|| text.split_at(digits))
}

/// `0.DIGITS` of a unit, if that is a whole number of milliseconds.
fn fraction_ms(digits: &str, unit_ms: u64) -> Option<u64> {
    digits.bytes().rev().try_fold(0, |carry, digit| {
        let tenfold = u64::from(digit - b'0') * unit_ms + carry;
        tenfold.is_multiple_of(10).then_some(tenfold / 10)
    })
}

/// Parses `128MiB`, `2GB` or `4096B` into bytes: one integer and one case-insensitive unit.
pub fn parse_size(text: &str) -> Result<u64, Invalid> {
    let expected = || {
        Invalid(
            "a size is a number with a unit, such as 64KiB, 128MiB or 2GB (B, KB, MB, GB, TB, KiB, \
             MiB, GiB, TiB)"
                .to_owned(),
        )
    };
    let (number, unit) = take_number(text).ok_or_else(expected)?;
    let (_, bytes) = SIZE_UNITS
        .into_iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(unit))
        .ok_or_else(expected)?;
    number.checked_mul(bytes).ok_or_else(|| Invalid("the size is too large".to_owned()))
}

/// Parses the leading digits, and returns the number and the remaining text.
fn take_number(text: &str) -> Option<(u64, &str)> {
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, rest) = text.split_at(digits);
    Some((number.parse().ok()?, rest))
}

/// Displays milliseconds in the syntax of [`parse_duration`], with a sign if negative.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Millis(pub i128);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 0 {
            return f.write_str("0s");
        }
        if self.0 < 0 {
            f.write_str("-")?;
        }
        let mut rest = self.0.unsigned_abs();
        for (unit, unit_ms) in DURATION_UNITS {
            let count = rest / u128::from(unit_ms);
            if count > 0 {
                write!(f, "{count}{unit}")?;
                rest %= u128::from(unit_ms);
            }
        }
        Ok(())
    }
}

impl From<Duration> for Millis {
    fn from(duration: Duration) -> Self {
        Self(i128::try_from(duration.as_millis()).unwrap_or(i128::MAX))
    }
}

/// Displays a byte count in the largest unit that represents it exactly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bytes(pub u64);

/// Formats an estimate with one decimal, as in `1.5GiB`.
pub(crate) fn approximate_size(bytes: u64) -> String {
    let power = (bytes.max(1).ilog2() / 10).min(4);
    let unit = ["B", "KiB", "MiB", "GiB", "TiB"][power as usize];
    format!(
        "{:.1$}{unit}",
        bytes as f64 / f64::from(1_024_u32).powi(power as i32),
        usize::from(power > 0)
    )
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact = SIZE_UNITS
            .into_iter()
            .filter(|(_, bytes)| self.0 != 0 && self.0.is_multiple_of(*bytes))
            .min_by_key(|(_, bytes)| self.0 / bytes);
        let (unit, bytes) = exact.unwrap_or(("B", 1));
        write!(f, "{}{unit}", self.0 / bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip() {
        for (text, ms) in [
            ("500ms", 500),
            ("1s", 1_000),
            ("1h30m", 5_400_000),
            ("24d20h31m23s647ms", (1 << 31) - 1),
            ("366d", 31_622_400_000),
            ("36500d", 3_153_600_000_000),
        ] {
            let read = parse_duration(text).unwrap();
            assert_eq!(read, Duration::from_millis(ms), "{text}");
            assert_eq!(Millis::from(read).to_string(), text);
        }
        assert_eq!(parse_duration("0").unwrap(), Duration::ZERO);
        assert_eq!(parse_duration("90s").unwrap(), Duration::from_secs(90));
        assert_eq!(Millis(90_000).to_string(), "1m30s");
        assert_eq!(Millis(0).to_string(), "0s");
        assert_eq!(Millis(-1_500).to_string(), "-1s500ms");
    }

    #[test]
    fn rejects_invalid_durations() {
        for text in [
            "",
            " ",
            "5",
            "-1",
            "-1s",
            "+1s",
            "1x",
            "1M",
            "1y",
            "1S",
            "1.h",
            "1,5h",
            "1.5.5h",
            "0.5ms",
            "1.0001s",
            "1h 30",
            "1 5m",
            "1m 1min",
            "1month",
            "30m1h",
            "1h1h",
            "s",
            "1s5",
            "99999999999999999999s",
            "18446744073709551615d",
            "１s",
        ] {
            assert!(parse_duration(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn sizes_round_trip() {
        for (text, bytes) in [
            ("1B", 1),
            ("64KiB", 65_536),
            ("128MiB", 134_217_728),
            ("2GB", 2_000_000_000),
            ("3TiB", 3_298_534_883_328),
        ] {
            assert_eq!(parse_size(text).unwrap(), bytes, "{text}");
            assert_eq!(Bytes(bytes).to_string(), text);
        }
        assert_eq!(parse_size("128mib").unwrap(), 134_217_728);
        assert_eq!(Bytes(0).to_string(), "0B");
        for text in ["", "1", "MiB", "1M", "1.5GB", "-1B", "1 GB", "20000000TiB"] {
            assert!(parse_size(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn durations_take_fractions_spaces_and_unit_names() {
        for (text, printed) in [
            ("30min", "30m"),
            ("1.5h", "1h30m"),
            ("1h 30m", "1h30m"),
            ("2w", "14d"),
            (" 1 week 2 days ", "9d"),
            ("1.001s", "1s1ms"),
            ("0.1250d", "3h"),
        ] {
            assert_eq!(Millis::from(parse_duration(text).unwrap()).to_string(), printed, "{text}");
        }
    }
}
