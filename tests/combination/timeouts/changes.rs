//! Cancels and reschedules, and what their outcomes promise.

use std::thread::sleep;
use std::time::{Duration, Instant};

use test_support::ledger::{Promise, outcome};

use super::step::{Attempt, By, Label};
use super::{GROUP, TOPIC, Target, Timeouts};
use crate::child_guard::now_ms;
use crate::http::Response;
use crate::report::Violation;
use crate::runner::TIMEOUT;
use crate::wire::{Packet, request};

/// How long a request is repeated after status 503, which follows a start, unless its scenario needs
/// the outcome.
const PATIENCE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Timeouts {
    pub(super) fn cancel(&mut self, at: &Target<'_>, label: Label, by: By) {
        let index = self.labels[&label].start;
        let key = self.timeouts[index].sent.key().to_owned();
        let timeout = &self.timeouts[index];
        let name = match by {
            By::Id(attempt) => timeout.copy(attempt).id.clone(),
            By::RecallHandle(attempt) => timeout.copy(attempt).recall_handle.clone(),
            // It would cancel the second send too.
            By::UniqueKey if self.with_key(&key).len() > 1 => None,
            By::UniqueKey => Some(key.clone()),
        };
        let Some(name) = name else { return };
        let outcome = match by {
            By::RecallHandle(_) => self.recall(at, &key, &name),
            _ => self.change(at, "DELETE", &name, ""),
        };
        let how = format!("a cancel by {by:?}");
        self.check_outcome(at, index, "cancel", &outcome);
        self.timeouts[index].record_cancel(&how, &outcome);
    }

    fn recall(&mut self, at: &Target<'_>, key: &str, handle: &str) -> String {
        // A handle has only the original due time, which a rescheduled message may have lost.
        for index in self.with_key(key) {
            if self.timeouts[index].due.is_rescheduled() {
                self.timeouts[index].record_cancel("a recall", "maybe");
            }
        }
        let ext = [("producerGroup", GROUP), ("topic", TOPIC), ("recallHandle", handle)];
        let response = at.call(Packet::new(request::RECALL, &ext));
        let summary = response.as_ref().map(|response| (response.code, &response.remark));
        self.trace(format!("recall -> {summary:?}"));
        outcome::of_recall(response.map(|response| response.code)).into()
    }

    pub(super) fn reschedule(
        &mut self,
        at: &Target<'_>,
        label: Label,
        attempt: Attempt,
        delay_ms: i64,
    ) {
        let index = self.labels[&label].start;
        let Some(id) = self.timeouts[index].copy(attempt).id.clone() else { return };
        let scheduled_ms = now_ms();
        let due_ms = at.clock.now() + delay_ms;
        let outcome = self.change(at, "PATCH", &id, &format!(r#"{{"due": "{delay_ms}ms"}}"#));
        self.check_outcome(at, index, "reschedule", &outcome);
        let timeout = &mut self.timeouts[index];
        if outcome == "never" {
            timeout.record_cancel("a reschedule", "never");
        } else {
            timeout.record_reschedule(&outcome, due_ms, scheduled_ms);
        }
    }

    pub(super) fn cancel_many(&mut self, at: &Target<'_>, label: Label) {
        let all = self.labels[&label].clone();
        let indexes: Vec<_> = all.clone().filter(|index| (index - all.start) % 10 != 9).collect();
        let names: Vec<_> = indexes.iter().map(|&index| self.timeouts[index].sent.key()).collect();
        let path = format!("timers/cancel?topic={TOPIC}");
        let response = request_patiently(at, "POST", &path, &names.join("\n"));
        let mut lines = response.body.lines().filter(|_| response.status == 200);
        for index in indexes {
            let suffix = format!(" {}", self.timeouts[index].sent.key());
            let outcome = lines.next().map_or("undecided", |line| {
                line.strip_suffix(&suffix).unwrap_or_else(|| panic!("{line:?} is not for{suffix}"))
            });
            self.check_outcome(at, index, "bulk cancel", outcome);
            self.timeouts[index].record_cancel("a bulk cancel", outcome);
        }
        let confirmed = response.body.lines().filter(|line| line.starts_with("never ")).count();
        self.trace(format!("bulk cancel -> {}, {confirmed} never", response.status));
    }

    /// Returns the outcome that all rows have, or `unknown` for a 404. If the rows differ, nothing
    /// is promised.
    fn change(&mut self, at: &Target<'_>, method: &str, name: &str, body: &str) -> String {
        let response = request_patiently(at, method, &format!("timers/{name}"), body);
        self.trace(format!("{method} {name} -> {} {:.900}", response.status, response.body));
        let json = response.json();
        let outcome = outcome::of_response(response.status, &json);
        outcome.unwrap_or_else(|| panic!("{method} {name}: {response:?}")).into()
    }

    /// A pending message is neither unknown nor delivered, and only a cancel cancels it.
    fn check_outcome(&mut self, at: &Target<'_>, index: usize, what: &str, outcome: &str) {
        let timeout = &self.timeouts[index];
        let is_wrong = match outcome {
            "never" => what == "reschedule" && timeout.promise == Promise::Arrives,
            _ => outcome::found_nothing(outcome) && timeout.is_pending(at.clock),
        };
        if is_wrong {
            let details = format!("{what} of {}: not cancelled, but {outcome}", timeout.sent.key());
            self.report.add(Violation::WrongResponse, details);
        }
        let is_retried = timeout.copies.iter().filter(|copy| copy.id.is_some()).count() > 1;
        let which = if is_retried { " of a retried send" } else { "" };
        self.report.count(format!("timeouts: {what}{which}: {outcome}"));
    }
}

fn request_patiently(at: &Target<'_>, method: &str, path: &str, body: &str) -> Response {
    let deadline = Instant::now() + if at.is_patient { TIMEOUT } else { PATIENCE };
    loop {
        let response = at.endpoint.api(method, path, body);
        // A sync that takes a second makes a change undecided.
        let is_undecided = at.is_patient && response.body.contains("undecided");
        if !(response.status == 503 || is_undecided) || Instant::now() > deadline {
            return response;
        }
        sleep(RETRY_INTERVAL);
    }
}
