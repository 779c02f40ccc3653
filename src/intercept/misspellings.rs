//! Tells a misspelled property of the proxy from an application's own (P12). Does no I/O.
//!
//! A property is misspelled if its name resembles one of the proxy's, its value suits that one, and
//! the message lacks something without it. A name in another style, such as `scheduleName`, needs
//! more evidence than one in the proxy's own.

use std::fmt;
use std::ops::Range;

use super::delay::{Excerpt, Fault, Kind, RequestedDelay, is_received, parse_value};
use super::schedule::{NameMode, check_name, parse_expiry, parse_mode};
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::remoting::batch::Entries;
use crate::remoting::properties::{Properties, name};

/// RocketMQ-Spring 2.0.1 puts this before the name of every header.
const SPRING_PREFIX: &str = "USERS_";
/// The lengths of the names that can resemble one of [`SPELLINGS`] or [`GUESSES`].
const NAME_BYTES: Range<usize> = 11..24;
/// The letters of each property.
const SPELLINGS: [(&str, &str); 11] = [
    ("STARTDELIVERTIME", name::START_DELIVER_TIME),
    ("TIMERDELIVERMS", name::TIMER_DELIVER_MS),
    ("TIMERDELAYSEC", name::TIMER_DELAY_SEC),
    ("TIMERDELAYMS", name::TIMER_DELAY_MS),
    ("TIMERDELUNIQKEY", name::TIMER_DEL_UNIQKEY),
    ("SCHEDULENAME", name::SCHEDULE_NAME),
    ("SCHEDULEMODE", name::SCHEDULE_MODE),
    ("SCHEDULEEXPIREMS", name::SCHEDULE_EXPIRE_MS),
    ("SCHEDULEREPEAT", name::SCHEDULE_REPEAT),
    ("SCHEDULEZONE", name::SCHEDULE_ZONE),
    ("SCHEDULEUNTIL", name::SCHEDULE_UNTIL),
];
/// The letters of the usual guesses at a name.
const GUESSES: [(&str, &str); 8] = [
    ("TIMERDELIVERTIME", name::TIMER_DELIVER_MS),
    ("TIMERDELAYS", name::TIMER_DELAY_SEC),
    ("TIMERDELAYSECONDS", name::TIMER_DELAY_SEC),
    ("TIMERDELAYMILLIS", name::TIMER_DELAY_MS),
    ("SCHEDULEEXPIRE", name::SCHEDULE_EXPIRE_MS),
    ("SCHEDULECRON", name::SCHEDULE_REPEAT),
    ("SCHEDULEINTERVAL", name::SCHEDULE_REPEAT),
    ("SCHEDULETIMEZONE", name::SCHEDULE_ZONE),
];
/// Ordinary English, one letter away from a property.
const PHRASES: [&str; 2] = ["STARTDELIVERYTIME", "SCHEDULERNAME"];

/// The property that `given` resembles: apart from case, separators and one letter.
pub(crate) fn intended_name(given: &[u8]) -> Option<&'static str> {
    let bare = given.strip_prefix(SPRING_PREFIX.as_bytes()).unwrap_or(given);
    if !NAME_BYTES.contains(&bare.len())
        || !bare.is_ascii()
        || SPELLINGS.iter().any(|it| it.1.as_bytes() == given)
    {
        return None;
    }
    let (mut buffer, mut len) = ([0; NAME_BYTES.end], 0);
    for letter in bare.iter().filter(|it| it.is_ascii_alphanumeric()) {
        buffer[len] = letter.to_ascii_uppercase();
        len += 1;
    }
    let letters = std::str::from_utf8(&buffer[..len]).ok()?;
    let resembles = |spelling: &str| {
        // This runs for relayed sends. One mistake leaves either half intact.
        let middle = spelling.len() / 2;
        len.abs_diff(spelling.len()) <= 1
            && (letters.starts_with(&spelling[..middle])
                || letters.ends_with(&spelling[middle + 1..]))
            && strsim::osa_distance(letters, spelling) <= 1
    };
    let guessed = GUESSES.iter().find(|it| it.0 == letters);
    let &(_, intended) = guessed.or_else(|| SPELLINGS.iter().find(|it| resembles(it.0)))?;
    (bare.starts_with(b"_") || !PHRASES.contains(&letters)).then_some(intended)
}

