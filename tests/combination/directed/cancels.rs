//! Ways in which a message that was reported as cancelled has arrived before.

use super::{NO_ACL, check_covering};
use crate::clock::MINUTE;
use crate::generator::store::{advance_log, backlog, compaction};
use crate::scenario::Property::{DelayMs, StartDeliverTime};
use crate::scenario::{Completions, Damage, HOUR, Setup, Step, StoreSetup};
use crate::timeouts::step::Attempt::{First, Last};
use crate::timeouts::step::By;
use crate::timeouts::step::Step::{
    Cancel, Export, ImportLatest, Reschedule, Retry, Send, SendAgain,
};

/// At 12:05:30 the near boundary has just moved to 12:20.
const DEFAULT: StoreSetup = StoreSetup {
    time_of_day_ms: 12 * HOUR + 5 * MINUTE + 30_000,
    has_history: true,
    has_tiny_memory: false,
    is_patient: true,
};
const NO_HISTORY: StoreSetup = StoreSetup { has_history: false, ..DEFAULT };
const CANCELLED: &str = "timeouts: cancel: never";

/// Runs the steps, which must lead to each of the `required` events.
fn check(store: StoreSetup, required: &[&str], steps: impl IntoIterator<Item = Step>) {
    let setup = Setup { store: Some(store), ..NO_ACL };
    check_covering(setup, required, |scenario| scenario.steps.extend(steps));
}

#[test]
fn change_by_id_covers_a_retry_but_not_a_second_send() {
    let steps = [
        Send(1, DelayMs, HOUR),
        Retry(1),
        SendAgain { label: 2, original: 1, delay_ms: 2 * HOUR },
        Cancel(1, By::Id(Last)),
        Send(3, StartDeliverTime, HOUR),
        Retry(3),
        Cancel(3, By::Id(First)),
        Send(4, DelayMs, HOUR),
        Retry(4),
        Reschedule(4, Last, 30 * HOUR),
    ];
    let required = [
        "timeouts: cancel of a retried send: never",
        "timeouts: reschedule of a retried send: moved",
        "timeouts: delivered",
    ];
    let steps =
        steps.map(Step::Timeout).into_iter().chain([Step::ShiftClock(3 * HOUR), Step::Idle(300)]);
    check(DEFAULT, &required, steps);
}

#[test]
fn cancel_holds_after_a_restart_with_the_clock_behind_a_boundary() {
    let steps = [
        Step::Timeout(Send(1, DelayMs, 8 * MINUTE)),
        Step::RestartWithClock(-2 * MINUTE),
        Step::Timeout(Send(2, DelayMs, 10 * MINUTE)),
        Step::Checkpoint,
        Step::Timeout(Cancel(1, By::Id(First))),
    ];
    check(DEFAULT, &[CANCELLED], steps);
}

#[test]
fn delivered_message_is_not_cancelled_after_a_restart_hours_back() {
    let steps = [
        Step::Timeout(Send(1, DelayMs, 100)),
        Step::Idle(600),
        Step::RestartWithClock(-2 * HOUR),
        Step::Timeout(Send(2, DelayMs, 2 * HOUR)),
        Step::Checkpoint,
        Step::Timeout(Cancel(1, By::Id(First))),
    ];
    check(DEFAULT, &["timeouts: delivered"], steps);
}

#[test]
fn spilled_message_remembers_its_attempt() {
    let setup = StoreSetup { has_tiny_memory: true, ..DEFAULT };
    check(setup, &["store: backlog spilled", "timeouts: bulk cancel: maybe"], backlog(1, 2));
}

fn check_damage(kind: Completions, damage: Damage) {
    let mut steps = vec![
        Step::Timeout(Send(1, DelayMs, 20 * MINUTE)),
        Step::Timeout(Send(2, DelayMs, 20 * MINUTE)),
        Step::Checkpoint,
    ];
    if kind == Completions::Done {
        steps.extend([Step::CrossBoundary, Step::Checkpoint]);
    }
    steps.push(Step::Timeout(Cancel(1, By::Id(First))));
    steps.extend(advance_log(3));
    steps.push(Step::Damage(kind, damage));
    check(DEFAULT, &[CANCELLED, &format!("store: damaged {kind:?}")], steps);
}

#[test]
fn cancel_survives_a_deleted_ends_file() {
    check_damage(Completions::Ends, Damage::Delete);
}

#[test]
fn cancel_survives_a_corrupt_ends_file() {
    check_damage(Completions::Ends, Damage::FlipBit);
}

#[test]
fn cancel_survives_a_deleted_done_file() {
    check_damage(Completions::Done, Damage::Delete);
}

#[test]
fn import_does_not_undo_a_cancel_below_min_free() {
    let mut steps = vec![
        Step::Timeout(Send(1, DelayMs, 4 * MINUTE)),
        Step::Timeout(Export),
        Step::FillDisk,
        Step::Timeout(Cancel(1, By::UniqueKey)),
        Step::FreeDisk,
    ];
    steps.extend(advance_log(2));
    steps.push(Step::Timeout(ImportLatest));
    check(DEFAULT, &[CANCELLED, "store: below --min-free", "timeouts: import: known"], steps);
}

#[test]
fn import_does_not_undo_cancels_after_compaction() {
    check(NO_HISTORY, &["store: slot file compacted", "timeouts: import: known"], compaction(1, 2));
}
