//! The web console in a real browser, with messages from a stock client. The combination tests
//! cover each of its actions.

use serde_json::json;

use crate::browser::Browser;
use crate::child_guard::now_ms;
use crate::driver::Send;
use crate::harness::{self, RECEIVE_TIMEOUT, assert_held};

const ENTER: &str = "\u{e007}";

#[test]
fn operator_finds_a_compressed_message_by_its_id_and_delivers_it() {
    let harness = harness::lock();
    let topic = harness.topic("Console", 1);
    let proxy = harness.proxy();
    let (producer, consumer) = (harness.producer(&proxy.namesrv), harness.direct_consumer(&topic));
    // Java clients compress bodies from 4 KiB.
    let body = "order 4711 has expired; ".repeat(500);
    let send = Send::new(&topic, &body).property("__STARTDELIVERTIME", now_ms() + 3_600_000);
    let sent = producer.must_send(&send);
    assert_held(&sent, &proxy);

    let page = Browser::open(&format!("http://{}/#/messages?topic=other", proxy.admin));
    page.wait_for_text("#messages", "No message matches.");
    page.type_into("[name=topic]", "");
    page.type_into("[name=key]", &format!("{}{ENTER}", sent.result().offset_msg_id));
    page.click("[data-action=detail]");
    page.wait_for_text("#body", &body);
    page.click("#detail [data-action=deliver]");
    page.click("[data-action=submit]");
    assert_eq!(consumer.messages(1, RECEIVE_TIMEOUT).len(), 1);
    assert_eq!(page.errors(), json!([]));
}
