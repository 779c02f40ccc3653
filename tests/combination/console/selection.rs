//! Searching, counting, exporting and cancelling all messages of a selection.

use serde_json::{Value, json};

use super::{BILLS, Console, ENTER, ORDERS, ROWS, keys};
use crate::scenario::HOUR;

const TAG: &str = "<b>关闭'&\"</b>";
const SERIES: [(&str, &str); 4] = [
    ("TAGS", TAG),
    ("SCHEDULE_NAME", "nightly"),
    ("SCHEDULE_MODE", "repeat"),
    ("SCHEDULE_REPEAT", "1d"),
];

/// Replaces the responses of the selection route for one method. The proxy would need far more
/// messages for a second step. The page waits for `respond`, and `queries` has its requests.
fn script_steps(console: &Console, method: &str) {
    console.page.run(&format!(
        "const original = window.fetch;
         window.queries = [];
         window.fetch = (url, options) => {{
           if (!url.includes('/selection?') || options.method !== '{method}') return original(url, options);
           queries.push(new URLSearchParams(url.split('?')[1]));
           return new Promise(resolve => window.respond = body => resolve(Response.json(body)));
         }}"
    ));
}

/// The cursor of each scripted request.
fn cursors(console: &Console) -> Value {
    console.page.run("return queries.map(it => it.get('cursor'))")
}

fn respond(console: &Console, step: &Value) {
    console.page.run(&format!("respond({step})"));
}

#[test]
fn every_criterion_narrows_the_list_and_its_total() {
    let console = Console::start(2, &[]);
    let (page, all) = (&console.page, keys(70));
    console.hold_with(0, ORDERS, &all[..30], HOUR, &[("TAGS", TAG)]);
    console.hold_with(1, ORDERS, &all[30..60], 2 * HOUR, &[("TAGS", TAG)]);
    console.hold(0, ORDERS, &all[60..], 4 * HOUR);
    console.hold(1, BILLS, &["订单-4711"], HOUR);
    console.open("messages");
    page.wait_for_text("#total", "Total: 71 messages");
    page.type_into("[name=tag]", &format!("{TAG}{ENTER}"));
    page.wait_for_text("#total", "Total: 60 messages");
    page.wait_for_text(ROWS, "order-0");
    console.press("#messages", "next");
    page.wait_for_count(ROWS, 10);
    page.reload();
    page.wait_for_text(ROWS, "order-50");
    page.wait_for_count("[data-action=next]:disabled", 1);
    assert_eq!(page.run("return document.querySelector('[name=tag]').value"), TAG);
    page.wait_for_count("b", 0);

    for (query, count) in [
        ("contains=order-6", 11),
        ("contains=order-6&from=3h", 10),
        ("contains=order-6&state=overdue", 0),
        ("topic=Orders&client=127.0.0.1&sentFrom=-1h", 70),
        ("client=127.0.0.2", 0),
        ("sentTo=-1h", 0),
        ("key=order-1&tag=other", 0),
    ] {
        console.open(&format!("messages?{query}"));
        page.wait_for_text("#total", &format!("Total: {count} messages"));
    }
    console.open("messages?state=parked&tag=close");
    page.wait_for_text("#messages[data-state=failed]", "only together with a key");
    page.type_into("[name=sentFrom]", &format!("1h{ENTER}"));
    page.wait_for_count("[name=sentFrom]:invalid", 1);

    console.open("messages?contains=4711");
    page.wait_for_text(ROWS, "订单-4711");

    console.api("DELETE", "timers?topic=Bills&key=%E8%AE%A2%E5%8D%95-4711", "");
    page.reload();
    console.press("#messages", "search-cancelled");
    page.wait_for_text(ROWS, "订单-4711");
    page.wait_for_text("#total", "Total: 1 message");
    console.finish();
}

