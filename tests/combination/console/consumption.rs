//! What has happened after a delivery.

use super::{Console, ORDERS, ROWS};
use crate::model::ConsumerGroup;
use crate::scenario::HOUR;

#[test]
fn a_message_and_a_run_show_their_consumer_groups() {
    let console = Console::start(1, &[]);
    let (page, broker) = (&console.page, &console.brokers[0]);
    console.hold(0, ORDERS, &["order"], HOUR);
    console.api("PATCH", "timers/unique-order", r#"{"due": "0s"}"#);
    console.await_deliveries(0, ORDERS, 1);
    let group = ConsumerGroup { topic: ORDERS, offset: 1, ..ConsumerGroup::default() };
    broker.set_group("<b>billing</b>", group);
    broker.set_group("caches", ConsumerGroup { is_broadcasting: true, ..group });
    console.open_until("messages?key=order", ROWS, "Delivered");
    page.click(&format!("{ROWS} a"));
    for text in ["<b>billing</b>", "Has passed it", "No dead letter", "The group broadcasts"] {
        page.wait_for_text("#consumption", text);
    }
    console.press("#detail", "close");

    let properties =
        [("SCHEDULE_NAME", "job"), ("SCHEDULE_MODE", "repeat"), ("SCHEDULE_REPEAT", "1d")];
    console.hold_with(0, ORDERS, &["report"], HOUR, &properties);
    console.api("PATCH", "timers?topic=Orders&name=job", r#"{"due": "0s"}"#);
    console.await_deliveries(0, ORDERS, 2);
    broker.store_copy("%DLQ%<b>billing</b>", &broker.records(ORDERS)[1]);
    console.switch_to_chinese();
    console.open_until("series", "#series", "已投递");
    console.press("#series", "runs");
    page.wait_for_text("#consumption .badge.bad", "死信");
    page.wait_for_text("#runs .badge.bad", "死信");
    console.finish();
}