/// Whether a property may be misspelled, judged only by its name.
pub(super) fn has_similar_name(properties: Properties<'_>) -> bool {
    properties.iter().any(|(name, _)| intended_name(name).is_some())
}

pub(crate) fn batch_has_similar_name(body: &[u8]) -> bool {
    Entries::new(body).map_while(Result::ok).any(|entry| has_similar_name(entry.properties))
}

/// Displays as the remark for the producer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Misspelling<'a> {
    pub(super) given: &'a str,
    pub(super) value: &'a str,
    pub(super) intended: &'static str,
    /// Whether the name is written like the intended one.
    is_close: bool,
}

impl<'a> Misspelling<'a> {
    /// The misspelled properties of a message.
    pub(super) fn all(
        properties: Properties<'a>,
        arrival_ms: EpochMs,
        policy: &Policy,
    ) -> Vec<Self> {
        let similar = properties.iter().filter_map(|(given, value)| Self::of(given, value));
        let mut found: Vec<_> =
            similar.filter(|it| it.has_suitable_value(arrival_ms, policy)).collect();
        if found.is_empty() {
            return found;
        }
        let delay = RequestedDelay::of(properties, arrival_ms, policy);
        // Delivery removes properties, so a received message may seem to lack one.
        let is_new = !is_received(properties) && properties.get(name::DUE_TIMESTAMP).is_none();
        found.retain(|it| (is_new || it.is_close) && it.is_missing_from(properties, delay));
        let context = MessageContext::of(properties, delay, &found, is_new);
        found.retain(|it| it.matters_in(&context));
        found
    }

    fn of(given: &'a [u8], value: &'a [u8]) -> Option<Self> {
        let intended = intended_name(given)?;
        let (given, value) = (std::str::from_utf8(given).ok()?, std::str::from_utf8(value).ok()?);
        let bare = given.strip_prefix(SPRING_PREFIX).unwrap_or(given);
        let is_close = match intended {
            name::START_DELIVER_TIME => bare.starts_with('_'),
            _ => bare.eq_ignore_ascii_case(intended) || !bare.contains(char::is_lowercase),
        };
        Some(Self { given, value, intended, is_close })
    }

    fn delay_kind(&self) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.property() == self.intended)
    }

    fn has_suitable_value(&self, arrival_ms: EpochMs, policy: &Policy) -> bool {
        let value = self.value.as_bytes();
        if let Some(kind) = self.delay_kind() {
            return match parse_value(kind, value, arrival_ms, policy) {
                RequestedDelay::Later { .. } => true,
                RequestedDelay::Bad {
                    fault: Fault::Seconds | Fault::Duration | Fault::TooLong(_),
                    ..
                } => self.is_close,
                _ => false,
            };
        }
        match self.intended {
            name::SCHEDULE_NAME => check_name(value).is_ok(),
            name::SCHEDULE_MODE => parse_mode(&value.to_ascii_lowercase()).is_ok(),
            name::SCHEDULE_EXPIRE_MS => parse_expiry(value).is_ok(),
            // Every interval, cron expression and date has one of these.
            name::SCHEDULE_REPEAT | name::SCHEDULE_UNTIL => {
                value.iter().any(|it| matches!(it, b'0'..=b'9' | b'*' | b'@'))
            }
            _ => true,
        }
    }

    fn is_missing_from(&self, properties: Properties<'_>, delay: RequestedDelay<'_>) -> bool {
        match delay {
            _ if self.delay_kind().is_none() => properties.get(self.intended).is_none(),
            RequestedDelay::Nothing => true,
            RequestedDelay::Later { kind, .. } => self.is_close && kind == Kind::Level,
            _ => self.is_close,
        }
    }

    fn matters_in(&self, message: &MessageContext) -> bool {
        let MessageContext { mode, is_named, is_delayed, is_new } = *message;
        let is_series = is_named && mode == Some(NameMode::Repeat);
        match self.intended {
            name::SCHEDULE_MODE => self.is_close || is_named,
            // Any value suits a name.
            name::SCHEDULE_NAME => mode.is_some() || self.is_close && is_delayed && is_new,
            name::TIMER_DEL_UNIQKEY => true,
            _ if is_named && mode == Some(NameMode::Cancel) => false,
            name::SCHEDULE_EXPIRE_MS => {
                let has_unit = self.given.to_ascii_lowercase().ends_with("ms");
                (is_named || is_delayed) && (self.is_close || has_unit)
            }
            name::SCHEDULE_REPEAT => is_series || is_named && self.is_close,
            name::SCHEDULE_ZONE | name::SCHEDULE_UNTIL => is_series,
            _ => true,
        }
    }
}

