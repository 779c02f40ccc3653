//! The web console in a real browser, with mouse and keyboard: view the status, find and cancel a
//! message, and pause a topic. User data must be rendered as text, not as HTML.

use serde_json::json;

use crate::browser::Browser;
use crate::child_guard::now_ms;
use crate::driver::Send;
use crate::harness::{self, assert_held};

const ENTER: &str = "\u{e007}";
const TAB: &str = "\u{e004}";

#[test]
fn operator_can_find_cancel_and_pause() {
    let harness = harness::lock();
    let topic = harness.topic("Console", 1);
    let proxy = harness.proxy();
    let producer = harness.producer(&proxy.namesrv);
    let far = now_ms() + 3_600_000;
    let html_key = "<img/src=x/onerror=document.title='hacked'>";
    for (body, key) in [("first", "order-4711"), ("second", html_key)] {
        let send =
            Send::new(&topic, body).property("KEYS", key).property("__STARTDELIVERTIME", far);
        assert_held(&producer.must_send(&send), &proxy);
    }

    let page = Browser::open(&format!("http://{}/", proxy.admin));
    page.wait_for_text(
        "#says",
        "2 messages are pending, none is late; no accepted message was lost.",
    );
    page.wait_for_text("#topics tbody", &topic);
    // Search by key with the keyboard only.
    page.type_into("[name=name]", &format!("order-4711{ENTER}"));
    page.wait_for_text("#found", "pending");
    page.click("#found article button");
    page.wait_for_text("#ask-title", "Cancel this message?");
    page.click("#ask button.main");
    page.wait_for_text("#found article strong", "cancelled: it will not be delivered");
    page.wait_for_text("#changes", "DELETE /api/v1/timers/");
    assert_eq!(proxy.metric("store_pending"), 1);

    page.clear("[name=name]");
    page.type_into("[name=name]", &format!("{html_key}{ENTER}"));
    page.wait_for_text("#found", html_key);
    assert_eq!(page.run("return document.title"), json!("Timer proxy"));
    assert_eq!(page.run("return document.querySelectorAll('main img').length"), json!(0));

    page.click("#topics tbody button");
    page.wait_for_text("#ask-title", &format!("Pause {topic}?"));
    page.type_into("#ask input", &format!("{TAB}{TAB}{ENTER}"));
    page.wait_for_text("#causes", "from the console");
    page.click("#causes button");
    page.wait_for_text("#ask-title", "Resume?");
    page.click("#ask button.main");
    page.wait_for_text("#changes", "DELETE /api/v1/pauses");

    page.resize(380, 800);
    let overflows =
        "return document.documentElement.scrollWidth > document.documentElement.clientWidth";
    assert_eq!(page.run(overflows), json!(false), "the page overflows a phone screen");
    assert_eq!(page.errors(), json!([]));
}
