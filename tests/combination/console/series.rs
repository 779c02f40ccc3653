//! Recurring messages.

use super::{Console, ORDERS, ROWS};
use crate::scenario::HOUR;

#[test]
fn series_are_listed_with_their_rule_and_next_times() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    let properties = [
        ("SCHEDULE_NAME", "daily-report"),
        ("SCHEDULE_MODE", "repeat"),
        ("SCHEDULE_REPEAT", "0 9 * * MON-FRI"),
        ("SCHEDULE_ZONE", "Asia/Shanghai"),
    ];
    console.hold_with(0, ORDERS, &["report"], HOUR, &properties);
    console.hold(0, ORDERS, &["single"], HOUR);
    console.open_until("messages?state=series", ROWS, "0 9 * * MON-FRI (Asia/Shanghai)");
    page.wait_for_count(ROWS, 1);
    page.click(&format!("{ROWS} a"));
    page.wait_for_text("body", "Due again");
    console.finish();
}

#[test]
fn a_series_is_paused_run_and_resumed_on_its_page() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    let properties =
        [("SCHEDULE_NAME", "job"), ("SCHEDULE_MODE", "repeat"), ("SCHEDULE_REPEAT", "1d")];
    console.hold_with(0, ORDERS, &["report"], HOUR, &properties);
    console.open_until("series", "#series", "None yet");
    for (action, result) in [
        ("pause", "Paused"),
        ("resume", "Pending"),
        ("skip", "Skips the occurrence"),
        ("run", "Due now"),
    ] {
        page.wait_for_count("dialog", 0);
        page.click(&format!("#series [data-action={action}]"));
        page.click("dialog [data-action=submit]");
        page.wait_for_text("body", result);
    }
    page.click("dialog [data-action=close]");
    console.open_until("series", "#series", "Delivered");
    console.open_until("messages", ROWS, "job");
    page.click("#selection input");
    page.click("#selection [data-action=cancel]");
    page.wait_for_text("dialog", "This ends 1 series for good: job");
    console.finish();
}
