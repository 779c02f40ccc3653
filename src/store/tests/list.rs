//! Listings contain each pending message exactly once and no completed message, on all levels and
//! under concurrent activity.

use std::collections::{BTreeSet, HashSet};
use std::sync::Mutex;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{Rng, SeedableRng};

use super::compaction::{let_segments_go, with_straggler};
use super::far::{DAY, HOUR, MINUTE, ROUND};
use super::keys::ready;
use super::withdraw::{cancel, change, come};
use super::*;

const TOPICS: [&str; 3] = ["A", "B", "C"];

/// Due time, id and topic.
type One = (EpochMs, TimerId, Bytes);

fn to(topic: &'static str, due_ms: EpochMs, body: usize) -> Hold {
    let mut hold = hold(due_ms, &vec![9; body]);
    hold.lane.topic = Bytes::from_static(topic.as_bytes());
    hold
}

fn place(one: &Found) -> Place {
    (one.held.hold.due_ms, one.lsn)
}

fn of(topic: Option<&'static str>, due_ms: std::ops::Range<EpochMs>) -> Filter {
    Filter { topic: topic.map(|topic| Bytes::from_static(topic.as_bytes())), due_ms }
}

/// Lists all messages that match `filter`, page by page.
fn list(store: &Store, filter: &Filter, limit: usize) -> Vec<One> {
    let mut found = Vec::<Found>::new();
    loop {
        let after = found.last().map(place);
        let page = ready(|| block_on(store.list(filter, after, limit)));
        let is_last = page.len() < limit;
        assert!(page.len() <= limit);
        found.extend(page);
        if is_last {
            break;
        }
    }
    assert!(found.is_sorted_by(|a, b| place(a) < place(b)));
    found
        .into_iter()
        .map(|one| (one.held.hold.due_ms, one.held.id, one.held.hold.lane.topic))
        .collect()
}

/// Asserts that listings and lane totals match `pending`: unfiltered, by topic and by time range.
fn check(rig: &Rig, pending: &BTreeSet<One>, between: std::ops::Range<EpochMs>, limit: usize) {
    let filters = [
        Filter::default(),
        of(Some("A"), EpochMs::MIN..EpochMs::MAX),
        of(None, between.clone()),
        of(Some("B"), between),
        of(Some("other"), EpochMs::MIN..EpochMs::MAX),
    ];
    for filter in filters {
        let met = |one: &&One| {
            filter.due_ms.contains(&one.0) && filter.topic.as_ref().is_none_or(|t| *t == one.2)
        };
        let wanted: Vec<_> = pending.iter().filter(met).cloned().collect();
        let mut listed = list(&rig.store, &filter, limit);
        // Equal due times are listed in LSN order, which differs from id order after a reschedule.
        listed.sort_unstable();
        assert_eq!(listed, wanted, "{filter:?}, page size {limit}");
        let mut sums = BTreeMap::new();
        for (due_ms, _, topic) in &wanted {
            let (count, first_ms) = sums.entry(topic.clone()).or_insert((0, *due_ms));
            (*count, *first_ms) = (*count + 1, (*first_ms).min(*due_ms));
        }
        let lanes = ready(|| block_on(rig.store.pending_by_lane(&filter)));
        let lanes = lanes.into_iter().map(|(lane, sum)| (lane.topic, (sum.count, sum.first_ms)));
        assert_eq!(lanes.collect::<BTreeMap<_, _>>(), sums, "{filter:?}");
    }
}

/// Holds two messages per topic for each of several delays that span all levels.
fn hold_on_all_levels(rig: &Rig) -> BTreeSet<One> {
    let delays = [MINUTE, 20 * MINUTE, 30 * HOUR, 10 * DAY, 20 * DAY, 400 * DAY];
    let mut pending = BTreeSet::new();
    for due_ms in delays.iter().flat_map(|delay| [NOW + delay, NOW + delay + 1_000]) {
        for topic in TOPICS {
            let id = rig.hold(to(topic, due_ms, 700)).unwrap();
            pending.insert((due_ms, id, Bytes::from_static(topic.as_bytes())));
        }
    }
    pending
}

