//! Crashes a store repeatedly at random points and restarts it from each crash image. No message
//! may be lost or miscounted, and no durably completed message may reappear.
//!
//! `ROCKETMQ_TIMER_PROXY_TEST_KILLS` sets the number of crashes (thousands in a soak test).
//! `ROCKETMQ_TIMER_PROXY_TEST_SEED` reproduces the workload and the crash points.

use std::sync::Mutex;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::crash_images::{
    CrashImage, CrashRecorder, Discrepancies, Ledger, MAX_DELAY_MS, check_recovery,
};
use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE};
use super::far_crash::{complete, hold_all};
use super::withdraw::{cancel, change};
use super::*;

const DEFAULT_KILLS: u64 = 40;
/// Maximum number of disk operations before a crash.
const MAX_OPERATIONS: usize = 400;
/// More steps than are needed to reach any crash point.
const MAX_STEPS: usize = 2_000;

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(format!("ROCKETMQ_TIMER_PROXY_TEST_{name}")).ok()?;
    Some(text.parse().unwrap_or_else(|err| panic!("{name}={text}: {err}")))
}

/// Performs a random hold, clock advance, cancel, reschedule or delivery.
fn step(fixture: &mut StoreFixture, ledger: &Mutex<Ledger>, rng: &mut StdRng) {
    match rng.random_range(0..11) {
        0..5 => {
            let max_delay = *[1, MINUTE, HOUR, 2 * DAY, 20 * DAY, 100 * DAY].choose(rng).unwrap();
            let latest = NOW + MAX_DELAY_MS - fixture.clock.wall_ms();
            let delay = rng.random_range(0..max_delay).min(latest);
            let body = vec![rng.random(); rng.random_range(0..3_000)];
            hold_all(fixture, ledger, &[delay], &body);
        }
        5..7 => fixture.clock.advance(Duration::from_millis(rng.random_range(0..20_000))),
        7 => {
            let wait = *[15 * MINUTE, 3 * HOUR, 5 * DAY].choose(rng).unwrap();
            let now_ms = fixture.clock.wall_ms() + rng.random_range(0..wait);
            fixture.clock.set_wall(now_ms.min(NOW + MAX_DELAY_MS / 2));
        }
        8 => change_one(fixture, ledger, rng),
        9 => cancel_during_a_cycle(fixture, ledger),
        _ => {
            for due in fixture.poll_due() {
                // Leave some overdue, as if their broker were down.
                if rng.random_ratio(9, 10) {
                    complete(fixture, ledger, due);
                }
            }
        }
    }
}

/// Cancels or reschedules a random message. A cancellation is uncertain until it is confirmed.
fn change_one(fixture: &mut StoreFixture, ledger: &Mutex<Ledger>, rng: &mut StdRng) {
    let known = ledger.lock().unwrap().clone();
    let is_settled = |id| known.completed.contains(id) || known.uncertain.contains(id);
    let pending = known.dues.keys().filter(|id| !is_settled(id));
    let Some(id) = pending.choose(rng).copied() else { return };
    // Messages that become due meanwhile stay overdue, as if their broker were down.
    let queued = &mut Vec::new();
    if rng.random() {
        let latest = NOW + MAX_DELAY_MS;
        let due_ms = rng.random_range(fixture.clock.wall_ms().min(latest - 1)..latest);
        change(fixture, queued, move |store| block_on(store.reschedule(TimerId(id), due_ms)));
        return;
    }
    cancel_one(fixture, ledger, id);
}

/// Starts a cycle, and meanwhile cancels a message between two others that it copies to one file.
fn cancel_during_a_cycle(fixture: &mut StoreFixture, ledger: &Mutex<Ledger>) {
    hold_all(fixture, ledger, &[30 * DAY; 2], b"x");
    let id = *ledger.lock().unwrap().accepted.last().unwrap();
    hold_all(fixture, ledger, &[30 * DAY], b"x");
    fixture.clock.advance(CYCLE_INTERVAL);
    cancel_one(fixture, ledger, id);
}

fn cancel_one(fixture: &mut StoreFixture, ledger: &Mutex<Ledger>, id: u64) {
    ledger.lock().unwrap().uncertain.insert(id);
    if cancel(fixture, &mut Vec::new(), TimerId(id)) != Changed::TooLate {
        let mut ledger = ledger.lock().unwrap();
        ledger.completed.insert(id);
        ledger.durable.insert(id);
    }
}

/// Starts from a crash image, or from an empty directory, and runs until the next crash.
fn run_until_crash(from: Option<&CrashImage>, rng: &mut StdRng) -> CrashImage {
    let dir = tempfile::tempdir().unwrap();
    let (mut now_ms, mut ledger) = (NOW, Ledger::default());
    if let Some(image) = from {
        image.restore_into(dir.path());
        (now_ms, ledger) = (image.now_ms, image.ledger.clone().after_a_crash());
    }
    let clock = ManualClock::new(now_ms);
    let at = rng.random_range(0..MAX_OPERATIONS);
    let recorder = Arc::new(CrashRecorder::new(dir.path(), &clock, ledger).only(at));
    let mut options = options(dir.path());
    options.fault = recorder.clone();
    let mut fixture = StoreFixture::start(options, clock);
    assert_eq!(fixture.recovery.damaged, 0);
    let mut steps = 0;
    while recorder.operations() <= at {
        step(&mut fixture, &recorder.ledger, rng);
        steps += 1;
        assert!(steps < MAX_STEPS, "disk operation {at} was never reached");
    }
    fixture.close();
    let mut images = recorder.take_images();
    let kind = if rng.random() { &mut images.killed } else { &mut images.power_loss };
    kind.pop().unwrap()
}

/// Checks recovery from an image, and keeps the image on disk for debugging if that fails.
fn assert_recovers(image: &CrashImage) {
    let found = check_recovery(image);
    if found != Discrepancies::default() {
        let dir = tempfile::tempdir().unwrap().keep();
        image.restore_into(&dir);
        let CrashImage { now_ms, ledger, .. } = image;
        let dues: Vec<_> = found.lost.iter().map(|id| (id, ledger.dues.get(id))).collect();
        panic!("{found:?} {}, at {now_ms}, due {dues:?}: {}", image.name(), dir.display());
    }
}

#[test]
fn nothing_is_lost_over_many_crashes_in_a_row() {
    let seed = test_support::seed::seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut image = run_until_crash(None, &mut rng);
    for _ in 0..env_number("KILLS").unwrap_or(DEFAULT_KILLS) {
        assert_recovers(&image);
        // Occasionally start with an empty store, so that the levels do not grow without bound.
        let previous = if rng.random_ratio(19, 20) { Some(&image) } else { None };
        image = run_until_crash(previous, &mut rng);
    }
    assert_recovers(&image);
}
