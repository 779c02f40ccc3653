//! The one-sentence summary of a status response.

use super::Status;
use crate::api::journal::{JournalQueue, Role};
use crate::config::units::Millis;

impl Status {
    /// `excluded` are the proxies whose messages are not counted.
    pub(crate) fn summary(&self, excluded: &[String]) -> String {
        let mut parts = vec![match self.late {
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
        }];
        if self.in_doubt > 0 {
            parts.push(format!(
                "{} in doubt after an interrupted evacuation",
                count(self.in_doubt, "is", "are")
            ));
        }
        if self.parked > 0 {
            parts.push(format!("{} parked", count(self.parked, "is", "are")));
        }
        if self.paused > 0 {
            parts.push(format!("{} overdue in paused topics", count(self.paused, "is", "are")));
        }
        let broker_causes =
            self.causes.iter().filter_map(|cause| Some((cause.broker.as_ref()?, cause)));
        if let Some((broker, cause)) = broker_causes.max_by_key(|(_, cause)| cause.messages) {
            parts.push(format!("{broker}: {}", cause.why));
        }
        if !self.closed.is_empty() {
            let closed: Vec<_> = self.closed.iter().map(String::as_str).collect();
            parts.push(format!("producers cannot connect to {}", closed.join(", ")));
        }
        if self.missing.contains("nameServer") {
            parts.push("no name server responds, clients get the last known routes".to_owned());
        }
        parts.extend(
            self.refuses.iter().map(|cause| format!("new delayed messages are rejected: {cause}")),
        );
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
        } else if excluded.is_empty() {
            parts.push("no accepted message was lost".to_owned());
        }
        parts.join("; ")
    }

    /// A queue whose messages are in the store of no proxy that has responded.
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
        let unprotected = (unprotected > 0)
            .then(|| format!("{} not protected by the journal", count(unprotected, "is", "are")));
        unprotected.into_iter().chain(parts).collect()
    }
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
