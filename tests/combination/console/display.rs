//! Charts, the cluster view, languages and narrow screens.

use serde_json::json;

use super::{BILLS, Console, FULL_TOKEN, ORDERS, ROWS, keys};
use crate::scenario::{Fault, HOUR};
use crate::wire::request::SEND;
use crate::wire::response::BUSY;

#[test]
fn charts_have_axes_and_mark_only_what_a_pause_delays() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    page.wait_for_text("#forecast", "No message is due in this period.");
    assert_eq!(console.api("PUT", "pauses?topic=Orders", r#"{"for": "2h"}"#).status, 200);
    console.hold(0, ORDERS, &keys(10), HOUR);
    console.hold(0, ORDERS, &keys(40), 5 * HOUR);
    console.hold(0, BILLS, &keys(1), 200);
    console.await_deliveries(0, BILLS, 1);
    console.open("");
    page.wait_for_text("#forecast figcaption", "Due during a pause");
    let bars = console.api("GET", "forecast?step=1d&count=2", "").json()["bars"].take();
    let sum =
        |field| bars.as_array().unwrap().iter().map(|it| it[field].as_u64().unwrap()).sum::<u64>();
    assert_eq!([sum("due"), sum("paused")], [50, 10]);
    let chart = page.run(
        "const all = (selector) => [...document.querySelectorAll('#forecast ' + selector)];
         const height = (selector) => all(selector).reduce((sum, it) => sum + it.height.baseVal.value, 0);
         return [all('.value-tick')[0].textContent, all('.time-tick').length > 3,
                 Math.round(height('rect.first') / height('rect.second'))]",
    );
    assert_eq!(chart, json!(["0", true, 4]), "the axis is linear");

    page.wait_for_count("#activity path", 4);
    page.wait_for_text("#activity figure:last-child figcaption", "Oldest waiting");
    page.click("#forecast a");
    page.wait_for_text(ROWS, "order-0");
    console.finish();
}

#[test]
fn cluster_view_follows_a_takeover() {
    let flags = ["--journal", "--name=NAME", "--standby-for=a,b", "--journal-lease=2s"];
    let mut console = Console::start(2, &flags);
    console.hold(1, ORDERS, &keys(3), HOUR);
    console.open("cluster");
    console.page.wait_for_text("#brokers", "broker-b");
    console.page.wait_for_text("#proxies tbody tr:nth-child(2)", "Ready");
    console.page.wait_for_text("#journals", "b\tbroker-a\ta\tStandby\tb\tSYNC_MASTER");
    console.proxies[1].kill();
    console.page.wait_for_text("#journals", "b\tbroker-a\ta\tOwner\ta\tSYNC_MASTER");
    console.page.wait_for_text("#journals", "No reachable standby follows these journals: a, b");
    console.page.wait_for_text("#proxies", "Unreachable");

    // Each of the four journal queues gets a warning.
    console.brokers.iter().for_each(|broker| broker.inject(&[SEND], Fault::Reject(BUSY)));
    console.open("");
    console.page.wait_for_text("#status", "Show all");
    console.page.wait_for_count("#status .body .notice.warning:not([hidden])", 2);
    console.press("#status", "warnings");
    console.page.wait_for_text("#status", "journal b on broker-b");
    console.page.wait_for_count("#status [hidden]", 0);
    console.finish();
}

#[test]
fn language_follows_the_browser_and_every_control_fits_a_phone() {
    let console = Console::start_signed_out("zh-CN", 1, &[]);
    let page = &console.page;
    page.wait_for_text("dialog", "登录");
    console.sign_in(FULL_TOKEN);
    console.hold(0, ORDERS, &["k".repeat(200)], HOUR);
    assert_eq!(console.api("PUT", "rates?topic=Orders", r#"{"perSecond": 5}"#).status, 200);
    page.resize(360, 740);
    let outside = "return [...document.querySelectorAll('button, input, select, a, td')]
        .filter(it => it.getBoundingClientRect().right > innerWidth).map(it => it.outerHTML)";
    for (language, title) in [("zh-CN", "没有消息延误"), ("en", "No message is late")] {
        for view in ["", "messages", "topics", "cluster", "audit"] {
            console.open(view);
            page.wait_for_text("#status", title);
            assert_eq!(page.run(outside), json!([]), "{language} {view}");
        }
        assert_eq!(page.run("return document.documentElement.lang"), language);
        page.click("[name=language] [value=en]");
        page.reload();
        page.wait_for_count("#status .summary", 1);
    }
    let foreign = "return performance.getEntries().filter(it => /^\\w+:/.test(it.name))
        .filter(it => new URL(it.name).origin !== location.origin).length";
    assert_eq!(page.run(foreign), 0);
    console.finish();
}
