//! The message table, its filter and its actions.

use serde_json::json;

use super::{BILLS, Console, ENTER, ORDERS, ROWS, keys};
use crate::scenario::HOUR;

#[test]
fn filter_and_page_are_in_the_url() {
    let console = Console::start(2, &[]);
    let (page, all) = (&console.page, keys(120));
    console.hold(0, ORDERS, &all[..60], HOUR);
    console.hold(1, ORDERS, &all[60..], 3 * HOUR);
    console.hold(0, BILLS, &["bill-1"], 5 * HOUR);
    console.open("messages");
    page.type_into("[name=topic]", &format!("{ORDERS}{ENTER}"));
    page.wait_for_count(ROWS, 50);
    console.press("#messages", "next");
    page.wait_for_text(ROWS, "order-50");
    page.wait_for_count("[data-action=next]:focus", 1);
    console.press("#messages", "next");
    page.wait_for_count(ROWS, 20);
    page.wait_for_count("[data-action=next]:disabled", 1);
    page.reload();
    page.wait_for_text(ROWS, "order-100");
    console.press("#messages", "previous");
    page.wait_for_text(ROWS, "order-50");

    page.type_into("[name=from]", &format!("2h{ENTER}"));
    page.wait_for_text(ROWS, "order-60");
    assert_eq!(page.run("return location.hash"), "#/messages?topic=Orders&from=2h");
    console.search("order-3");
    page.wait_for_text("#messages", "The other filters hide 1 message with this key or name.");
    page.type_into("[name=from]", &format!("2027-02-30{ENTER}"));
    page.wait_for_count("[name=from]:invalid", 1);
    console.open("messages?state=overdue");
    page.wait_for_text("#messages", "No message matches.");
    console.open("messages?state=unheard-of");
    page.wait_for_count("#messages[data-state=failed]", 1);

    console.open("?range=month");
    let script = "return [...document.querySelectorAll('#forecast a')].map(it => it.href.baseVal)";
    let count = |link: &serde_json::Value| {
        console.open(&format!("{}&size=500", &link.as_str().unwrap()[2..]));
        page.run(&format!("return document.querySelectorAll('{ROWS}').length")).as_u64().unwrap()
    };
    assert_eq!(page.run(script).as_array().unwrap().iter().map(count).sum::<u64>(), 121);
    console.finish();
}

#[test]
fn selection_is_cancelled_rescheduled_or_delivered_after_a_preview() {
    let console = Console::start(2, &[]);
    let (page, all) = (&console.page, keys(5));
    console.hold(0, ORDERS, &all[..1], HOUR);
    console.hold(1, ORDERS, &all[1..], 2 * HOUR);
    console.open("messages");
    page.wait_for_count("#selection button:disabled", 3);
    page.click(&format!("{ROWS}:nth-child(1) input"));
    page.click(&format!("{ROWS}:nth-child(2) input"));
    console.press("#selection", "cancel");
    page.wait_for_count("#preview tbody tr", 2);
    console.expect_result("Cancel 2 messages?");
    assert_eq!(console.find("order-0")["state"], "pending");
    console.press("#selection", "cancel");
    console.submit();
    console.expect_result("Cancelled: will not be delivered · 2 messages");
    page.wait_for_count(ROWS, 3);
    page.wait_for_count("#selection input:focus", 1);
    assert_eq!(console.find("order-1")["state"], "cancelled");

    // The form accepts what the table displays, in the browser's zone.
    page.click("#selection input");
    console.press("#selection", "reschedule");
    page.type_into("[name=due]", &format!("3700d{ENTER}"));
    page.wait_for_text("dialog", "--max-delay");
    let shown = page.run("return new Date(Date.now() + 864e5).toISOString().slice(0, 10)");
    let shown = format!("{} 23:30:00", shown.as_str().unwrap());
    page.type_into("[name=due]", &shown);
    page.wait_for_text("dialog output", &shown);
    console.submit();
    console.expect_result("Rescheduled · 3 messages");
    page.wait_for_text(ROWS, &shown);
    assert_eq!(console.find("order-4")["due"], format!("{}T15:30:00.000Z", &shown[..10]));

    // One of the selected messages is gone by the time of the request.
    page.click("#selection input");
    assert_eq!(console.api("DELETE", "timers/unique-order-2", "").status, 200);
    console.press("#selection", "deliver");
    console.submit();
    page.wait_for_text("#outcomes table", "order-2");
    console.expect_result("unless paused or rate limited · 2 messages");
    console.await_deliveries(0, ORDERS, 2);
    console.open("messages?state=cancelled");
    page.wait_for_count(ROWS, 3);
    page.wait_for_text(ROWS, "order-2");
    console.finish();
}

