//! The search for a key, a name or a part of one, and its conclusion.

use super::{BILLS, Console, ORDERS, ROWS};
use crate::model::ConsumerGroup;
use crate::scenario::HOUR;

const CONCLUSION: &str = "#conclusion";

#[test]
fn one_search_finds_every_state_and_concludes_with_the_worst() {
    let console = Console::start(2, &[]);
    let (page, broker) = (&console.page, &console.brokers[0]);
    console.hold_with(1, ORDERS, &["timeout"], HOUR, &[("SCHEDULE_NAME", "payment:4711")]);
    assert_eq!(console.api("DELETE", "timers/unique-timeout", "").status, 200);
    console.open("messages");
    console.search("4711");
    page.wait_for_text(CONCLUSION, "payment:4711 in Orders: Cancelled");
    page.wait_for_text("#messages", "No exact match. These keys or names contain “4711”.");
    console.search("4712");
    page.wait_for_text(CONCLUSION, "No key or name contains it.");

    console.hold(0, BILLS, &["bill-4711"], HOUR);
    console.hold(0, ORDERS, &["notice-4711"], HOUR);
    console.api("PATCH", "timers/unique-notice-4711", r#"{"due": "0s"}"#);
    console.await_deliveries(0, ORDERS, 1);
    broker.set_group("pay", ConsumerGroup { topic: ORDERS, offset: 1, ..ConsumerGroup::default() });
    broker.store_copy("%DLQ%pay", &broker.records(ORDERS)[0]);
    console.open_until("messages?key=4711", CONCLUSION, "Dead letter");
    page.wait_for_text(CONCLUSION, "notice-4711 in Orders");
    page.wait_for_count(ROWS, 3);
    page.wait_for_count(&format!("{ROWS} .finding .badge.bad"), 1);

    console.open("messages?key=bill-4711&topic=Orders");
    page.wait_for_text("#messages", "Exact matches in other topics: Bills");

    let series = [("SCHEDULE_NAME", "job"), ("SCHEDULE_MODE", "repeat"), ("SCHEDULE_REPEAT", "1d")];
    console.hold_with(0, ORDERS, &["report"], HOUR, &series);
    let skip = console.api("PUT", "series/pauses?topic=Orders&name=job", r#"{"for": "next"}"#);
    assert_eq!(skip.status, 200);
    console.open("messages?topic=Orders");
    page.wait_for_text(ROWS, "To be skipped");
    console.switch_to_chinese();
    console.open_until("messages?key=job", CONCLUSION, "Orders 中的 job");
    console.finish();
}
