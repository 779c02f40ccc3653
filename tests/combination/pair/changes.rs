//! Cancels, recalls and reschedules, and what their outcomes promise.

use test_support::ledger::{Promise, outcome};

use super::step::By;
use super::{GROUP, Pair, Peers, Side, TOPIC};
use crate::child_guard::now_ms;
use crate::report::Violation;
use crate::scenario::MessageId;
use crate::wire::{Packet, request};

impl Pair {
    pub(super) fn name(&self, by: By, id: MessageId) -> String {
        match (by, &self.receipts[id].id) {
            (By::Id, Some(name)) => name.clone(),
            (By::Key, _) => format!("order-{id}"),
            _ => self.ledger.entries[id].sent.key().into(),
        }
    }

    pub(super) fn path(&self, by: By, id: MessageId) -> String {
        let name = self.name(by, id);
        if by == By::Key {
            format!("timers?topic={TOPIC}&key={name}")
        } else {
            format!("timers/{name}")
        }
    }

    pub(super) fn cancel(&mut self, at: Side, by: By, id: MessageId) -> String {
        let attempt = |this: &mut Self| {
            let outcome = this.change(at, "DELETE", &this.path(by, id), "");
            this.record_cancel(id, &outcome);
            vec![outcome]
        };
        self.decide(&format!("cancel by {by:?}"), at, &[id], "never", attempt).remove(0)
    }

    /// No message may be named twice.
    pub(super) fn cancel_list(&mut self, at: Side, list: &[(By, MessageId)]) -> Vec<String> {
        let (names, ids): (Vec<_>, Vec<_>) =
            list.iter().map(|&(by, id)| (self.name(by, id), id)).unzip();
        self.decide("cancel by list", at, &ids, "never", |this| {
            let path = format!("timers/cancel?topic={TOPIC}");
            let response = this.api(at, "POST", &path, &names.join("\n"));
            let outcomes = names.iter().zip(&ids).map(|(name, &id)| {
                let mut lines = response.body.lines();
                let outcome = match lines.find_map(|line| line.strip_suffix(&format!(" {name}"))) {
                    Some(outcome) => outcome,
                    None if matches!(response.status, 0 | 503) => "undecided",
                    None => panic!("no outcome for {name} in {response:?}"),
                };
                this.record_cancel(id, outcome);
                outcome.into()
            });
            outcomes.collect()
        })
    }

    /// `None` without a recall handle or a response.
    pub(super) fn recall(&mut self, at: Side, id: MessageId) -> Option<Packet> {
        let handle = self.receipts[id].recall_handle.clone()?;
        let ext = [("producerGroup", GROUP), ("topic", TOPIC), ("recallHandle", &handle)];
        let mut response = None;
        self.decide("recall", at, &[id], "never", |this| {
            response = this.call(at, Packet::new(request::RECALL, &ext));
            let mut outcome = outcome::of_recall(response.as_ref().map(|response| response.code));
            if outcome == "maybe" && this.ledger.entries[id].is_pending(now_ms()) {
                // It cannot be too late, so the proxy has not found the message.
                outcome = "unknown";
            }
            this.record_cancel(id, outcome);
            vec![outcome.into()]
        });
        response
    }

    pub(super) fn record_cancel(&mut self, id: MessageId, outcome: &str) {
        let entry = &mut self.ledger.entries[id];
        entry.record_cancel(outcome);
        if outcome == "delivered" {
            entry.promise.require_arrival();
        }
    }

