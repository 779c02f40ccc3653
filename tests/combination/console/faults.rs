//! A Chinese page that stays open through a fault and its repair.

use serde_json::Value;

use super::{Console, ENTER, ORDERS, ROWS, VIEWS, keys};
use crate::model::Model;
use crate::scenario::{Fault, HOUR, Setup};
use crate::wire::request::{SEND, SEND_BATCH};
use crate::wire::response::ILLEGAL;

fn start_in_chinese(proxies: usize, flags: &[&str]) -> Console {
    let console = Console::start(proxies, flags);
    console.switch_to_chinese();
    console
}

/// Only the admin port stays the same.
fn restart(console: &mut Console, proxy: usize) {
    console.proxies[proxy].settings.listen = "127.0.0.1:0".into();
    console.proxies[proxy].restart();
}

/// Outside commands, the element has no three English words in a row.
#[track_caller]
fn assert_chinese(console: &Console, selector: &str) {
    let english = console.page.run(&format!(
        "const root = document.querySelector('{selector}');
         const commands = [...root.querySelectorAll('code')].map(it => it.innerText);
         const text = commands.reduce((rest, it) => rest.replace(it, ''), root.innerText);
         return text.match(/[a-z]+( [a-z]+){{2,}}/)?.[0] ?? null"
    ));
    assert_eq!(english, Value::Null, "{}", console.page.text(selector));
}

#[test]
fn a_peer_that_is_down_is_named_until_it_returns() {
    let mut console = start_in_chinese(2, &[]);
    console.hold(0, ORDERS, &["local"], HOUR);
    console.hold(1, ORDERS, &["remote"], HOUR);
    console.proxies[1].kill();
    let peer = console.proxies[1].admin.clone();
    console.open_until("", "#conditions", &format!("对等定时代理 {peer}"));
    for view in VIEWS {
        console.open(view);
        console.page.wait_for_text("#status[data-state=partial]", &peer);
        assert_chinese(&console, "main");
    }

    console.open("messages");
    console.page.wait_for_text("#total", "至少 1 条消息");
    restart(&mut console, 1);
    console.page.wait_for_count("#messages[data-state=ready] tbody tr", 2);
    console.page.wait_for_text("#status[data-state=ready]", "2 待投递");
    console.finish();
}

#[test]
fn a_broker_that_is_down_explains_its_late_messages() {
    let mut console = start_in_chinese(1, &[]);
    // The first model also has the name server, so the messages go to the second.
    assert_eq!(console.api("PUT", "redirects?from=broker-a&to=broker-b", "").status, 200);
    std::mem::replace(&mut console.brokers[1], Model::start(Setup::default())).crash();
    console.hold(0, ORDERS, &keys(1), 200);
    let page = &console.page;
    console.open_until("", "#conditions", "连接被拒绝");
    page.wait_for_text("#conditions", "无法连接 Broker broker-b");
    for view in VIEWS {
        console.open(view);
        assert_chinese(&console, "main");
    }

    console.open("");
    console.press("#overrides", "remove-redirect");
    console.submit();
    console.await_deliveries(0, ORDERS, 1);
    console.open_until("messages?state=delivered", ROWS, "order-0");
    console.finish();
}

#[test]
fn a_form_and_the_token_outlast_a_restart() {
    let mut console = start_in_chinese(1, &[]);
    console.hold(0, ORDERS, &keys(1), HOUR);
    console.open("topics");
    console.press("#topics", "limit");
    console.proxies[0].kill();
    console.page.type_into("[name=rate]", &format!("7{ENTER}"));
    console.page.wait_for_text("dialog .notice.bad", "定时代理没有响应。");
    console.page.wait_for_count("#topics[data-state=outdated]", 1);

    restart(&mut console, 0);
    console.submit();
    console.page.wait_for_count("dialog", 0);
    console.page.wait_for_text("#topics[data-state=ready]", "7");
    console.page.wait_for_count(".notice", 0);
    assert_eq!(console.api("GET", "topics", "").json()["topics"][0]["limit"], 7);
    console.finish();
}

#[test]
fn a_parked_message_shows_why_and_can_be_rescheduled() {
    let console = start_in_chinese(1, &["--park-after=1s"]);
    let page = &console.page;
    console.brokers[0].inject(&[SEND, SEND_BATCH], Fault::Reject(ILLEGAL));
    console.hold(0, ORDERS, &keys(1), 200);
    console.open_until("messages?state=parked", ROWS, "order-0");
    console.press(ROWS, "detail");
    page.wait_for_text("#timeline", "Broker 认为消息不合法");
    page.wait_for_text("#timeline", "broker-a：拒绝了消息：");

    console.press("#detail", "reschedule");
    page.type_into("[name=due]", &format!("3700天后{ENTER}"));
    page.wait_for_text("dialog:last-of-type .notice.bad", "--max-delay 只允许");
    assert_chinese(&console, "dialog:last-of-type");
    page.type_into("[name=due]", &format!("2小时后{ENTER}"));
    page.wait_for_count("#outcomes .notice.good", 1);
    assert_eq!(console.find("order-0")["state"], "pending");
    console.finish();
}

#[test]
fn a_cancel_is_undone_from_its_report_and_again_from_the_audit_log() {
    let console = start_in_chinese(2, &[]);
    let (page, all) = (&console.page, keys(3));
    console.hold(0, ORDERS, &all[..1], HOUR);
    console.hold(1, ORDERS, &all[1..], HOUR);
    console.open("messages?topic=Orders");
    console.press("#matching", "cancel-matching");
    page.wait_for_text("dialog", "取消 3 条消息？");
    console.submit();
    console.press("#undo", "undo");
    page.wait_for_count("dialog", 2);
    console.submit();
    page.wait_for_text("#undone", "已恢复 · 3 条消息");
    page.wait_for_count("#undone .notice", 1);

    console.open("audit");
    page.wait_for_text("#audit", "撤销取消操作");
    console.press("#audit", "saved-cancels");
    console.press("#saved-cancels", "undo");
    page.wait_for_count("dialog", 2);
    console.submit();
    page.wait_for_text("#undone", "已存在 · 3 条消息");
    assert_chinese(&console, "#undone");
    console.open("messages?topic=Orders");
    page.wait_for_count(ROWS, 3);
    console.finish();
}
