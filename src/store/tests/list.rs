//! Listings contain each pending message exactly once and no completed message, on all levels and
//! under concurrent activity.

use std::collections::{BTreeSet, HashSet};
use std::sync::Mutex;

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use rustix::io::Errno;

use super::compaction::{wait_for_compaction, with_straggler};
use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, wait_until};
use super::keys::retry_until_ready;
use super::withdraw::{cancel, change, poll_notices};
use super::*;
use crate::disk::access::faults;

const TOPICS: [&str; 3] = ["A", "B", "C"];

/// Due time, id and topic.
type ModelEntry = (EpochMs, TimerId, Bytes);

fn hold_for(topic: &'static str, due_ms: EpochMs, body: usize) -> Hold {
    let mut hold = hold(due_ms, &vec![9; body]);
    hold.lane.topic = Bytes::from_static(topic.as_bytes());
    hold
}

fn position(one: &Found) -> Place {
    (one.held.hold.due_ms, one.lsn)
}

fn filter_of(topic: Option<&'static str>, due_ms: std::ops::Range<EpochMs>) -> Filter {
    let topic = topic.map(|topic| Bytes::from_static(topic.as_bytes()));
    Filter { topic, due_ms, ..Filter::default() }
}

/// Lists all messages that match `filter`, page by page.
fn list(store: &Store, filter: &Filter, limit: usize) -> Vec<ModelEntry> {
    let mut found = Vec::<Found>::new();
    loop {
        let after = found.last().map(position);
        let page =
            retry_until_ready(|| block_on(store.current().list_page(filter, after, limit))).0;
        let is_last = page.len() < limit;
        assert!(page.len() <= limit);
        found.extend(page);
        if is_last {
            break;
        }
    }
    assert!(found.is_sorted_by(|a, b| position(a) < position(b)));
    found
        .into_iter()
        .map(|one| (one.held.hold.due_ms, one.held.id, one.held.hold.lane.topic))
        .collect()
}

/// Asserts that listings and lane totals match `pending`: unfiltered, by topic and by time range.
fn check(
    fixture: &StoreFixture,
    pending: &BTreeSet<ModelEntry>,
    between: std::ops::Range<EpochMs>,
    limit: usize,
) {
    let filters = [
        Filter::default(),
        filter_of(Some("A"), EpochMs::MIN..EpochMs::MAX),
        filter_of(None, between.clone()),
        filter_of(Some("B"), between),
        filter_of(Some("other"), EpochMs::MIN..EpochMs::MAX),
    ];
    for filter in filters {
        let matches = |one: &&ModelEntry| {
            filter.due_ms.contains(&one.0) && filter.topic.as_ref().is_none_or(|t| *t == one.2)
        };
        let expected: Vec<_> = pending.iter().filter(matches).cloned().collect();
        let mut listed = list(&fixture.store, &filter, limit);
        // Equal due times are listed in LSN order, which differs from id order after a reschedule.
        listed.sort_unstable();
        assert_eq!(listed, expected, "{filter:?}, page size {limit}");
    }
    let totals = retry_until_ready(|| block_on(fixture.store.raw().totals_by_broker(|_, _| false)));
    assert_eq!(totals.values().map(|it| it.messages).sum::<u64>(), pending.len() as u64);
}

/// Holds two messages per topic for each of several delays that span all levels.
fn hold_on_all_levels(fixture: &StoreFixture) -> BTreeSet<ModelEntry> {
    let delays = [MINUTE, 20 * MINUTE, 30 * HOUR, 10 * DAY, 20 * DAY, 400 * DAY];
    let mut pending = BTreeSet::new();
    for due_ms in delays.iter().flat_map(|delay| [NOW + delay, NOW + delay + 1_000]) {
        for topic in TOPICS {
            let id = fixture.hold(hold_for(topic, due_ms, 700)).unwrap();
            pending.insert((due_ms, id, Bytes::from_static(topic.as_bytes())));
        }
    }
    pending
}

