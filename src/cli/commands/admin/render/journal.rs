//! Formats the state of the journal queues for a terminal.

use super::{Render, Text, json_name};
use crate::api::journal::{JournalQueue, Journals};
use crate::config::units::{Millis, approximate_size};

impl Render for Journals {
    fn render(&self, text: &mut Text) {
        if self.journals.is_empty() {
            return text.line("no journal: it needs --journal and a broker");
        }
        render_queues(&self.journals, text);
        for it in &self.journals {
            for problem in &it.problems {
                text.line(format!(
                    "{}: journal {} on {}: {problem}",
                    it.name, it.journal, it.broker
                ));
            }
        }
    }
}

pub(super) fn render_queues(queues: &[JournalQueue], text: &mut Text) {
    let headings = [
        "JOURNAL",
        "BROKER",
        "AT",
        "ROLE",
        "OWNER",
        "REPLICATION",
        "LAG",
        "MESSAGES",
        "UNPROTECTED",
        "COPIES",
        "REPLAY",
        "COMPACTION/DAY",
    ];
    text.table(headings, queues, |it| {
        let has_messages = it.role.is_owner() || it.messages > 0;
        let note = if it.compacting { " (running)" } else { "" };
        [
            Some(it.journal.clone()),
            Some(it.broker.clone()),
            Some(it.name.clone()),
            json_name(it.role),
            it.owner.clone(),
            it.replication.and_then(json_name),
            it.lag_ms.map(|ms| Millis(ms.into()).to_string()),
            has_messages.then(|| it.messages.to_string()),
            has_messages.then(|| it.unprotected.to_string()),
            (it.copies > 0).then(|| it.copies.to_string()),
            it.owner.as_ref().map(|_| approximate_size(it.replay_bytes)),
            has_messages.then(|| approximate_size(it.compaction_bytes_per_day) + note),
        ]
    });
}
