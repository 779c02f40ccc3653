//! Formats the responses of `expired`.

use hyper::Method;

use super::{Exit, Render, Text, cell, nonzero};
use crate::api::expired::{ExpiredHandled, ExpiredTopics};

impl Render for ExpiredTopics {
    fn render(&self, text: &mut Text) {
        text.table(&self.topics, |it| {
            [
                ("TOPIC", cell(&it.topic)),
                ("MESSAGES", cell(it.messages)),
                ("FIRST DUE", Some(Text::time(it.first_due_ms))),
                ("LAST DUE", Some(Text::time(it.last_due_ms))),
            ]
        });
        text.optional("unreadable lines", nonzero(self.unreadable));
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for ExpiredHandled {
    fn render(&self, text: &mut Text) {
        if self.has_found_nothing() {
            text.line("none");
        }
        text.optional("queued for delivery", nonzero(self.queued));
        text.optional("skipped, because queued before or replaced", nonzero(self.skipped));
        text.optional("discarded", nonzero(self.discarded));
        text.optional("INCOMPLETE: still saved", nonzero(self.remaining));
        for reason in &self.reasons {
            text.field("reason", reason);
        }
        if self.more {
            text.line("the delivery has stopped early; repeat the command for the rest");
        }
        if !self.confirm.is_empty() {
            text.line("the preview did not cover all messages; repeat it without --confirm");
        }
        text.optional("warning", self.warning.as_ref());
    }

    fn exit(&self, _: &Method, is_partial: bool) -> Exit {
        if is_partial || self.remaining > 0 { Exit::Failed } else { Exit::Done }
    }
}
