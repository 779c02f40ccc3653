//! Formats admin API responses for a terminal.

mod journal;
mod status;

use std::fmt::Display;

use hyper::Method;
use serde::de::DeserializeOwned;

use super::Exit;
use crate::api::changes::{Changed, Outcome};
use crate::api::messages::{MatchedBy, Message, Messages};
use crate::api::overrides::{PauseSet, RateSet, RedirectSet, Redriven, Resumed};
use crate::api::peers::{PeerList, PeerRemoved};
use crate::api::status::{Brokers, Forecast, Live, Observations, Topics};
use crate::api::transfer::{HandoffResolved, HandoffStatus};
use crate::config::times::stamp;
use crate::timers::MAX_MESSAGES;

const UNCONFIRMED: &str =
    "INCOMPLETE: not confirmed by the proxies listed above; retry when they respond";

pub(crate) trait Render: DeserializeOwned {
    fn render(&self, text: &mut Text);

    fn exit(&self, method: &Method, is_partial: bool) -> Exit {
        if is_partial && method != Method::GET { Exit::Failed } else { Exit::Done }
    }

    /// The last line of a partial result that counts as a failure.
    fn partial_notice(&self) -> &'static str {
        UNCONFIRMED
    }
}

/// Lines in which control characters are escaped.
#[derive(Default)]
pub(crate) struct Text(pub(super) String);

impl Text {
    pub(super) fn line(&mut self, line: impl Display) {
        self.0 += &escaped(&line.to_string());
        self.0.push('\n');
    }

    /// Appends `name: value`, unless the value is empty.
    pub(super) fn field(&mut self, name: &str, value: impl Display) {
        named(&format!("{name}:"), Some(value)).into_iter().for_each(|line| self.line(line));
    }

    fn optional(&mut self, name: &str, value: Option<impl Display>) {
        value.into_iter().for_each(|value| self.field(name, value));
    }

    /// An aligned table with headings. Columns without any value are left out.
    fn table<T, const N: usize>(
        &mut self,
        headings: [&str; N],
        items: &[T],
        cells: impl Fn(&T) -> [Option<String>; N],
    ) {
        if items.is_empty() {
            return self.line("none");
        }
        let printable =
            |cell: Option<String>| cell.filter(|it| !it.is_empty()).map(|it| escaped(&it));
        let mut rows: Vec<_> = items.iter().map(|item| cells(item).map(printable)).collect();
        let used: Vec<_> = (0..N).filter(|at| rows.iter().any(|row| row[*at].is_some())).collect();
        rows.insert(0, headings.map(cell));
        let widths: [usize; N] = std::array::from_fn(|at| {
            rows.iter().flat_map(|row| &row[at]).map(|it| it.chars().count()).max().unwrap_or(0)
        });
        for row in &rows {
            let pad =
                |at: &usize| format!("{:1$}  ", row[*at].as_deref().unwrap_or("-"), widths[*at]);
            self.line(used.iter().map(pad).collect::<String>().trim_end());
        }
    }

    /// One line per item, for cells that carry their own labels. Missing cells are left out.
    fn rows<T, const N: usize>(&mut self, items: &[T], cells: impl Fn(&T) -> [Option<String>; N]) {
        if items.is_empty() {
            self.line("none");
        }
        for item in items {
            let cells = cells(item)
                .into_iter()
                .flatten()
                .map(|it| if it.is_empty() { "-".into() } else { it });
            self.line(cells.collect::<Vec<_>>().join("  "));
        }
    }
}

/// Escapes control characters, so that user-supplied text cannot control the terminal.
pub(crate) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() {
            out.extend(character.escape_unicode())
        } else {
            out.push(character)
        }
    }
    out
}

fn cell(value: impl Display) -> Option<String> {
    Some(value.to_string())
}

fn named(name: &str, value: Option<impl Display>) -> Option<String> {
    cell(value?).filter(|value| !value.is_empty()).map(|value| format!("{name} {value}"))
}

fn nonzero<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn state(message: &Message) -> Option<String> {
    cell(serde_json::to_value(message.state).ok()?.as_str()?)
}

