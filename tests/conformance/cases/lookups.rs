//! Lookups and cancels, by clients and through the HTTP API.

use serde_json::{Value, json};

use super::{Context, DELAY_MS, HOUR_MS, flush, hold};
use crate::child_guard::poll_until;
use crate::driver::Send;
use crate::ledger::{Due, Ledger, Receipt};
use crate::results::Outcome;
use crate::stock::PROBE_TOPIC;
use crate::timeout;

const KEY: &str = "order-4711";

pub(super) fn before_and_after_delivery(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    let receipt = hold(ledger, context.producer, KEY, HOUR_MS);
    look_up(context, ledger.topic, &receipt, "pending", |found| {
        found["properties"]["HELD_UNTIL"].is_string()
    });
    let state_is = |state: &str| {
        let has_state = |response: &Value| response["messages"][0]["state"] == state;
        context.proxy.await_api("GET", &receipt.path(), "", has_state)
    };
    state_is("pending");

    let due_ms = context.proxy.reschedule(&receipt.path(), 1, DELAY_MS);
    ledger.expect(&receipt.body, due_ms);
    ledger.settle();
    let stored = ledger.find(&receipt.body).expect("the rescheduled message arrives");
    state_is("delivered");
    look_up(context, ledger.topic, &receipt, "delivered", |found| {
        found["storeTimestamp"] == stored.stored_ms
    });
    context.fixture.disconnect(context.proxy.namesrv());
    Outcome::Passed
}

/// Finds the message through the proxy by its id, its unique key and its key.
fn look_up(
    context: &Context<'_>,
    topic: &str,
    receipt: &Receipt,
    state: &str,
    is_right: impl Fn(&Value) -> bool,
) {
    let result = receipt.sent.result();
    let lookups = [
        ("message.view", "msgId", result.offset_msg_id.as_str(), "/message"),
        ("query.unique", "key", result.msg_id.as_str(), "/messages/0"),
        ("query.key", "key", KEY, "/messages/0"),
    ];
    for (command, field, name, pointer) in lookups {
        if field == "key" && !has_queries(context) {
            continue;
        }
        let namesrv = context.proxy.namesrv();
        let request = json!({ "cmd": command, "namesrv": namesrv, "topic": topic, field: name });
        let describe =
            || format!("{command} of the {state} message: {}", context.fixture.call(&request));
        poll_until(timeout(), describe, || {
            let reply = context.fixture.call(&request);
            let found = reply.pointer(pointer)?;
            (found["body"] == receipt.body && is_right(found)).then_some(())
        });
    }
}

/// Whether the client can query the broker at all. Its signature covers a field of a query that
/// some releases leave out when they verify it, which a direct query must confirm.
fn has_queries(context: &Context<'_>) -> bool {
    let stock = &context.fixture.stock;
    if !stock.combination.rejects_signed_queries() {
        return true;
    }
    let query = json!({
        "cmd": "query.key", "namesrv": stock.namesrv, "topic": PROBE_TOPIC, "key": PROBE_TOPIC,
    });
    let reply = context.fixture.call(&query);
    assert_eq!(reply["messages"], json!([]), "a direct query works after all: {reply}");
    false
}

/// The topic is paused meanwhile, so that no cancel is too late on a slow machine.
pub(super) fn cancels(context: &Context<'_>, ledger: &mut Ledger<'_>) -> Outcome {
    let Context { proxy, producer, .. } = context;
    let topic = ledger.topic;
    let pause = format!("pauses?topic={topic}");
    proxy.api("PUT", &pause, r#"{"for": "1h"}"#);
    hold(ledger, producer, "kept", DELAY_MS);
    let cancelled = ["by-id", "by-unique-key", "by-key", "by-send"];
    let cancelled = cancelled.map(|key| hold(ledger, producer, key, DELAY_MS));
    let [by_id, by_unique_key, _, by_send] = &cancelled;

    proxy.cancel(&format!("timers/{}", by_id.sent.result().offset_msg_id));
    proxy.cancel(&by_unique_key.path());
    proxy.cancel(&format!("timers?topic={topic}&key=by-key"));
    let build = |send: Send| {
        let send = send.property("TIMER_DELAY_MS", DELAY_MS);
        send.property("TIMER_DEL_UNIQKEY", &by_send.sent.result().msg_id)
    };
    let cancelling_send = ledger.send(producer, "cancelling", Due::After(DELAY_MS), build);
    for receipt in cancelled.iter().chain([&cancelling_send]) {
        ledger.forbid(&receipt.body);
    }
    proxy.api("DELETE", &pause, "");
    flush(ledger, producer);
    Outcome::Passed
}