#[test]
fn all_matching_messages_are_exported_and_cancelled_and_series_only_on_request() {
    let console = Console::start(2, &[]);
    let (page, all) = (&console.page, keys(60));
    console.hold_with(0, ORDERS, &all[..20], HOUR, &[("TAGS", TAG)]);
    console.hold_with(1, ORDERS, &all[20..], HOUR, &[("TAGS", TAG)]);
    console.hold_with(1, ORDERS, &["job"], HOUR, &SERIES);
    console.hold(0, ORDERS, &["untagged"], HOUR);
    console.hold_with(0, BILLS, &["bill"], HOUR, &[("TAGS", TAG)]);
    page.resize(390, 740);
    console.open("messages");
    console.press("#matching", "cancel-matching");
    console.expect_result("A cancel covers one topic.");
    page.type_into("[name=topic]", ORDERS);
    page.type_into("[name=tag]", &format!("{TAG}{ENTER}"));
    page.wait_for_text("#total", "Total: 61 messages");

    // Keeps the file in the page.
    page.run("URL.createObjectURL = blob => (window.file = blob, 'none'); HTMLAnchorElement.prototype.click = () => {}");
    console.press("#matching", "export");
    console.submit();
    console.expect_result("Exported · 61 messages");
    let file = page.run("return await file.text()");
    let lines: Vec<_> = file.as_str().unwrap().lines().collect();
    assert_eq!(lines[61..], [r#"{"messages":61,"complete":true}"#]);

    console.press("#matching", "cancel-matching");
    page.wait_for_text("dialog", "Cancel 60 messages?");
    page.wait_for_text("#criteria", TAG);
    let overflows =
        "const it = document.querySelector('dialog'); return it.scrollWidth > it.clientWidth";
    assert_eq!(page.run(overflows), false);
    assert_eq!(console.find("order-0")["state"], "pending");
    console.submit();
    page.wait_for_count("#backups li", 2);
    page.wait_for_count("#outcomes .notice", 1);
    console.expect_result("Cancelled: will not be delivered · 60 messages");
    page.wait_for_text("#total", "Total: 1 message");
    assert_eq!(console.find("order-59")["state"], "cancelled");

    console.switch_to_chinese();
    console.press("#matching", "cancel-matching");
    page.wait_for_text("dialog", "没有匹配的消息。");
    page.wait_for_count("dialog [data-action=submit]:disabled", 1);
    page.click("dialog [name=series]");
    page.wait_for_text("dialog", "这会永久终止 1 条周期消息：nightly");
    page.click("dialog [name=noBackup]");
    page.wait_for_count("dialog [data-action=submit]:enabled", 1);
    console.submit();
    page.wait_for_count("#outcomes:not(:has(#backups))", 1);
    console.expect_result("已终止 1 条周期消息");
    let states = ["job", "untagged", "bill"].map(|key| console.find(key)["state"].take());
    assert_eq!(states, ["cancelled", "pending", "pending"]);
    console.open("audit");
    page.wait_for_text("#audit", &format!("主题 Orders 的消息，限 Tag 为 {TAG}，包括周期消息"));
    page.wait_for_count("b", 0);
    console.finish();
}

#[test]
fn a_search_and_a_cancel_show_their_progress_and_can_be_stopped() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    console.hold(0, ORDERS, &keys(5), HOUR);
    console.open("messages?topic=Orders");
    script_steps(&console, "DELETE");
    console.press("#matching", "cancel-matching");
    page.wait_for_text("dialog", "Cancel 5 messages?");
    console.submit();
    let cancelled = |outcome: &str, cursor: &str| {
        let messages = [json!({"id": cursor, "outcome": outcome, "why": TAG})];
        json!({"messages": messages, "saved": cursor, "undo": "2a", "complete": true, "cursor": cursor})
    };
    page.wait_for_text("dialog .progress", "0 of 5");
    respond(&console, &cancelled("never", "first"));
    page.wait_for_text("dialog .progress", "1 of 5");
    console.press("dialog", "stop");
    respond(&console, &cancelled("delivered", "second"));
    page.wait_for_text("#outcomes", "Cancelled: will not be delivered · 1 message");
    page.wait_for_text("#outcomes", "Too late: already delivered · 1 message");
    page.wait_for_text("#outcomes", "Not reached · 3 messages");
    page.wait_for_text("#outcomes table", TAG);
    page.wait_for_count("#backups li", 2);
    page.wait_for_text("#undo", "Undo with: rocketmq-timer-proxy undo 2a");
    console.expect_result("The cancel is not complete.");
    assert_eq!(cursors(&console), json!([null, "first"]));

    script_steps(&console, "GET");
    let found = |key: &str, due_ms: u64, steps: u64| {
        let place = format!("{due_ms}.1");
        let messages = [json!({"id": key, "state": "pending", "dueMs": due_ms, "place": place})];
        json!({"messages": messages, "matched": steps, "scanned": steps, "total": 4, "cursor": key})
    };
    page.type_into("[name=contains]", &format!("order{ENTER}"));
    page.wait_for_text("#matching .progress", "Searching…");
    respond(&console, &found("later", 2_000, 1));
    page.wait_for_text("#matching .progress", "Found so far: 1 message");
    console.press("#matching", "stop");
    respond(&console, &found("earlier", 1_000, 2));
    page.wait_for_text("#total", "Stopped at 50%. Found so far: 2 messages");
    page.wait_for_count(ROWS, 2);
    page.wait_for_text(ROWS, "earlier");
    assert_eq!(cursors(&console), json!([null, "later"]));
    console.finish();
}
