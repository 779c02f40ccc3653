//! Single sends and batches.

use serde_json::json;

use super::{Context, DELAY_MS, flush};
use crate::acl;
use crate::child_guard::now_ms;
use crate::driver::{Producer, Send};
use crate::ledger::{Due, Ledger};
use crate::results::Outcome;

/// Each delay property except the level, with a value and its meaning.
pub(super) fn timer_properties() -> [(&'static str, i64, Due); 4] {
    let due_ms = now_ms() + DELAY_MS;
    [
        ("__STARTDELIVERTIME", due_ms, Due::At(due_ms)),
        ("TIMER_DELIVER_MS", due_ms, Due::At(due_ms)),
        ("TIMER_DELAY_MS", DELAY_MS, Due::After(DELAY_MS)),
        ("TIMER_DELAY_SEC", DELAY_MS / 1_000, Due::After(DELAY_MS)),
    ]
}

pub(super) fn every_delay_property(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    let levels = [("DELAY", 2, Due::After(5_000)), ("DELAY", 1, Due::After(1_000))];
    for (name, value, due) in levels {
        let receipt = ledger.send(context.producer, name, due, |send| send.property(name, value));
        assert!(receipt.is_held(), "level {value} was not held");
    }
    for mode in ["sync", "async"] {
        for (name, value, due) in timer_properties() {
            let build = |send: Send| send.with("mode", mode).property(name, value);
            let receipt = ledger.send(context.producer, name, due, build);
            let was_due = due.earliest_ms(&receipt.sent) <= receipt.sent.answered_ms;
            assert!(receipt.is_held() || was_due, "{name} was not held");
        }
    }
    ledger.send(context.producer, "plain", Due::Now, |send| send);
    Outcome::Passed
}

/// Each batch has every property that a Java client allows there, and a member without a delay.
pub(super) fn batches(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    for _ in 0..4 {
        let properties = timer_properties();
        let mut dues = properties.map(|(_, _, due)| due).to_vec();
        dues.push(Due::Now);
        ledger.send_batch(context.producer, "member", &dues, |index, send| {
            match properties.get(index) {
                Some(&(name, value, _)) => send.property(name, value),
                None => send,
            }
        });
    }
    Outcome::Passed
}

/// The direct send shows that the broker enforces its ACL.
pub(super) fn bad_credentials(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    let mut wrong_secret = acl::client_credentials();
    wrong_secret["secretKey"] = json!("wrong-secret");
    let senders = [
        ("direct and unsigned", context.fixture.stock.namesrv.as_str(), json!({})),
        ("unsigned", context.proxy.namesrv(), json!({})),
        ("wrong secret", context.proxy.namesrv(), wrong_secret),
    ];
    for (name, namesrv, credentials) in senders {
        let producer = Producer::start_with(context.fixture.java, namesrv, &credentials);
        let build = |send: Send| send.property("TIMER_DELAY_MS", DELAY_MS);
        let result = ledger.try_send(&producer, name, Due::After(DELAY_MS), build);
        assert!(result.is_err(), "{name}: the send was acknowledged");
    }
    flush(ledger, context.producer);
    Outcome::Passed
}
