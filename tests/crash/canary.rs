//! Checks that the ledger detects violations: with a deliberately broken store, and with synthetic
//! deliveries that are wrong by one millisecond or one byte.

use std::path::Path;

use bytes::Bytes;
use rocketmq_timer_proxy::clock::Clock;
use rocketmq_timer_proxy::remoting::command::Command;

use crate::harness::{Harness, file_names};
use crate::ledger::{
    Ledger, MAX_RECORD_DELAY_MS, MEDIAN_SLACK_MS, MIN_KILLS_FOR_MEDIAN, SLACK_MS, SendOutcome,
};
use crate::message_generator::{DelayKind, MessagePlan, TOPICS};
use crate::support::report::Violation::{Altered, Duplicate, Early, Lost, NeverSent};
use crate::support::seed::seed;

/// Runs load, then kills the proxy while many messages are pending.
async fn killed_with_messages_pending(seed: u64) -> Harness {
    let mut harness = Harness::start(seed, &[]).await;
    harness.pause_deliveries();
    let load = harness.start_load();
    harness.await_accepted(200, 0).await;
    load.stop().await;
    harness.kill();
    harness
}

/// Replaces the directory `to`.
fn copy_dir(from: &Path, to: &Path) {
    drop(std::fs::remove_dir_all(to));
    let copy = std::process::Command::new("cp").arg("-aT").args([from, to]).status();
    assert!(copy.unwrap().success());
}

