//! Recognizes sends that are valid, but probably do not do what their producer intends.

use std::ops::Range;

use super::client_problems::ClientProblems;
use super::delay::Excerpt;
use super::java_number;
use crate::api::status::ConditionCode;
use crate::remoting::batch::Entries;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::send::Send;

/// Before 2001. Zero is a common way to ask for no delay.
pub(crate) const EARLY_MS: Range<i64> = 1..1_000_000_000_000;

/// The lengths of the names that can resemble one of [`SPELLINGS`].
const NAME_BYTES: Range<usize> = 11..24;
/// The letters of each property, or of a usual guess at it.
const SPELLINGS: [(&str, &str); 15] = [
    ("STARTDELIVERTIME", name::START_DELIVER_TIME),
    ("TIMERDELIVERMS", name::TIMER_DELIVER_MS),
    ("TIMERDELAYSEC", name::TIMER_DELAY_SEC),
    ("TIMERDELAYMS", name::TIMER_DELAY_MS),
    ("TIMERDELUNIQKEY", name::TIMER_DEL_UNIQKEY),
    ("SCHEDULENAME", name::SCHEDULE_NAME),
    ("SCHEDULEMODE", name::SCHEDULE_MODE),
    ("SCHEDULEEXPIREMS", name::SCHEDULE_EXPIRE_MS),
    ("SCHEDULEEXPIRE", name::SCHEDULE_EXPIRE_MS),
    ("SCHEDULEREPEAT", name::SCHEDULE_REPEAT),
    ("SCHEDULECRON", name::SCHEDULE_REPEAT),
    ("SCHEDULEINTERVAL", name::SCHEDULE_REPEAT),
    ("SCHEDULEZONE", name::SCHEDULE_ZONE),
    ("SCHEDULETIMEZONE", name::SCHEDULE_ZONE),
    ("SCHEDULEUNTIL", name::SCHEDULE_UNTIL),
];

/// The property that `given` is a misspelling of: in case, in separators, and in one letter.
pub(crate) fn intended_name(given: &[u8]) -> Option<&'static str> {
    if !NAME_BYTES.contains(&given.len()) || SPELLINGS.iter().any(|it| it.1.as_bytes() == given) {
        return None;
    }
    let (mut buffer, mut len) = ([0; NAME_BYTES.end], 0);
    for letter in given.iter().filter(|it| it.is_ascii_alphanumeric()) {
        buffer[len] = letter.to_ascii_uppercase();
        len += 1;
    }
    let letters = std::str::from_utf8(&buffer[..len]).ok()?;
    let resembles = |spelling: &str| {
        // This runs for relayed sends. One mistake leaves either half intact.
        let middle = spelling.len() / 2;
        (letters.starts_with(&spelling[..middle]) || letters.ends_with(&spelling[middle + 1..]))
            && len.abs_diff(spelling.len()) <= 1
            && strsim::osa_distance(letters, spelling) <= 1
    };
    SPELLINGS.iter().find(|(spelling, _)| resembles(spelling)).map(|(_, name)| *name)
}

pub(crate) fn batch_has_misspelling(body: &[u8]) -> bool {
    batch_properties(body).any(|(name, _)| intended_name(name).is_some())
}

pub(crate) fn report_misspellings(request: &Command, client: &str, problems: &ClientProblems) {
    let Some(send) = Send::of(&request.header) else { return };
    for (given, _) in all_properties(send, &request.body) {
        if let Some(intended) = intended_name(given) {
            let detail =
                format_args!("client {client} sent {}, and may mean {intended}", Excerpt(given));
            problems.report(ConditionCode::MisspelledProperty, send.topic(), intended, &detail);
        }
    }
}

/// Reports an absolute time that was probably meant as a duration. Call it for a send that is due.
pub(crate) fn report_early_date(request: &Command, client: &str, problems: &ClientProblems) {
    let Some(send) = Send::of(&request.header) else { return };
    for (given, value) in all_properties(send, &request.body) {
        let mut names = [name::START_DELIVER_TIME, name::TIMER_DELIVER_MS].into_iter();
        if let Some(name) = names.find(|it| it.as_bytes() == given)
            && let Some(ms) = java_number::parse_long(value).ok().filter(|it| EARLY_MS.contains(it))
        {
            let detail = format_args!("client {client} sent {name}={ms}");
            problems.report(ConditionCode::DurationAsTime, send.topic(), name, &detail);
        }
    }
}

fn all_properties<'a>(
    send: Send<'a>,
    body: &'a [u8],
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    send.properties().iter().chain(batch_properties(if send.is_batch() { body } else { &[] }))
}

fn batch_properties(body: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    Entries::new(body).map_while(Result::ok).flat_map(|entry| entry.properties.iter())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::frame::SerializeType;
    use crate::remoting::scan;

    #[test]
    fn only_a_similar_name_is_a_misspelling() {
        for (given, intended) in [
            ("schedule_mode", Some(name::SCHEDULE_MODE)),
            ("scheduleName", Some(name::SCHEDULE_NAME)),
            ("SHCEDULE_NAME", Some(name::SCHEDULE_NAME)),
            ("SCHEDULE_CRON", Some(name::SCHEDULE_REPEAT)),
            ("SCHEDULE_UNTILL", Some(name::SCHEDULE_UNTIL)),
            ("_STARTDELIVERYTIME", Some(name::START_DELIVER_TIME)),
            ("timer-delay-ms", Some(name::TIMER_DELAY_MS)),
            ("SCHEDULE_ZONE", None),
            ("SCHEDULE_STAMP", None),
            ("scheduleTime", None),
            ("TIMER_DEQUEUE_MS", None),
            ("contentType", None),
            ("订单订单订单", None),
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
