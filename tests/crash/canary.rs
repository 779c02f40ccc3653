//! Checks that the ledger detects violations: with a deliberately broken store, and with synthetic
//! deliveries that are wrong by one millisecond or one byte.

use std::path::Path;

use bytes::Bytes;
use rocketmq_timer_proxy::clock::Clock;
use rocketmq_timer_proxy::remoting::command::Command;

use crate::harness::{Rig, names_in, seed};
use crate::ledger::{
    Answer, ENOUGH_KILLS, Ledger, RECORDED_WITHIN_MS, SLACK_MS, USUAL_SLACK_MS, Verdict,
};
use crate::message_generator::{Kind, Plan};

fn broken(verdict: &Verdict) -> Vec<&'static str> {
    verdict.faults().into_keys().collect()
}

/// Runs load, then kills the proxy while many messages are pending.
async fn killed_with_messages_pending(seed: u64) -> Rig {
    let mut rig = Rig::start(seed, &[]).await;
    let load = rig.load();
    rig.random_pause(1_000..1_500).await;
    load.stop().await;
    rig.kill();
    rig
}

fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for name in names_in(from) {
        std::fs::copy(from.join(&name), to.join(&name)).unwrap();
    }
}

fn empty(dir: &Path) {
    for name in names_in(dir) {
        std::fs::remove_file(dir.join(name)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_log_is_a_loss() {
    let mut rig = killed_with_messages_pending(seed()).await;
    empty(&rig.log_dir());
    rig.revive().await;
    rig.settle().await;
    let verdict = rig.ledger.verdict();
    assert_eq!(broken(&verdict), ["lost"], "{verdict}");
    assert!(verdict.lost.len() > 100, "{verdict}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_put_back_is_seen_as_duplicates() {
    let mut rig = killed_with_messages_pending(seed()).await;
    let aside = rig.scratch().join("aside");
    copy_files(&rig.log_dir(), &aside);
    rig.revive().await;
    rig.settle().await;
    rig.ledger.verdict().assert_clean();

    rig.kill();
    empty(&rig.log_dir());
    copy_files(&aside, &rig.log_dir());
    rig.revive().await;
    rig.settle().await;
    let verdict = rig.ledger.verdict();
    assert_eq!(broken(&verdict), ["duplicated"], "{verdict}");
    assert!(verdict.doubled.len() > 100, "{verdict}");
}

// === Synthetic ledgers ===

/// A ledger with one held message of this kind. All other messages were rejected.
fn one(kind: Kind) -> (Ledger, Plan) {
    let ledger = Ledger::new(7);
    loop {
        let plan = ledger.next(1);
        if plan.kind == kind {
            ledger.answered(plan.number, Answer::Held);
            return (ledger, plan);
        }
        ledger.answered(plan.number, Answer::Refused(2));
    }
}

fn with_body(command: &Command, body: Vec<u8>) -> Command {
    Command { body: Bytes::from(body), ..command.clone() }
}

#[test]
fn a_message_that_came_in_time_and_whole_is_no_fault() {
    for kind in [Kind::StartDeliverTime, Kind::TimerDelayMs, Kind::Level1] {
        let (ledger, plan) = one(kind);
        assert_eq!(broken(&ledger.verdict()), ["lost"]);
        ledger.arrived_at(&plan.delivered(plan.due_ms()), plan.due_ms(), 0);
        ledger.verdict().assert_clean();
    }
}

#[test]
fn a_millisecond_too_early_is_seen() {
    for kind in [Kind::StartDeliverTime, Kind::TimerDelaySec, Kind::Level1] {
        let (ledger, plan) = one(kind);
        ledger.arrived_at(&plan.delivered(plan.due_ms()), plan.due_ms() - 1, 0);
        assert_eq!(broken(&ledger.verdict()), ["early"]);
    }
    // The rule also applies to a message that was never acknowledged.
    let ledger = Ledger::new(8);
    let plan = std::iter::repeat_with(|| ledger.next(1)).find(|plan| plan.kind != Kind::Plain);
    let plan = plan.unwrap();
    ledger.arrived_at(&plan.delivered(plan.due_ms()), plan.due_ms() - 1, 0);
    assert_eq!(broken(&ledger.verdict()), ["early"]);
}

#[test]
fn any_change_is_seen() {
    let (_, plan) = one(Kind::TimerDelayMs);
    let good = plan.delivered(plan.due_ms());
    let mut longer = good.body.to_vec();
    longer.push(0);
    let mut other = good.clone();
    let field = if good.header.code == 310 { "f" } else { "sysFlag" };
    other.header.ext.set(Bytes::from_static(field.as_bytes()), Bytes::from_static(b"1"));
    for altered in [with_body(&good, longer), other, plan.sent()] {
        let (ledger, plan) = one(Kind::TimerDelayMs);
        ledger.arrived_at(&altered, plan.due_ms(), 0);
        assert_eq!(broken(&ledger.verdict()), ["altered"]);
    }
}

#[test]
fn what_nobody_sent_is_seen() {
    let ledger = Ledger::new(7);
    let stranger = Plan::new(8, 0, ledger.clock.wall_ms());
    ledger.arrived_at(&stranger.delivered(stranger.due_ms()), stranger.due_ms(), 0);
    assert_eq!(broken(&ledger.verdict()), ["unexpected"]);
}

#[test]
fn twice_is_allowed_only_for_what_a_kill_found_unrecorded() {
    const ANSWERED_AFTER_MS: i64 = 10;
    let recorded_ms = ANSWERED_AFTER_MS + RECORDED_WITHIN_MS + SLACK_MS;
    for (kill_after_ms, expected) in [
        (None, &["duplicated"][..]),
        (Some(-SLACK_MS - 1), &["duplicated"]),
        (Some(0), &[]),
        (Some(recorded_ms), &[]),
        (Some(recorded_ms + 1), &["duplicated"]),
        // The kill comes after the second delivery.
        (Some(5_001), &["duplicated"]),
    ] {
        let (ledger, plan) = one(Kind::StartDeliverTime);
        let due_ms = plan.due_ms();
        if let Some(after) = kill_after_ms {
            ledger.killed_at(due_ms + after, Some(1));
        }
        ledger.arrived_at(&plan.delivered(plan.due_ms()), due_ms, ANSWERED_AFTER_MS);
        ledger.arrived_at(&plan.delivered(plan.due_ms()), due_ms + 5_000, 0);
        assert_eq!(broken(&ledger.verdict()), expected, "{kill_after_ms:?}");
    }
}

#[test]
fn records_that_are_late_as_a_rule_are_found() {
    const MESSAGES: usize = 100;
    let usual_ms = RECORDED_WITHIN_MS + USUAL_SLACK_MS;
    let (kills, few) = (2 * ENOUGH_KILLS, ENOUGH_KILLS - 1);
    for (kills, late, expected) in [
        (kills, kills / 2, &["duplicated"][..]),
        // Occasional stalls, each of which delays all records before one kill.
        (kills, kills / 2 - 1, &[]),
        (few, few, &[]),
    ] {
        let ledger = Ledger::new(7);
        let mut kill_ms = ledger.clock.wall_ms();
        for number in 0..kills {
            let due_ms = kill_ms;
            kill_ms += 10_000;
            let age_ms = usual_ms + i64::from(number < late);
            for _ in 0..MESSAGES {
                let plan = ledger.next_due_at(1, due_ms);
                ledger.answered(plan.number, Answer::Held);
                ledger.arrived_at(&plan.delivered(plan.due_ms()), kill_ms - age_ms, 0);
                ledger.arrived_at(&plan.delivered(plan.due_ms()), kill_ms + 5_000, 0);
            }
            ledger.killed_at(kill_ms, Some(1));
        }
        assert_eq!(broken(&ledger.verdict()), expected, "{late} of {kills}");
    }
}

#[test]
fn twice_is_allowed_of_what_a_log_that_stood_still_could_not_record() {
    // Kill a run with an unacknowledged send, a different run, and a proxy that is starting.
    for (run, expected) in [(Some(1), &[][..]), (Some(2), &["duplicated"]), (None, &[])] {
        let (ledger, plan) = one(Kind::StartDeliverTime);
        let due_ms = plan.due_ms();
        ledger.next_due_at(1, due_ms);
        ledger.arrived_at(&plan.delivered(plan.due_ms()), due_ms, 0);
        ledger.killed_at(due_ms + 5_000, run);
        ledger.arrived_at(&plan.delivered(plan.due_ms()), due_ms + 6_000, 0);
        assert_eq!(broken(&ledger.verdict()), expected, "{run:?}");
    }
    // A later acknowledged send proves that the completion record was written too.
    let (ledger, plan) = one(Kind::StartDeliverTime);
    let sent_ms = ledger.clock.wall_ms();
    ledger.arrived_at(&plan.delivered(plan.due_ms()), sent_ms - SLACK_MS - 2_000, 0);
    ledger.next_due_at(1, sent_ms);
    let later = ledger.next_due_at(1, sent_ms);
    ledger.answered(later.number, Answer::Held);
    ledger.killed_at(sent_ms + 5_000, Some(1));
    ledger.arrived_at(&plan.delivered(plan.due_ms()), sent_ms + 6_000, 0);
    assert!(broken(&ledger.verdict()).contains(&"duplicated"));
}

#[test]
fn what_is_relayed_never_comes_twice() {
    let ledger = Ledger::new(7);
    let plan = std::iter::repeat_with(|| ledger.next(1)).find(|plan| plan.kind == Kind::Plain);
    let plan = plan.unwrap();
    ledger.killed_at(plan.due_ms(), Some(1));
    ledger.arrived_at(&plan.delivered(plan.due_ms()), plan.due_ms(), 0);
    ledger.verdict().assert_clean();
    ledger.arrived_at(&plan.delivered(plan.due_ms()), plan.due_ms() + 100, 0);
    assert_eq!(broken(&ledger.verdict()), ["duplicated"]);
}
