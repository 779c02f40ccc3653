//! Broker settings that change when a message can be read or found, or how it is stored.

use super::{TOPIC, start};
use crate::cases::{HOUR_MS, hold};
use crate::combination::Combination;
use crate::driver::Send;
use crate::fixture::Java;
use crate::ledger::{Due, Ledger};
use crate::matrix;

/// Each differs from its default. They are independent, so one broker has them all.
const BOTH_RELEASES: &str = "transientStorePoolEnable=true\n\
    mappedFileSizeCommitLog=33554432\ntransferMsgByHeap=false\nslaveReadEnable=true\n\
    maxTransferCountOnMessageInMemory=4\nlongPollingEnable=false\nenableConsumeQueueExt=true\n\
    fileReservedTime=1\n";

fn run_all_cases(combination: &str, settings: &str) {
    let report = matrix::run(&Java::start(), Combination::named(combination), settings);
    assert!(!report.has_failed(), "{}", matrix::summary(&report));
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn visibility_settings_of_4_9_7_pass_all_cases() {
    run_all_cases("4.9.7:single", BOTH_RELEASES);
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn visibility_settings_of_5_3_3_pass_all_cases() {
    let settings = "\
        coldDataFlowControlEnable=true\nenabledAppendPropCRC=true\ntimerWheelEnable=false\n";
    run_all_cases("5.3.3:single", &[BOTH_RELEASES, settings].concat());
}

/// The broker shows a half message only after its commit has reached the proxy. It does not check
/// back before the cancel.
#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn visibility_delay_of_a_half_message_loses_no_commit() {
    const MESSAGES: usize = 5;
    let java = Java::start();
    let settings = "commitIntervalCommitLog=500\ncommitCommitLogThoroughInterval=500\n\
        transactionTimeOut=600000\n";
    let fixture = start(&java, &[BOTH_RELEASES, settings].concat());
    let proxy = fixture.proxy(&[]);
    let producer = fixture.producer(proxy.namesrv());
    let mut ledger = Ledger::new(&fixture, TOPIC);
    for number in 0..MESSAGES {
        let name = format!("job-{number}");
        let named = |send: Send| send.property("SCHEDULE_NAME", &name);
        let receipt = ledger.send(&producer, &name, Due::After(HOUR_MS), |send| {
            let transaction = send.with("mode", "transaction").with("local", "commit");
            named(transaction).with("check", "commit").property("TIMER_DELAY_MS", HOUR_MS)
        });
        proxy.await_api("GET", "stats", "", |stats| stats["pending"] == 1);
        let cancel = named(Send::new(TOPIC, "cancel")).property("SCHEDULE_MODE", "cancel");
        assert!(producer.send(&cancel).acknowledged);
        proxy.await_api("GET", "stats", "", |stats| stats["pending"] == 0);
        ledger.forbid(&receipt.body);
    }
    hold(&mut ledger, &producer, "last", 1_000);
    ledger.audit();
}
