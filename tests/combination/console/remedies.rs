//! Quotas, paused series and expired messages, handled where they are shown.

use serde_json::json;

use super::{BILLS, Console, ORDERS, ROWS, keys};
use crate::scenario::HOUR;

fn confirm(console: &Console) {
    console.submit();
    console.page.wait_for_count("dialog", 0);
}

#[test]
fn a_quota_is_changed_at_its_problem_and_its_row_and_reset_with_the_overrides() {
    let console = Console::start(2, &["--max-pending=2"]);
    let page = &console.page;
    console.hold(0, ORDERS, &keys(2), HOUR);
    console.open_until("", "#conditions", "at least 90%");
    console.press("#conditions", "quota");
    page.type_into("[name=quota]", "1500");
    confirm(&console);
    page.wait_for_text("#overrides", "1,500 pending messages per proxy");
    page.wait_for_count("#conditions [data-action=quota]", 0);

    console.open("topics");
    console.press("#topics [data-key=Orders]", "quota");
    page.type_into("[name=quota]", "2500");
    confirm(&console);
    page.wait_for_text("#overrides", "2,500 pending messages per proxy");
    console.press("#overrides", "reset-quota");
    confirm(&console);
    page.wait_for_text("#topics", "100% of quota 2");
    assert_eq!(console.api("GET", "status", "").json()["overrides"], json!([]));
    console.finish();
}

#[test]
fn a_paused_series_is_an_override_and_says_so_in_its_details() {
    let console = Console::start(2, &[]);
    let page = &console.page;
    let properties =
        [("SCHEDULE_NAME", "job"), ("SCHEDULE_MODE", "repeat"), ("SCHEDULE_REPEAT", "1d")];
    console.hold_with(1, ORDERS, &["report"], HOUR, &properties);
    // It ends before the next occurrence.
    console.api("PUT", "series/pauses?topic=Orders&name=job", r#"{"for": "30m"}"#);
    console.open_until("messages?state=series", ROWS, "Paused");
    console.press(ROWS, "detail");
    page.wait_for_text("#detail", "Paused until 20");
    console.press("#detail", "close");

    console.api("PUT", "series/pauses?topic=a%7Cb&name=job", "{}");
    console.switch_to_chinese();
    console.open_until("", "#conditions", "主题 a|b");
    for left in [1, 0] {
        console.press("#overrides", "resume-series");
        confirm(&console);
        page.wait_for_count("#overrides [data-action=resume-series]", left);
    }
    assert!(console.find("report")["series"]["paused"].is_null());
    console.finish();
}

#[test]
fn expired_messages_are_delivered_and_discarded_at_their_problem() {
    let console = Console::start(2, &[]);
    let page = &console.page;
    let expiry = [("SCHEDULE_EXPIRE_MS", "1")];
    console.hold_with(0, ORDERS, &["first"], -HOUR, &expiry);
    console.hold_with(1, ORDERS, &["second"], -HOUR, &expiry);
    console.hold_with(1, BILLS, &["bill"], -HOUR, &expiry);
    console.open_until("", "#conditions", "3 messages");
    console.press("#conditions", "expired");
    console.press("#expired [data-key=Orders]", "deliver-expired");
    console.submit();
    console.expect_result("Queued for delivery: 2 messages.");
    console.await_deliveries(0, ORDERS, 2);

    page.wait_for_count("#expired tbody tr", 1);
    console.press("#all-expired", "discard-expired");
    page.wait_for_text("dialog:last-of-type", "This deletes 1 message for good.");
    console.submit();
    console.expect_result("Discarded: 1 message.");
    page.wait_for_text("#expired", "No expired message is saved.");
    page.wait_for_count("#conditions [data-action=expired]", 0);
    console.await_deliveries(0, BILLS, 0);
    console.finish();
}
