//! Parses the five delay properties: which one applies, and the due time it requests.
//!
//! The functions are pure; the arrival time is an argument. Numbers are parsed as in Java (see
//! `java_number`), and no value can overflow the arithmetic. Called by [`super::decide`].

use std::fmt;
use std::num::IntErrorKind;

use super::java_number;
use super::meant_time::{self, EARLY_MS, is_epoch_seconds};
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::remoting::properties::{Properties, name};

/// Length limit for a value quoted in a remark or log line.
const MAX_EXCERPT_CHARS: usize = 64;

/// A property that requests a delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// `DELAY`: a level in the delay level table.
    Level,
    /// `__STARTDELIVERTIME`: absolute, ms.
    StartDeliverTime,
    /// `TIMER_DELAY_SEC`: relative, s.
    DelaySec,
    /// `TIMER_DELAY_MS`: relative, ms.
    DelayMs,
    /// `TIMER_DELIVER_MS`: absolute, ms.
    DeliverMs,
}

impl Kind {
    /// All kinds. Of two that ask for the same time, the first applies (P4).
    pub const ALL: [Self; 5] =
        [Self::Level, Self::StartDeliverTime, Self::DelaySec, Self::DelayMs, Self::DeliverMs];

    /// The property name, which is also the metric label.
    pub const fn property(self) -> &'static str {
        match self {
            Self::Level => name::DELAY,
            Self::StartDeliverTime => name::START_DELIVER_TIME,
            Self::DelaySec => name::TIMER_DELAY_SEC,
            Self::DelayMs => name::TIMER_DELAY_MS,
            Self::DeliverMs => name::TIMER_DELIVER_MS,
        }
    }

    /// The unit of the property's value.
    pub const fn unit(self) -> &'static str {
        match self {
            Self::Level => "delay levels",
            Self::StartDeliverTime | Self::DeliverMs => "milliseconds since 1970",
            Self::DelaySec => "seconds",
            Self::DelayMs => "milliseconds",
        }
    }
}

/// The delay that a message requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestedDelay<'a> {
    /// No delay: no such property, or only `DELAY` at or below 0 (P6).
    Nothing,
    /// The message was already due when it arrived (P2).
    Past(Kind),
    /// A delay level, which is left to the broker (`--delay-levels off`, P14).
    BrokerLevel,
    /// A `DELAY` that is not a valid `int`. The broker rejects it (P3).
    BadLevel(&'a [u8]),
    /// A due time in the future.
    Later {
        /// The property that applies.
        kind: Kind,
        /// The raw property value.
        value: &'a [u8],
        /// The earliest delivery time.
        due_ms: EpochMs,
    },
    /// An invalid or excessive delay.
    Bad {
        /// The property that applies.
        kind: Kind,
        /// The raw property value.
        value: &'a [u8],
        /// Why the value is not accepted.
        fault: Fault,
    },
}

/// Why a delay value is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Not an integer (P3).
    NotANumber,
    /// Less than the smallest 64-bit integer (P3).
    TooSmall,
    /// A negative relative delay (P3).
    Negative,
    /// Epoch seconds instead of milliseconds (P12).
    Seconds,
    /// A duration instead of an absolute time (P12).
    Duration,
    /// Exceeds `--max-delay` (P1). Contains the delay in ms, or `None` if the value overflows 64
    /// bits.
    TooLong(Option<i128>),
}

impl<'a> RequestedDelay<'a> {
    /// Parses the properties of a message whose frame was fully read at `arrival_ms` (P9).
    pub fn of(properties: Properties<'a>, arrival_ms: EpochMs, policy: &Policy) -> Self {
        // For a duplicate property the last value wins, as on the broker.
        let found = properties.find(Kind::ALL.map(Kind::property));
        let mut delays = Kind::ALL.into_iter().zip(found).filter_map(|(kind, value)| {
            let delay = parse_value(kind, value?, arrival_ms, policy);
            (delay != Self::Nothing).then_some((kind, delay))
        });
        let Some((mut winner, mut delay)) = delays.next() else {
            return Self::Nothing;
        };
        for (mut loser, other) in delays {
            if delay.yields_to(other, properties, arrival_ms) {
                delay = other;
                std::mem::swap(&mut winner, &mut loser);
            }
            let (winner, loser) = (winner.property(), loser.property());
            tracing::debug!(
                used = winner,
                ignored = loser,
                "message has multiple delay properties"
            );
        }
        delay
    }

