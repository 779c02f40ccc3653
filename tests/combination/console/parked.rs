//! The list of parked messages.

use super::{BILLS, Console, ORDERS, ROWS, keys};
use crate::backend::Backend;
use crate::scenario::{Fault, HOUR};
use crate::wire::request::{SEND, SEND_BATCH};
use crate::wire::response::ILLEGAL;

#[test]
fn parked_messages_have_a_reason_and_are_all_cancelled_or_retried() {
    let console = Console::start(2, &["--park-after=1s"]);
    let page = &console.page;
    console.brokers[0].inject(&[SEND, SEND_BATCH], Fault::Reject(ILLEGAL));
    // More than one page, at both proxies.
    let all = keys(52);
    console.hold(0, ORDERS, &all[..26], 500);
    console.hold(1, ORDERS, &all[26..], 500);
    console.hold(0, ORDERS, &["not-due"], HOUR);
    console.hold(1, BILLS, &["other-topic"], 500);
    console.open_until("", ".counters", "53 Parked");
    console.open("messages?state=parked&topic=Orders");
    page.wait_for_text(ROWS, "The broker rejects it as invalid (code 13)");
    console.press("#parked", "cancel-all");
    page.wait_for_text("dialog", "Cancel 52 messages?");
    console.submit();
    console.expect_result("Cancelled: will not be delivered · 52 messages");
    page.wait_for_text("#messages:focus", "No message matches.");
    assert_eq!(console.find("not-due")["state"], "pending");

    console.open("messages?state=parked");
    console.switch_to_chinese();
    page.wait_for_text(ROWS, "Broker 认为消息不合法");
    console.brokers[0].heal();
    console.press("#parked", "redrive");
    console.submit();
    console.expect_result("正在重试 1 条消息");
    console.await_deliveries(0, BILLS, 1);
    assert_eq!(console.brokers[0].read_topic(ORDERS).len(), 0);
    console.open_until("messages?state=delivered", ROWS, "other-topic");
    console.finish();
}
