//! Overdue messages beyond the memory budget wait on disk, do not delay other lanes, and are
//! released exactly once.

use std::collections::{BTreeMap, HashSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::far::{HOUR, MINUTE, wait_until};
use super::*;

/// The near memory budget, in messages.
const LIMIT: u64 = 4096;

fn small_options(dir: &Path) -> Options {
    let mut options = options(dir);
    options.near_memory = LIMIT * NEAR_BYTES;
    options.segment_bytes = 1 << 20;
    options
}

fn hold_for(topic: &'static str, ordered: bool, due_ms: EpochMs) -> Hold {
    let lane = LaneKey {
        broker: "b".into(),
        topic: Bytes::from_static(topic.as_bytes()),
        queue: 0,
        ordered,
    };
    Hold { lane, ..hold(due_ms, b"x") }
}

/// Submits all holds concurrently and returns the rejected ones.
fn hold_all(fixture: &StoreFixture, holds: &[Hold]) -> Vec<Hold> {
    let (sender, outcomes) = std::sync::mpsc::channel();
    for (i, hold) in holds.iter().enumerate() {
        let sender = sender.clone();
        let callback = move |outcome| sender.send((i, outcome)).unwrap();
        fixture.store.submit(hold.clone(), Box::new(callback));
    }
    drop(sender);
    outcomes
        .iter()
        .filter(|(_, outcome)| !matches!(outcome, Outcome::Held(_)))
        .map(|(i, _)| holds[i].clone())
        .collect()
}

/// Holds the messages and waits until they are in slot files.
pub(super) fn hold_in_slot_files(fixture: &StoreFixture, holds: &[Hold]) {
    for chunk in holds.chunks(1_000) {
        assert_eq!(hold_all(fixture, chunk), []);
        fixture.flush_to_slots(0);
    }
}

/// Queues due messages by topic, in (due, LSN) order.
#[derive(Default)]
struct FakeDispatcher {
    lanes: BTreeMap<Bytes, BTreeMap<(EpochMs, Lsn), Due>>,
    released: HashSet<Lsn>,
    /// The number of messages returned to the store by spills.
    spilled: usize,
}

impl FakeDispatcher {
    fn poll(&mut self, fixture: &mut StoreFixture) {
        while let Ok(notice) = fixture.notices.try_recv() {
            if let Notice::Shed(shed) = notice {
                self.spill(fixture, shed);
                continue;
            }
            for due in fixture.handle_notice(notice) {
                assert!(self.released.insert(due.lsn), "{due:?} was released twice");
                let topic = fixture.store.lane(due.lane).unwrap().topic.clone();
                self.lanes.entry(topic).or_default().insert((due.due_ms, due.lsn), due);
            }
        }
    }

    fn spill(&mut self, fixture: &mut StoreFixture, shed: SpillRequest) {
        let mut spilled = Vec::new();
        for lane in self.lanes.values_mut() {
            let tail = lane.values().skip(shed.keep).filter(|due| shed.takes(due));
            let tail: Vec<_> = tail.copied().collect();
            if let Some(first) = tail.first() {
                let key = fixture.store.lane(first.lane).unwrap();
                fixture.stops.lower(&key, (first.due_ms, first.lsn));
            }
            for due in &tail {
                lane.remove(&(due.due_ms, due.lsn));
                self.released.remove(&due.lsn);
            }
            spilled.extend(tail);
        }
        self.spilled += spilled.len();
        shed.give(spilled);
    }

    fn queued(&self, topic: &'static str) -> usize {
        self.lanes.get(topic.as_bytes()).map_or(0, BTreeMap::len)
    }

    /// Removes the first message of a lane, unless the lane's stop blocks it.
    fn pop(&mut self, fixture: &StoreFixture, topic: &'static str) -> Option<Due> {
        let lane = self.lanes.get_mut(topic.as_bytes())?;
        let (key, due) = lane.first_key_value().map(|(key, due)| (*key, *due))?;
        if key >= fixture.stops.of(&fixture.store.lane(due.lane).unwrap()) {
            return None;
        }
        lane.remove(&key)
    }
}

#[test]
fn startup_blocks_a_backlogged_lane_before_any_release() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(small_options(dir.path()));
    let start = NOW + 30 * MINUTE;
    hold_in_slot_files(
        &fixture,
        &(0..7_000).map(|i| hold_for("T", false, start + i)).collect::<Vec<_>>(),
    );
    fixture.close();
    let mut fixture =
        StoreFixture::start(small_options(dir.path()), ManualClock::new(start + HOUR));
    let first = fixture.notices.blocking_recv().unwrap();
    assert!(matches!(first, Notice::Stop(_, Some(_))), "{first:?}");
    fixture.close();
}

