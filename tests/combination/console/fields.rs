//! The fields for times and topics.

use serde_json::json;

use super::{BILLS, Console, ORDERS, keys};
use crate::scenario::HOUR;

#[test]
fn the_console_and_the_api_read_a_time_alike_and_topics_are_suggested() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    console.hold(0, ORDERS, &keys(1), HOUR);
    console.hold(0, BILLS, &["bill"], HOUR);
    let year = page.run("return new Date().getFullYear() + 2");
    for (typed, utc) in [
        ("/01/10 9:00", Some("01:00:00")),
        (".1.10 9:00:05", Some("01:00:05")),
        ("年1月10日 下午3点半", Some("07:30:00")),
        (" 年 1 月 10 号 9时5分7秒", Some("01:05:07")),
        ("／１／１０　９：３０", Some("01:30:00")),
        ("年1月10日 上午12点", None),
        ("/2/30 9:00", None),
    ] {
        let text = format!("{year}{typed}");
        let expected = json!(utc.map(|time| format!("{year}-01-10T{time}.000Z")));
        let in_console = page.run(&format!(
            "const {{ parseTime }} = await import('/console/time-input.js');
             try {{ return parseTime('{text}').forApi }} catch {{ return null }}"
        ));
        // The browser's zone.
        let body = json!({"due": format!("{text} +08:00")}).to_string();
        let in_api = console.api("PATCH", "timers/unique-order-0", &body).json()["due"].take();
        assert_eq!([&in_console, &in_api], [&expected; 2], "{text}");
    }

    // Editing a winter date into a summer date keeps the time of day.
    page.set_zone("America/New_York");
    console.open("messages?topic=Orders");
    page.click("#selection input");
    console.press("#selection", "reschedule");
    page.wait_for_text("dialog output", &format!("{year}-01-09 20:30:00 -05:00"));
    let shown = page.run("return document.querySelector('[name=due]').value");
    page.type_into("[name=due]", &shown.as_str().unwrap().replace("-01-", "-07-"));
    page.wait_for_text("dialog output", &format!("{year}-07-09 20:30:00 -04:00"));
    page.run(&format!(
        "const picker = document.querySelector('dialog [type=datetime-local]');
         picker.value = '{year}-08-01T10:15';
         picker.dispatchEvent(new Event('input'))"
    ));
    console.submit();
    console.expect_result("Rescheduled");
    assert_eq!(console.find("order-0")["due"], format!("{year}-08-01T14:15:00.000Z"));

    for (view, action) in [("messages", None), ("series", None), ("topics", Some("pause"))] {
        console.open(view);
        if let Some(action) = action {
            console.press("#overrides", action);
        }
        page.type_into("[name=topic]", "ill");
        page.wait_for_count("datalist:not(:has([value=Orders])) [value=Bills]", 1);
    }
    console.finish();
}
