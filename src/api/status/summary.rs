//! The one-sentence summary of a status response.

use super::{Condition, ConditionCode, Status};
use crate::api::journal::{JournalQueue, Role};
use crate::config::units::Millis;

/// The summary names this many conditions.
const MAX_CONDITIONS: usize = 3;

impl Status {
    /// `excluded` are the proxies whose messages are not counted.
    pub(crate) fn summary(&self, excluded: &[String]) -> String {
        let conditions = &self.conditions;
        let mut parts = main_titles(conditions);
        parts.push(self.lateness(excluded));
        let pause = self.remaining(ConditionCode::TopicPaused);
        let pause = pause.map(|it| format!(" for up to another {it}")).unwrap_or_default();
        let paused = format!("overdue in paused topics{pause}");
        for (number, state) in [
            (self.in_doubt, "in doubt after an interrupted transfer"),
            (self.parked, "parked"),
            (self.paused, paused.as_str()),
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

    /// Whether some messages are not counted, so that more may be late.
    pub(crate) fn is_incomplete(&self, excluded: &[String]) -> bool {
        use ConditionCode::{JournalOrphaned, JournalStarting, Starting};
        let has_owner = |queue: &JournalQueue| {
            self.journals.iter().any(|it| {
                let is_same = it.journal == queue.journal && it.broker == queue.broker;
                is_same && matches!(it.role, Role::Owner | Role::Loading | Role::Forced)
            })
        };
        let is_unloaded =
            |it: &JournalQueue| it.name == it.journal && it.copies > 0 && !has_owner(it);
        let hides_messages =
            |it: &Condition| matches!(it.code, Starting | JournalStarting | JournalOrphaned);
        !excluded.is_empty()
            || self.conditions.iter().any(hides_messages)
            || self.journals.iter().any(is_unloaded)
            || self.unrecovered_queue().is_some()
    }

    fn lateness(&self, excluded: &[String]) -> String {
        if self.late == 0 {
            let pending = count(self.pending, "message is pending", "messages are pending");
            return match self.is_incomplete(excluded) {
                true => format!("{pending}, and uncounted ones may be late"),
                false => format!("{pending}, none is late"),
            };
        }
        let age = whole_seconds(self.at_ms.saturating_sub(self.oldest_ms.unwrap_or(self.at_ms)));
        let late = count(self.late, "message is", "messages are");
        let text = format!("{late} late, the oldest by {age}");
        let Some(remaining) = self.remaining(ConditionCode::RateLimited) else { return text };
        let has_other_cause =
            self.conditions.iter().any(|it| it.code == ConditionCode::MessagesLate);
        let share = if has_other_cause { "some " } else { "" };
        format!("{text}, {share}because of a rate limit, for at least another {remaining}")
    }

    /// The time until the last condition with this code ends, among those that delay messages.
    fn remaining(&self, code: ConditionCode) -> Option<Millis> {
        let delaying = self.conditions.iter().filter(|it| it.code == code && it.count > 0);
        let ends_ms = delaying.filter_map(|it| it.ends_ms).max()?;
        Some(whole_seconds(ends_ms.saturating_sub(self.at_ms)))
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

fn whole_seconds(ms: i64) -> Millis {
    Millis((ms.max(0) / 1_000 * 1_000).into())
}

/// The worst problems that the rest of the summary does not report, each as part of a sentence.
fn main_titles(conditions: &[Condition]) -> Vec<String> {
    use ConditionCode::{
        Damage, MessagesLate, MessagesParked, NoNameServer, RateLimited, Starting,
    };
    let worst = conditions.iter().filter(|it| it.is_problem()).map(|it| it.severity).min();
    let is_main = |it: &&Condition| {
        let is_worst = Some(it.severity) == worst || it.code == NoNameServer;
        let is_counted =
            matches!(it.code, MessagesLate | RateLimited | MessagesParked | Damage | Starting);
        it.is_problem() && is_worst && !is_counted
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
