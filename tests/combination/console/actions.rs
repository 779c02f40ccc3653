//! A dialog shows what is in force, and applies what the operator types.

use serde_json::{Value, json};

use super::{Console, ENTER, ORDERS, keys};
use crate::scenario::HOUR;

const ROW: &str = "#topics [data-key=Orders]";

fn topic(console: &Console) -> Value {
    console.api("GET", "topics", "").json()["topics"][0].take()
}

fn pause_minutes(console: &Console) -> i64 {
    let pause = console.api("GET", "overrides", "").json()["paused"][ORDERS].take();
    (pause["until_ms"].as_i64().unwrap() - pause["since_ms"].as_i64().unwrap()) / 60_000
}

#[test]
fn the_dialogs_of_a_topic_show_its_state_and_apply_what_is_typed() {
    let console = Console::start(1, &["--max-pending=3"]);
    let page = &console.page;
    console.hold(0, ORDERS, &["later"], HOUR);
    console.open_until("topics", "#topics", ORDERS);
    console.press(ROW, "pause");
    page.wait_for_count("dialog [name=until]:focus", 1);
    page.type_into("[name=until]", &format!("10m{ENTER}"));
    page.wait_for_count("dialog", 0);
    assert_eq!(pause_minutes(&console), 10);

    console.press("#overrides", "pause");
    page.type_into("dialog [name=topic]", ORDERS);
    page.wait_for_text("#topic-state", "Current pause: until");
    page.type_into("[name=until]", &format!("5m{ENTER}"));
    console.expect_result("so that end stays");
    assert_eq!(pause_minutes(&console), 10);
    console.press("#overrides", "pause");
    page.type_into("dialog [name=topic]", ORDERS);
    page.click("[name=shorten]");
    page.type_into("[name=until]", &format!("5m{ENTER}"));
    page.wait_for_count("dialog", 0);
    assert_eq!(pause_minutes(&console), 5);

    console.hold(0, ORDERS, &keys(2), 200);
    console.open_until("", "#conditions", "Topic Orders is paused · 2 messages");
    console.open_until("", "#conditions", "at least 90%");
    console.press("#conditions", "quota");
    console.expect_result("Current quota: 3 per proxy");
    console.press("#conditions", "resume");
    page.wait_for_text("#topic-state", "Overdue: 2 messages");
    page.wait_for_count("dialog [name=rate]:focus", 1);
    page.type_into("[name=rate]", &format!("50{ENTER}"));
    page.wait_for_count("dialog", 0);
    console.await_deliveries(0, ORDERS, 2);
    assert_eq!([&topic(&console)["limit"], &topic(&console)["paused"]], [&json!(50), &Value::Null]);

    console.open("topics");
    console.press(ROW, "limit");
    page.wait_for_count("dialog [name=rate]:focus", 1);
    page.type_into("[name=rate]", &format!("5{ENTER}"));
    page.wait_for_count("dialog", 0);
    assert_eq!(topic(&console)["limit"], 5);
    console.finish();
}
