//! Works out the due time that an invalid delay value stands for.

use std::ops::Range;

use super::java_number;
use crate::clock::EpochMs;
use crate::config::times::{parse_time, rfc3339};

/// Before September 2001: a duration or a time in seconds. Zero is a common way to ask for no delay.
pub(crate) const EARLY_MS: Range<i64> = 1..1_000_000_000_000;

const DAY_MS: i64 = 86_400_000;
/// How far from the present a time in seconds can be.
const SECONDS_WINDOW_MS: Range<i64> = -366 * DAY_MS..3_660 * DAY_MS;
/// The offset at which a date without one is latest.
const LAST_OFFSET: &str = "-12:00";

/// Whether a number in [`EARLY_MS`] is epoch seconds, and not a duration of about three weeks.
pub(super) fn is_epoch_seconds(number: i64, arrival_ms: EpochMs) -> bool {
    let from_now_ms = number.saturating_mul(1_000).saturating_sub(arrival_ms);
    SECONDS_WINDOW_MS.contains(&from_now_ms) && number % DAY_MS != 0
}

/// The number of a delay in seconds, if it is probably milliseconds: over a year as written, and a
/// whole number of hours otherwise. A multiple of 125 days is that too, and no rule can tell the two
/// apart.
pub(super) fn probable_milliseconds(value: &[u8]) -> Option<i64> {
    const HOUR_MS: i64 = 3_600_000;
    const YEAR_SECONDS: i64 = 366 * 86_400;
    java_number::parse_long(value).ok().filter(|it| *it > YEAR_SECONDS && it % HOUR_MS == 0)
}

/// `unit_ms` is the unit of a relative delay, and `None` for an absolute time. Returns `None` if the
/// value has no recognizable meaning.
pub(super) fn due_ms(value: &[u8], unit_ms: Option<i64>, arrival_ms: EpochMs) -> Option<EpochMs> {
    let text = std::str::from_utf8(value).ok()?.trim();
    let Some(number) = parse_number(text) else {
        let local_date = || rfc3339(&format!("{text}{LAST_OFFSET}"));
        return parse_time(text, arrival_ms).ok().or_else(local_date);
    };
    Some(match unit_ms {
        _ if number <= 0 => arrival_ms,
        Some(unit_ms) => arrival_ms.saturating_add(number.saturating_mul(unit_ms)),
        None if !EARLY_MS.contains(&number) => number,
        None if is_epoch_seconds(number, arrival_ms) => number * 1_000,
        None => arrival_ms.saturating_add(number),
    })
}

/// Also reads `1.8E12`, `1,000` and `5000L`. A fraction is rounded up.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn parse_number(text: &str) -> Option<i64> {
    let text = text.strip_suffix('L').unwrap_or(text).replace(',', "");
    java_number::parse_long(text.as_bytes())
        .ok()
        .or_else(|| text.parse::<f64>().ok().filter(|it| it.is_finite()).map(|it| it.ceil() as i64))
}
