//! Formats the response of `status`.

use super::command_completer::CommandCompleter;
use super::{Render, Text, journal, json_name, nonzero, overrides};
use crate::api::status::{Condition, ConditionCode, Status};
use crate::domain::unfinished::Unfinished;
use crate::peers::LOCAL;

const MAX_EFFECTS: usize = 10;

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
        text.optional("oldest", self.oldest_ms.map(Text::time));
        text.field("not ready", Vec::from_iter(self.missing.clone()).join(", "));
        text.field("name servers", Vec::from_iter(self.name_servers.clone()).join(";"));
        render_conditions(&self.conditions, text);
        overrides::render(&self.overrides, text);
        if !self.journals.is_empty() {
            text.line("");
            journal::render_queues(&self.journals, text);
        }
        render_unfinished(&self.unfinished, text);
    }
}

fn render_unfinished(all: &[Unfinished], text: &mut Text) {
    if all.is_empty() {
        return;
    }
    text.line("");
    text.table(all, |it| {
        [
            ("UNFINISHED", json_name(it.work)),
            ("OF", it.subject.clone()),
            ("PROXY", it.proxy.clone()),
            ("BLOCKED BY", it.blocked_by.clone()),
        ]
    });
}

/// Each cause with its remedy, followed by its effects.
fn render_conditions(conditions: &[Condition], text: &mut Text) {
    for cause in conditions.iter().filter(|it| it.caused_by.is_none()) {
        text.line("");
        let severity = cause.severity.as_str().to_uppercase();
        text.line(format!("{severity} {}: {}", cause.code.definition().name, headline(cause)));
        text.field("  at", cause.proxies.join(", "));
        text.field("  detail", &cause.detail);
        text.field("  remedy", remedy(cause));
        let mut effects = conditions.iter().filter(|it| it.caused_by.as_ref() == Some(&cause.id));
        for effect in effects.by_ref().take(MAX_EFFECTS) {
            text.field("  effect", headline(effect));
            if effect.code == ConditionCode::JournalNotRecovered {
                // Its detail has the command that drops the queue.
                text.field("    detail", &effect.detail);
            }
        }
        text.optional("  further effects in --json", nonzero(effects.count()));
    }
}

/// Its commands go to a proxy that has the condition.
fn remedy(condition: &Condition) -> String {
    let completer = CommandCompleter::current();
    let is_local = condition.proxies.iter().any(|it| it == LOCAL);
    match condition.proxies.first().filter(|_| !is_local) {
        Some(peer) => completer.about_peer(peer).complete_all(&condition.remedy),
        None => completer.complete_all(&condition.remedy),
    }
}

fn headline(condition: &Condition) -> String {
    let line = match condition.count {
        0 => condition.title.clone(),
        count => format!("{} ({count})", condition.title),
    };
    match (condition.limit, condition.ends_ms.map(Text::time)) {
        (Some(limit), Some(end)) => {
            format!("{line}, at {limit} per second and proxy, until {end} or later")
        }
        (None, Some(end)) => format!("{line}, until {end}"),
        (_, None) => line,
    }
}
