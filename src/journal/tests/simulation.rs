//! A seeded simulation of the real journal (its supervisor, workers, outboxes and copies) and of
//! the real coordinator.
//!
//! Each process has a runtime with paused time, which the simulation advances in ticks on one
//! thread. The store, the files and the brokers are in memory. A ledger checks the guarantees.
//!
//! `JOURNAL_SEEDS` sets the number of seeds. `JOURNAL_TRACE` prints the faults and the logs.

mod broker;
mod directed;
mod faults;
mod files;
mod group;
mod ledger;
mod lookups;
mod older_release;
mod process;
mod readiness;
mod renames;
mod store;
mod workload;
mod world;

use self::faults::{Losses, run, run_from_startup, run_with};
use self::ledger::{Outcome, Violation};
use self::world::Defect;

const SEEDS: u64 = 9;
const STARTUP_SEEDS: u64 = 9;
/// One for each event.
const GROUP_SEEDS: u64 = 16;
/// One for each transition.
const TRANSITION_SEEDS: u64 = 4;
const SLAVE_SEEDS: u64 = 2;
const REPEATED_FREEZE_SEEDS: u64 = 3;
/// The search for a defect ends at the first seed that shows it.
const MAX_DEFECT_SEEDS: u64 = 60;
/// Few freezes leave an unjournaled message whose retry is cancelled. This one does.
const FIRST_FREEZE_SEED: u64 = 180;

#[test]
fn random_faults_keep_the_guarantees() {
    let seeds = std::env::var("JOURNAL_SEEDS").map_or(SEEDS, |it| it.parse().unwrap());
    let first_seed = test_support::seed::seed();
    let mut outcomes = Vec::new();
    let mut failed = Vec::new();
    for seed in (0..seeds).map(|index| first_seed.wrapping_add(index)) {
        let losses = Losses::of_seed(seed);
        let outcome = run_with(seed, losses, None, true);
        if let Some(violation) = &outcome.violation {
            println!("seed {seed}, {losses:?}: {violation:?}");
            failed.push(seed);
        }
        outcomes.push(outcome);
    }
    assert!(failed.is_empty(), "{} of {seeds} seeds failed: {failed:?}", failed.len());

    // Fewer seeds replay a failure.
    if seeds >= SEEDS {
        let mean = |count: fn(&Outcome) -> u64| outcomes.iter().map(count).sum::<u64>() / seeds;
        assert!(mean(|it| it.takeovers) >= 2);
        assert!(mean(|it| it.acknowledged) >= 40);
        assert!(mean(|it| it.cancelled) >= 5);
        assert!(mean(|it| it.advances) >= 10);
        assert!(mean(|it| it.lookups_during_loads) >= 1);
    }
}

#[test]
fn random_faults_during_startup_keep_the_guarantees() {
    assert_seeds_pass(STARTUP_SEEDS, |seed| run_from_startup(seed, Losses::of_seed(seed)));
}