impl fmt::Display for Misspelling<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (given, value) = (Excerpt(self.given.as_bytes()), Excerpt(self.value.as_bytes()));
        let intended = self.intended;
        write!(f, "property {given}={value} has no effect, and seems to mean {intended}; ")?;
        if !self.given.starts_with(SPRING_PREFIX) {
            return f.write_str("correct its name, or rename it if it is the application's own");
        }
        write!(f, "upgrade RocketMQ-Spring from 2.0.1, which adds the prefix {SPRING_PREFIX}")?;
        match self.delay_kind() {
            None | Some(Kind::StartDeliverTime) => Ok(()),
            Some(_) => f.write_str(", and use __STARTDELIVERTIME, because it drops TIMER_ headers"),
        }
    }
}

/// What a message would ask for if its similar names were corrected.
#[derive(Clone, Copy)]
struct MessageContext {
    mode: Option<NameMode>,
    is_named: bool,
    is_delayed: bool,
    is_new: bool,
}

impl MessageContext {
    fn of(
        properties: Properties<'_>,
        delay: RequestedDelay<'_>,
        similar: &[Misspelling<'_>],
        is_new: bool,
    ) -> Self {
        let find = |name: &str| similar.iter().find(|it| it.intended == name);
        let similar_mode = find(name::SCHEDULE_MODE).map(|it| it.value.as_bytes());
        let mode = properties.get(name::SCHEDULE_MODE).or(similar_mode);
        let mode = mode.and_then(|it| parse_mode(&it.to_ascii_lowercase()).ok());
        let is_named = properties.get(name::SCHEDULE_NAME).is_some()
            || find(name::SCHEDULE_NAME).is_some_and(|it| it.is_close || mode.is_some());
        let is_delayed = matches!(delay, RequestedDelay::Later { .. })
            || similar.iter().any(|it| it.delay_kind().is_some());
        Self { mode, is_named, is_delayed, is_new }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::command::Command;
    use crate::remoting::frame::SerializeType;
    use crate::remoting::scan;

    #[test]
    fn only_a_similar_name_has_an_intended_one() {
        for (given, intended) in [
            ("schedule_mode", Some(name::SCHEDULE_MODE)),
            ("scheduleName", Some(name::SCHEDULE_NAME)),
            ("SHCEDULE_NAME", Some(name::SCHEDULE_NAME)),
            ("SCHEDULE_CRON", Some(name::SCHEDULE_REPEAT)),
            ("SCHEDULE_UNTILL", Some(name::SCHEDULE_UNTIL)),
            ("_STARTDELIVERYTIME", Some(name::START_DELIVER_TIME)),
            ("timer-delay-ms", Some(name::TIMER_DELAY_MS)),
            ("TIMER_DELAY_S", Some(name::TIMER_DELAY_SEC)),
            ("USERS_SCHEDULE_EXPIRE_MS", Some(name::SCHEDULE_EXPIRE_MS)),
            ("SCHEDULE_ZONE", None),
            ("SCHEDULE_STAMP", None),
            ("scheduleTime", None),
            ("startDeliveryTime", None),
            ("TIMER_DEQUEUE_MS", None),
            ("USERS_contentType", None),
            ("订单SCHEDULE_NAME", None),
        ] {
            assert_eq!(intended_name(given.as_bytes()), intended, "{given}");
        }
    }

    /// In a binary header, the length before the first name can look like a letter.
    #[test]
    fn the_prefilter_finds_a_name_at_any_position() {
        for serialize in [SerializeType::Json, SerializeType::RocketMq] {
            for (prefix, len) in ["", "KEYS\u{1}k\u{2}"].into_iter().cycle().zip(2..600) {
                let text = format!("{prefix}SCHEDULE_UNTILL\u{1}{}", "7".repeat(len / 2));
                let mut header = Vec::new();
                Command::request(310, &[("i", &text)], "".into())
                    .header
                    .encode(serialize, &mut header);
                let is_misspelled = |name: &[u8]| intended_name(name).is_some();
                assert!(scan::any_property_name(serialize, &header, is_misspelled), "{text:?}");
            }
        }
    }
}
