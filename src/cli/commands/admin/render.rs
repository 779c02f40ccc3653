//! Formats admin API responses for a terminal.

mod command_completer;
mod expired;
mod journal;
mod overrides;
mod status;

use std::collections::BTreeSet;
use std::fmt::Display;

use hyper::Method;
use serde::de::DeserializeOwned;

use self::command_completer::CommandCompleter;
use super::Exit;
use crate::api::changes::{Changed, Outcome};
use crate::api::messages::{Finding, FindingKind, MatchedBy, Message, Messages, Series};
use crate::api::overrides::{PauseSet, RateSet, RedirectSet, Redriven, Resumed};
use crate::api::peers::{PeerList, PeerRemoved};
use crate::api::series::{DescribedRun, SeriesPause, SeriesPauseSet, first_names};
use crate::api::status::{Brokers, Forecast, Live, Observations, Topics};
use crate::api::transfer::{HandoffResolved, HandoffStatus};
use crate::api::undo::backup_id_of;
use crate::cli::text::{Text, truncated};
use crate::config::times::rfc3339;
use crate::config::units::Millis;
use crate::domain::runs::{Run, RunOutcome};
use crate::timers::MAX_MESSAGES;
use crate::util::shell::ShellCommand;

/// Limits the width of keys and tags in a list. A single message and `--json` show them in full.
const MAX_KEY_COLUMNS: usize = 64;
const UNCONFIRMED: &str =
    "INCOMPLETE: not confirmed by the proxies listed above; retry when they respond";
const LATER_END_KEPT: &str =
    "an earlier request ends later than yours, so that end stays; to replace it, add --shorten";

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

fn cell(value: impl Display) -> Option<String> {
    Some(value.to_string())
}

fn named(name: &str, value: Option<impl Display>) -> Option<String> {
    cell(value?).filter(|value| !value.is_empty()).map(|value| format!("{name} {value}"))
}

fn nonzero<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

pub(super) fn state(message: &Message) -> Option<String> {
    match message.skipped_by() {
        Some(pause) => cell(if pause.skip { "to be skipped" } else { "paused" }),
        None => message.ended_as.map_or_else(|| json_name(message.state), json_name),
    }
}

pub(super) fn finding(Finding { kind, groups }: &Finding) -> String {
    let text = match kind {
        FindingKind::DeadLetter => "DEAD LETTER",
        FindingKind::ExpiredRun => "a run has EXPIRED",
        FindingKind::Failed => "FAILED at least once",
        FindingKind::NotPassed => "NOT PASSED",
        FindingKind::Unknown => "unknown",
    };
    if groups.is_empty() { text.to_owned() } else { format!("{text} ({})", groups.join(", ")) }
}

fn last_reschedule(message: &Message) -> Option<String> {
    let at = Text::date(message.rescheduled.as_ref()?);
    Some(format!("rescheduled at {at}: {}", message.rescheduled_by.as_ref()?))
}

fn json_name(value: impl serde::Serialize) -> Option<String> {
    serde_json::to_value(value).ok()?.as_str().map(str::to_owned)
}

fn rule(series: &Series) -> String {
    let until = named("until", series.until.clone().map(Text::date));
    let parts = [cell(&series.repeat), named("in", series.zone.as_ref()), until];
    Vec::from_iter(parts.into_iter().flatten()).join(" ")
}

pub(super) fn undo_command(id: &str) -> String {
    CommandCompleter::current().complete(&ShellCommand::new("undo").argument(id).to_string())
}

/// An undo restores only the files with its id, and a peer may have saved its own under another.
pub(super) fn further_undo_ids(text: &mut Text, undo: Option<&str>, saved: &str) {
    let Some(undo) = undo else { return };
    let ids = BTreeSet::from_iter(saved.split_terminator(", ").map(backup_id_of));
    for id in ids.into_iter().filter(|id| *id != Some(undo)) {
        let remedy = match id {
            Some(id) => undo_command(id),
            None => "import each at its proxy".to_owned(),
        };
        text.field("and for the other files", remedy);
    }
}

