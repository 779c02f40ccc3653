//! A burst into a queue that other producers write to at the same time.

use super::transactions::transaction;
use super::{Context, DELAY_MS};
use crate::child_guard::{now_ms, poll_until};
use crate::driver::Send;
use crate::ledger::{Due, Ledger};
use crate::results::Outcome;
use crate::timeout;

const BATCHES: usize = 16;
const BATCH_SIZE: usize = 125;
/// The threads of each of the four other producers, and the most messages that it sends.
const THREADS: u32 = 4;
const PLAIN_LIMIT: u32 = 1_500;
const TRANSACTION_LIMIT: u32 = 300;

/// The burst is sent in batches for speed. Their delays are relative, so none is relayed however
/// slow the machine is, and the topic is paused until all are due, so that they are one burst.
pub(super) fn beside_other_traffic(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    let topic = ledger.topic;
    let mut others = Vec::new();
    let routes = [("relayed", context.proxy.namesrv()), ("direct", &context.fixture.stock.namesrv)];
    for (route, namesrv) in routes {
        for kind in ["plain", "transaction"] {
            let producer = context.fixture.producer(namesrv);
            ledger.send(&producer, "connect", Due::Now, |send| send);
            let prefix = format!("{route} {kind} ");
            let send = Send::new(topic, &prefix).with("numbered", true);
            let send = match kind {
                "plain" => send.with("limit", PLAIN_LIMIT),
                _ => transaction(send, "commit", "commit").with("limit", TRANSACTION_LIMIT),
            };
            others.push((producer, prefix, send));
        }
    }

    let pause = format!("pauses?topic={topic}");
    context.proxy.api("PUT", &pause, r#"{"for": "1h"}"#);
    for _ in 0..BATCHES {
        let dues = [Due::After(DELAY_MS); BATCH_SIZE];
        let build = |_, send: Send| send.property("TIMER_DELAY_MS", DELAY_MS);
        ledger.send_batch(context.producer, "burst", &dues, build);
    }
    let due_ms = now_ms() + DELAY_MS;
    poll_until(timeout(), || "the due time".into(), || (now_ms() > due_ms).then_some(()));

    let loads = others.iter().map(|(producer, _, send)| producer.start_load(THREADS, send));
    let loads: Vec<_> = loads.collect();
    context.proxy.api("DELETE", &pause, "");
    ledger.settle();
    for (load, (_, prefix, _)) in loads.into_iter().zip(&others) {
        let sent = load.stop().sent;
        assert!(sent > 0, "no {prefix}was sent beside the burst");
        for number in 0..sent {
            ledger.expect(&format!("{prefix}{number}"), 0);
        }
    }
    // The producers stay for the check-backs of their transactions.
    ledger.settle();
    Outcome::Passed
}
