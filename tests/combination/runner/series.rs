//! Registers and cancels series, which are due every second.

use super::Runner;
use crate::child_guard::now_ms;
use crate::contract::Expected;
use crate::ledger::audit::DUE_TIMESTAMP;
use crate::ledger::series::{SeriesRequest, in_force};
use crate::producer::{record, send_request};
use crate::scenario::{Caller, Kind, Message, Send};
use crate::wire::response::NOT_CANCELLED;

pub(super) const TOPIC: &str = "Series";

pub(super) fn change(runner: &mut Runner<'_>, name: &'static str, is_cancel: bool) {
    runner.connect();
    let send = Send::new(Kind::Single, &[]);
    let id = runner.ledger.series.get(name).map_or(0, Vec::len);
    let sent_ms = now_ms();
    let mut message = record(name, TOPIC, &send, id, Message::Plain, sent_ms);
    message.set("TAGS", name);
    message.set("SCHEDULE_NAME", name);
    message.set("SCHEDULE_MODE", if is_cancel { "cancel" } else { "repeat" });
    message.set("SCHEDULE_REPEAT", "1s");
    let request = send_request(&runner.scenario.name, &send, &[message]);
    let response = runner.call(Caller::default(), request, runner.is_healthy());
    let code = response.as_ref().map(|it| it.code);
    if !is_cancel || code != Some(NOT_CANCELLED) {
        runner.check_response(name, Expected::Accept, response.as_ref(), false);
    }
    let request = SeriesRequest { is_cancel, sent_ms, responded_ms: now_ms(), code };
    runner.ledger.series.entry(name).or_default().push(request);
}

/// Every confirmed series must still be running.
pub(super) fn finish(runner: &mut Runner<'_>) {
    if runner.ledger.series.is_empty() {
        return;
    }
    let end_ms = now_ms();
    let mut running = Vec::new();
    for (name, requests) in &runner.ledger.series {
        match in_force(requests) {
            Some(last) if last.is_cancel => runner.report.count("series: cancelled"),
            Some(_) => running.push(*name),
            None => {}
        }
    }
    for name in running {
        runner.wait_for(&format!("an occurrence of {name}"), |this| {
            let all = this.backend.read_topic(TOPIC);
            all.iter().any(|it| it.get("TAGS") == name && it.number(DUE_TIMESTAMP) > Some(end_ms))
        });
        runner.report.count("series: running");
    }
    runner.ledger.audit_series(&runner.backend.read_topic(TOPIC), &mut runner.report);
}
