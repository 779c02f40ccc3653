//! Combinations that have broken a guarantee before. The contract and the ledger make the
//! assertions, as they do for generated scenarios.

mod cancels;
mod retries_and_quotas;

use crate::accounts::Account;
use crate::accounts::Sender::{Partner, Publisher, Subscriber, UnknownKey, Unsigned, WrongSecret};
use crate::report::run_all;
use crate::runner::run_on_model;
use crate::scenario::Decision::Commit;
use crate::scenario::Message::{Cancelling, Delayed, Plain, Resent};
use crate::scenario::Property::{DelayMs, DelaySec, DeliverMs, Level, StartDeliverTime};
use crate::scenario::{
    AclMode, Caller, Fault, HOUR, Kind, Message, Release, Scenario, Send, Setup, Step, Topic, Via,
};
use crate::wire::{request, response};

const NO_ACL: Setup = Setup {
    release: Release::V4,
    broker_acl: false,
    acl: AclMode::None,
    account: false,
    observe: false,
    quota: None,
    store: None,
};
const ACL_NONE: Setup = Setup { broker_acl: true, ..NO_ACL };
const ACL_PROBE_ONLY: Setup = Setup { acl: AclMode::Probe, ..ACL_NONE };
const ACL_PROBE: Setup = Setup { account: true, ..ACL_PROBE_ONLY };
const ACL_FILE: Setup = Setup { acl: AclMode::File, account: true, ..ACL_NONE };

const IN_AN_HOUR: Message = Delayed(StartDeliverTime, HOUR);
const FORGER: Caller = Caller { sender: UnknownKey, marker: Some("timerProxySigns") };
const SLOW_CONFIG: Step =
    Step::Inject(&[request::CONFIG, request::RUNTIME_INFO], Fault::Slow(1000));

/// Builds a scenario named after the calling test, and runs it.
fn check(setup: Setup, build: impl FnOnce(&mut Scenario)) {
    check_covering(setup, &[], build);
}

fn check_covering(setup: Setup, required: &[&str], build: impl FnOnce(&mut Scenario)) {
    let thread = std::thread::current();
    let name = thread.name().and_then(|name| name.rsplit("::").next()).unwrap();
    let mut scenario = Scenario::new(name, setup);
    build(&mut scenario);
    run_all(std::iter::once(scenario), required, run_on_model);
}

fn single(message: Message) -> Send {
    Send::new(Kind::Single, &[message])
}

fn half(message: Message) -> Send {
    Send::new(Kind::Half, &[message]).by(Unsigned)
}

fn commit(scenario: &mut Scenario, half: Send, via: Via) {
    let id = scenario.send(half);
    scenario.then(Step::End(id, Commit, via));
}

#[test]
fn forged_marker_cannot_query() {
    check(ACL_PROBE, |scenario| {
        for message in [Plain, IN_AN_HOUR] {
            let id = scenario.send(single(message));
            scenario.then(Step::Query(id, FORGER)).then(Step::Query(id, Publisher.into()));
        }
    });
}

#[test]
fn forged_marker_cannot_recall() {
    check(ACL_PROBE, |scenario| {
        let id = scenario.send(single(IN_AN_HOUR));
        scenario.then(Step::Recall(id, FORGER)).then(Step::Recall(id, Publisher.into()));
    });
}

#[test]
fn unauthorized_send_creates_no_topic() {
    for setup in [ACL_PROBE, ACL_FILE] {
        check(setup, |scenario| {
            scenario.send(single(IN_AN_HOUR).by(UnknownKey).to(Topic::New));
        });
    }
}

#[test]
fn the_default_mode_holds_nothing_for_a_broker_with_acl() {
    check(ACL_NONE, |scenario| {
        for sender in [Publisher, Subscriber, WrongSecret, Unsigned] {
            scenario.send(single(IN_AN_HOUR).by(sender));
            scenario.send(single(Plain).by(sender));
        }
    });
}

#[test]
fn slow_config_admits_no_unsigned_client() {
    check(ACL_PROBE_ONLY, |scenario| {
        let id = scenario.send(single(IN_AN_HOUR));
        scenario.then(SLOW_CONFIG).then(Step::Kill);
        scenario.then(Step::View(id, Unsigned.into())).then(Step::Recall(id, Unsigned.into()));
        scenario.send(single(IN_AN_HOUR).by(Unsigned));
    });
}

#[test]
fn slow_config_admits_no_undeliverable_level() {
    check(ACL_NONE, |scenario| {
        scenario.then(SLOW_CONFIG).send(single(Delayed(Level, 1000)));
    });
}

#[test]
fn slow_broker_without_acl_keeps_accepting_holds() {
    check(NO_ACL, |scenario| {
        scenario.send(single(Delayed(DelayMs, 1000)));
        scenario.then(Step::Inject(&[request::CONFIG, request::RUNTIME_INFO], Fault::Slow(2200)));
        scenario.then(Step::Inject(request::ALL_SENDS, Fault::Slow(2200)));
        scenario.send(single(Delayed(DelayMs, 100)).to(Topic::New));
    });
}

#[test]
fn commit_is_not_early_when_the_account_is_rejected() {
    check(ACL_FILE, |scenario| {
        let id = scenario.send(half(IN_AN_HOUR).by(Publisher));
        scenario.then(Step::ChangeSecret(Account::Proxy)).then(Step::End(id, Commit, Via::TwoWay));
    });
}

