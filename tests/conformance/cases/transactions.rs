//! Delayed transactions.

use super::sends::timer_properties;
use super::{Context, DELAY_MS, flush};
use crate::driver::Send;
use crate::ledger::{Due, Ledger, rejection};
use crate::results::Outcome;

const MESSAGE_ILLEGAL: i32 = 13;

/// A transaction that ends with `local` at once, and with `check` when the broker asks.
pub(super) fn transaction(send: Send, local: &str, check: &str) -> Send {
    send.with("mode", "transaction").with("local", local).with("check", check)
}

pub(super) fn commit_and_rollback(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    let mut outcome = Outcome::Passed;
    for end in ["rollback", "commit"] {
        let plain = ("plain", 0, Due::Now);
        for (name, value, due) in timer_properties().into_iter().chain([plain]) {
            let build = |send| transaction(send, end, end).property(name, value);
            match ledger.try_send(context.producer, &format!("{end} {name}"), due, build) {
                Ok(receipt) if end == "rollback" => ledger.forbid(&receipt.body),
                Ok(_) => {}
                Err(sent) => {
                    // Without check-backs, a commit that the proxy fails to hold is never repeated.
                    let may_reject = !context.fixture.stock.combination.has_check_back()
                        && name != "plain"
                        && sent.code == Some(MESSAGE_ILLEGAL);
                    let text = rejection(&sent);
                    assert!(may_reject && text.contains("transaction"), "{name}: {text}");
                    outcome = Outcome::Rejected(text);
                }
            }
        }
    }
    flush(ledger, context.producer);
    outcome
}

pub(super) fn check_backs(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    // The first delay ends before the check-back, and the second after it on an idle machine.
    for delay_ms in [DELAY_MS / 2, DELAY_MS * 3] {
        for end in ["rollback", "commit"] {
            let build =
                |send| transaction(send, "unknown", end).property("TIMER_DELAY_MS", delay_ms);
            let receipt = ledger.send(context.producer, end, Due::After(delay_ms), build);
            if end == "rollback" {
                ledger.forbid(&receipt.body);
            }
        }
    }
    Outcome::Passed
}
