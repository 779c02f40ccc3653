//! Observe mode relays all traffic unchanged and reports which messages the proxy would hold.

use std::process::Command;

use crate::child_guard::now_ms;
use crate::driver::Send;
use crate::harness::{self, RECEIVE_TIMEOUT, assert_relayed, find};
use crate::proxy::start_proxy;

/// Runs a CLI command. Returns its combined stdout and stderr, and its exit code.
fn run_cli(args: &[&str]) -> (String, Option<i32>) {
    let binary = crate::BINARY;
    let output = Command::new(binary).args(args).output().expect("the binary starts");
    let combined = [output.stdout, output.stderr].concat();
    (String::from_utf8_lossy(&combined).into_owned(), output.status.code())
}

#[test]
fn observe_mode_relays_all_and_reports_early_messages() {
    let harness = harness::lock();
    let topic = harness.topic("Adoption", 4);
    let namesrv = &harness.cluster.namesrv;
    let proxy = start_proxy(namesrv, &["--mode", "observe"]);
    let (producer, direct_consumer) =
        (harness.producer(&proxy.namesrv), harness.direct_consumer(&topic));
    let audit = || run_cli(&["audit", &topic, "--namesrv", namesrv, "--since", "10m"]);

    producer.must_send(&Send::new(&topic, "plain"));
    let level = producer.must_send(&Send::new(&topic, "level").with("delayLevel", 1));
    assert_relayed(&level, &harness.cluster);
    direct_consumer.messages(2, RECEIVE_TIMEOUT);
    let (output, code) = audit();
    assert!(
        output.contains("no message was delivered early") && code == Some(0),
        "{code:?}: {output}"
    );

    let time = Send::new(&topic, "time").property("__STARTDELIVERTIME", now_ms() + 3_590_000);
    assert_relayed(&producer.must_send(&time), &harness.cluster);
    find(&direct_consumer.messages(3, RECEIVE_TIMEOUT), "time");
    let (output, code) = audit();
    assert!(output.contains("1 early, by up to 59m") && code == Some(3), "{code:?}: {output}");

    let (output, code) = run_cli(&["observed", "--admin", &proxy.admin]);
    for part in [&topic, "hold  DELAY", "hold  __STARTDELIVERTIME", "longest delay 59m"] {
        assert!(output.contains(part) && code == Some(0), "{part}: {output}");
    }
}
