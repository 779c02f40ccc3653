//! What the console shows is current or says its age, and a refresh disturbs nothing.

use serde_json::json;

use super::{Console, ORDERS, ROWS, keys};
use crate::model::ConsumerGroup;
use crate::scenario::HOUR;

const SERIES: [(&str, &str); 3] =
    [("SCHEDULE_NAME", "job"), ("SCHEDULE_MODE", "repeat"), ("SCHEDULE_REPEAT", "1d")];

/// As if the tab returned after two minutes.
fn return_to_tab(console: &Console) {
    console.page.run(
        "const earlier = Date.now;
         Date.now = () => earlier() + 120000;
         document.dispatchEvent(new Event('visibilitychange'))",
    );
}

/// The proxy handles the next `count` steps of a cancel, but their responses are lost.
fn lose_responses(console: &Console, count: usize) {
    console.page.run(&format!(
        "const original = window.fetch;
         let left = {count};
         window.fetch = async (url, options) => {{
           const response = await original(url, options);
           if (options.method === 'DELETE' && left-- > 0) throw new TypeError('lost');
           return response;
         }}"
    ));
}

#[test]
fn views_follow_the_proxy_or_show_their_age() {
    let console = Console::start(1, &[]);
    let (page, all) = (&console.page, keys(3));
    console.hold(0, ORDERS, &all[..1], HOUR);
    console.open("messages");
    page.run("getSelection().selectAllChildren(document.querySelector('tbody a'))");
    console.hold(0, ORDERS, &all[1..2], 2 * HOUR);
    return_to_tab(&console);
    page.wait_for_count(ROWS, 2);
    page.wait_for_text("#status .counters", "2 Pending");
    assert_eq!(page.run("return String(getSelection())"), "order-0");

    // Ticked rows stay until the operator asks.
    page.click(&format!("{ROWS} input"));
    console.hold(0, ORDERS, &all[2..], 3 * HOUR);
    return_to_tab(&console);
    page.wait_for_text("#status .counters", "3 Pending");
    page.wait_for_text("#messages > .age:not([hidden])", "As of 20");
    page.wait_for_count(ROWS, 2);
    console.press("#messages", "refresh");
    page.wait_for_count(ROWS, 3);
    page.wait_for_count("tbody :checked", 1);

    console.press(ROWS, "detail");
    page.wait_for_text("#detail", "Pending");
    assert_eq!(console.api("DELETE", "timers/unique-order-0", "").status, 200);
    return_to_tab(&console);
    page.wait_for_text("#detail", "Cancelled");

    page.run("window.fetch = () => new Promise(() => {})");
    return_to_tab(&console);
    for section in ["#status", "#message"] {
        page.wait_for_text(&format!("{section} > .age:not([hidden])"), "As of 20");
    }
    console.finish();
}

#[test]
fn a_click_is_ignored_on_a_row_that_has_just_moved_under_the_pointer() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    console.hold(0, ORDERS, &keys(2), HOUR);
    console.open("messages");
    // While the page's time stands still, the pointer has just moved, and no periodic refresh applies.
    let ticked = page.run(
        "const { x, y } = document.querySelector('tbody input').getBoundingClientRect();
         const at = { clientX: x + 5, clientY: y + 5, bubbles: true, cancelable: true };
         const click = () => {
           document.elementFromPoint(at.clientX, at.clientY).dispatchEvent(new MouseEvent('click', at));
           return document.querySelectorAll('tbody :checked').length;
         };
         let nowMs = performance.now();
         performance.now = () => nowMs;
         dispatchEvent(new MouseEvent('pointermove', at));
         const { request } = await import(new URL('console/api.js', location.href));
         await request('DELETE', 'timers/unique-order-0');
         const body = document.querySelector('#messages .body');
         const replaced = new Promise(done => new MutationObserver(done).observe(body, { childList: true }));
         document.dispatchEvent(new Event('proxy-changed'));
         await replaced;
         const atOnce = click();
         nowMs += 2000;
         return [atOnce, click()]",
    );
    assert_eq!(ticked, json!([0, 1]));
    console.finish();
}