#[test]
fn failed_index_loses_no_transaction() {
    check(NO_ACL, |scenario| {
        let before = scenario.send(half(IN_AN_HOUR));
        scenario.then(Step::BreakIndex).then(Step::End(before, Commit, Via::TwoWay));
        commit(scenario, half(IN_AN_HOUR), Via::TwoWay);
        scenario.then(Step::ExhaustCheckBacks).then(Step::RepairIndex);
        commit(scenario, half(IN_AN_HOUR), Via::TwoWay);
    });
}

#[test]
fn open_commit_outlives_the_last_check_back() {
    check(NO_ACL, |scenario| {
        scenario.send(single(Delayed(DelayMs, 100)));
        scenario.then(Step::Inject(&[request::VIEW], Fault::Reject(response::BUSY)));
        commit(scenario, half(IN_AN_HOUR), Via::TwoWay);
        scenario.then(Step::ExhaustCheckBacks);
    });
}

#[test]
fn due_commit_right_after_a_restart_arrives_unaltered() {
    check(Setup { release: Release::V5, ..ACL_FILE }, |scenario| {
        for via in [Via::TwoWay, Via::OneWay, Via::CheckBack] {
            let id = scenario.send(half(Delayed(DeliverMs, 400)).by(Publisher));
            scenario.then(Step::Idle(400)).then(Step::Kill).then(Step::End(id, Commit, via));
        }
    });
}

#[test]
fn reused_offset_of_a_held_transaction_drops_nothing() {
    check(NO_ACL, |scenario| {
        commit(scenario, half(IN_AN_HOUR), Via::TwoWay);
        scenario.then(Step::ReplaceBroker);
        commit(scenario, half(IN_AN_HOUR), Via::TwoWay);
    });
}

#[test]
fn reused_offset_of_a_plain_half_delivers_nothing_early() {
    check(NO_ACL, |scenario| {
        scenario.send(half(Plain));
        scenario.then(Step::ReplaceBroker);
        commit(scenario, half(IN_AN_HOUR), Via::TwoWay);
    });
}

#[test]
fn observe_mode_relays_a_check_back_commit() {
    check(Setup { observe: true, ..NO_ACL }, |scenario| {
        commit(scenario, half(IN_AN_HOUR), Via::CheckBack);
    });
}

#[test]
fn skipped_topic_relays_a_check_back_commit() {
    check(NO_ACL, |scenario| commit(scenario, half(IN_AN_HOUR).to(Topic::Skipped), Via::CheckBack));
}

#[test]
fn skipped_topic_relays_a_timer_transaction_on_5x() {
    check(Setup { release: Release::V5, ..NO_ACL }, |scenario| {
        commit(scenario, half(Delayed(DeliverMs, HOUR)).to(Topic::Skipped), Via::TwoWay);
    });
}

#[test]
fn signed_transaction_is_held_without_acl() {
    check(NO_ACL, |scenario| commit(scenario, half(IN_AN_HOUR).by(Publisher), Via::OneWay));
}

#[test]
fn plain_batch_member_precedes_the_next_send() {
    check(NO_ACL, |scenario| {
        for _ in 0..200 {
            scenario.send(Send::new(Kind::Batch, &[Plain, Delayed(DelayMs, 500)]).by(Unsigned));
            scenario.send(single(Plain).by(Unsigned));
        }
    });
}

#[test]
fn rejected_batch_cancels_nothing() {
    check(Setup { account: false, ..ACL_FILE }, |scenario| {
        let id = scenario.send(single(IN_AN_HOUR));
        scenario.send(Send::new(Kind::Batch, &[Cancelling(id), IN_AN_HOUR]));
    });
}

#[test]
fn resent_message_uses_its_new_delay() {
    check(ACL_FILE, |scenario| {
        let id = scenario.send(single(Delayed(DelaySec, 1000)));
        scenario.send(single(Resent(id, HOUR)));
    });
}

#[test]
fn account_delivers_after_the_sender_secret_changes() {
    check(ACL_FILE, |scenario| {
        scenario.send(single(IN_AN_HOUR).by(Partner));
        scenario.then(Step::ChangeSecret(Account::Partner));
    });
}

#[test]
fn sender_signature_delivers_after_the_account_secret_changes() {
    check(ACL_FILE, |scenario| {
        scenario.send(single(IN_AN_HOUR));
        scenario.send(single(Delayed(DelaySec, HOUR)));
        scenario.then(Step::ChangeSecret(Account::Proxy));
    });
}

#[test]
fn deliver_ms_transaction_arrives_on_5x() {
    check(Setup { release: Release::V5, ..NO_ACL }, |scenario| {
        commit(scenario, half(Delayed(DeliverMs, 1500)), Via::OneWay);
    });
}

#[test]
fn deliver_ms_can_be_rescheduled_earlier_on_5x() {
    check(Setup { release: Release::V5, ..NO_ACL }, |scenario| {
        let id = scenario.send(single(Delayed(DeliverMs, HOUR)));
        scenario.then(Step::Reschedule(id, 100));
    });
}

#[test]
fn reschedule_keeps_the_sender_signature_valid_on_5x() {
    check(Setup { release: Release::V5, ..ACL_PROBE_ONLY }, |scenario| {
        let id = scenario.send(single(Delayed(DeliverMs, HOUR)));
        scenario.then(Step::Reschedule(id, 100));
    });
}