#[test]
fn each_is_listed_on_whichever_level_it_waits_until_it_ends() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    let mut pending = hold_on_all_levels(&rig);
    let between = NOW + MINUTE + 1_000..NOW + 20 * DAY + 1_000;
    check(&rig, &pending, between.clone(), 5);
    rig.file_all_but(6);
    check(&rig, &pending, between.clone(), 5);

    // Cancel one message per delay, and deliver those due within a minute.
    for (i, (_, id, _)) in pending.clone().into_iter().enumerate().filter(|(i, _)| i % 6 == 1) {
        assert!(matches!(cancel(&mut rig, &mut Vec::new(), id), Changed::Done { .. }), "{i}");
        pending.retain(|one| one.1 != id);
    }
    rig.clock.set_wall(NOW + MINUTE);
    for due in rig.due(2) {
        rig.store.complete(due);
    }
    pending.retain(|(due_ms, ..)| *due_ms > NOW + MINUTE);
    check(&rig, &pending, between.clone(), 4);
    rig.close();

    // One day file is split by the second restart, and another by the third.
    for now_ms in [NOW + MINUTE, NOW + 3 * DAY, NOW + 13 * DAY] {
        let rig = Rig::start(options(dir.path()), ManualClock::new(now_ms));
        check(&rig, &pending, between.clone(), 7);
        rig.close();
    }
    let found = survey(dir.path(), Depth::Index, &mut |_, _| {}).unwrap();
    let rig = Rig::start(options(dir.path()), ManualClock::new(NOW + 13 * DAY));
    let lanes = block_on(rig.store.pending_by_lane(&Filter::default())).unwrap();
    assert_eq!(lanes, found.pending);
    rig.close();
}

#[test]
fn what_was_moved_out_of_old_segments_is_listed_until_it_ends() {
    let dir = tempfile::tempdir().unwrap();
    let (mut rig, straggler) = with_straggler(dir.path());
    let first = |rig: &Rig| ready(|| block_on(rig.store.list(&Filter::default(), None, 1)));
    assert_eq!(first(&rig).iter().map(place).collect::<Vec<_>>(), [(NOW, straggler.lsn)]);
    let later = let_segments_go(&mut rig) as usize;
    assert_eq!(rig.metrics.store_moved.get(), 1);
    assert_eq!(first(&rig).iter().map(place).collect::<Vec<_>>(), [(NOW, straggler.lsn)]);
    assert_eq!(list(&rig.store, &Filter::default(), 3).len(), later + 1);
    rig.store.complete(straggler);
    assert_eq!(list(&rig.store, &Filter::default(), 3).len(), later);
    rig.close();
}

/// The message stays pending. The page is filled up, because a short page signals the end.
#[test]
fn a_message_that_cannot_be_read_is_left_out_of_its_page() {
    let dir = tempfile::tempdir().unwrap();
    let rig = Rig::open(options(dir.path()));
    let ids = [1, 2, 3, 4, 5].map(|i| rig.hold(to("A", NOW + i * MINUTE, 700)).unwrap());
    let path = segment::log_path(&lock_and_format::dir_of(dir.path()), segment::SegmentSeq(0));
    let file = std::fs::File::options().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"bad", ids[1].0 + 500).unwrap();
    for limit in 1..6 {
        let listed = list(&rig.store, &Filter::default(), limit);
        assert!(listed.iter().map(|one| one.1).eq([0, 2, 3, 4].map(|i: usize| ids[i])), "{limit}");
    }
    let lanes = block_on(rig.store.pending_by_lane(&Filter::default())).unwrap();
    assert_eq!(lanes.values().map(|sum| sum.count).sum::<u64>(), 5);
    rig.close();
}

