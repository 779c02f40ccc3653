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
fn an_operator_finds_cancels_and_pauses() {
    let turn = harness::take();
    let topic = turn.topic("Console", 1);
    let proxy = turn.proxy();
    let producer = turn.producer(&proxy.namesrv);
    let far = now_ms() + 3_600_000;
    let odd = "<img/src=x/onerror=document.title='hacked'>";
    for (body, key) in [("first", "order-4711"), ("second", odd)] {
        let send =
            Send::new(&topic, body).property("KEYS", key).property("__STARTDELIVERTIME", far);
        assert_held(&producer.must_send(&send), &proxy);
    }

    let page = Browser::open(&format!("http://{}/", proxy.admin));
    page.until("#says", "2 messages wait, none is late; nothing that was accepted is lost.");
    page.until("#topics tbody", &topic);
    // Search by key with the keyboard only.
    page.type_into("[name=name]", &format!("order-4711{ENTER}"));
    page.until("#found", "pending");
    page.click("#found article button");
    page.until("#ask-title", "Cancel this message?");
    page.click("#ask button.main");
    page.until("#found article strong", "cancelled: it will never come");
    page.until("#changes", "DELETE /api/v1/timers/");
    assert_eq!(proxy.metric("store_pending"), 1);

    page.clear("[name=name]");
    page.type_into("[name=name]", &format!("{odd}{ENTER}"));
    page.until("#found", odd);
    assert_eq!(page.run("return document.title"), json!("Timer proxy"));
    assert_eq!(page.run("return document.querySelectorAll('main img').length"), json!(0));

    page.click("#topics tbody button");
    page.until("#ask-title", &format!("Pause {topic}?"));
    page.type_into("#ask input", &format!("{TAB}{TAB}{ENTER}"));
    page.until("#causes", "from the console");
    page.click("#causes button");
    page.until("#ask-title", "Resume?");
    page.click("#ask button.main");
    page.until("#changes", "DELETE /api/v1/pauses");

    page.resize(380, 800);
    let overflows =
        "return document.documentElement.scrollWidth > document.documentElement.clientWidth";
    assert_eq!(page.run(overflows), json!(false), "the page overflows a phone screen");
    assert_eq!(page.errors(), json!([]));
}