fn series_pause(SeriesPause { until, reason, by, skip }: &SeriesPause) -> String {
    let period = match until {
        None => "until resumed".to_owned(),
        Some(due) if *skip => format!("only for the occurrence at {}", Text::date(due)),
        // The response has the last millisecond of the pause.
        Some(last) => match rfc3339(last) {
            Some(last_ms) => format!("until {}", Text::time(last_ms + 1)),
            None => format!("until {last}"),
        },
    };
    format!("{period}, by {by}{}", named(":", nonzero(reason.as_str())).unwrap_or_default())
}

/// The next occurrences. During a pause, only the first one that is delivered.
fn next_occurrences(series: &Series) -> String {
    match series.paused {
        Some(_) => series.next_delivery.as_ref().map(Text::date).unwrap_or_default(),
        None => Vec::from_iter(series.next.iter().map(Text::date)).join(", "),
    }
}

fn run(&Run { due_ms, lateness_ms, outcome, merged, count }: &Run) -> String {
    let outcome = match outcome {
        RunOutcome::Delivered => format!("delivered after {}", Millis(lateness_ms.into())),
        RunOutcome::Expired => "expired".to_owned(),
        RunOutcome::Skipped => "skipped".to_owned(),
    };
    let count = if count > 1 { format!(" ({count} in a row)") } else { String::new() };
    let merged = if merged { ", merged with missed ones" } else { "" };
    format!("{} {outcome}{count}{merged}", Text::time(due_ms))
}

/// `consumers` is what has gone wrong after the delivery.
pub(super) fn run_line(described: &DescribedRun, consumers: Option<&str>) -> String {
    let consumers = named(", consumers:", consumers).unwrap_or_default();
    format!("{:<10} {}{consumers}, key {}", "run", run(&described.run), described.unique_key)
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
            ("completed", it.ended.map(Text::date)),
            ("ended by", it.ended_by.and_then(cell)),
            ("changed", last_reschedule(self)),
            ("delivered", delivered),
            ("rejections", nonzero(it.refusals).and_then(cell)),
            ("reason", it.why),
            ("due", it.due.map(Text::date)),
            ("dueMs", it.due_ms.and_then(cell)),
            ("retry", it.retry.and_then(cell)),
            ("repeat", it.series.as_ref().map(rule)),
            ("paused", it.series.as_ref().and_then(|it| it.paused.as_ref()).map(series_pause)),
            ("next", it.series.as_ref().map(next_occurrences)),
            ("expires", it.expires.map(Text::date)),
            ("accepted", it.accepted.map(Text::date)),
            ("client", it.client),
            ("broker", it.broker),
            ("topic", it.topic),
            ("queue", it.queue.and_then(cell)),
            ("uniqueKey", it.unique_key),
            ("keys", it.keys),
            ("tag", it.tag),
            ("name", it.name),
            ("proxy", it.proxy),
        ] {
            named(&format!("{name:<10}"), value).into_iter().for_each(|line| text.line(line));
        }
        for it in self.series.iter().flat_map(|it| &it.runs) {
            text.line(run_line(it, None));
        }
    }
}

