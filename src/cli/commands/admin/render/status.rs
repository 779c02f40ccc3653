//! Formats the response of `status`.

use super::{Render, Text, cell, journal, nonzero};
use crate::api::status::Status;
use crate::config::times::stamp;

impl Render for Status {
    fn render(&self, text: &mut Text) {
        text.line(&self.says);
        for (name, count) in [
            ("pending", self.pending),
            ("overdue", self.overdue),
            ("late", self.late),
            ("paused", self.paused),
            ("parked", self.parked),
            ("in doubt", self.in_doubt),
            ("corrupt", self.damaged),
        ] {
            text.optional(name, nonzero(count));
        }
        text.optional("oldest", self.oldest_ms.map(stamp));
        text.optional("rejecting delayed sends", self.refuses.as_ref());
        for (name, values) in [("closed", &self.closed), ("missing", &self.missing)] {
            text.field(name, values.iter().cloned().collect::<Vec<_>>().join(", "));
        }
        text.field("name servers", Vec::from_iter(self.name_servers.clone()).join(";"));
        self.warnings.iter().for_each(|warning| text.field("warning", warning));
        if !self.journals.is_empty() {
            journal::render_queues(&self.journals, text);
        }
        if !self.causes.is_empty() {
            text.table(["MESSAGES", "TOPIC", "BROKER", "CAUSE", "PROXY"], &self.causes, |it| {
                [
                    cell(it.messages),
                    it.topic.clone(),
                    it.broker.clone(),
                    cell(&it.why),
                    it.proxy.clone(),
                ]
            });
        }
    }
}
