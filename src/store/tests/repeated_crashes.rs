//! Crashes a store repeatedly at random points and restarts it from each crash image. No message
//! may be lost, and no durably completed message may reappear.
//!
//! `ROCKETMQ_TIMER_PROXY_TEST_KILLS` sets the number of crashes (thousands in a soak test).
//! `ROCKETMQ_TIMER_PROXY_TEST_SEED` reproduces the workload and the crash points.

use std::sync::Mutex;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{Rng, SeedableRng};

use super::crash_images::{LATEST, Ledger, Witness, Wreck, Wrong, verdict};
use super::far::{DAY, HOUR, MINUTE};
use super::far_crash::{complete, hold_all};
use super::withdraw::{cancel, change};
use super::*;

const KILLS: u64 = 40;
/// Maximum number of disk operations before a crash.
const OPERATIONS: usize = 400;
/// More steps than are needed to reach any crash point.
const STEPS: usize = 2_000;

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(format!("ROCKETMQ_TIMER_PROXY_TEST_{name}")).ok()?;
    Some(text.parse().unwrap_or_else(|err| panic!("{name}={text}: {err}")))
}

/// Performs a random hold, clock advance, cancel, reschedule or delivery.
fn step(rig: &mut Rig, ledger: &Mutex<Ledger>, dice: &mut StdRng) {
    match dice.random_range(0..10) {
        0..5 => {
            let longest = *[1, MINUTE, HOUR, 2 * DAY, 20 * DAY, 100 * DAY].choose(dice).unwrap();
            let latest = NOW + LATEST - rig.clock.wall_ms();
            let delay = dice.random_range(0..longest).min(latest);
            let body = vec![dice.random(); dice.random_range(0..3_000)];
            hold_all(rig, ledger, &[delay], &body);
        }
        5..7 => rig.clock.advance(Duration::from_millis(dice.random_range(0..20_000))),
        7 => {
            let wait = *[15 * MINUTE, 3 * HOUR, 5 * DAY].choose(dice).unwrap();
            let now_ms = rig.clock.wall_ms() + dice.random_range(0..wait);
            rig.clock.set_wall(now_ms.min(NOW + LATEST / 2));
        }
        8 => change_one(rig, ledger, dice),
        _ => {
            for due in rig.has_come() {
                // Leave some overdue, as if their broker were down.
                if dice.random_ratio(9, 10) {
                    complete(rig, ledger, due);
                }
            }
        }
    }
}

/// Cancels or reschedules a random message. A cancellation is uncertain until it is confirmed.
fn change_one(rig: &mut Rig, ledger: &Mutex<Ledger>, dice: &mut StdRng) {
    let known = ledger.lock().unwrap().clone();
    let over = |id| known.completed.contains(id) || known.unsure.contains(id);
    let waits = known.dues.keys().filter(|id| !over(id));
    let Some(id) = waits.choose(dice).copied() else { return };
    // Messages that become due meanwhile stay overdue, as if their broker were down.
    let hands = &mut Vec::new();
    if dice.random() {
        let latest = NOW + LATEST;
        let due_ms = dice.random_range(rig.clock.wall_ms().min(latest - 1)..latest);
        change(rig, hands, move |store| block_on(store.reschedule(TimerId(id), due_ms)));
        return;
    }
    ledger.lock().unwrap().unsure.insert(id);
    if cancel(rig, hands, TimerId(id)) != Changed::TooLate {
        let mut ledger = ledger.lock().unwrap();
        ledger.completed.insert(id);
        ledger.ended.insert(id);
    }
}

/// Starts from a crash image, or from an empty directory, and runs until the next crash.
fn live(from: Option<&Wreck>, dice: &mut StdRng) -> Wreck {
    let dir = tempfile::tempdir().unwrap();
    let (mut now_ms, mut ledger) = (NOW, Ledger::default());
    if let Some(wreck) = from {
        wreck.put_into(dir.path());
        (now_ms, ledger) = (wreck.now_ms, wreck.ledger.clone().after_a_crash());
    }
    let clock = ManualClock::new(now_ms);
    let at = dice.random_range(0..OPERATIONS);
    let witness = Arc::new(Witness::new(dir.path(), &clock, ledger).only(at));
    let mut options = options(dir.path());
    options.fault = witness.clone();
    let mut rig = Rig::start(options, clock);
    assert_eq!(rig.recovery.damaged, 0);
    let mut steps = 0;
    while witness.operations() <= at {
        step(&mut rig, &witness.ledger, dice);
        steps += 1;
        assert!(steps < STEPS, "disk operation {at} was never reached");
    }
    rig.close();
    let mut wrecks = witness.wrecks();
    let kind = if dice.random() { &mut wrecks.killed } else { &mut wrecks.powerless };
    kind.pop().unwrap()
}

/// Checks recovery from an image, and keeps the image on disk for debugging if that fails.
fn assert_sound(wreck: &Wreck) {
    let found = verdict(wreck);
    if found != Wrong::default() {
        let dir = tempfile::tempdir().unwrap().keep();
        wreck.put_into(&dir);
        let Wreck { now_ms, ledger, .. } = wreck;
        let dues: Vec<_> = found.lost.iter().map(|id| (id, ledger.dues.get(id))).collect();
        panic!("{found:?} {}, at {now_ms}, due {dues:?}: {}", wreck.name(), dir.display());
    }
}

#[test]
fn nothing_is_lost_over_many_crashes_in_a_row() {
    let seed = variable("SEED").unwrap_or_else(rand::random);
    println!("ROCKETMQ_TIMER_PROXY_TEST_SEED={seed}");
    let mut dice = StdRng::seed_from_u64(seed);
    let mut wreck = live(None, &mut dice);
    for _ in 0..variable("KILLS").unwrap_or(KILLS) {
        assert_sound(&wreck);
        // Occasionally start with an empty store, so that the levels do not grow without bound.
        wreck = live(Some(&wreck).filter(|_| dice.random_ratio(19, 20)), &mut dice);
    }
    assert_sound(&wreck);
}
