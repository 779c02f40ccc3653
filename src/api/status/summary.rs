//! The one-sentence summary of a status response.

use super::{Condition, ConditionCode, Severity, Status};
use crate::api::journal::{JournalQueue, Role};
use crate::config::units::Millis;

/// The summary names this many conditions.
const MAX_CONDITIONS: usize = 3;

impl Status {
    /// `excluded` are the proxies whose messages are not counted.
    pub(crate) fn summary(&self, excluded: &[String]) -> String {
        let conditions = &self.conditions;
        let mut parts = main_titles(conditions);
        parts.push(match self.late {
            0 => format!(
                "{}, none is late",
                count(self.pending, "message is pending", "messages are pending")
            ),
            late => {
                let age = self.at_ms.saturating_sub(self.oldest_ms.unwrap_or(self.at_ms)).max(0)
                    / 1_000
                    * 1_000;
                format!(
                    "{} late, the oldest by {}",
                    count(late, "message is", "messages are"),
                    Millis(age.into())
                )
            }
        });
        for (number, state) in [
            (self.in_doubt, "in doubt after an interrupted transfer"),
            (self.parked, "parked"),
            (self.paused, "overdue in paused topics"),
        ] {
            if number > 0 {
                parts.push(format!("{} {state}", count(number, "is", "are")));
            }
        }
        parts.extend(self.journal_summary());
        if !excluded.is_empty() {
            parts.push(format!(
                "messages at {} are not counted: no valid response",
                excluded.join(", ")
            ));
        }
        if self.damaged > 0 {
            parts.push(format!(
                "{} on disk: see the log",
                count(self.damaged, "corrupt record", "corrupt records")
            ));
        } else if self.journals.iter().any(|it| it.incomplete) {
            parts.push("a journal was incomplete, so messages may be missing".to_owned());
        } else if let Some(JournalQueue { journal, broker, .. }) = self.unrecovered_queue() {
            parts.push(format!(
                "journal {journal} on {broker} is not recovered, so messages may be missing"
            ));
        } else if conditions.iter().any(|it| it.code == ConditionCode::Starting) {
            parts.insert(0, "a proxy is starting, so its messages are not counted yet".to_owned());
        } else if excluded.is_empty() {
            // A silent peer's disk may have messages that its standby lacks.
            let has_silent_peer =
                conditions.iter().any(|it| it.code == ConditionCode::PeerUnreachable);
            let scope =
                if has_silent_peer && !self.journals.is_empty() { "journaled" } else { "accepted" };
            parts.push(format!("no {scope} message was lost"));
        }
        parts.join("; ")
    }

    /// Finds an unrecovered queue that none of the responding proxies has loaded.
    fn unrecovered_queue(&self) -> Option<&JournalQueue> {
        let is_stored = |queue: &JournalQueue| {
            self.journals.iter().any(|it| {
                let is_same = it.journal == queue.journal && it.broker == queue.broker;
                is_same && !it.unrecovered && it.role != Role::Standby
            })
        };
        self.journals.iter().find(|queue| queue.unrecovered && !is_stored(queue))
    }

    fn journal_summary(&self) -> Vec<String> {
        let mut parts = std::collections::BTreeSet::new();
        for it in &self.journals {
            let (name, journal) = (&it.name, &it.journal);
            let part = match it.role {
                Role::Owner if name != journal => {
                    format!("{name} delivers the messages of {journal}")
                }
                Role::Loading => format!("{name} is loading the messages of {journal}"),
                Role::Standby | Role::Removing if name == journal => {
                    format!(
                        "{name} does not own its journal yet, so its messages are not counted here"
                    )
                }
                Role::Waiting if name == journal && it.copies > 0 => format!(
                    "{name} cannot load the messages of its journal on {}, so they are not counted \
                     here",
                    it.broker
                ),
                _ => continue,
            };
            parts.insert(part);
        }
        let unprotected =
            self.journals.iter().map(|it| it.unprotected).fold(0, u64::saturating_add);
        let mut summary = Vec::new();
        if unprotected > 0 {
            let subject = count(unprotected, "is", "are");
            summary.push(format!("{subject} not protected by the journal"));
        }
        summary.extend(parts);
        summary
    }
}

/// The most urgent causes, each as part of a sentence.
fn main_titles(conditions: &[Condition]) -> Vec<String> {
    let is_main = |it: &&Condition| {
        let is_urgent = it.severity == Severity::Page || it.code == ConditionCode::NoNameServer;
        let is_counted = matches!(it.code, ConditionCode::MessagesLate | ConditionCode::Damage);
        is_urgent && !is_counted && it.caused_by.is_none()
    };
    let lowercase = |condition: &Condition| {
        let mut rest = condition.title.chars();
        rest.next().into_iter().flat_map(char::to_lowercase).chain(rest).collect()
    };
    conditions.iter().filter(is_main).take(MAX_CONDITIONS).map(lowercase).collect()
}

/// Formats a count with thousands separators: `1 message is`, `12,400 messages are`.
fn count(number: u64, one: &str, many: &str) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    format!("{text} {}", if number == 1 { one } else { many })
}
