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