#[test]
fn detail_shows_contents_and_timeline_as_text() {
    const MARKUP: &str = "<img/src=x/onerror=document.title='hacked'>";
    let console = Console::start(1, &[]);
    let page = &console.page;
    console.hold(0, ORDERS, &[MARKUP], HOUR);
    console.open("messages");
    console.search(MARKUP);
    console.press(ROWS, "detail");
    page.wait_for_text("#body", &format!("the body of {MARKUP}"));
    page.wait_for_text("#properties", "订单");
    page.reload();
    console.press("#detail", "reschedule");
    console.submit();
    console.expect_result("Rescheduled");
    page.wait_for_text("#timeline", "Rescheduled · in the console · selected by id · token ops");
    console.press("#detail", "cancel");
    page.wait_for_text("#preview", MARKUP);
    console.submit();
    console.expect_result("Cancelled");
    page.wait_for_count("#detail [data-action=cancel]", 0);
    page.wait_for_text("#timeline", "Cancelled · in the console");
    assert_eq!(page.run("return document.querySelectorAll('img').length"), json!(0));
    console.open("audit");
    page.wait_for_text("#audit tbody tr", "ops asked to cancel message");
    console.finish();
}

#[test]
fn a_reschedule_in_the_repeated_hour_keeps_its_offset() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    console.hold(0, ORDERS, &keys(1), HOUR);
    // New York has 01:30 twice on the first Sunday of November.
    let day = page.run(
        "const day = new Date(Date.UTC(new Date().getUTCFullYear() + 1, 10, 7));
         return new Date(day - day.getUTCDay() * 864e5).toISOString().slice(0, 10)",
    );
    let day = day.as_str().unwrap();
    let due = json!({"due": format!("{day}T06:30:00Z")}).to_string();
    assert_eq!(console.api("PATCH", "timers/unique-order-0", &due).status, 200);
    page.set_zone("America/New_York");
    console.open("messages");
    page.click("#selection input");
    console.press("#selection", "reschedule");
    page.wait_for_text("dialog output", &format!("{day} 01:30:00"));
    let shown = page.run("return document.querySelector('[name=due]').value");
    page.type_into("[name=due]", &format!("{day} 01:45"));
    page.wait_for_text("dialog output", &format!("01:45:00 -04:00 or {day} 01:45:00 -05:00"));
    page.type_into("[name=due]", &shown.as_str().unwrap().replace("01:30", "01:45"));
    console.submit();
    console.expect_result("Rescheduled");
    assert_eq!(console.find("order-0")["due"], format!("{day}T06:45:00.000Z"));
    console.finish();
}

#[test]
fn search_by_name_shows_the_pending_message_and_the_replaced_one() {
    const NAME: &str = "<b>payment-4711</b>";
    let console = Console::start(1, &[]);
    let page = &console.page;
    let properties = [("SCHEDULE_NAME", NAME), ("SCHEDULE_EXPIRE_MS", "60000")];
    console.hold_with(0, ORDERS, &["older"], HOUR, &properties);
    // The lookups by key and by name both find this one.
    console.hold_with(0, ORDERS, &[NAME], 2 * HOUR, &properties);
    console.open_until("messages?state=replaced", ROWS, "Replaced");
    page.wait_for_count(ROWS, 1);

    console.open("messages");
    console.search(NAME);
    page.wait_for_count(ROWS, 2);
    let (older, newer) = (format!("{ROWS}:nth-child(1)"), format!("{ROWS}:nth-child(2)"));
    page.wait_for_text(&older, "Replaced");
    page.wait_for_text(&older, NAME);
    page.wait_for_text(&newer, "Pending");
    page.wait_for_count("#messages[data-state=partial]", 0);

    console.press(&newer, "detail");
    page.wait_for_text("#timeline", "Expires");
    console.press("#detail", "close");
    page.wait_for_count("#detail", 0);
    console.press(&older, "detail");
    page.wait_for_text("#timeline", "Replaced");
    page.wait_for_text("#detail", "withdrawn by a later message with the same name");
    page.wait_for_text("#detail dl", NAME);
    page.wait_for_count("#detail [data-action=cancel]", 0);
    page.wait_for_count("b", 0);
    console.finish();
}

#[test]
fn peer_that_is_down_makes_results_partial_and_never_stale() {
    let mut console = Console::start(2, &[]);
    console.hold(0, ORDERS, &keys(4), HOUR);
    console.hold(1, ORDERS, &["remote"], HOUR);
    assert_eq!(console.api("DELETE", "timers/unique-order-0", "").status, 200);
    console.proxies[1].kill();
    let (page, peer) = (&console.page, &console.proxies[1].admin);
    console.open("messages?key=order-0");
    page.wait_for_text(ROWS, "Cancelled");
    console.search("remote");
    page.wait_for_text("#messages", "Not found at the proxies that responded.");
    page.wait_for_text("#messages[data-state=partial]", peer);
    page.wait_for_count(ROWS, 0);

    for (key, action) in [("order-1", "cancel"), ("order-2", "reschedule"), ("order-3", "deliver")]
    {
        console.search(key);
        page.wait_for_text(ROWS, key);
        page.wait_for_text(ROWS, "Pending");
        page.click("#selection input");
        console.press("#selection", action);
        console.submit();
        console.expect_result(&format!("No result from {peer}"));
    }
    console.await_deliveries(0, ORDERS, 1);
    assert_eq!(console.find("order-1")["state"], "cancelled");

    console.open("cluster");
    page.wait_for_text("#proxies tbody tr:nth-child(2)", "Unreachable");
    page.wait_for_text("#status", "Not all messages are counted, so some may be late");
    assert_eq!(page.text("main").matches("Incomplete").count(), 1);
    console.finish();
}