#[test]
fn stalled_lane_is_capped_and_does_not_block_others() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(small_options(dir.path()));
    let start = NOW + 30 * MINUTE;
    hold_in_slot_files(
        &fixture,
        &(0..7_000).map(|i| hold_for("DEAD", false, start + i)).collect::<Vec<_>>(),
    );
    hold_in_slot_files(
        &fixture,
        &(0..50).map(|i| hold_for("ALIVE", false, start + 7_000 + i)).collect::<Vec<_>>(),
    );
    fixture.close();
    let clock = ManualClock::new(start + HOUR);
    let mut fixture = StoreFixture::start(small_options(dir.path()), clock);
    let mut dispatcher = FakeDispatcher::default();
    wait_until("the messages of the healthy lane", || {
        dispatcher.poll(&mut fixture);
        dispatcher.queued("ALIVE") == 50
    });
    let share = dispatcher.queued("DEAD");
    assert!((256..=LIMIT as usize / 4).contains(&share), "{share}");
    assert_eq!(fixture.metrics.store_backlog_lanes.get(), 1);
    // The stalled lane recovers.
    let mut sent = Vec::new();
    wait_until("all overdue messages", || {
        dispatcher.poll(&mut fixture);
        while let Some(due) = dispatcher.pop(&fixture, "DEAD") {
            sent.push(due.due_ms);
            fixture.store.complete(due);
        }
        assert!(fixture.metrics.store_near.get() <= LIMIT as i64 / 2);
        fixture.clock.advance(Duration::from_millis(5));
        sent.len() == 7_000
    });
    assert!(sent.is_sorted(), "oldest first");
    wait_until("the backlog to drain", || fixture.metrics.store_backlog_lanes.get() == 0);
    fixture.close();
}

/// Near messages for an unavailable broker are spilled to disk when memory is low.
#[test]
fn a_dead_broker_does_not_use_up_memory() {
    // Covers segments much smaller and much larger than the memory budget.
    for segment_bytes in [64 << 10, 8 << 20] {
        fill_for_a_dead_broker(segment_bytes);
    }
}

