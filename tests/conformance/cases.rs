//! The cases that every combination runs, concurrently and each on its own topic. A case sends and
//! records promises; the runner audits its ledger afterwards.

mod burst;
mod journal;
mod lookups;
mod sends;
mod transactions;

use crate::combination::{Combination, Mode};
use crate::driver::{Producer, Send};
use crate::fixture::Fixture;
use crate::ledger::{Due, Ledger, Receipt};
use crate::proxy::Proxy;
use crate::results::Outcome;

/// Long enough that a message which is not held is clearly early.
const DELAY_MS: i64 = 2_000;
/// A delay that does not end during a test.
pub(crate) const HOUR_MS: i64 = 3_600_000;

/// What the cases of a combination share.
pub(crate) struct Context<'a> {
    pub(crate) fixture: &'a Fixture<'a>,
    pub(crate) proxy: &'a Proxy,
    /// Sends through the proxy.
    pub(crate) producer: &'a Producer<'a>,
}

pub(crate) struct Case {
    /// Also the name of its topic.
    pub(crate) name: &'static str,
    pub(crate) queues: usize,
    pub(crate) run: fn(&Context<'_>, &mut Ledger<'_>) -> Outcome,
}

/// The cases that apply to a combination.
pub(crate) fn of(combination: Combination) -> Vec<Case> {
    let mut cases = vec![
        Case { name: "properties", queues: 4, run: sends::every_delay_property },
        Case { name: "batches", queues: 4, run: sends::batches },
        Case { name: "transactions", queues: 1, run: transactions::commit_and_rollback },
        Case { name: "burst", queues: 1, run: burst::beside_other_traffic },
        Case { name: "lookups", queues: 1, run: lookups::before_and_after_delivery },
        Case { name: "cancels", queues: 1, run: lookups::cancels },
        Case { name: "journal", queues: 1, run: journal::recovery_on_an_empty_disk },
    ];
    if combination.has_check_back() {
        cases.push(Case { name: "check-backs", queues: 1, run: transactions::check_backs });
    }
    if combination.mode == Mode::Acl {
        cases.push(Case { name: "authentication", queues: 1, run: sends::bad_credentials });
    }
    cases
}

/// Sends a message with a relative delay and a key, and asserts that the proxy holds it.
pub(crate) fn hold(
    ledger: &mut Ledger<'_>,
    producer: &Producer<'_>,
    key: &str,
    delay_ms: i64,
) -> Receipt {
    let build = |send: Send| send.with("keys", key).property("TIMER_DELAY_MS", delay_ms);
    let receipt = ledger.send(producer, key, Due::After(delay_ms), build);
    assert!(receipt.is_held(), "{key} was not held");
    receipt
}

/// Waits for a message that is due after everything that must not arrive. In a topic with one
/// queue, those would be ahead of it.
fn flush(ledger: &mut Ledger<'_>, producer: &Producer<'_>) {
    hold(ledger, producer, "last", DELAY_MS);
    ledger.settle();
}
