//! Pauses, rate limits, redirects and redrives.

use super::{BILLS, Console, ENTER, ORDERS, keys};
use crate::scenario::{Fault, HOUR};
use crate::wire::request::{SEND, SEND_BATCH};
use crate::wire::response::ILLEGAL;

const NONE: &str = "No pause, rate limit, quota or redirect is in effect.";

/// Confirms a dialog. With a peer down, it stays open to say so.
fn confirm(console: &Console, is_peer_down: bool) {
    console.submit();
    if is_peer_down {
        console.expect_result(&format!("not confirmed by {}", console.proxies[1].admin));
    }
    console.page.wait_for_count("dialog", 0);
}

fn set_and_remove_each_override(is_peer_down: bool) {
    let mut console = Console::start(2, &[]);
    console.hold(0, ORDERS, &["later"], HOUR);
    if is_peer_down {
        console.proxies[1].kill();
    }
    let page = &console.page;
    console.open("topics");
    console.press("#topics", "pause");
    page.type_into("[name=reason]", "<b>maintenance</b>");
    confirm(&console, is_peer_down);
    page.wait_for_text("#overrides", "by ops: <b>maintenance</b>");
    page.wait_for_count("#topics [data-key=Orders] [data-action=resume]:focus", 1);
    console.hold(0, ORDERS, &["paused"], 200);
    console.open_until("", "#conditions", "Topic Orders is paused · 1 message");
    console.await_deliveries(0, ORDERS, 0);
    console.press("#conditions", "resume");
    confirm(&console, is_peer_down);
    console.await_deliveries(0, ORDERS, 1);

    console.press("#overrides", "limit");
    page.type_into("[name=topic]", ORDERS);
    page.type_into("[name=rate]", "1500");
    confirm(&console, is_peer_down);
    page.wait_for_text("#overrides", "1,500 per second and proxy");
    assert_eq!(console.api("GET", "topics", "").json()["topics"][0]["limit"], 1500);
    console.press("#overrides", "remove-limit");
    confirm(&console, is_peer_down);
    page.wait_for_text("#overrides:focus", NONE);

    console.brokers[0].inject(&[SEND, SEND_BATCH], Fault::Disconnect);
    console.hold(0, ORDERS, &["redirected"], 200);
    console.open("cluster");
    console.press("#brokers", "redirect");
    page.wait_for_text("dialog", "stays until you remove it");
    confirm(&console, is_peer_down);
    console.await_deliveries(1, ORDERS, 1);
    console.brokers[0].heal();
    console.open("");
    page.wait_for_text("#overrides", "to broker-b");
    console.press("#overrides", "remove-redirect");
    confirm(&console, is_peer_down);
    page.wait_for_text("#overrides", NONE);
    assert!(console.api("GET", "brokers", "").json()["brokers"][0]["redirectedTo"].is_null());
    console.finish();
}

#[test]
fn each_override_is_visible_and_reversible() {
    set_and_remove_each_override(false);
}

#[test]
fn overrides_name_the_peer_that_is_down() {
    set_and_remove_each_override(true);
}

#[test]
fn parked_messages_are_retried_and_mistakes_are_explained() {
    let mut console = Console::start(2, &["--park-after=1s"]);
    console.brokers[0].inject(&[SEND, SEND_BATCH], Fault::Reject(ILLEGAL));
    console.hold(0, BILLS, &keys(1), 200);
    console.proxies[1].kill();
    let page = &console.page;
    console.press("#conditions", "redrive");
    console.brokers[0].heal();
    console.submit();
    page.wait_for_text("dialog", "not confirmed by");
    console.expect_result("Retrying");
    console.await_deliveries(0, BILLS, 1);

    console.press("#overrides", "pause");
    page.type_into("[name=topic]", "Blils");
    page.type_into("[name=until]", &format!("soon{ENTER}"));
    page.wait_for_text("dialog", "\"soon\" is not a time");
    page.type_into("[name=until]", &format!("1h 30m{ENTER}"));
    console.expect_result("no topic \"Blils\" is known");
    console.finish();
}