    /// P4: whether `other`, of a kind further down in [`Kind::ALL`], applies instead. The later one
    /// does, unless a consumer has probably received one of them with the message.
    fn yields_to(self, other: Self, properties: Properties<'_>, arrival_ms: EpochMs) -> bool {
        let (own_ms, other_ms) = (self.meant_due_ms(arrival_ms), other.meant_due_ms(arrival_ms));
        match (self, other) {
            (_, Self::Past(_)) => false,
            (Self::Past(Kind::StartDeliverTime), _) => true,
            (Self::Bad { fault: Fault::Duration, .. }, Self::Later { .. }) => {
                other_ms >= own_ms || is_received(properties)
            }
            (Self::Bad { .. }, _) => false,
            _ if self.is_level() && level_yields(self, other, properties) => true,
            (Self::Later { .. }, Self::Later { kind: Kind::DelaySec | Kind::DelayMs, .. })
                if is_received(properties) =>
            {
                false
            }
            _ => own_ms.is_some() && other_ms > own_ms,
        }
    }

    fn is_level(self) -> bool {
        matches!(
            self,
            Self::Past(Kind::Level)
                | Self::BrokerLevel
                | Self::BadLevel(_)
                | Self::Later { kind: Kind::Level, .. }
        )
    }

    /// When the producer expects the message, if that can be told.
    pub(super) fn meant_due_ms(self, arrival_ms: EpochMs) -> Option<EpochMs> {
        match self {
            Self::Nothing | Self::Past(_) => Some(arrival_ms),
            Self::BrokerLevel | Self::BadLevel(_) => None,
            Self::Later { due_ms, .. } => Some(due_ms),
            Self::Bad { fault: Fault::TooLong(_), .. } => Some(EpochMs::MAX),
            Self::Bad { kind, value, .. } => {
                let unit_ms = match kind {
                    Kind::Level => return None,
                    Kind::StartDeliverTime | Kind::DeliverMs => None,
                    Kind::DelaySec => Some(1_000),
                    Kind::DelayMs => Some(1),
                };
                meant_time::due_ms(value, unit_ms, arrival_ms)
            }
        }
    }

    /// Whether this is an absolute time after the message's level has passed.
    pub(super) fn outlasts_level(
        self,
        properties: Properties<'_>,
        arrival_ms: EpochMs,
        policy: &Policy,
    ) -> bool {
        let Self::Later { kind: Kind::StartDeliverTime | Kind::DeliverMs, due_ms, .. } = self
        else {
            return false;
        };
        let level = properties.get(name::DELAY);
        let level = level.map(|it| parse_level(it, arrival_ms, &policy.delay_levels_ms));
        level.and_then(|it| it.meant_due_ms(arrival_ms)).is_some_and(|level_ms| due_ms > level_ms)
    }
}

/// Whether a consumer has received the message, and sends it on with its old properties.
pub(super) fn is_received(properties: Properties<'_>) -> bool {
    let marks = properties.find([name::RETRY_TOPIC, name::REAL_TOPIC, name::MAX_OFFSET]);
    marks.iter().any(Option::is_some)
}

/// Whether a consumer has probably received `level` with the message, and has added `other`.
fn level_yields(
    level: RequestedDelay<'_>,
    other: RequestedDelay<'_>,
    properties: Properties<'_>,
) -> bool {
    use RequestedDelay::Later;
    let has = |name| properties.get(name).is_some();
    // A relative delay can be inherited too. Then the longer one is safe, unless a timer has run it.
    let is_other_new = match (level, other) {
        (
            Later { due_ms: level_ms, .. },
            Later { kind: Kind::DelaySec | Kind::DelayMs, due_ms, .. },
        ) => due_ms > level_ms && !has(name::TIMER_OUT_MS),
        _ => true,
    };
    has(name::RETRY_TOPIC) || is_other_new && is_received(properties)
}

