//! Tokens, and a proxy that does not respond.

use super::{BILLS, Console, ENTER, FULL_TOKEN, ORDERS, READ_TOKEN, ROWS, keys};
use crate::scenario::{Fault, HOUR};
use crate::wire::request::{SEND, SEND_BATCH};
use crate::wire::response::ILLEGAL;

#[test]
fn read_only_token_sees_everything_and_changes_nothing() {
    let console = Console::start_signed_out("en", 1, &["--park-after=1s"]);
    let page = &console.page;
    console.brokers[1].inject(&[SEND, SEND_BATCH], Fault::Reject(ILLEGAL));
    console.hold(0, ORDERS, &keys(2), HOUR);
    for (path, body) in [
        ("pauses?topic=Orders", "{}"),
        ("rates?topic=Orders", r#"{"perSecond": 5}"#),
        ("redirects?from=broker-a&to=broker-b", ""),
    ] {
        assert_eq!(console.api("PUT", path, body).status, 200);
    }
    console.hold(0, BILLS, &["parked"], 200);
    page.type_into("[name=token]", &format!("not-a-valid-token{ENTER}"));
    page.wait_for_text("dialog", "does not accept this token");
    console.sign_in(READ_TOKEN);
    page.wait_for_text("header", "Read-only");

    let expect_disabled = |actions: &[&str]| {
        for action in actions {
            page.wait_for_count(&format!("main:has([data-action={action}])"), 1);
            page.wait_for_count(&format!("[data-action={action}]:enabled"), 0);
        }
    };
    console.open("topics");
    expect_disabled(&["pause", "resume", "limit", "remove-limit", "remove-redirect", "redrive"]);
    console.open("messages?state=parked");
    expect_disabled(&["redrive", "cancel-all"]);
    console.open("cluster");
    expect_disabled(&["redirect", "remove-redirect"]);
    console.open("messages?topic=Orders");
    page.click("#selection input");
    console.press(ROWS, "detail");
    page.wait_for_text("#body", "the body of order-0");
    expect_disabled(&["cancel", "reschedule", "deliver", "cancel-matching"]);

    console.press("#detail", "close");
    console.press("header", "sign-out");
    console.sign_in(FULL_TOKEN);
    page.click("#selection input");
    page.wait_for_count("#selection button:enabled", 3);
    console.finish();
}

#[test]
fn data_is_marked_as_outdated_while_the_proxy_is_down() {
    let mut console = Console::start(1, &[]);
    console.hold(0, ORDERS, &keys(1), HOUR);
    console.open("messages");
    console.page.click("#selection input");
    console.proxies[0].kill();
    console.page.wait_for_text("#status[data-state=outdated]", "The proxy did not respond.");
    console.press("#selection", "cancel");
    console.submit();
    console.expect_result("Undecided: try again");
    console.search("order-0");
    console.page.wait_for_text("#messages[data-state=failed]", "The proxy did not respond.");
    console.page.wait_for_count(ROWS, 0);

    console.proxies[0].settings.listen = "127.0.0.1:0".into();
    console.proxies[0].restart();
    console.open("messages");
    console.page.wait_for_text("#messages[data-state=ready]", "order-0");
    console.finish();
}