fn fill_for_a_dead_broker(segment_bytes: u64) {
    const COUNT: usize = 12_000;
    const TOPICS: [(&str, bool); 2] = [("DEAD", false), ("DEAD, ORDERED", true)];
    let dir = tempfile::tempdir().unwrap();
    let mut options = small_options(dir.path());
    options.segment_bytes = segment_bytes;
    let mut fixture = StoreFixture::open(options);
    let mut dispatcher = FakeDispatcher::default();
    for _ in 0..COUNT / 200 {
        let due_ms = fixture.clock.wall_ms();
        let each = |i: i64| TOPICS.map(|(topic, ordered)| hold_for(topic, ordered, due_ms + i));
        let mut holds: Vec<_> = (0..100).flat_map(each).collect();
        fixture.clock.advance(Duration::from_millis(100));
        wait_until("the holds to be accepted", || {
            dispatcher.poll(&mut fixture);
            holds = hold_all(&fixture, &holds);
            if !holds.is_empty() {
                fixture.clock.advance(Duration::from_secs(5));
            }
            holds.is_empty()
        });
    }
    assert!(dispatcher.spilled > COUNT / 2, "{}", dispatcher.spilled);
    fixture.await_writer();
    assert!(fixture.metrics.store_near.get() < LIMIT as i64);
    let mut last = [(0, Lsn(0)); 2];
    for remaining in [COUNT / 2, 0] {
        let mut pending = fixture.store.pending() as usize;
        wait_until("half of the messages", || {
            dispatcher.poll(&mut fixture);
            for (i, (topic, _)) in TOPICS.into_iter().enumerate() {
                while pending > remaining
                    && let Some(due) = dispatcher.pop(&fixture, topic)
                {
                    assert!(
                        last[i] < (due.due_ms, due.lsn),
                        "{topic}: {due:?} released after {:?}",
                        last[i]
                    );
                    last[i] = (due.due_ms, due.lsn);
                    fixture.store.complete(due);
                    pending -= 1;
                }
            }
            fixture.clock.advance(Duration::from_millis(5));
            pending == remaining
        });
        let clock = ManualClock::new(fixture.clock.wall_ms());
        block_on(fixture.store.close());
        fixture = StoreFixture::start(small_options(dir.path()), clock);
        dispatcher = FakeDispatcher::default();
        assert_eq!(fixture.recovery.pending, remaining as u64);
    }
}

/// Randomly mixes deliveries, new holds, restarts and clock advances. Each message must be released
/// at most once per run and eventually delivered, in order if its lane is ordered.
#[test]
fn random_workload_releases_each_message_once_in_order() {
    let seed = test_support::seed::seed();
    let mut rng = StdRng::seed_from_u64(seed);
    const TOPICS: [(&str, bool); 4] = [("A", false), ("B", true), ("C", true), ("D", false)];
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(small_options(dir.path()));
    let start = NOW + 30 * MINUTE;
    let holds = (0..6_000).map(|_| {
        let (topic, ordered) = TOPICS[rng.random_range(0..10) % TOPICS.len()];
        hold_for(topic, ordered, start + rng.random_range(0..20 * MINUTE))
    });
    hold_in_slot_files(&fixture, &holds.collect::<Vec<_>>());
    let mut remaining = 6_000;
    let mut last: BTreeMap<&str, (EpochMs, Lsn)> = BTreeMap::new();
    let mut dispatcher = FakeDispatcher::default();
    fixture.clock.set_wall(start + 10 * MINUTE);
    wait_until("all messages", || {
        let (topic, ordered) = TOPICS[rng.random_range(0..TOPICS.len())];
        dispatcher.poll(&mut fixture);
        match rng.random_range(0..100) {
            0 if remaining > 100 => {
                let clock = ManualClock::new(fixture.clock.wall_ms() + rng.random_range(0..MINUTE));
                block_on(fixture.store.close());
                fixture = StoreFixture::start(small_options(dir.path()), clock);
                dispatcher = FakeDispatcher::default();
            }
            1..20 => {
                let due_ms = fixture.clock.wall_ms() + rng.random_range(0..3_000);
                fixture.hold(hold_for(topic, ordered, due_ms)).unwrap();
                fixture.await_writer();
                remaining += 1;
            }
            _ => {
                for _ in 0..rng.random_range(0..200) {
                    let Some(due) = dispatcher.pop(&fixture, topic) else { break };
                    let key = (due.due_ms, due.lsn);
                    if let Some(before) = last.insert(topic, key).filter(|_| ordered) {
                        assert!(
                            before < key,
                            "{topic}: {key:?} released after {before:?}, seed {seed}"
                        );
                    }
                    fixture.store.complete(due);
                    remaining -= 1;
                }
                fixture.clock.advance(Duration::from_millis(rng.random_range(5..2_000)));
            }
        }
        remaining == 0
    });
    fixture.close();
    assert_eq!(StoreFixture::open(small_options(dir.path())).recovery.pending, 0);
}
