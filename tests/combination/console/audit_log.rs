//! The audit log as sentences.

use super::{APP_TOKEN, Console, ENTER, ORDERS, keys};
use crate::scenario::HOUR;

const LATEST: &str = "#audit tbody tr";

/// Sends every request that may change state, with an invalid parameter. Returns their number.
fn call_every_route(console: &Console) -> usize {
    let document = console.api("GET", "openapi.json", "").json();
    let mut count = 0;
    for (path, methods) in document["paths"].as_object().unwrap() {
        let path = path.trim_start_matches("/api/v1/").replace("{id}", "%ff");
        for method in methods.as_object().unwrap().keys().filter(|it| *it != "get") {
            console.api(&method.to_uppercase(), &format!("{path}?invalid=1"), "{");
            // Peers send these all the time.
            let unlogged = ["peers/introduction", "names"];
            count += usize::from(!unlogged.contains(&&*path));
        }
    }
    count
}

#[test]
fn every_change_reads_as_a_sentence_in_both_languages() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    let count = call_every_route(&console);
    let mut rows = Vec::new();
    for view in ["audit", "audit?by=applications"] {
        console.open(view);
        let script =
            format!("return [...document.querySelectorAll('{LATEST}')].map(it => it.innerText)");
        rows.extend(page.run(&script).as_array().unwrap().iter().map(ToString::to_string));
    }
    assert_eq!(rows.iter().filter(|it| it.contains("ops asked to")).count(), count, "{rows:#?}");

    console.hold(0, ORDERS, &keys(2), HOUR);
    console.api("PUT", "pauses?topic=Orders", r#"{"for": "2h", "reason": "<b>{who}\u202e"}"#);
    console.api("PUT", "rates?topic=Orders", r#"{"perSecond": 0, "topic": "Other"}"#);
    console.api_as(APP_TOKEN, "DELETE", "timers?topic=Orders&key=order-0", "");
    console.open("audit");
    page.wait_for_text("#audit", "ops asked to limit topic Orders to 0 per second.\n\tRejected");
    page.wait_for_text("#audit", "ops asked to pause topic Orders until 20");
    page.wait_for_text("#audit", r", with the reason “<b>{who}\u{202e}”.");
    assert!(!page.text("#audit").contains("shop"));
    page.click("[name=by] [value=applications]");
    page.wait_for_text(
        LATEST,
        "shop asked to cancel the messages with key order-0 in topic Orders.",
    );
    console.switch_to_chinese();
    page.wait_for_text(LATEST, "shop 请求取消主题 Orders 中 Key 为 order-0 的消息。");
    page.click("[name=raw]");
    page.wait_for_text(LATEST, "DELETE /api/v1/timers?topic=Orders&key=order-0");

    console.press("header", "sign-out");
    page.type_into("[name=token]", &format!("{APP_TOKEN}{ENTER}"));
    page.wait_for_text("main", "令牌 shop 仅供应用使用");
    console.finish();
}
