//! A consumer that fails messages.

use test_support::ledger::{Audit, Promise};

use super::Runner;
use crate::child_guard::now_ms;
use crate::contract::Expected;
use crate::ledger::retries::Retry;
use crate::report::Violation;
use crate::scenario::{Caller, HOUR, MessageId};
use crate::wire::response::OK;
use crate::wire::{Packet, request};

impl Runner<'_> {
    pub(super) fn send_back(&mut self, id: MessageId) {
        let (sent, mut received) = (self.ledger.entries[id].sent.clone(), None);
        self.wait_for("a message to fail", |this| {
            let records = this.backend.read_topic(&sent.topic);
            received = records.into_iter().find(|record| record.key() == sent.key());
            received.is_some()
        });
        let Some(original) = received else { return };
        let ext = [
            ("group", &*self.scenario.name),
            ("offset", &original.log_offset.to_string()),
            ("delayLevel", "0"),
            ("maxReconsumeTimes", "16"),
            ("originTopic", &original.topic),
        ];
        let request = Packet::new(request::SEND_BACK, &ext);
        // With a fault in any step, the proxy has short timeouts, after which it relays.
        let is_patient = !self.proxy.process.settings.has_short_timeouts;
        let (strict, started_ms) = (self.is_healthy(), now_ms());
        let response = self.call(Caller::default(), request, strict);
        let what = format!("send-back of {}", self.ledger.entries[id]);
        self.check_response(&what, Expected::Accept, response.as_ref(), strict);
        let latest_ms = if response.is_some() { now_ms() + HOUR + 1 } else { i64::MAX };
        self.ledger.retries.push(Retry {
            original,
            promise: Promise::of_send(response.is_some_and(|it| it.code == OK)),
            must_be_held: strict && is_patient && !self.ledger.entries[id].relayed,
            due: started_ms + HOUR..=latest_ms,
            released_ms: None,
        });
    }

    /// Checks the due time of each held retry, makes it due, and waits for all retries.
    pub(super) fn finish_retries(&mut self) {
        if self.ledger.retries.is_empty() {
            return;
        }
        self.wait_for("all retries", |this| {
            let Some(timers) = this.proxy.timers(&this.scenario.name) else { return false };
            let delivered = this.backend.read_topic(&this.scenario.retry_topic());
            let audit = Audit::of_records(&delivered);
            let mut is_done = true;
            for retry in &mut this.ledger.retries {
                is_done &= !audit.is_missing(retry.original.key(), retry.promise);
                let key = retry.listed_key();
                let held = timers.iter().find(|it| it.unique_key == key && it.is_held());
                let Some(timer) = held else { continue };
                is_done = false;
                if timer.due_ms <= now_ms() && retry.released_ms.is_some() {
                    continue;
                }
                if !retry.due.contains(&timer.due_ms) {
                    let details = format!("due at {:?}, listed as {timer:?}", retry.due);
                    this.report.add(Violation::WrongDueTime, details);
                }
                retry.released_ms.get_or_insert_with(now_ms);
                this.proxy.change("PATCH", &key, r#"{"due": "0s"}"#);
            }
            is_done
        });
    }
}