fn clear_dir(dir: &Path) {
    for name in file_names(dir) {
        std::fs::remove_file(dir.join(name)).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_timerlog_is_detected_as_loss() {
    let mut harness = killed_with_messages_pending(seed()).await;
    clear_dir(&harness.log_dir());
    harness.restart().await;
    harness.await_all_delivered().await;
    let verdict = harness.ledger.verdict();
    assert_eq!(verdict.violated_rules(), [Lost], "{verdict}");
    assert!(verdict.count(Lost) > 100, "{verdict}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_old_directory_is_detected_as_duplicates() {
    let mut harness = killed_with_messages_pending(seed()).await;
    let backup = harness.scratch().join("aside");
    // The timerlog alone would be refused once a checkpoint has passed its end.
    copy_dir(harness.data_dir(), &backup);
    harness.restart().await;
    harness.resume_deliveries(&TOPICS);
    harness.await_all_delivered().await;
    harness.ledger.verdict().assert_clean();
    // The ledger allows duplicates of what arrives just before a kill.
    harness.await_elapsed(2 * SLACK_MS).await;

    harness.kill();
    copy_dir(&backup, harness.data_dir());
    harness.restart().await;
    harness.resume_deliveries(&TOPICS);
    harness.await_all_delivered().await;
    let verdict = harness.ledger.verdict();
    assert_eq!(verdict.violated_rules(), [Duplicate], "{verdict}");
    assert!(verdict.count(Duplicate) > 100, "{verdict}");
}

// === Synthetic ledgers ===

/// A ledger with one held message of this kind. All other messages were rejected.
fn ledger_with_held(kind: DelayKind) -> (Ledger, MessagePlan) {
    let ledger = Ledger::new(7);
    loop {
        let plan = ledger.next(1);
        if plan.kind == kind {
            ledger.record_response(plan.number, SendOutcome::Held);
            return (ledger, plan);
        }
        ledger.record_response(plan.number, SendOutcome::Rejected(2));
    }
}

fn with_body(command: &Command, body: Vec<u8>) -> Command {
    Command { body: Bytes::from(body), ..command.clone() }
}

#[test]
fn intact_on_time_delivery_is_not_a_violation() {
    for kind in [DelayKind::StartDeliverTime, DelayKind::TimerDelayMs, DelayKind::Level1] {
        let (ledger, plan) = ledger_with_held(kind);
        assert_eq!(ledger.verdict().violated_rules(), [Lost]);
        ledger.record_arrival_at(&plan.delivered(plan.due_ms()), plan.due_ms(), 0);
        ledger.verdict().assert_clean();
    }
}

#[test]
fn detects_delivery_one_millisecond_early() {
    for kind in [DelayKind::StartDeliverTime, DelayKind::TimerDelaySec, DelayKind::Level1] {
        let (ledger, plan) = ledger_with_held(kind);
        ledger.record_arrival_at(&plan.delivered(plan.due_ms()), plan.due_ms() - 1, 0);
        assert_eq!(ledger.verdict().violated_rules(), [Early]);
    }
    // The rule also applies to a message that was never acknowledged.
    let ledger = Ledger::new(8);
    let plan = std::iter::repeat_with(|| ledger.next(1)).find(|plan| plan.kind != DelayKind::Plain);
    let plan = plan.unwrap();
    ledger.record_arrival_at(&plan.delivered(plan.due_ms()), plan.due_ms() - 1, 0);
    assert_eq!(ledger.verdict().violated_rules(), [Early]);
}

#[test]
fn detects_altered_message() {
    let (_, plan) = ledger_with_held(DelayKind::TimerDelayMs);
    let good = plan.delivered(plan.due_ms());
    let mut longer = good.body.to_vec();
    longer.push(0);
    let mut other = good.clone();
    let field = if good.header.code == 310 { "f" } else { "sysFlag" };
    other.header.ext.set(Bytes::from_static(field.as_bytes()), Bytes::from_static(b"1"));
    for altered in [with_body(&good, longer), other, plan.request()] {
        let (ledger, plan) = ledger_with_held(DelayKind::TimerDelayMs);
        ledger.record_arrival_at(&altered, plan.due_ms(), 0);
        assert_eq!(ledger.verdict().violated_rules(), [Altered]);
    }
}

#[test]
fn detects_message_that_was_never_sent() {
    let ledger = Ledger::new(7);
    let unsent = MessagePlan::new(8, 0, ledger.clock.wall_ms());
    ledger.record_arrival_at(&unsent.delivered(unsent.due_ms()), unsent.due_ms(), 0);
    assert_eq!(ledger.verdict().violated_rules(), [NeverSent]);
}

#[test]
fn allows_duplicate_only_if_unrecorded_at_kill() {
    const RESPONSE_DELAY_MS: i64 = 10;
    let recorded_ms = RESPONSE_DELAY_MS + MAX_RECORD_DELAY_MS + SLACK_MS;
    for (kill_after_ms, expected) in [
        (None, &[Duplicate][..]),
        (Some(-SLACK_MS - 1), &[Duplicate]),
        (Some(0), &[]),
        (Some(recorded_ms), &[]),
        (Some(recorded_ms + 1), &[Duplicate]),
        // The kill comes after the second delivery.
        (Some(5_001), &[Duplicate]),
    ] {
        let (ledger, plan) = ledger_with_held(DelayKind::StartDeliverTime);
        let due_ms = plan.due_ms();
        if let Some(after) = kill_after_ms {
            ledger.record_kill_at(due_ms + after, Some(1));
        }
        ledger.record_arrival_at(&plan.delivered(plan.due_ms()), due_ms, RESPONSE_DELAY_MS);
        ledger.record_arrival_at(&plan.delivered(plan.due_ms()), due_ms + 5_000, 0);
        assert_eq!(ledger.verdict().violated_rules(), expected, "{kill_after_ms:?}");
    }
}

#[test]
fn detects_consistently_late_completion_records() {
    const MESSAGES: usize = 100;
    let limit_ms = MAX_RECORD_DELAY_MS + MEDIAN_SLACK_MS;
    let (kills, few) = (2 * MIN_KILLS_FOR_MEDIAN, MIN_KILLS_FOR_MEDIAN - 1);
    for (kills, late, expected) in [
        (kills, kills / 2, &[Duplicate][..]),
        // Occasional stalls, each of which delays all records before one kill.
        (kills, kills / 2 - 1, &[]),
        (few, few, &[]),
    ] {
        let ledger = Ledger::new(7);
        let mut kill_ms = ledger.clock.wall_ms();
        for number in 0..kills {
            let due_ms = kill_ms;
            kill_ms += 10_000;
            let age_ms = limit_ms + i64::from(number < late);
            for _ in 0..MESSAGES {
                let plan = ledger.next_due_at(1, due_ms);
                ledger.record_response(plan.number, SendOutcome::Held);
                ledger.record_arrival_at(&plan.delivered(plan.due_ms()), kill_ms - age_ms, 0);
                ledger.record_arrival_at(&plan.delivered(plan.due_ms()), kill_ms + 5_000, 0);
            }
            ledger.record_kill_at(kill_ms, Some(1));
        }
        assert_eq!(ledger.verdict().violated_rules(), expected, "{late} of {kills}");
    }
}

#[test]
fn allows_duplicate_when_timerlog_was_stalled() {
    // Kill a run with an unacknowledged send, a different run, and a proxy that is starting.
    for (run, expected) in [(Some(1), &[][..]), (Some(2), &[Duplicate]), (None, &[])] {
        let (ledger, plan) = ledger_with_held(DelayKind::StartDeliverTime);
        let due_ms = plan.due_ms();
        ledger.next_due_at(1, due_ms);
        ledger.record_arrival_at(&plan.delivered(plan.due_ms()), due_ms, 0);
        ledger.record_kill_at(due_ms + 5_000, run);
        ledger.record_arrival_at(&plan.delivered(plan.due_ms()), due_ms + 6_000, 0);
        assert_eq!(ledger.verdict().violated_rules(), expected, "{run:?}");
    }
    // A later acknowledged send proves that the completion record was written too.
    let (ledger, plan) = ledger_with_held(DelayKind::StartDeliverTime);
    let sent_ms = ledger.clock.wall_ms();
    ledger.record_arrival_at(&plan.delivered(plan.due_ms()), sent_ms - SLACK_MS - 2_000, 0);
    ledger.next_due_at(1, sent_ms);
    let later = ledger.next_due_at(1, sent_ms);
    ledger.record_response(later.number, SendOutcome::Held);
    ledger.record_kill_at(sent_ms + 5_000, Some(1));
    ledger.record_arrival_at(&plan.delivered(plan.due_ms()), sent_ms + 6_000, 0);
    assert!(ledger.verdict().violated_rules().contains(&Duplicate));
}

#[test]
fn detects_duplicate_of_relayed_message() {
    let ledger = Ledger::new(7);
    let plan = std::iter::repeat_with(|| ledger.next(1)).find(|plan| plan.kind == DelayKind::Plain);
    let plan = plan.unwrap();
    ledger.record_kill_at(plan.due_ms(), Some(1));
    ledger.record_arrival_at(&plan.delivered(plan.due_ms()), plan.due_ms(), 0);
    ledger.verdict().assert_clean();
    ledger.record_arrival_at(&plan.delivered(plan.due_ms()), plan.due_ms() + 100, 0);
    assert_eq!(ledger.verdict().violated_rules(), [Duplicate]);
}
