//! Overdue messages beyond the memory budget wait on disk, do not delay other lanes, and are
//! released exactly once.

use std::collections::{BTreeMap, HashSet};

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::far::{HOUR, MINUTE, until};
use super::*;

/// The near memory budget, in messages.
const LIMIT: u64 = 4096;

fn small(dir: &Path) -> Options {
    let mut options = options(dir);
    options.near_memory = LIMIT * NEAR_BYTES;
    options.segment_bytes = 1 << 20;
    options
}

fn to(topic: &'static str, ordered: bool, due_ms: EpochMs) -> Hold {
    let lane = LaneKey {
        broker: "b".into(),
        topic: Bytes::from_static(topic.as_bytes()),
        queue: 0,
        ordered,
    };
    Hold { lane, ..hold(due_ms, b"x") }
}

/// Submits all holds concurrently and returns the rejected ones.
fn hold_all(rig: &Rig, holds: &[Hold]) -> Vec<Hold> {
    let (told, outcomes) = std::sync::mpsc::channel();
    for (i, hold) in holds.iter().enumerate() {
        let told = told.clone();
        let receipt = move |outcome: Result<TimerId, HoldError>| told.send((i, outcome)).unwrap();
        rig.store.hold(hold.clone(), Box::new(receipt));
    }
    drop(told);
    outcomes.iter().filter(|(_, outcome)| outcome.is_err()).map(|(i, _)| holds[i].clone()).collect()
}

/// Holds the messages and waits until they are in slot files.
fn file(rig: &Rig, holds: &[Hold]) {
    for some in holds.chunks(1_000) {
        assert_eq!(hold_all(rig, some), []);
        rig.file_all_but(0);
    }
}

/// Queues due messages by topic, in (due, LSN) order.
#[derive(Default)]
struct Hands {
    lanes: BTreeMap<Bytes, BTreeMap<(EpochMs, Lsn), Due>>,
    ever: HashSet<Lsn>,
    /// The number of messages returned to the store by spills.
    spilled: usize,
}

impl Hands {
    fn take(&mut self, rig: &mut Rig) {
        while let Ok(notice) = rig.due.try_recv() {
            if let Notice::Shed(shed) = notice {
                self.shed(rig, shed);
                continue;
            }
            for due in rig.told(notice) {
                assert!(self.ever.insert(due.lsn), "{due:?} was released twice");
                let topic = rig.store.lane(due.lane).unwrap().topic.clone();
                self.lanes.entry(topic).or_default().insert((due.due_ms, due.lsn), due);
            }
        }
    }

    fn shed(&mut self, rig: &mut Rig, shed: Shed) {
        let mut given = Vec::new();
        for lane in self.lanes.values_mut() {
            let behind = lane.values().skip(shed.keep).filter(|due| shed.takes(due));
            let behind: Vec<_> = behind.copied().collect();
            if let Some(first) = behind.first() {
                let key = rig.store.lane(first.lane).unwrap();
                rig.stops.lower(&key, (first.due_ms, first.lsn));
            }
            for due in &behind {
                lane.remove(&(due.due_ms, due.lsn));
                self.ever.remove(&due.lsn);
            }
            given.extend(behind);
        }
        self.spilled += given.len();
        shed.give(given);
    }

    fn of(&self, topic: &'static str) -> usize {
        self.lanes.get(topic.as_bytes()).map_or(0, BTreeMap::len)
    }

    /// Removes the first message of a lane, unless the lane's stop blocks it.
    fn pop(&mut self, rig: &Rig, topic: &'static str) -> Option<Due> {
        let lane = self.lanes.get_mut(topic.as_bytes())?;
        let (key, due) = lane.first_key_value().map(|(key, due)| (*key, *due))?;
        if key >= rig.stops.of(&rig.store.lane(due.lane).unwrap()) {
            return None;
        }
        lane.remove(&key)
    }
}

#[test]
fn after_a_start_nothing_leaves_before_what_waits_is_known() {
    let dir = tempfile::tempdir().unwrap();
    let rig = Rig::open(small(dir.path()));
    let start = NOW + 30 * MINUTE;
    file(&rig, &(0..7_000).map(|i| to("T", false, start + i)).collect::<Vec<_>>());
    rig.close();
    let mut rig = Rig::start(small(dir.path()), ManualClock::new(start + HOUR));
    let first = rig.due.blocking_recv().unwrap();
    assert!(matches!(first, Notice::Stop(_, Some(_))), "{first:?}");
    rig.close();
}

