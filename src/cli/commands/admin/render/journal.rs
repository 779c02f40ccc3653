//! Formats the state of the journal queues for a terminal.

use super::{Render, Text, json_name};
use crate::api::journal::{JournalQueue, Journals};
use crate::config::units::{Millis, approximate_size};

impl Render for Journals {
    fn render(&self, text: &mut Text) {
        if self.journals.is_empty() {
            return text
                .line("no journal: it is turned off, or no cluster has had a delayed message yet");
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
    text.table(queues, |it| {
        let has_messages = it.role.is_owner() || it.messages > 0;
        let note = if it.compacting { " (running)" } else { "" };
        let compaction = approximate_size(it.compaction_bytes_per_day) + note;
        [
            ("JOURNAL", Some(it.journal.clone())),
            ("BROKER", Some(it.broker.clone())),
            ("AT", Some(it.name.clone())),
            ("ROLE", json_name(it.role)),
            ("OWNER", it.owner.clone()),
            ("REPLICATION", it.replication.and_then(json_name)),
            ("LAG", it.lag_ms.map(|ms| Millis(ms.into()).to_string())),
            ("MESSAGES", has_messages.then(|| it.messages.to_string())),
            ("UNPROTECTED", has_messages.then(|| it.unprotected.to_string())),
            ("COPIES", (it.copies > 0).then(|| it.copies.to_string())),
            ("REPLAY", it.owner.as_ref().map(|_| approximate_size(it.replay_bytes))),
            ("COMPACTION/DAY", has_messages.then_some(compaction)),
        ]
    });
}