/// Runs consecutive seeds, and prints each one that fails.
#[track_caller]
fn assert_seeds_pass(default_count: u64, run: impl Fn(u64) -> Outcome) {
    let seeds = std::env::var("JOURNAL_SEEDS").map_or(default_count, |it| it.parse().unwrap());
    let first_seed = test_support::seed::seed();
    let mut failed = Vec::new();
    for seed in (0..seeds).map(|index| first_seed.wrapping_add(index)) {
        if let Some(violation) = run(seed).violation {
            println!("seed {seed}: {violation:?}");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "{} of {seeds} seeds failed: {failed:?}", failed.len());
}

#[test]
fn a_group_stays_safe_and_available_through_each_event() {
    let seeds = std::env::var("JOURNAL_SEEDS").map_or(GROUP_SEEDS, |it| it.parse().unwrap());
    let first_seed = test_support::seed::seed();
    let mut failed = Vec::new();
    for seed in (0..seeds).map(|index| first_seed.wrapping_add(index)) {
        let event = group::Event::of_seed(seed);
        let outcome = group::run(seed, event, None);
        // The shortest runs have about twice as many changes.
        if outcome.violation.is_some() || outcome.changes < 8 {
            println!("seed {seed}, {event:?}: {outcome:?}");
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "{} of {seeds} seeds failed: {failed:?}", failed.len());
}

#[test]
fn a_restart_without_a_slave_fails_no_send() {
    assert_seeds_pass(SLAVE_SEEDS, |seed| {
        let code = if seed.is_multiple_of(2) { 11 } else { 12 };
        group::run(seed, group::Event::RestartDuringSlaveOutage(code), None)
    });
}

#[test]
fn a_slave_that_is_promoted_before_it_has_caught_up_undoes_no_request() {
    assert_seeds_pass(SLAVE_SEEDS, |seed| group::run(seed, group::Event::EarlyPromotion, None));
}

#[test]
fn a_group_stays_safe_through_each_transition() {
    assert_seeds_pass(TRANSITION_SEEDS, group::transitions::run);
}

#[test]
fn a_change_reaches_a_send_that_a_proxy_accepted_while_cut_off_from_its_broker() {
    for seed in [77_310_008, 77_310_040] {
        for event in [group::Event::CutOffFromOneBroker, group::Event::RestartWhileCutOff] {
            assert_eq!(group::run(seed, event, None).violation, None, "{seed}, {event:?}");
        }
    }
}

#[test]
fn a_change_reaches_a_send_just_before_it_although_the_clocks_of_the_proxy_drift_apart() {
    assert_eq!(group::run(705_914_504, group::Event::CutOffFromOneBroker, None).violation, None);
}

#[test]
fn restarts_during_an_outage_that_have_found_faults_stay_available() {
    // Messages from after a selector, a standby that cannot record, queues with two standbys, a
    // broker that returns while the queue's proxy is stopped, a cancelled message whose record is
    // reclaimed, a stop during a handback, a stop between a removal and the handback, a standby
    // that has stopped with the queue of a running proxy, and a removal during a cancel.
    for seed in [181, 685, 195, 335, 9_100_363, 9_103_065, 517, 69, 31_000_297, 31_003_013] {
        let outcome = group::run(seed, group::Event::RestartsDuringOutage, None);
        assert_eq!(outcome.violation, None, "{seed}");
    }
}

#[test]
fn a_frozen_broker_does_not_block_a_standby_that_has_no_other_queue_of_the_stopped_proxy() {
    assert_eq!(group::run(119, group::Event::BrokerFreezeDuringStop, None).violation, None);
}

#[test]
fn a_cancel_that_waits_while_its_queue_is_taken_over_is_not_confirmed() {
    assert_eq!(group::run(41_001_457, group::Event::CutOffFromBrokers, None).violation, None);
}

/// Searches the seeds from `first` on for one in which the defect causes the expected violation.
/// That seed must pass without the defect.
#[track_caller]
fn assert_group_detects(
    (event, defect): (group::Event, Defect),
    first: u64,
    is_expected: impl Fn(&Violation) -> bool,
) {
    let count = std::env::var("JOURNAL_SEEDS").map_or(0, |it| it.parse().unwrap());
    let mut seeds = first..first + count.max(MAX_DEFECT_SEEDS);
    let run = |seed, defect| group::run(seed, event, defect).violation;
    let seed = seeds.find(|seed| run(*seed, Some(defect)).is_some_and(|it| is_expected(&it)));
    let seed = seed.unwrap_or_else(|| panic!("{defect:?} was not detected"));
    println!("seed {seed} detects {defect:?}");
    assert_eq!(run(seed, None), None, "{seed}");
}

fn is_cancelled_but_delivered(violation: &Violation) -> bool {
    matches!(violation, Violation::CancelledButDelivered { .. })
}

fn changes_later_message(violation: &Violation) -> bool {
    matches!(violation, Violation::ChangedLaterMessage { .. })
}

#[test]
fn a_freeze_needs_the_record_the_fence_and_the_replay() {
    for defect in [Defect::NoRecord, Defect::NoFence, Defect::NoReplay] {
        assert_group_detects((group::Event::Freeze, defect), FIRST_FREEZE_SEED, |it| {
            is_cancelled_but_delivered(it) || changes_later_message(it)
        });
    }
}

#[test]
fn a_restart_needs_the_retry_across_a_handover() {
    assert_group_detects((group::Event::Restart, Defect::NoHandoverRetry), 0, |it| {
        matches!(it, Violation::Unconfirmed { .. })
    });
}

#[test]
fn a_change_needs_the_check_of_the_owners() {
    for event in [group::Event::Crash, group::Event::Restart] {
        assert_group_detects((event, Defect::NoOwnerCheck), 0, is_cancelled_but_delivered);
    }
}

#[test]
fn a_token_must_end_although_its_queue_comes_back() {
    let case = (group::Event::Freeze, Defect::TokenOfOwners);
    assert_group_detects(case, 0, is_cancelled_but_delivered);
}

#[test]
fn a_proxy_that_freezes_repeatedly_keeps_the_guarantees() {
    assert_seeds_pass(REPEATED_FREEZE_SEEDS, |seed| {
        group::run(seed, group::Event::RepeatedFreeze, None)
    });
}

#[test]
fn a_repeated_freeze_needs_the_freeze_deadline() {
    let case = (group::Event::RepeatedFreeze, Defect::NoFreezeDeadline);
    assert_group_detects(case, 0, changes_later_message);
}

#[test]
fn seeds_that_have_found_faults_keep_the_guarantees() {
    // A copy of a running directory, an expired queue with a later owner and without one, a queue
    // that expires during a removal, a lost handback, a crash after a removal, a paused load, a
    // removal without a successor, three expired queues whose last writer has no claim, and an
    // expired queue that a third proxy starts anew.
    for seed in [
        101_034,
        102_212,
        100_442,
        102_437,
        107_179,
        201_722,
        202_085,
        201_716,
        303_764,
        307_688,
        601_430,
        2_122_097_177,
    ] {
        assert_eq!(run(seed, Losses::of_seed(seed), None).violation, None, "{seed}");
    }
}

#[test]
fn a_seed_determines_the_outcome() {
    assert_eq!(run(1, Losses::Disks, None), run(1, Losses::Disks, None));
}

#[track_caller]
fn assert_detected(defect: Defect, is_expected: impl Fn(&Violation) -> bool) {
    let violations =
        (0..MAX_DEFECT_SEEDS).filter_map(|seed| run(seed, Losses::Disks, Some(defect)).violation);
    assert!(violations.into_iter().any(|it| is_expected(&it)), "{defect:?} was not detected");
}

fn is_overlap(violation: &Violation) -> bool {
    matches!(violation, Violation::TwoLeases { .. })
}

#[test]
fn a_takeover_before_the_end_of_the_lease_is_detected() {
    assert_detected(Defect::FastClock, is_overlap);
}

#[test]
fn ignoring_the_offset_of_an_append_is_detected() {
    assert_detected(Defect::ExpectedOffset, |it| {
        is_overlap(it) || matches!(it, Violation::Missing { .. })
    });
}

#[test]
fn a_lease_that_outlasts_a_freeze_is_detected() {
    assert_detected(Defect::ClockStopsWhileFrozen, is_overlap);
}

#[test]
fn a_cancelled_message_that_returns_is_detected() {
    assert_detected(Defect::CopiesKeepMessages, |it| {
        matches!(it, Violation::CancelledButDelivered { .. } | Violation::DeliveredAgain { .. })
    });
}

#[test]
fn a_lost_message_is_detected() {
    assert_detected(Defect::CopiesDropMessages, |it| matches!(it, Violation::Missing { .. }));
}

#[test]
fn a_lookup_that_misses_an_unloaded_message_is_detected() {
    assert_detected(Defect::CopiesLackLookupKeys, |it| {
        matches!(it, Violation::MissedByLookup { .. })
    });
}
