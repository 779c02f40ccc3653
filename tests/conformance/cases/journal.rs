//! A second proxy, with a journal, loses its disk.

use super::{Context, DELAY_MS, HOUR_MS, flush, hold};
use crate::ledger::Ledger;
use crate::results::Outcome;
use crate::stock::JOURNAL_NAME;

const MESSAGES: usize = 5;

/// Some messages come due around the loss. The others are certain to be pending then, and are
/// rescheduled afterwards.
pub(super) fn recovery_on_an_empty_disk(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    let flags = ["--journal", "--name", JOURNAL_NAME, "--journal-wait=2500ms"];
    let mut proxy = context.fixture.proxy(&flags);
    let producer = context.fixture.producer(proxy.namesrv());
    let cancelled = hold(ledger, &producer, "cancelled", HOUR_MS);
    let mut pending = Vec::new();
    for _ in 0..MESSAGES {
        pending.push(hold(ledger, &producer, "pending", HOUR_MS));
        hold(ledger, &producer, "soon", DELAY_MS);
    }
    proxy.cancel(&cancelled.path());
    ledger.forbid(&cancelled.body);

    proxy.lose_disk();
    for receipt in pending {
        let due_ms = proxy.reschedule(&receipt.path(), 1, DELAY_MS);
        ledger.expect(&receipt.body, due_ms);
    }
    // If the cancelled message had come back, this would deliver it.
    proxy.command(&["reschedule", &cancelled.sent.result().msg_id, "--due=0s"]);
    flush(ledger, &producer);
    Outcome::Passed
}