pub(super) fn parse_value<'a>(
    kind: Kind,
    value: &'a [u8],
    arrival_ms: EpochMs,
    policy: &Policy,
) -> RequestedDelay<'a> {
    let bad = |fault| RequestedDelay::Bad { kind, value, fault };
    if kind == Kind::Level {
        return parse_level(value, arrival_ms, &policy.delay_levels_ms);
    }
    let number = match java_number::parse_long(value) {
        Ok(number) => number,
        Err(IntErrorKind::PosOverflow) => return bad(Fault::TooLong(None)),
        Err(IntErrorKind::NegOverflow) => return bad(Fault::TooSmall),
        Err(_) => return bad(Fault::NotANumber),
    };
    let delay_ms = match kind {
        Kind::StartDeliverTime | Kind::DeliverMs if EARLY_MS.contains(&number) => {
            let is_seconds = is_epoch_seconds(number, arrival_ms);
            return bad(if is_seconds { Fault::Seconds } else { Fault::Duration });
        }
        Kind::StartDeliverTime | Kind::DeliverMs => i128::from(number) - i128::from(arrival_ms),
        _ if number < 0 => return bad(Fault::Negative),
        Kind::DelaySec => i128::from(number) * 1_000,
        Kind::Level | Kind::DelayMs => i128::from(number),
    };
    if delay_ms <= 0 {
        return RequestedDelay::Past(kind);
    }
    if delay_ms > i128::from(policy.max_delay_ms) {
        return bad(Fault::TooLong(Some(delay_ms)));
    }
    match i64::try_from(i128::from(arrival_ms) + delay_ms) {
        Ok(due_ms) => RequestedDelay::Later { kind, value, due_ms },
        Err(_) => bad(Fault::TooLong(Some(delay_ms))),
    }
}

/// `table` has the delay of each level in ms.
pub(crate) fn parse_level<'a>(
    value: &'a [u8],
    arrival_ms: EpochMs,
    table: &[i64],
) -> RequestedDelay<'a> {
    let Some(level) = java_number::parse_int(value) else {
        return RequestedDelay::BadLevel(value);
    };
    if level <= 0 {
        return RequestedDelay::Nothing;
    }
    let index = usize::try_from(level).unwrap_or(usize::MAX) - 1;
    match table.get(index).or(table.last()) {
        None => RequestedDelay::BrokerLevel,
        Some(0) => RequestedDelay::Past(Kind::Level),
        Some(ms) => RequestedDelay::Later {
            kind: Kind::Level,
            value,
            due_ms: arrival_ms.saturating_add(*ms),
        },
    }
}

/// Whether the message has a delay level above 0.
pub(crate) fn has_level(properties: Properties<'_>) -> bool {
    properties.get(name::DELAY).and_then(java_number::parse_int).is_some_and(|level| level > 0)
}

/// Returns the requested level if it is beyond the end of the table. The last level applies then,
/// as on a broker, which the sender probably did not intend.
pub(crate) fn level_above_table(properties: Properties<'_>, policy: &Policy) -> Option<i32> {
    let level = java_number::parse_int(properties.get(name::DELAY)?)?;
    let levels = policy.delay_levels_ms.len();
    let above = levels > 0 && usize::try_from(level).is_ok_and(|level| level > levels);
    above.then_some(level)
}

/// Formats arbitrary bytes for remarks and logs: quoted, on one line, truncated to 64 characters.
#[derive(Debug, Clone, Copy)]
pub struct Excerpt<'a>(pub &'a [u8]);

impl fmt::Display for Excerpt<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"")?;
        // Each piece is one character or byte of the value; an escape is never cut in half.
        let mut remaining = MAX_EXCERPT_CHARS - "...".len();
        for chunk in self.0.utf8_chunks() {
            let valid = chunk.valid().chars().map(|c| c.escape_debug().to_string());
            let invalid = chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}"));
            for piece in valid.chain(invalid) {
                let len = piece.chars().count();
                if len > remaining {
                    return f.write_str("...\"");
                }
                remaining -= len;
                f.write_str(&piece)?;
            }
        }
        f.write_str("\"")
    }
}

#[cfg(test)]
mod tests;