/// Lists concurrently while day files are split and files are created and removed.
#[test]
fn what_stays_is_in_every_list_that_is_made_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    let mut stay = BTreeSet::new();
    for i in 0..60 {
        let due_ms = NOW + 9 * DAY + i * 5 * HOUR;
        let id = rig.hold(to("A", due_ms, 700)).unwrap();
        stay.insert((due_ms, id, Bytes::from_static(b"A")));
    }
    let (store, ended) = (rig.store.clone(), Arc::new(Mutex::new(HashSet::new())));
    let known = Arc::clone(&ended);
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let looking = std::thread::spawn(move || {
        let mut lists = 0;
        while stopped.try_recv() != Err(std::sync::mpsc::TryRecvError::Disconnected) {
            let ended = known.lock().unwrap().clone();
            let listed = list(&store, &Filter::default(), 25);
            assert!(listed.iter().all(|(_, id, _)| !ended.contains(&id.0)));
            assert!(listed.iter().filter(|one| one.2 == "A").eq(&stay));
            lists += 1;
        }
        lists
    });
    for _ in 0..100 {
        for delay in [0, 20 * MINUTE, 30 * HOUR] {
            rig.hold(to("B", rig.clock.wall_ms() + delay, 2_000)).unwrap();
        }
        rig.clock.advance(Duration::from_secs(2 * 3_600));
        for due in rig.due(1) {
            rig.store.complete(due);
            ended.lock().unwrap().insert(due.lsn.0);
        }
        if looking.is_finished() {
            break;
        }
    }
    drop(stop);
    println!("{} lists", looking.join().unwrap());
    rig.close();
}

/// Applies a random operation to both the store and the model.
fn step(rig: &mut Rig, hands: &mut Vec<Due>, pending: &mut BTreeSet<One>, dice: &mut StdRng) {
    let any = |pending: &BTreeSet<One>, dice: &mut StdRng| pending.iter().choose(dice).cloned();
    let longest = *[1, MINUTE, HOUR, 2 * DAY, 20 * DAY, 100 * DAY].choose(dice).unwrap();
    let due_ms = rig.clock.wall_ms() + dice.random_range(0..longest);
    match dice.random_range(0..20) {
        0..10 => {
            let topic = *TOPICS.choose(dice).unwrap();
            let id = rig.hold(to(topic, due_ms, dice.random_range(0..3_000))).unwrap();
            pending.insert((due_ms, id, Bytes::from_static(topic.as_bytes())));
        }
        10..13 => rig.clock.advance(ROUND),
        13 => {
            let wait = *[15 * MINUTE, 3 * HOUR, 5 * DAY].choose(dice).unwrap();
            rig.clock.set_wall(rig.clock.wall_ms() + dice.random_range(0..wait));
        }
        14..16 => {
            let Some(one) = any(pending, dice) else { return };
            let outcome = cancel(rig, hands, one.1);
            assert!(matches!(outcome, Changed::Done { .. }), "{one:?} {outcome:?}");
            pending.remove(&one);
        }
        16 => {
            let Some(one) = any(pending, dice) else { return };
            let id = one.1;
            let outcome = change(rig, hands, move |store| block_on(store.reschedule(id, due_ms)));
            assert!(matches!(outcome, Changed::Done { .. }), "{one:?} {outcome:?}");
            pending.remove(&one);
            pending.insert((due_ms, one.1, one.2));
        }
        _ => {
            come(rig, hands);
            // Leave some overdue, as if their broker were down.
            let sent = hands.extract_if(.., |_| dice.random_ratio(9, 10)).collect::<Vec<_>>();
            for (due, held) in rig.read(sent) {
                let held = held.unwrap();
                rig.store.complete(due);
                pending.remove(&(due.due_ms, held.id, held.hold.lane.topic));
            }
        }
    }
}

#[test]
fn lists_say_what_a_simple_model_says() {
    let seed = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_SEED");
    let seed = seed.map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    println!("ROCKETMQ_TIMER_PROXY_TEST_SEED={seed}");
    let mut dice = StdRng::seed_from_u64(seed);
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    let (mut hands, mut pending) = (Vec::new(), BTreeSet::new());
    for i in 1..=400 {
        step(&mut rig, &mut hands, &mut pending, &mut dice);
        if i % 10 == 0 {
            let from = rig.clock.wall_ms() + dice.random_range(-DAY..3 * DAY);
            let between = from..from + dice.random_range(0..30 * DAY);
            check(&rig, &pending, between, dice.random_range(1..200));
        }
        if i % 100 == 0 {
            let now_ms = rig.clock.wall_ms();
            rig.close();
            hands.clear();
            rig = Rig::start(options(dir.path()), ManualClock::new(now_ms));
            assert_eq!(rig.recovery.pending, pending.len() as u64);
        }
    }
    rig.close();
}