#[test]
fn lists_messages_on_all_levels_until_they_complete() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let mut pending = hold_on_all_levels(&fixture);
    let between = NOW + MINUTE + 1_000..NOW + 20 * DAY + 1_000;
    check(&fixture, &pending, between.clone(), 5);
    fixture.flush_to_slots(6);
    check(&fixture, &pending, between.clone(), 5);

    // Cancel one message per delay, and deliver those due within a minute.
    for (i, (_, id, _)) in pending.clone().into_iter().enumerate().filter(|(i, _)| i % 6 == 1) {
        assert!(matches!(cancel(&mut fixture, &mut Vec::new(), id), Changed::Done { .. }), "{i}");
        pending.retain(|one| one.1 != id);
    }
    fixture.clock.set_wall(NOW + MINUTE);
    for due in fixture.wait_due(2) {
        fixture.store.complete(due);
    }
    pending.retain(|(due_ms, ..)| *due_ms > NOW + MINUTE);
    check(&fixture, &pending, between.clone(), 4);
    fixture.close();

    // One day file is split by the second restart, and another by the third.
    for now_ms in [NOW + MINUTE, NOW + 3 * DAY, NOW + 13 * DAY] {
        let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
        check(&fixture, &pending, between.clone(), 7);
        fixture.close();
    }
    let found = survey(dir.path(), Depth::Index, &mut |_, _| {}).unwrap();
    let fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW + 13 * DAY));
    let totals = block_on(fixture.store.raw().totals_by_broker(|_, _| false)).unwrap()["broker-a"];
    let surveyed = found.pending.into_values().reduce(Pending::and).unwrap();
    assert_eq!((totals.messages, totals.bytes), (surveyed.count, surveyed.bytes));
    fixture.close();
}

#[test]
fn lists_compacted_messages_until_they_complete() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, straggler) = with_straggler(dir.path());
    let first = |fixture: &StoreFixture| {
        retry_until_ready(|| {
            block_on(fixture.store.current().list_page(&Filter::default(), None, 1))
        })
        .0
    };
    assert_eq!(first(&fixture).iter().map(position).collect::<Vec<_>>(), [(NOW, straggler.lsn)]);
    let fillers = wait_for_compaction(&mut fixture) as usize;
    assert_eq!(fixture.metrics.store_moved.get(), 1);
    assert_eq!(first(&fixture).iter().map(position).collect::<Vec<_>>(), [(NOW, straggler.lsn)]);
    assert_eq!(list(&fixture.store, &Filter::default(), 3).len(), fillers + 1);
    fixture.store.complete(straggler);
    assert_eq!(list(&fixture.store, &Filter::default(), 3).len(), fillers);
    fixture.close();
}

/// The message stays pending. The page is filled up, because a short page signals the end.
#[test]
fn a_message_that_cannot_be_read_is_left_out_of_its_page() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let ids = [1, 2, 3, 4, 5].map(|i| fixture.hold(hold_for("A", NOW + i * MINUTE, 700)).unwrap());
    let path = segment::log_path(&lock_and_format::dir_of(dir.path()), segment::SegmentSeq(0));
    let file = std::fs::File::options().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"bad", ids[1].0 + 500).unwrap();
    for limit in 1..6 {
        let listed = list(&fixture.store, &Filter::default(), limit);
        assert!(listed.iter().map(|one| one.1).eq([0, 2, 3, 4].map(|i: usize| ids[i])), "{limit}");
    }
    let totals = block_on(fixture.store.raw().totals_by_broker(|_, _| false)).unwrap();
    assert_eq!(totals["broker-a"].messages, 5);
    fixture.close();
}

#[test]
fn only_a_permanent_read_error_is_a_loss() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    fixture.hold(hold_for("A", NOW + MINUTE, 7)).unwrap();
    fixture.hold(hold_for("A", NOW + 3 * DAY, 7)).unwrap();
    fixture.flush_to_slots(1);
    let list = || block_on(fixture.store.current().list_page(&Filter::default(), None, 9));
    wait_until("the slot file", || {
        list().is_ok() && fixture.store.shared.finder.key_index.latest().unwrap().files.len() == 1
    });
    for extension in ["log", "slot"] {
        let list_with = |errno: Errno| {
            let fail = move |path: &Path| match path.extension().is_some_and(|it| it == extension) {
                true => Err(errno.into()),
                false => Ok(()),
            };
            let _hook = faults::install(dir.path(), Arc::new(fail));
            list()
        };
        assert!(matches!(list_with(Errno::MFILE), Err(LookupError::Io(_))), "{extension}");
        let (found, losses) = list_with(Errno::IO).unwrap();
        assert_eq!((found.len(), losses.len()), (1, 1), "{extension}");
    }
    assert_eq!(list().map(|(found, losses)| (found.len(), losses.len())), Ok((2, 0)));
    fixture.close();
}

