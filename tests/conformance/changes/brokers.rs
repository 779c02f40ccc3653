//! Brokers that are drained, renamed or replaced.

use std::fs;

use super::{CACHE_EXPIRY_MS, PLAN, TOPIC, mqadmin, start};
use crate::cases::{HOUR_MS, hold};
use crate::child_guard::{now_ms, poll_until};
use crate::cluster::{BROKER_NAME, route};
use crate::combination::Combination;
use crate::fixture::{Fixture, Java};
use crate::ledger::{Due, Ledger};
use crate::proxy::Proxy;
use crate::stock::{MASTER, Plan};
use crate::timeout;

const NEW_NAME: &str = "new-broker";
/// Generous, but shorter than any refresh or retry interval that could hide a wait.
const MAX_LATENESS_MS: i64 = 10_000;

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_broker_drained_by_its_permission_gets_messages_on_time() {
    drain(|fixture| {
        let broker = fixture.stock.broker();
        mqadmin(
            fixture,
            &format!("updateBrokerConfig -b {broker} -k brokerPermission -v 4"),
            "success",
        );
    });
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_broker_drained_at_the_name_server_gets_messages_on_time() {
    drain(|fixture| {
        mqadmin(fixture, &format!("wipeWritePerm -b {BROKER_NAME}"), "wipe write perm")
    });
}

/// The messages are due after the proxy must have seen the route.
fn drain(remove_permission: impl Fn(&Fixture<'_>)) {
    let java = Java::start();
    let fixture = start(&java, "");
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let mut ledger = Ledger::new(&fixture, TOPIC);
    let receipts = ["first", "second"].map(|key| hold(&mut ledger, &producer, key, HOUR_MS));

    remove_permission(&fixture);
    let current = || route(&fixture.stock.namesrv, TOPIC).unwrap_or_default();
    let is_drained = || current().contains(r#""perm":4"#);
    poll_until(
        timeout(),
        || format!("a drained route: {}", current()),
        || is_drained().then_some(()),
    );
    // The first message after an idle period could get through before the route is refreshed.
    let delays_ms = [CACHE_EXPIRY_MS, CACHE_EXPIRY_MS + 3_000];
    let mut dues_ms = Vec::new();
    for (receipt, delay_ms) in receipts.iter().zip(delays_ms) {
        let due_ms = proxy.reschedule(&receipt.path(), 1, delay_ms);
        ledger.expect(&receipt.body, due_ms);
        dues_ms.push(due_ms);
    }
    ledger.audit();
    assert!(is_drained(), "the drain has ended: {}", current());
    for (receipt, due_ms) in receipts.iter().zip(dues_ms) {
        let lateness_ms = ledger.find(&receipt.body).unwrap().stored_ms - due_ms;
        assert!(lateness_ms <= MAX_LATENESS_MS, "{} was {lateness_ms} ms late", receipt.body);
    }
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_renamed_broker_with_the_same_store_gets_its_messages() {
    let java = Java::start();
    let mut fixture = start(&java, "");
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let receipt = hold(&mut Ledger::new(&fixture, TOPIC), &producer, "order", HOUR_MS);

    fixture.stock.rename(NEW_NAME);
    await_new_name(&fixture, &proxy);
    let mut ledger = Ledger::new(&fixture, TOPIC);
    ledger.expect(&receipt.body, proxy.reschedule(&receipt.path(), 1, 1_000));
    let violations = ledger.violations();
    assert!(violations.is_empty(), "{violations:?}\n{}", proxy.command(&["status"]).text());
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn a_renamed_broker_with_an_empty_store_needs_a_redirect() {
    replace_broker(await_new_name);
}

/// The proxy retries this delivery before the name server can tell it of the change.
#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn an_overdue_message_does_not_go_to_another_broker_at_the_same_address() {
    replace_broker(|_, _| {});
}

/// Waits until the proxy has seen the change, so that it does not just use the old address.
fn await_new_name(fixture: &Fixture<'_>, proxy: &Proxy) {
    fixture.stock.await_master(MASTER);
    let is_seen = || route(proxy.namesrv(), TOPIC).filter(|route| route.contains(NEW_NAME));
    poll_until(timeout(), || "the new name in the proxy's route".into(), is_seen);
}

/// `before_due` runs between the start of the new broker and the due time.
fn replace_broker(before_due: impl Fn(&Fixture<'_>, &Proxy)) {
    let java = Java::start();
    let mut fixture = start(&java, "");
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let receipt = hold(&mut Ledger::new(&fixture, TOPIC), &producer, "order", HOUR_MS);

    fixture.stock.replace_store();
    fixture.stock.rename(NEW_NAME);
    before_due(&fixture, &proxy);
    let due_ms = proxy.reschedule(&receipt.path(), 1, 1);
    fixture.stock.await_master(MASTER);
    let mut ledger = Ledger::new(&fixture, TOPIC);
    let remedy = format!("redirect {BROKER_NAME} {NEW_NAME}");
    let status = || proxy.command(&["status"]).text();
    let describe = || format!("`{remedy}` in the status: {}", status());
    poll_until(timeout(), describe, || {
        let names_remedy = status().contains(&remedy);
        assert!(ledger.find(&receipt.body).is_none(), "another broker got the message");
        names_remedy.then_some(())
    });

    ledger.expect(&receipt.body, due_ms.max(now_ms()));
    let output = proxy.command(&["redirect", BROKER_NAME, NEW_NAME]);
    assert!(output.succeeded(), "{output:?}");
    ledger.audit();
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn an_import_into_a_cluster_with_other_names_follows_redirects() {
    let java = Java::start();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("export.jsonl").display().to_string();
    let receipt = {
        let old = start(&java, "");
        let proxy = old.proxy(&[]);
        let producer = old.producer(proxy.namesrv());
        let receipt = hold(&mut Ledger::new(&old, TOPIC), &producer, "order", HOUR_MS);
        let export = proxy.command(&["export"]);
        assert!(export.succeeded(), "{export:?}");
        fs::write(&file, export.stdout).unwrap();
        receipt
    };

    let combination = Combination { release: "5.3.3", ..PLAN.combination };
    let new = Fixture::start(&java, Plan { combination, name: NEW_NAME, ..PLAN });
    let proxy = new.proxy(&[]);
    let rejected = proxy.command(&["import", &file]);
    let remedy = format!("redirect {BROKER_NAME}");
    assert!(!rejected.succeeded() && rejected.text().contains(&remedy), "{rejected:?}");
    for command in [&["redirect", BROKER_NAME, NEW_NAME][..], &["import", &file]] {
        let output = proxy.command(command);
        assert!(output.succeeded(), "{command:?}: {output:?}");
    }

    let due_ms = proxy.reschedule(&receipt.path(), 1, 2_000);
    let mut ledger = Ledger::new(&new, TOPIC);
    ledger.expect(&receipt.body, due_ms);
    ledger.audit();
    assert_eq!(ledger.delayed_by_broker(), 0);

    // The control: this broker's own timer does leave its mark.
    let direct = new.producer(&new.stock.namesrv);
    ledger.send(&direct, "direct", Due::Now, |send| send.property("TIMER_DELAY_SEC", 2));
    ledger.audit();
    assert_eq!(ledger.delayed_by_broker(), 1);
}