impl Render for Message {
    fn render(&self, text: &mut Text) {
        let it = self.clone();
        let delivered = it.delivered.map(|to| {
            format!(
                "broker {}, queue {}{}",
                to.broker,
                to.queue,
                named(", offset", to.offset).unwrap_or_default()
            )
        });
        for (name, value) in [
            ("id", Some(it.id)),
            ("state", state(self)),
            ("completed", it.ended),
            ("delivered", delivered),
            ("rejections", nonzero(it.refusals).and_then(cell)),
            ("reason", it.why),
            ("due", it.due),
            ("dueMs", it.due_ms.and_then(cell)),
            ("accepted", it.accepted),
            ("client", it.client),
            ("broker", it.broker),
            ("topic", it.topic),
            ("queue", it.queue.and_then(cell)),
            ("uniqueKey", it.unique_key),
            ("keys", it.keys),
            ("tag", it.tag),
            ("proxy", it.proxy),
        ] {
            named(&format!("{name:<10}"), value).into_iter().for_each(|line| text.line(line));
        }
    }
}

impl Render for Messages {
    fn render(&self, text: &mut Text) {
        if let (Some(_), [one]) = (self.by, &self.messages[..]) {
            return one.render(text);
        }
        let headings =
            ["ID", "STATE", "COMPLETED", "DUE", "TOPIC", "TAG", "KEYS", "REASON", "PROXY"];
        text.table(headings, &self.messages, |message| {
            let it = message.clone();
            [
                Some(it.id),
                state(message),
                it.ended,
                it.due,
                it.topic,
                it.tag,
                it.keys,
                it.why,
                it.proxy,
            ]
        });
        text.optional("count", self.count);
        text.optional("next", self.next.as_ref());
        if self.more || self.messages.len() > MAX_MESSAGES {
            note!(
                "the result may be truncated; use `list --topic` to page through all held \
                 messages"
            );
        }
    }

    fn exit(&self, _: &Method, _: bool) -> Exit {
        if self.more || !self.lost.is_empty() { Exit::Failed } else { Exit::Done }
    }

    fn partial_notice(&self) -> &'static str {
        match self.lost.is_empty() {
            true => UNCONFIRMED,
            false => "INCOMPLETE: some messages are unreadable; see the problems above",
        }
    }
}

impl Render for Changed {
    fn render(&self, text: &mut Text) {
        let headings = ["ID", "OUTCOME", "AT", "REASON", "PROXY", "COPIES"];
        text.table(headings, &self.results.messages, |it| {
            [
                cell(&it.id),
                cell(it.outcome.as_str()),
                it.at.clone(),
                it.why.clone(),
                it.proxy.clone(),
                Some(it.copies.join(" ")).filter(|ids| !ids.is_empty()),
            ]
        });
        text.optional("saved", self.saved.as_ref());
        match (self.more, self.by) {
            (Some(true), MatchedBy::Filter) => {
                text.line("INCOMPLETE: more messages remain in the range; preview it again");
            }
            (Some(true), _) => text.line("INCOMPLETE: more messages have had this key than shown"),
            _ => {}
        }
    }

    fn exit(&self, method: &Method, is_partial: bool) -> Exit {
        let expected =
            if method == Method::PATCH { Outcome::Rescheduled } else { Outcome::Cancelled };
        if !self.is_decided() || is_partial {
            Exit::Failed
        } else if self.results.messages.iter().all(|it| it.outcome == expected) {
            Exit::Done
        } else {
            Exit::TooLate
        }
    }
}

impl Render for Topics {
    fn render(&self, text: &mut Text) {
        text.rows(&self.topics, |it| {
            let paused = it.paused.as_ref().map(|it| {
                let reason = named(", reason", Some(&it.reason)).unwrap_or_default();
                format!("paused since {}, until {}{reason}, by {}", it.since, it.until, it.by)
            });
            [
                cell(&it.topic),
                named("pending", Some(it.pending)),
                named("overdue", Some(it.overdue)),
                named("parked", nonzero(it.parked)),
                named("oldest", it.oldest_ms.map(stamp)),
                named("next about", it.next_due.as_ref()),
                named("delivered per second", nonzero(it.per_second)),
                named("limit", it.limit),
                named("NOT LIMITED at", Some(it.not_limited_at.join(", "))),
                paused,
                named("NOT PAUSED at", Some(it.not_paused_at.join(", "))),
            ]
        });
    }
}