/// Lists concurrently while day files are split and files are created and removed.
#[test]
fn concurrent_listings_include_every_pending_message() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let mut stable = BTreeSet::new();
    for i in 0..60 {
        let due_ms = NOW + 9 * DAY + i * 5 * HOUR;
        let id = fixture.hold(hold_for("A", due_ms, 700)).unwrap();
        stable.insert((due_ms, id, Bytes::from_static(b"A")));
    }
    let (store, completed) = (fixture.store.clone(), Arc::new(Mutex::new(HashSet::new())));
    let known = Arc::clone(&completed);
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let lister = std::thread::spawn(move || {
        let mut lists = 0;
        while stopped.try_recv() != Err(std::sync::mpsc::TryRecvError::Disconnected) {
            let completed = known.lock().unwrap().clone();
            let listed = list(&store, &Filter::default(), 25);
            assert!(listed.iter().all(|(_, id, _)| !completed.contains(&id.0)));
            assert!(listed.iter().filter(|one| one.2 == "A").eq(&stable));
            lists += 1;
        }
        lists
    });
    for _ in 0..100 {
        for delay in [0, 20 * MINUTE, 30 * HOUR] {
            fixture.hold(hold_for("B", fixture.clock.wall_ms() + delay, 2_000)).unwrap();
        }
        fixture.clock.advance(Duration::from_secs(2 * 3_600));
        for due in fixture.wait_due(1) {
            fixture.store.complete(due);
            completed.lock().unwrap().insert(due.lsn.0);
        }
        if lister.is_finished() {
            break;
        }
    }
    drop(stop);
    println!("{} lists", lister.join().unwrap());
    fixture.close();
}

/// Applies a random operation to both the store and the model.
fn step(
    fixture: &mut StoreFixture,
    queued: &mut Vec<Due>,
    pending: &mut BTreeSet<ModelEntry>,
    rng: &mut StdRng,
) {
    let any =
        |pending: &BTreeSet<ModelEntry>, rng: &mut StdRng| pending.iter().choose(rng).cloned();
    let max_delay = *[1, MINUTE, HOUR, 2 * DAY, 20 * DAY, 100 * DAY].choose(rng).unwrap();
    let due_ms = fixture.clock.wall_ms() + rng.random_range(0..max_delay);
    match rng.random_range(0..20) {
        0..10 => {
            let topic = *TOPICS.choose(rng).unwrap();
            let id = fixture.hold(hold_for(topic, due_ms, rng.random_range(0..3_000))).unwrap();
            pending.insert((due_ms, id, Bytes::from_static(topic.as_bytes())));
        }
        10..13 => fixture.clock.advance(CYCLE_INTERVAL),
        13 => {
            let wait = *[15 * MINUTE, 3 * HOUR, 5 * DAY].choose(rng).unwrap();
            fixture.clock.set_wall(fixture.clock.wall_ms() + rng.random_range(0..wait));
        }
        14..16 => {
            let Some(one) = any(pending, rng) else { return };
            let outcome = cancel(fixture, queued, one.1);
            assert!(matches!(outcome, Changed::Done { .. }), "{one:?} {outcome:?}");
            pending.remove(&one);
        }
        16 => {
            let Some(one) = any(pending, rng) else { return };
            let id = one.1;
            let outcome =
                change(fixture, queued, move |store| block_on(store.reschedule(id, due_ms)));
            assert!(matches!(outcome, Changed::Done { .. }), "{one:?} {outcome:?}");
            pending.remove(&one);
            pending.insert((due_ms, one.1, one.2));
        }
        _ => {
            poll_notices(fixture, queued);
            // Leave some overdue, as if their broker were down.
            let sent = queued.extract_if(.., |_| rng.random_ratio(9, 10)).collect::<Vec<_>>();
            for (due, held) in fixture.read(sent) {
                let held = held.unwrap();
                fixture.store.complete(due);
                pending.remove(&(due.due_ms, held.id, held.hold.lane.topic));
            }
        }
    }
}

#[test]
fn listings_match_the_model() {
    let seed = test_support::seed::seed();
    let mut rng = StdRng::seed_from_u64(seed);
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let (mut queued, mut pending) = (Vec::new(), BTreeSet::new());
    for i in 1..=400 {
        step(&mut fixture, &mut queued, &mut pending, &mut rng);
        if i % 10 == 0 {
            let from = fixture.clock.wall_ms() + rng.random_range(-DAY..3 * DAY);
            let between = from..from + rng.random_range(0..30 * DAY);
            check(&fixture, &pending, between, rng.random_range(1..200));
        }
        if i % 100 == 0 {
            let now_ms = fixture.clock.wall_ms();
            fixture.close();
            queued.clear();
            fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
            assert_eq!(list(&fixture.store, &Filter::default(), 200).len(), pending.len());
            assert_eq!(fixture.recovery.pending, pending.len() as u64);
        }
    }
    fixture.close();
}
