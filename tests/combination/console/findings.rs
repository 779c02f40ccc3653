//! The headline, the remedies and the audit log say what is true.

use serde_json::json;

use super::{Console, ORDERS, keys};

/// Returns what a dead broker and its effects have observed, and the remedy of the late messages.
const DEAD_BROKER: &str = "const { conditionList } = await import('/console/conditions.js');
    const of = (code, detail, causedBy) =>
      ({ id: code, code, severity: 'page', params: { broker: 'x' }, remedy: '', detail, causedBy });
    const cause = 'broker-unreachable';
    const list = conditionList([
      of(cause, 'the broker has no master (if it is lost for good, run `redirect x y --force`)'),
      of('journal-not-recovered', 'its messages are not recovered here: ' +
        'start the broker, or redirect it if it was renamed', cause),
      of('broker-failing', 'its target y has no master', cause),
      of('messages-late', 'x has no master (a remark without a translation)', cause),
    ]);
    const remedy = list.querySelector('.effect:last-child .remedy');
    return [...list.querySelectorAll('.observation'), remedy].map(it => it.textContent)";

#[test]
fn a_pause_and_a_drain_name_their_cause_and_end_in_one_line() {
    let console = Console::start(1, &[]);
    let page = &console.page;
    console.api("PUT", "rates?topic=Orders", r#"{"perSecond": 1}"#);
    console.api("PUT", "pauses?topic=Orders", r#"{"for": "1h"}"#);
    // Only with an expiry is a message held that is already due.
    console.hold_with(0, ORDERS, &keys(90), -600_000, &[("SCHEDULE_EXPIRE_MS", "86400000")]);
    console.open_until("", "#status h2", "90 messages paused until 20");

    console.api("DELETE", "pauses?topic=Orders", "");
    console.open_until("", "#status h2", "because of a rate limit, until 20");
    page.wait_for_text("#status .summary.warning h2", "1 problem needs attention");
    page.wait_for_text(".condition.warning .cause", "1 per second and proxy, until 20");
    page.wait_for_count(".condition", 1);
    page.wait_for_count(".cause [data-action=remove-limit]", 1);
    page.wait_for_text(".remedy", "raise the limit, or remove it.");

    console.open_until("audit", "#audit tbody tr", "127.0.0.1");
    console.finish();
}

#[test]
fn one_count_heads_the_problems_and_a_remedy_without_a_button_is_a_whole_command() {
    let console = Console::start_without_tokens();
    console.page.wait_for_text("#status h2", "No message is late");
    console.switch_to_chinese();
    let texts = console.page.run(
        "const { conditionLine, conditionList } = await import('/console/conditions.js');
         const of = (code, severity, params) => ({ id: code, code, severity, params, remedy: '' });
         const all = [
           of('journal-loss', 'page', { journal: 'a|b', broker: 'x' }),
           of('messages-parked', 'ticket', { topic: 'T', broker: 'x' }),
         ];
         const commands = [...conditionList(all).querySelectorAll('code')];
         return [conditionLine(all).querySelector('strong'), ...commands].map(it => it.textContent)",
    );
    let admin = &console.proxies[0].admin;
    let command = format!("rocketmq-timer-proxy journal --acknowledge-loss 'a|b' --admin {admin}");
    assert_eq!(texts, json!(["2 个问题", command]));

    let without_journal = console.page.run(
        "const { conditionList } = await import('/console/conditions.js');
         const code = 'broker-unreachable';
         const remedy = 'Start it, or make its brokerIP1 reachable from the proxy. ' +
           'If it is lost for good, redirect its messages: `redirect x NEW_BROKER`.';
         const all = [{ id: code, code, severity: 'page', params: { broker: 'x' }, remedy }];
         return conditionList(all).querySelector('.remedy').textContent",
    );
    assert!(without_journal.as_str().unwrap().ends_with("请重定向其消息。"), "{without_journal}");

    assert_eq!(
        console.page.run(DEAD_BROKER),
        json!([
            "原始信息：该 Broker 没有主节点（如果它已永久丢失，请运行 redirect x y --force）",
            "原始信息：它的消息尚未在本定时代理上恢复：请启动该 Broker；如果它已改名，请重定向",
            "原始信息：its target y has no master",
            "原始信息：x 没有主节点（英文原文：a remark without a translation）",
            "请解决上面的问题。",
        ])
    );
    console.finish();
}

#[test]
fn outdated_data_does_not_say_that_no_message_is_late() {
    let mut console = Console::start(1, &[]);
    console.page.wait_for_text("#status .summary", "No message is late");
    console.proxies[0].kill();
    console.page.wait_for_text("#status .summary", "The current state is unknown");
    assert!(!console.page.text("#status").contains("No message is late"));
}