impl Render for Brokers {
    fn render(&self, text: &mut Text) {
        text.rows(&self.brokers, |it| {
            [
                cell(&it.broker),
                it.address.clone(),
                named("overdue", Some(it.overdue)),
                named("parked", nonzero(it.parked)),
                named("oldest", it.oldest_ms.map(stamp)),
                named("failing since", it.failing_since.as_ref()),
                named("reason", it.why.as_ref()),
                named("redirected to", it.redirected_to.as_ref()),
                it.forced.then(|| "forced".to_owned()),
            ]
        });
    }
}

impl Render for Observations {
    fn render(&self, text: &mut Text) {
        text.rows(&self.observed, |it| {
            [
                cell(&it.client),
                cell(&it.topic),
                cell(it.would.as_str()),
                cell(&it.by),
                named("messages", Some(it.messages)),
                named("longest delay", Some(&it.longest_delay)),
                named("last", Some(stamp(it.last_ms))),
                named("remark", Some(&it.remark)),
                named("proxy", it.proxy.as_ref()),
            ]
        });
        text.field("others", self.others);
    }
}

impl Render for Forecast {
    fn render(&self, text: &mut Text) {
        let bars: Vec<_> = self.bars.iter().filter(|it| it.due > 0).collect();
        text.rows(&bars, |it| {
            [
                Some(stamp(it.from_ms)),
                named("due", Some(it.due)),
                named("paused", nonzero(it.paused)),
            ]
        });
        text.field("highest delivery rate so far, per second", self.fastest_per_second);
    }
}

impl Render for Live {
    fn render(&self, text: &mut Text) {
        text.field("live", self.live);
        text.field("wheelStuckMs", self.wheel_stuck_ms);
    }
}

impl Render for PauseSet {
    fn render(&self, text: &mut Text) {
        text.field("topic", &self.topic);
        text.field("paused until", &self.paused_until);
        text.optional("pending", self.pending);
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for Resumed {
    fn render(&self, text: &mut Text) {
        text.field("topic", &self.topic);
        text.field("was paused", self.was_paused);
    }
}

impl Render for RateSet {
    fn render(&self, text: &mut Text) {
        text.field("topic", &self.topic);
        text.field("limit", self.limit.and_then(cell).unwrap_or_else(|| "off".into()));
        text.optional("pending", self.pending);
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for RedirectSet {
    fn render(&self, text: &mut Text) {
        text.field("from", &self.from);
        text.field("to", self.to.as_deref().unwrap_or("off"));
        text.optional("overdue", self.overdue);
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for Redriven {
    fn render(&self, text: &mut Text) {
        text.field("redriven", self.redriven);
    }
}

impl Render for PeerList {
    fn render(&self, text: &mut Text) {
        text.rows(&self.peers, |it| {
            [
                cell(&it.address),
                cell(if it.reachable { "reachable" } else { "NO RESPONSE" }),
                named("store", it.store.as_ref()),
                named("pending", it.pending),
            ]
        });
    }
}

impl Render for PeerRemoved {
    fn render(&self, text: &mut Text) {
        text.field("removed", &self.removed);
        text.line("if it is listed in --peers, remove it there too");
    }
}

impl Render for HandoffStatus {
    fn render(&self, text: &mut Text) {
        text.field("in doubt at this proxy", self.in_doubt);
        text.optional("target", self.to.as_ref());
        text.optional("since", self.since.as_ref());
        text.optional("last error", self.why.as_ref());
    }
}

impl Render for HandoffResolved {
    fn render(&self, text: &mut Text) {
        if !self.forced {
            text.line("the target has responded, so --owner was not needed");
        }
        text.field("transferred to the target", self.moved);
        text.field("kept here", self.kept);
        if self.forced && self.kept > 0 {
            text.line(
                "never start the target on its old data directory: it may deliver duplicates",
            );
        }
    }
}
