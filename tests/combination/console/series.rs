//! Recurring messages.

use super::{Console, ENTER, ORDERS, ROWS};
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
        ("resume-series", "Pending"),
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

#[test]
fn a_series_is_found_by_part_of_its_name_and_cancelled() {
    const NAME: &str = "<b>每晚'对账'&\"job\"</b>";
    const SERIES: &str = "#series tbody tr";
    let console = Console::start(2, &[]);
    let page = &console.page;
    let register = |proxy, name, key: &str| {
        let properties =
            [("SCHEDULE_NAME", name), ("SCHEDULE_MODE", "repeat"), ("SCHEDULE_REPEAT", "1d")];
        console.hold_with(proxy, ORDERS, &[key], HOUR, &properties);
    };
    register(0, "other", "kept");
    register(1, NAME, "first");
    console.open_until("series", "#series", "对账");
    page.wait_for_count(SERIES, 2);
    page.type_into("[name=contains]", &format!("对账'&{ENTER}"));
    page.wait_for_count(SERIES, 1);
    page.resize(390, 740);
    assert_eq!(page.run("return document.body.scrollWidth > innerWidth"), false);

    // The row's id is now that of an earlier registration.
    register(1, NAME, "second");
    console.press(SERIES, "cancel-series");
    page.wait_for_text("dialog", &format!("This ends 1 series for good: {NAME}"));
    page.wait_for_count("b", 0);
    console.submit();
    console.expect_result("Cancelled: will not be delivered");
    page.wait_for_text("#series", "No series matches.");
    assert_eq!(console.find("second")["state"], "cancelled");
    assert_eq!(console.find("kept")["state"], "pending");
    console.finish();
}