impl Render for Messages {
    fn render(&self, text: &mut Text) {
        if let (Some(_), [one]) = (self.by, &self.messages[..]) {
            return one.render(text);
        }
        // Each start of an application leaves a replaced registration.
        let held = Vec::from_iter(self.messages.iter().filter(|it| it.state.is_held()));
        if let (Some(_), [running]) = (self.by, &held[..])
            && running.series.is_some()
        {
            running.render(text);
            let count = self.messages.len() - 1;
            return text.line(format!("{:<10} {count} completed; --json lists them", "others"));
        }
        text.table(&self.messages, |message| {
            let it = message.clone();
            let series = message.series.as_ref();
            [
                ("ID", Some(it.id)),
                ("STATE", state(message)),
                ("FINDING", it.finding.as_deref().map(finding)),
                ("COMPLETED", it.ended.map(Text::date)),
                ("DUE", it.due.map(Text::date)),
                ("TOPIC", it.topic),
                ("TAG", it.tag.map(|tag| truncated(&tag, MAX_KEY_COLUMNS))),
                ("KEYS", it.keys.map(|keys| truncated(&keys, MAX_KEY_COLUMNS))),
                ("NAME", it.name.map(|name| truncated(&name, MAX_KEY_COLUMNS))),
                ("REPEAT", series.map(rule)),
                ("PAUSED", series.and_then(|it| it.paused.as_ref()).map(series_pause)),
                ("NEXT DELIVERY", series.and_then(|it| it.next_delivery.as_ref()).map(Text::date)),
                ("REGISTERED", series.and(it.accepted).map(Text::date)),
                ("LAST RUN", series.and_then(|it| it.runs.first()).map(|it| run(&it.run))),
                ("RETRY", it.retry.and_then(cell)),
                ("REASON", it.why),
                ("ENDED BY", it.ended_by.and_then(cell)),
                ("PROXY", it.proxy),
            ]
        });
        text.optional("count", self.count);
        text.optional("next", self.next.as_ref());
        text.optional("warning", self.warning.as_ref());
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
        text.table(&self.results.messages, |it| {
            [
                ("ID", cell(&it.id)),
                ("OUTCOME", cell(it.outcome.as_str())),
                ("AT", it.at.as_ref().map(Text::date)),
                ("REASON", it.why.clone()),
                ("PROXY", it.proxy.clone()),
                ("COPIES", Some(it.copies.join(" ")).filter(|ids| !ids.is_empty())),
            ]
        });
        let ended = self.results.messages.iter().filter(|it| it.series_ended);
        let names = Vec::from_iter(ended.filter_map(|it| Some(&it.series.as_ref()?.name)));
        if !names.is_empty() {
            let count = names.len();
            text.line(format!("ended {count} series for good: {}", first_names(names.into_iter())));
        }
        text.optional("due", self.due.as_ref().map(Text::date));
        text.optional("saved", self.saved.as_ref());
        text.optional("undo with", self.undo.as_deref().map(undo_command));
        further_undo_ids(text, self.undo.as_deref(), self.saved.as_deref().unwrap_or_default());
        text.optional("warning", self.warning.as_ref());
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

/// The result of `run`. Each repeat delivers again, so a silent peer does not make it fail.
#[derive(serde::Deserialize)]
#[serde(transparent)]
pub(crate) struct ManualRun(Changed);

impl Render for ManualRun {
    fn render(&self, text: &mut Text) {
        self.0.render(text);
        let mut results = self.0.results.messages.iter();
        if results.any(|it| it.outcome == Outcome::Rescheduled && it.series.is_some()) {
            text.line("the series then follows its rule; if it was postponed, reschedule it again");
        }
    }

    fn exit(&self, method: &Method, is_partial: bool) -> Exit {
        if self.0.results.has_rescheduled() { Exit::Done } else { self.0.exit(method, is_partial) }
    }
}

impl Render for Topics {
    fn render(&self, text: &mut Text) {
        text.rows(&self.topics, |it| {
            let paused = it.paused.as_ref().map(|it| {
                let reason = named(", reason", Some(&it.reason)).unwrap_or_default();
                format!(
                    "paused since {}, until {}{reason}, by {}",
                    Text::date(&it.since),
                    Text::date(&it.until),
                    it.by
                )
            });
            [
                cell(&it.topic),
                named("pending", Some(it.pending)),
                named("overdue", Some(it.overdue)),
                named("parked", nonzero(it.parked)),
                named("quota", it.quota),
                named("oldest", it.oldest_ms.map(Text::time)),
                named("next about", it.next_due.as_ref().map(Text::date)),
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
                named("oldest", it.oldest_ms.map(Text::time)),
                named("failing since", it.failing_since.as_ref().map(Text::date)),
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
                named("last", Some(Text::time(it.last_ms))),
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
                Some(Text::time(it.from_ms)),
                named("due", Some(it.due)),
                named("paused", nonzero(it.paused)),
            ]
        });
        if let (Some(first), Some(last)) = (self.bars.first(), self.bars.last()) {
            let end = Text::time(last.to_ms);
            text.field("shown", format!("{} to {end}", Text::time(first.from_ms)));
            let from = self.later_from_ms.map_or(end, Text::time);
            let later = match self.later {
                0 => "0".to_owned(),
                count => format!("{count}; see them with --from {from}"),
            };
            text.field("due later", later);
        }
        text.optional("highest delivery rate so far, per second", nonzero(self.fastest_per_second));
        text.optional("warning", self.warning.as_ref());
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
        text.field("paused until", Text::date(&self.paused_until));
        if self.kept {
            text.field("by", &self.by);
            text.field("reason", &self.reason);
            text.field("warning", LATER_END_KEPT);
        }
        text.optional("was paused", self.removed.as_ref().and_then(overrides::topic_pause));
        text.optional("pending", self.pending);
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for SeriesPauseSet {
    fn render(&self, text: &mut Text) {
        match &self.paused {
            None => text.field("paused", "no"),
            Some(pause) if pause.skip && self.skipped.is_some() => {}
            Some(pause) => text.field("paused", series_pause(pause)),
        }
        text.optional("was paused", self.removed.as_ref().map(series_pause));
        let is_skip = self.paused.as_ref().is_some_and(|it| it.skip);
        let label = if is_skip { "skipped" } else { "first skipped" };
        text.optional(label, self.skipped.as_ref().map(Text::date));
        text.optional("next delivery", self.next_delivery.as_ref().map(Text::date));
        text.optional("warning", self.kept.then_some(LATER_END_KEPT));
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for Resumed {
    fn render(&self, text: &mut Text) {
        text.field("topic", &self.topic);
        text.field("was paused", self.was_paused);
        text.optional("ended pause", self.removed.as_ref().and_then(overrides::topic_pause));
        text.optional("overdue", self.overdue);
        text.optional("limit", self.limit);
        text.optional("previous limit", self.previous_limit);
        if self.limit.is_none() && self.overdue > Some(0) {
            let remedy = ShellCommand::new("rate").topic(&self.topic).argument("100");
            text.line(format!("they are delivered at full speed; `{remedy}` would slow them down"));
        }
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for RateSet {
    fn render(&self, text: &mut Text) {
        text.field("topic", &self.topic);
        text.field("limit", self.limit.and_then(cell).unwrap_or_else(|| "off".into()));
        text.optional("previous limit", self.previous_limit);
        text.optional("pending", self.pending);
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for RedirectSet {
    fn render(&self, text: &mut Text) {
        text.field("from", &self.from);
        text.field("to", self.to.as_deref().unwrap_or("off"));
        text.optional("previous target", self.previous_to.as_ref());
        text.optional("overdue", self.overdue);
        text.optional("warning", self.warning.as_ref());
    }
}

impl Render for Redriven {
    fn render(&self, text: &mut Text) {
        text.field("redriven", self.redriven);
        text.optional("warning", self.warning.as_ref());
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
        text.line(
            "if it is listed in --peers or --group, remove it there and restart those proxies",
        );
    }
}

impl Render for HandoffStatus {
    fn render(&self, text: &mut Text) {
        text.field("in doubt at this proxy", self.in_doubt);
        text.optional("target", self.to.as_ref());
        text.optional("since", self.since.as_ref().map(Text::date));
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
                "if the target is a proxy, never start it on its old data directory: it may \
                 deliver duplicates. After `migrate`, the cluster may deliver these messages too",
            );
        }
    }
}