#[test]
fn a_failing_series_is_never_green_and_its_runs_are_current() {
    let console = Console::start(1, &[]);
    let (page, broker) = (&console.page, &console.brokers[0]);
    let run = |count: usize| {
        console.api("PATCH", "timers?topic=Orders&name=job", r#"{"due": "0s"}"#);
        console.await_deliveries(0, ORDERS, count);
    };
    console.hold_with(0, ORDERS, &["report"], HOUR, &SERIES);
    run(1);
    let group = ConsumerGroup { topic: ORDERS, offset: 1, ..ConsumerGroup::default() };
    broker.set_group("jobs", group);
    console.open("series");
    page.wait_for_text("#series .badge.good", "Delivered");
    broker.store_copy("%DLQ%jobs", &broker.records(ORDERS)[0]);
    return_to_tab(&console);
    page.wait_for_text("#series .badge.bad", "Dead letter");
    page.wait_for_count("#series .badge.good", 0);

    console.press("#series", "runs");
    page.wait_for_count("#runs > .body > .table tbody tr", 1);
    run(2);
    broker.store_copy("%DLQ%jobs", &broker.records(ORDERS)[1]);
    return_to_tab(&console);
    page.wait_for_count("#runs > .body > .table .badge.bad", 2);
    page.wait_for_count("#runs .badge.good", 0);
    console.press("#runs-dialog", "close");

    console.api("PUT", "series/pauses?topic=Orders&name=job", r#"{"for": "next"}"#);
    page.resize(1280, 800);
    console.open_until("series", "#series", "Skips the occurrence");
    page.wait_for_text("#series .badge.bad", "Dead letter");
    let overflows = "const it = document.querySelector('#series .table');
         return it.scrollWidth > it.clientWidth";
    assert_eq!(page.run(overflows), false);
    console.finish();
}

#[test]
fn a_cancel_whose_response_is_lost_reports_the_truth_and_its_backup() {
    let console = Console::start(2, &[]);
    let page = &console.page;
    let cancel = |keys: &[String], lost| {
        console.hold(0, ORDERS, &keys[..1], HOUR);
        console.hold(1, ORDERS, &keys[1..], HOUR);
        console.open("messages?topic=Orders");
        lose_responses(&console, lost);
        console.press("#matching", "cancel-matching");
        page.wait_for_text("dialog", "Cancel 3 messages?");
        console.submit();
    };
    let all = keys(6);
    cancel(&all[..3], 1);
    page.wait_for_text("#undo", "rocketmq-timer-proxy undo ");
    console.expect_result("Cancelled: will not be delivered · 3 messages");

    cancel(&all[3..], 2);
    page.wait_for_text("#outcomes", "Unknown: may have been cancelled · 3 messages");
    assert!(!page.text("#outcomes").contains("Not reached"));
    let undo = page.text("#undo code");
    assert!(undo.starts_with("rocketmq-timer-proxy undo "), "{undo}");
    console.press("#outcomes", "repeat");
    page.wait_for_text("#outcomes", "Cancelled: will not be delivered · 3 messages");
    assert_eq!(page.text("#undo code"), undo);
    console.finish();
}

#[test]
fn back_closes_a_dialog_and_expired_messages_lead_to_what_became_of_them() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    console.hold_with(0, ORDERS, &["late"], -HOUR, &[("SCHEDULE_EXPIRE_MS", "1")]);
    console.open("audit");
    console.open("");
    console.press("#conditions", "expired");
    console.press("#expired [data-key=Orders]", "deliver-expired");
    page.wait_for_count("dialog", 2);
    for left in [1, 0] {
        page.run("history.back()");
        page.wait_for_count("dialog", left);
    }
    assert_eq!(page.run("return location.hash"), "#/");

    // A dialog that has been closed costs no step.
    console.press("#conditions", "expired");
    console.press("#expired-dialog", "close");
    page.wait_for_count("dialog", 0);
    page.run("history.back()");
    page.wait_for_count("#audit", 1);

    console.open("");
    console.press("#conditions", "expired");
    page.click("#expired tbody a");
    page.wait_for_text(ROWS, "late");
    console.press(ROWS, "detail");
    page.wait_for_text("#detail", "It was saved");
    assert_eq!(console.api("POST", "expired/deliver", "").json()["queued"], 1);
    return_to_tab(&console);
    page.wait_for_text("#detail", "is no longer saved");
    page.run("history.back()");
    page.wait_for_count("dialog", 0);
    assert_eq!(page.run("return location.hash"), "#/messages?topic=Orders&state=expired");
    console.finish();
}
