//! Observe mode relays all traffic unchanged and reports which messages the proxy would hold.

use std::process::Command;

use crate::child_guard::now_ms;
use crate::driver::Send;
use crate::harness::{self, GRACE, assert_relayed, find};
use crate::proxy::ProxyProcess;

/// Runs a CLI command. Returns its combined stdout and stderr, and its exit code.
fn say(args: &[&str]) -> (String, Option<i32>) {
    let binary = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");
    let output = Command::new(binary).args(args).output().expect("the binary starts");
    let said = [output.stdout, output.stderr].concat();
    (String::from_utf8_lossy(&said).into_owned(), output.status.code())
}

#[test]
fn a_first_look_changes_nothing_and_names_who_comes_early() {
    let stage = harness::take();
    let topic = stage.topic("Adoption", 4);
    let names = &stage.cluster.namesrv;
    let proxy = ProxyProcess::start_with(names, &["--mode", "observe"]);
    let (producer, witness) = (stage.producer(&proxy.namesrv), stage.witness(&topic));
    let audit = || say(&["audit", &topic, "--namesrv", names, "--since", "10m"]);

    producer.must_send(&Send::new(&topic, "plain"));
    let level = producer.must_send(&Send::new(&topic, "level").with("delayLevel", 1));
    assert_relayed(&level, &stage.cluster);
    witness.messages(2, GRACE);
    let (said, code) = audit();
    assert!(said.contains("none came before its time") && code == Some(0), "{code:?}: {said}");

    let time = Send::new(&topic, "time").property("__STARTDELIVERTIME", now_ms() + 3_600_000);
    assert_relayed(&producer.must_send(&time), &stage.cluster);
    find(&witness.messages(3, GRACE), "time");
    let (said, code) = audit();
    assert!(said.contains("1 early, by up to 59m") && code == Some(3), "{code:?}: {said}");

    let (said, code) = say(&["observed", "--admin", &proxy.admin]);
    for part in [&topic, "hold  DELAY", "hold  __STARTDELIVERTIME", "longest delay 59m"] {
        assert!(said.contains(part) && code == Some(0), "{part}: {said}");
    }
}