#[test]
fn a_lane_that_takes_nothing_has_its_share_of_memory_and_no_other_waits_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let rig = Rig::open(small(dir.path()));
    let start = NOW + 30 * MINUTE;
    file(&rig, &(0..7_000).map(|i| to("DEAD", false, start + i)).collect::<Vec<_>>());
    file(&rig, &(0..50).map(|i| to("ALIVE", false, start + 7_000 + i)).collect::<Vec<_>>());
    rig.close();
    let clock = ManualClock::new(start + HOUR);
    let mut rig = Rig::start(small(dir.path()), clock);
    let mut hands = Hands::default();
    until("the messages of the healthy lane", || {
        hands.take(&mut rig);
        hands.of("ALIVE") == 50
    });
    let share = hands.of("DEAD");
    assert!((256..=LIMIT as usize / 4).contains(&share), "{share}");
    assert_eq!(rig.metrics.store_backlog_lanes.get(), 1);
    // The stalled lane recovers.
    let mut sent = Vec::new();
    until("all overdue messages", || {
        hands.take(&mut rig);
        while let Some(due) = hands.pop(&rig, "DEAD") {
            sent.push(due.due_ms);
            rig.store.complete(due);
        }
        assert!(rig.metrics.store_near.get() <= LIMIT as i64 / 2);
        rig.clock.advance(Duration::from_millis(5));
        sent.len() == 7_000
    });
    assert!(sent.is_sorted(), "oldest first");
    until("the backlog to drain", || rig.metrics.store_backlog_lanes.get() == 0);
    rig.close();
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
    let mut options = small(dir.path());
    options.segment_bytes = segment_bytes;
    let mut rig = Rig::open(options);
    let mut hands = Hands::default();
    for _ in 0..COUNT / 200 {
        let due_ms = rig.clock.wall_ms();
        let each = |i: i64| TOPICS.map(|(topic, ordered)| to(topic, ordered, due_ms + i));
        let mut holds: Vec<_> = (0..100).flat_map(each).collect();
        rig.clock.advance(Duration::from_millis(100));
        until("the holds to be accepted", || {
            hands.take(&mut rig);
            holds = hold_all(&rig, &holds);
            if !holds.is_empty() {
                rig.clock.advance(Duration::from_secs(5));
            }
            holds.is_empty()
        });
    }
    assert!(hands.spilled > COUNT / 2, "{}", hands.spilled);
    rig.await_writer();
    assert!(rig.metrics.store_near.get() < LIMIT as i64);
    let mut last = [(0, Lsn(0)); 2];
    for left in [COUNT / 2, 0] {
        let mut pending = rig.store.pending() as usize;
        until("half of the messages", || {
            hands.take(&mut rig);
            for (i, (topic, _)) in TOPICS.into_iter().enumerate() {
                while pending > left
                    && let Some(due) = hands.pop(&rig, topic)
                {
                    assert!(
                        last[i] < (due.due_ms, due.lsn),
                        "{topic}: {due:?} released after {:?}",
                        last[i]
                    );
                    last[i] = (due.due_ms, due.lsn);
                    rig.store.complete(due);
                    pending -= 1;
                }
            }
            rig.clock.advance(Duration::from_millis(5));
            pending == left
        });
        let clock = ManualClock::new(rig.clock.wall_ms());
        block_on(rig.store.close());
        rig = Rig::start(small(dir.path()), clock);
        hands = Hands::default();
        assert_eq!(rig.recovery.pending, left as u64);
    }
}

/// Randomly mixes deliveries, new holds, restarts and clock advances. Each message must be released
/// at most once per run and eventually delivered, in order if its lane is ordered.
#[test]
fn whatever_lanes_do_each_message_comes_once_and_in_order() {
    let seed: u64 = rand::rng().random();
    println!("seed {seed}");
    let mut dice = StdRng::seed_from_u64(seed);
    const TOPICS: [(&str, bool); 4] = [("A", false), ("B", true), ("C", true), ("D", false)];
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(small(dir.path()));
    let start = NOW + 30 * MINUTE;
    let holds = (0..6_000).map(|_| {
        let (topic, ordered) = TOPICS[dice.random_range(0..10) % TOPICS.len()];
        to(topic, ordered, start + dice.random_range(0..20 * MINUTE))
    });
    file(&rig, &holds.collect::<Vec<_>>());
    let mut left = 6_000;
    let mut last: BTreeMap<&str, (EpochMs, Lsn)> = BTreeMap::new();
    let mut hands = Hands::default();
    rig.clock.set_wall(start + 10 * MINUTE);
    until("all messages", || {
        let (topic, ordered) = TOPICS[dice.random_range(0..TOPICS.len())];
        hands.take(&mut rig);
        match dice.random_range(0..100) {
            0 if left > 100 => {
                let clock = ManualClock::new(rig.clock.wall_ms() + dice.random_range(0..MINUTE));
                block_on(rig.store.close());
                rig = Rig::start(small(dir.path()), clock);
                hands = Hands::default();
            }
            1..20 => {
                let due_ms = rig.clock.wall_ms() + dice.random_range(0..3_000);
                rig.hold(to(topic, ordered, due_ms)).unwrap();
                rig.await_writer();
                left += 1;
            }
            _ => {
                for _ in 0..dice.random_range(0..200) {
                    let Some(due) = hands.pop(&rig, topic) else { break };
                    let key = (due.due_ms, due.lsn);
                    if let Some(before) = last.insert(topic, key).filter(|_| ordered) {
                        assert!(
                            before < key,
                            "{topic}: {key:?} released after {before:?}, seed {seed}"
                        );
                    }
                    rig.store.complete(due);
                    left -= 1;
                }
                rig.clock.advance(Duration::from_millis(dice.random_range(5..2_000)));
            }
        }
        left == 0
    });
    rig.close();
    assert_eq!(Rig::open(small(dir.path())).recovery.pending, 0);
}
