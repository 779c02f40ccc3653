//! Parses integers as Java does, so that the proxy accepts the same values as brokers and Java
//! clients.
//!
//! The grammar is that of `Long.parseLong`: an optional `+` or `-`, then decimal digits of any
//! script that fit in one UTF-16 code unit, such as `5000` or full-width `５０００`. Any number of
//! leading zeros is allowed; whitespace, separators, prefixes, suffixes and exponents are not.
//! Invalid UTF-8 is rejected because Java decodes it to replacement characters.

use std::num::IntErrorKind::{self, InvalidDigit, NegOverflow, PosOverflow};

/// Parses like `Long.parseLong`.
pub(super) fn parse_long(text: &[u8]) -> Result<i64, IntErrorKind> {
    let text = std::str::from_utf8(text).map_err(|_| InvalidDigit)?;
    if let Ok(number) = text.parse() {
        return Ok(number);
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let append = |sum: u64, c| Some(sum.saturating_mul(10).saturating_add(digit(c)?));
    let magnitude = digits.chars().try_fold(0, append).filter(|_| !digits.is_empty());
    let number = sign * i128::from(magnitude.ok_or(InvalidDigit)?);
    i64::try_from(number).map_err(|_| if sign < 0 { NegOverflow } else { PosOverflow })
}

/// Parses like `Integer.parseInt`.
pub(super) fn parse_int(text: &[u8]) -> Option<i32> {
    parse_long(text).ok()?.try_into().ok()
}

/// `Character.digit(c, 10)` of one UTF-16 unit.
fn digit(c: char) -> Option<u64> {
    if c.is_ascii_digit() {
        return Some(u64::from(c) - u64::from('0'));
    }
    let unit = u16::try_from(c).ok()?;
    let zero = ZEROS[..ZEROS.partition_point(|zero| *zero <= unit)].last()?;
    Some(u64::from(unit - zero)).filter(|value| *value < 10)
}

/// The zero digit of each script below U+10000, according to `Character.digit` in Java 17. The next
/// nine code points are the digits 1 to 9.
const ZEROS: [u16; 37] = [
    0x0030, 0x0660, 0x06F0, 0x07C0, 0x0966, 0x09E6, 0x0A66, 0x0AE6, 0x0B66, 0x0BE6, 0x0C66, 0x0CE6,
    0x0D66, 0x0DE6, 0x0E50, 0x0ED0, 0x0F20, 0x1040, 0x1090, 0x17E0, 0x1810, 0x1946, 0x19D0, 0x1A80,
    0x1A90, 0x1B50, 0x1BB0, 0x1C40, 0x1C50, 0xA620, 0xA8D0, 0xA900, 0xA9D0, 0xA9F0, 0xAA50, 0xABF0,
    0xFF10,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_values_that_java_accepts() {
        for (text, number) in [
            ("0", 0),
            ("-0", 0),
            ("+5000", 5_000),
            ("-5000", -5_000),
            ("\u{ff15}\u{ff10}\u{ff10}\u{ff10}", 5_000),
            ("-\u{0665}0", -50),
            ("\u{abf9}", 9),
            ("9223372036854775807", i64::MAX),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(parse_long(text.as_bytes()), Ok(number), "{text}");
        }
        let zeros = format!("{}5", "0".repeat(65_536));
        assert_eq!(parse_long(zeros.as_bytes()), Ok(5));
        assert_eq!(parse_int(b"+3"), Some(3));
        assert_eq!(parse_int(b"-2147483648"), Some(i32::MIN));
    }

    #[test]
    fn rejects_values_that_java_rejects() {
        for text in [
            "",
            " ",
            "+",
            "-",
            "--5",
            "+-5",
            " 5",
            "5 ",
            "5e3",
            "5000L",
            "0x10",
            "1,000",
            "5.0",
            "5_0",
            "2026-01-01 00:00:00",
            "TIMER_DELAY_MS",
            "5\0",
            "\0",
            "\u{ff0b}5",
            "\u{ff21}",
            // One digit, but two UTF-16 units.
            "\u{1d7d8}",
            "\u{00b2}",
            "\u{2155}",
        ] {
            assert_eq!(parse_long(text.as_bytes()), Err(InvalidDigit), "{text:?}");
            assert_eq!(parse_int(text.as_bytes()), None, "{text:?}");
        }
        assert_eq!(parse_long(b"5\xff"), Err(InvalidDigit));
        assert_eq!(parse_long(b"9223372036854775808"), Err(PosOverflow));
        assert_eq!(parse_long(b"-9223372036854775809"), Err(NegOverflow));
        assert_eq!(parse_long(&[b'9'; 65_536]), Err(PosOverflow));
        let mut invalid = vec![b'9'; 65_536];
        invalid.push(b'x');
        assert_eq!(
            parse_long(&invalid),
            Err(InvalidDigit),
            "invalid syntax takes precedence over overflow"
        );
        assert_eq!(parse_int(b"2147483648"), None);
    }
}
