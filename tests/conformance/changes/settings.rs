//! The proxy follows the broker's own settings.

use super::{PLAN, TOPIC, mqadmin, start};
use crate::cases::HOUR_MS;
use crate::child_guard::poll_until;
use crate::combination::Combination;
use crate::driver::{Producer, Send};
use crate::fixture::{Fixture, Java};
use crate::ledger::{Due, Ledger};
use crate::stock::Plan;
use crate::timeout;

/// Level 1 is longer than by default, and levels 19 and 20 are not in the default table.
const LEVELS: &str = "4s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h 1d 6s";
const LEVELS_SETTING: &str = "messageDelayLevel";

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn the_delay_levels_of_the_broker_apply() {
    let java = Java::start();
    let fixture = start(&java, &format!("{LEVELS_SETTING}={LEVELS}"));
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let mut ledger = Ledger::new(&fixture, TOPIC);
    let mut send_level = |level: i32, delay_ms| {
        let build = |send: Send| send.with("delayLevel", level);
        let receipt = ledger.send(&producer, "level", Due::After(delay_ms), build);
        assert!(receipt.is_held(), "level {level} was not held");
        let due_ms =
            proxy.api("GET", &receipt.path(), "")["messages"][0]["dueMs"].as_i64().unwrap();
        let sent = &receipt.sent;
        let delays_ms = due_ms - sent.answered_ms..=due_ms - sent.sent_ms;
        assert!(delays_ms.contains(&delay_ms), "level {level} lasts {delays_ms:?} ms");
        receipt
    };
    let tomorrow = send_level(19, 24 * HOUR_MS);
    send_level(1, 4_000);
    send_level(20, 6_000);
    ledger.forbid(&tomorrow.body);
    ledger.audit();
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn status_and_check_show_delay_levels_that_differ() {
    let java = Java::start();
    let fixture = start(&java, &format!("{LEVELS_SETTING}={LEVELS}"));
    let proxy = fixture.proxy(&["--delay-levels=7s 8s"]);
    let producer = fixture.producer(proxy.namesrv());
    let mut ledger = Ledger::new(&fixture, TOPIC);
    ledger.send(&producer, "level", Due::After(7_000), |send| send.with("delayLevel", 1));
    ledger.audit();

    let names_both = |text: &str| text.contains(LEVELS_SETTING) && text.contains("--delay-levels");
    let status = || proxy.command(&["status"]).text();
    let describe = || format!("the difference in the status: {}", status());
    poll_until(timeout(), describe, || names_both(&status()).then_some(()));

    let check = |levels: &str| fixture.check(&[&format!("--delay-levels={levels}")]).text();
    let differing = check("7s 8s");
    assert!(names_both(&differing), "{differing}");
    let matching = check(LEVELS);
    assert!(!names_both(&matching), "{matching}");
}

/// This release reports the new limit, but keeps the old one until it restarts.
#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_raised_size_limit_gives_the_verdict_of_4_7_1() {
    assert!(!accepts_after_raising_the_size_limit("4.7.1"));
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_raised_size_limit_gives_the_verdict_of_4_9_7() {
    assert!(accepts_after_raising_the_size_limit("4.9.7"));
}

/// Asserts that the proxy and the broker agree, before and immediately after the change.
fn accepts_after_raising_the_size_limit(release: &'static str) -> bool {
    let java = Java::start();
    let combination = Combination { release, ..PLAN.combination };
    let plan = Plan { combination, settings: "maxMessageSize=2048", ..PLAN };
    let fixture = Fixture::start(&java, plan);
    let proxy = fixture.proxy(&[]);
    let proxied = fixture.producer(proxy.namesrv());
    let direct = fixture.producer(&fixture.stock.namesrv);
    let mut ledger = Ledger::new(&fixture, TOPIC);
    // Clients compress from 4 KiB. The ledger makes a body of this name.
    let name = "x".repeat(3_000);
    let mut verdict = |producer: &Producer<'_>, delay_ms: Option<i64>| {
        let build = |send: Send| match delay_ms {
            Some(delay_ms) => send.property("TIMER_DELAY_MS", delay_ms),
            None => send,
        };
        let result = ledger.try_send(producer, &name, delay_ms.map_or(Due::Now, Due::After), build);
        result.map(drop).map_err(|sent| sent.code)
    };
    assert_eq!(verdict(&direct, None), Err(Some(13)));
    assert_eq!(verdict(&proxied, Some(1_000)), Err(Some(13)));

    let line =
        format!("updateBrokerConfig -b {} -k maxMessageSize -v 65536", fixture.stock.broker());
    mqadmin(&fixture, &line, "success");
    let of_broker = verdict(&direct, None);
    assert_eq!(verdict(&proxied, Some(1_000)), of_broker, "at once");

    // A proxy that starts now has only seen the new value.
    let new_proxy = fixture.proxy(&[]);
    let newly_proxied = fixture.producer(new_proxy.namesrv());
    assert_eq!(verdict(&newly_proxied, Some(1_000)), of_broker, "at a new proxy");
    ledger.audit();
    of_broker.is_ok()
}