    pub(super) fn reschedule(&mut self, at: Side, by: By, id: MessageId, delay_ms: i64) -> String {
        /// How long after an undecided response a peer may still receive the request.
        const IN_TRANSIT_MS: i64 = 10_000;
        let body = format!(r#"{{"due": "{delay_ms}ms"}}"#);
        let attempt = |this: &mut Self| {
            let earliest = now_ms() + delay_ms;
            let outcome = this.change(at, "PATCH", &this.path(by, id), &body);
            let in_transit_ms = if outcome == "moved" { 0 } else { IN_TRANSIT_MS };
            let latest = now_ms() + delay_ms + 1 + in_transit_ms;
            let entry = &mut this.ledger.entries[id];
            entry.due.record_reschedule(&outcome, earliest..=latest, 0);
            if outcome == "moved" {
                entry.confirm_held(now_ms());
            } else if outcome == "never" && entry.promise == Promise::Open {
                entry.record_cancel("never");
            }
            vec![outcome]
        };
        self.decide("reschedule", at, &[id], "moved", attempt).remove(0)
    }

    /// Makes a request that yields an outcome for each of `ids`, and repeats it while a healthy
    /// pair leaves one undecided. The only decision allowed for a pending message is `success`, or
    /// `unknown` from a proxy that has no peers and may not own it.
    fn decide(
        &mut self,
        what: &str,
        at: Side,
        ids: &[MessageId],
        success: &str,
        mut attempt: impl FnMut(&mut Self) -> Vec<String>,
    ) -> Vec<String> {
        self.nodes[at].start();
        let before: Vec<_> = ids.iter().map(|&id| self.ledger.entries[id].clone()).collect();
        let must_be_found: Vec<_> = ids.iter().map(|&id| self.must_find(at, id)).collect();
        let mut outcomes = Vec::new();
        self.wait_for(&format!("{what} of {ids:?} at {at} to be decided"), |this| {
            outcomes = attempt(this);
            let is_open = |index: usize| must_be_found[index] && outcomes[index] == "undecided";
            !this.is_healthy() || !(0..ids.len()).any(is_open)
        });
        for (index, outcome) in outcomes.iter().enumerate() {
            let (entry, now) = (&self.ledger.entries[ids[index]], now_ms());
            let was_pending = before[index].is_pending(now) && now + 1 < entry.earliest_due();
            let is_allowed = outcome == success
                || outcome == "undecided"
                || (outcome == "unknown" && !must_be_found[index]);
            if was_pending && !is_allowed {
                let details =
                    format!("{what} of {entry} at {at}: pending, but reported as {outcome}");
                self.report.add(Violation::WrongResponse, details);
            }
            self.report.count(format!("{what}: {outcome}"));
            if self.evacuations > 0 {
                self.report.count(format!("during an evacuation: {outcome}"));
            }
        }
        outcomes
    }

    /// Whether a request at this proxy has to find the message.
    fn must_find(&self, at: Side, id: MessageId) -> bool {
        self.peers != Peers::None
            || (self.is_healthy() && self.nodes[at].in_doubt() == Some(0) && self.owns(at, id))
    }

    pub(super) fn owns(&self, side: Side, id: MessageId) -> bool {
        let key = self.ledger.entries[id].sent.key();
        self.nodes[side].owned().unwrap_or_default().iter().any(|timer| timer.unique_key == key)
    }

    /// Changes one message. Returns the API's outcome, or `unknown` for a 404.
    fn change(&mut self, at: Side, method: &str, path: &str, body: &str) -> String {
        let response = self.api(at, method, path, body);
        let json = response.json();
        let rows = json["messages"].as_array().into_iter().flatten();
        let mut outcomes: Vec<_> = rows.filter_map(|row| row["outcome"].as_str()).collect();
        outcomes.dedup();
        match (response.status, &outcomes[..]) {
            // A peer that is still starting may have a copy.
            (200, _) if json["problems"].is_array() && json["complete"] == false => "undecided",
            (200, [outcome]) if *outcome != "undecided" || json["complete"] != true => outcome,
            (404, _) => "unknown",
            (503, _) => "undecided",
            (0, _) if self.dying => "undecided",
            _ => {
                self.report.add(Violation::WrongResponse, format!("{method} {path}: {response:?}"));
                "maybe"
            }
        }
        .into()
    }
}
