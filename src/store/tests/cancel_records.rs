//! A cancel stays a fact across clock steps, restarts, a full disk and damaged files.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, wait_until};
use super::withdraw::{cancel, change};
use super::*;

const NEVER: Changed = Changed::Done { maybe_sent: false };

/// The causes in the message's cancel records, and the horizon of the store's own messages.
pub(super) fn causes(fixture: &StoreFixture, id: TimerId, hold: &Hold) -> (Vec<CancelCause>, i64) {
    let key = MessageKey::of(id, hold);
    let matches = block_on(fixture.store.find_cancels([key].into())).unwrap();
    (matches.of(key).iter().map(|record| record.cause).collect(), matches.horizon.own_ms)
}

pub(super) fn is_cancelled(fixture: &StoreFixture, id: TimerId) -> bool {
    let (causes, _) = causes(fixture, id, &hold(0, b""));
    causes.contains(&CancelCause::Completed(Completion::Cancelled))
}

pub(super) fn far_files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir.join("far")).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

/// Replaces the timerlog's segments, so that only the far levels know of earlier messages.
pub(super) fn roll_the_log(fixture: &mut StoreFixture, dir: &Path) {
    let oldest = files(dir, ".log").remove(0);
    wait_until("the removal of the segment", || {
        fixture.hold(hold(fixture.clock.wall_ms(), &[0; 8_000])).unwrap();
        fixture.wait_due(1).into_iter().for_each(|due| fixture.store.complete(due));
        fixture.await_writer();
        fixture.clock.advance(CYCLE_INTERVAL / 10);
        !files(dir, ".log").contains(&oldest)
    });
}

/// Jumps past all due times, and returns the ids of the `expected` pending messages.
pub(super) fn deliver_all(mut fixture: StoreFixture, expected: usize) -> BTreeSet<TimerId> {
    assert_eq!(fixture.store.pending(), expected as u64);
    fixture.clock.set_wall(NOW + 400 * DAY);
    let dues = fixture.wait_due(expected);
    let ids = fixture.read(dues).into_iter().map(|(_, held)| held.unwrap().id).collect();
    fixture.close();
    ids
}

#[test]
fn a_record_outlasts_its_message_without_history_or_free_space_until_it_expires() {
    for delay in [4 * MINUTE, 3 * HOUR, 30 * DAY] {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = StoreFixture::open(options(dir.path()));
        let [id, other] = [0, 1].map(|_| fixture.hold(hold(NOW + delay, b"x")).unwrap());
        fixture.close();
        let frugal =
            || Options { history: Duration::ZERO, min_free: u64::MAX, ..options(dir.path()) };
        fixture = StoreFixture::open(frugal());
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), NEVER);
        assert!(is_cancelled(&fixture, id) && !is_cancelled(&fixture, other));
        fixture.close();

        fixture = StoreFixture::open(options(dir.path()));
        assert!(is_cancelled(&fixture, id), "recovered from the timerlog");
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), other), NEVER);
        roll_the_log(&mut fixture, dir.path());
        fixture.close();
        fixture = StoreFixture::start(frugal(), ManualClock::new(NOW + delay + HOUR - 1));
        assert!(is_cancelled(&fixture, id) && is_cancelled(&fixture, other));

        fixture.clock.set_wall(NOW + delay + 2 * DAY);
        wait_until("the expiry", || !is_cancelled(&fixture, id));
        assert!(causes(&fixture, id, &hold(0, b"")).1 > NOW + delay);
        fixture.advance_until("the deletion", CYCLE_INTERVAL / 10, || {
            far_files(dir.path(), "cancels").is_empty()
        });
        fixture.close();
    }
}

#[test]
fn a_record_lasts_until_the_latest_due_time_that_its_message_has_had() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let id = fixture.hold(hold(NOW + 30 * DAY, b"x")).unwrap();
    let reschedule = move |store: &Store| block_on(store.reschedule(id, NOW + MINUTE));
    assert_eq!(change(&mut fixture, &mut Vec::new(), reschedule), NEVER);
    assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), NEVER);
    fixture.close();
    for days in [0, 29] {
        fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW + days * DAY));
        assert!(is_cancelled(&fixture, id), "after {days} days");
        fixture.close();
    }
}

#[test]
fn a_near_message_is_not_taken_for_one_in_a_file_that_a_clock_step_has_opened() {
    let dir = tempfile::tempdir().unwrap();
    let due_ms = NOW + 4 * MINUTE;
    let fixture = StoreFixture::open(options(dir.path()));
    let near = fixture.hold(hold(due_ms, b"near")).unwrap();
    fixture.close();
    let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW - 20 * MINUTE));
    fixture.flush_to_slots(1);
    roll_checkpoint(&fixture);
    let far = fixture.hold(hold(due_ms, b"far")).unwrap();
    fixture.flush_to_slots(1);
    assert_eq!(cancel(&mut fixture, &mut Vec::new(), near), NEVER);
    assert_eq!(deliver_all(fixture, 1), [far].into());
}

fn roll_checkpoint(fixture: &StoreFixture) {
    let before = fixture.metrics.store_checkpoints.get();
    fixture
        .hold(hold(NOW + 300 * DAY, b""))
        .map(|id| block_on(cancel_id(&fixture.store, id)))
        .unwrap()
        .unwrap();
    fixture.advance_until("a checkpoint", CYCLE_INTERVAL / 10, || {
        fixture.metrics.store_checkpoints.get() > before
    });
}

#[test]
fn a_near_message_between_two_far_ones_of_its_slot_is_not_taken_for_one_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let due_ms = NOW + 4 * MINUTE;
    let earlier = || ManualClock::new(NOW - 20 * MINUTE);
    let fixture = StoreFixture::start(options(dir.path()), earlier());
    let first = fixture.hold(hold(due_ms, b"far")).unwrap();
    fixture.flush_to_slots(0);
    // The writer has the new boundary, and the process ends before the far thread seals the file.
    fixture.store.shared.queue.move_boundaries(level::Boundaries::at(NOW));
    let near = fixture.hold(hold(due_ms, b"near")).unwrap();
    fixture.close();
    let mut fixture = StoreFixture::start(options(dir.path()), earlier());
    roll_checkpoint(&fixture);
    let last = fixture.hold(hold(due_ms, b"far")).unwrap();
    fixture.flush_to_slots(1);
    assert_eq!(cancel(&mut fixture, &mut Vec::new(), near), NEVER);
    assert_eq!(deliver_all(fixture, 2), [first, last].into());
}

#[test]
fn a_delivered_message_cannot_be_cancelled_after_the_clock_goes_back() {
    let dir = tempfile::tempdir().unwrap();
    let due_ms = NOW + 2 * HOUR;
    let mut fixture = StoreFixture::open(options(dir.path()));
    let id = fixture.hold(hold(due_ms, b"first")).unwrap();
    fixture.flush_to_slots(0);
    fixture.clock.set_wall(due_ms);
    fixture.wait_due(1).into_iter().for_each(|due| fixture.store.complete(due));
    fixture.advance_until("the removal of the file", CYCLE_INTERVAL / 10, || {
        far_files(dir.path(), "slot").is_empty()
    });
    fixture.close();
    fixture = StoreFixture::open(options(dir.path()));
    roll_checkpoint(&fixture);
    let later = fixture.hold(hold(due_ms, b"second")).unwrap();
    fixture.flush_to_slots(0);
    assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), Changed::TooLate);
    assert_eq!(deliver_all(fixture, 1), [later].into());
}

/// A closed store whose slot file has a cancelled, a rescheduled and a pending message.
struct WithCompletions {
    dir: tempfile::TempDir,
    now_ms: EpochMs,
    rescheduled: TimerId,
    pending: TimerId,
    completions: PathBuf,
    /// The file when it had only the cancel.
    outdated: Vec<u8>,
}

impl WithCompletions {
    fn new(is_sealed: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let due_ms = NOW + 3 * HOUR;
        let mut fixture = StoreFixture::open(options(dir.path()));
        let ids = [0, 1, 2].map(|_| fixture.hold(hold(due_ms, b"x")).unwrap());
        let [cancelled, rescheduled, pending] = ids;
        fixture.flush_to_slots(0);
        if is_sealed {
            fixture.clock.set_wall(due_ms - 5 * MINUTE + 1);
            wait_until("the load", || fixture.metrics.store_near.get() == 3);
        }
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), cancelled), NEVER);
        let completions = dir.path().join("far/0000000001").with_extension(match is_sealed {
            true => "done",
            false => "ends",
        });
        fixture.advance_until("the completions", CYCLE_INTERVAL / 1_000, || completions.exists());
        let outdated = fs::read(&completions).unwrap();
        let reschedule = move |store: &Store| block_on(store.reschedule(rescheduled, NOW + DAY));
        assert_eq!(change(&mut fixture, &mut Vec::new(), reschedule), NEVER);
        roll_the_log(&mut fixture, dir.path());
        let now_ms = fixture.clock.wall_ms();
        fixture.close();
        Self { dir, now_ms, rescheduled, pending, completions, outdated }
    }

    fn start(&self) -> StoreFixture {
        StoreFixture::start(options(self.dir.path()), ManualClock::new(self.now_ms))
    }

    fn damaged_files(&self) -> Vec<PathBuf> {
        let report = survey(self.dir.path(), Depth::Records, &mut |_, _| {}).unwrap();
        report.damaged.into_iter().map(|damaged| damaged.file).collect()
    }
}

#[test]
fn damaged_completions_are_reported_and_rebuilt() {
    let damages: [fn(&WithCompletions); 4] = [
        |it| fs::remove_file(&it.completions).unwrap(),
        |it| fs::write(&it.completions, b"").unwrap(),
        |it| fs::write(&it.completions, &it.outdated).unwrap(),
        |it| {
            let mut bytes = fs::read(&it.completions).unwrap();
            bytes[41] ^= 1;
            fs::write(&it.completions, bytes).unwrap();
        },
    ];
    for is_sealed in [false, true] {
        for damage in damages {
            let store = WithCompletions::new(is_sealed);
            damage(&store);
            assert_eq!(store.damaged_files(), std::slice::from_ref(&store.completions));
            let fixture = store.start();
            assert_eq!(fixture.metrics.store_damaged.get(), 1);
            fixture.close();
            assert_eq!(store.damaged_files(), Vec::<PathBuf>::new());
            assert_eq!(deliver_all(store.start(), 2), [store.rescheduled, store.pending].into());
        }
    }
}

#[test]
fn a_slot_without_completions_or_cancel_records_is_set_aside_until_restored_or_released() {
    for (is_sealed, is_restored) in [(false, false), (false, true), (true, false), (true, true)] {
        let store = WithCompletions::new(is_sealed);
        let saved = fs::read(&store.completions).unwrap();
        fs::remove_file(&store.completions).unwrap();
        for file in far_files(store.dir.path(), "cancels") {
            fs::remove_file(file).unwrap();
        }
        for _ in 0..2 {
            let fixture = store.start();
            assert_eq!((fixture.store.pending(), fixture.metrics.store_damaged.get()), (1, 2));
            let listed =
                block_on(fixture.store.current().list_page(&Filter::default(), None, 9)).unwrap().0;
            assert_eq!(listed.iter().map(|it| it.held.id).collect::<Vec<_>>(), [store.rescheduled]);
            assert_eq!(fixture.store.check_none_set_aside(&(NOW + DAY..i64::MAX)), Ok(()));
            let err = fixture.store.check_none_set_aside(&(NOW..NOW + DAY)).unwrap_err();
            assert!(err.to_string().contains("0000000001.release"), "{err}");
            fixture.close();
            assert!(store.damaged_files().contains(&store.completions.with_extension("slot")));
        }
        if is_restored {
            fs::write(&store.completions, saved).unwrap();
        } else {
            fs::write(store.completions.with_extension("release"), b"").unwrap();
        }
        store.start().close();
        let fixture = store.start();
        assert_eq!(far_files(store.dir.path(), "release"), Vec::<PathBuf>::new());
        assert_eq!(fixture.find(store.pending).unwrap().held.id, store.pending);
        assert!(deliver_all(fixture, if is_restored { 2 } else { 4 }).contains(&store.pending));
    }
}

#[test]
fn a_listing_fails_rather_than_show_cancelled_messages() {
    let store = WithCompletions::new(false);
    let fixture = store.start();
    fs::remove_file(&store.completions).unwrap();
    let page =
        block_on(fixture.store.current().scan(Scan::new(&Filter::default(), None, 9))).unwrap();
    assert!(matches!(page.check_completions(), Err(LookupError::Io(_))));
    let (found, losses) =
        block_on(fixture.store.current().list_page(&Filter::default(), None, 9)).unwrap();
    assert_eq!(found.iter().map(|it| it.held.id).collect::<Vec<_>>(), [store.rescheduled]);
    assert!(losses[0].to_string().contains("0000000001.ends"), "{losses:?}");
    fixture.close();
}

#[test]
fn a_clock_that_was_ahead_leaves_only_earlier_transactions_undecided() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let id = fixture.hold(hold(NOW + 10 * DAY, b"x")).unwrap();
    cancel(&mut fixture, &mut Vec::new(), id);
    let decide = |born_ms| {
        let marks = ["mark".to_owned()];
        block_on(fixture.store.has_withdrawn_transaction(b"Orders", &marks, born_ms)).unwrap()
    };
    roll_checkpoint(&fixture);
    fixture.clock.set_wall(NOW + 30 * DAY);
    roll_checkpoint(&fixture);
    roll_checkpoint(&fixture);
    fixture.clock.set_wall(NOW + HOUR);
    roll_checkpoint(&fixture);
    roll_checkpoint(&fixture);
    fixture.clock.set_wall(NOW + 2 * HOUR);
    assert_eq!([NOW, NOW + 2 * HOUR].map(decide), [None, Some(false)]);
    fixture.close();
}

#[test]
fn a_new_owner_learns_that_the_records_of_transactions_are_lost() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut source = StoreFixture::open(options(dirs[0].path()));
    let id = source.hold(Hold { keys: "\u{1}tab".into(), ..hold(NOW + MINUTE, b"x") }).unwrap();
    cancel(&mut source, &mut Vec::new(), id);
    roll_checkpoint(&source);
    for path in far_files(dirs[0].path(), "cancels") {
        fs::remove_file(path).unwrap();
    }
    let target = StoreFixture::start(options(dirs[1].path()), ManualClock::new(NOW + MINUTE));
    let mut cursor = Some(source.clock.wall_ms());
    while let Some(from_ms) = cursor {
        let (records, next_ms) = block_on(source.store.list_cancels(None, from_ms)).unwrap();
        let imported = records.iter().map(|it| CancelRecord::import(&it.export()).unwrap());
        block_on(target.store.add_cancels(imported.collect())).unwrap();
        cursor = next_ms;
    }
    target.clock.set_wall(NOW + 10 * MINUTE);
    let decide = |born_ms| {
        let marks = ["\u{1}tab".to_owned()];
        block_on(target.store.has_withdrawn_transaction(b"Orders", &marks, born_ms)).unwrap()
    };
    assert_eq!([NOW, NOW + 10 * MINUTE].map(decide), [None, Some(false)]);
    source.close();
    target.close();
}

/// The second record needs a new segment while the open one is nearly empty and one spare is left.
#[test]
fn small_and_large_records_in_turn_never_reuse_the_open_segment() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let mut keys = Vec::new();
    for count in [100, 225].repeat(8) {
        let first = keys.len();
        keys.extend(
            (first..first + count).map(|it| MessageKey { id: TimerId(it as u64 + 1), hash: 0 }),
        );
        let record = |key: &MessageKey| {
            CancelRecord::from_journal(*key, NOW + DAY, "a", Completion::Cancelled)
        };
        block_on(fixture.store.add_cancels(keys[first..].iter().map(record).collect())).unwrap();
    }
    fixture.close();
    let fixture = StoreFixture::open(options(dir.path()));
    let found = block_on(fixture.store.find_cancels(keys.iter().copied().collect())).unwrap();
    assert!(keys.iter().all(|key| found.of(*key).len() == 1));
    fixture.close();
}

#[test]
fn a_search_reads_only_the_blocks_that_the_index_names() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let key = |number| MessageKey { id: TimerId(number), hash: 7 };
    let record = |number: u64| {
        let due_ms = NOW + DAY * if number < 5_000 { 3 } else { 30 };
        CancelRecord::from_journal(key(number), due_ms, "broker-a", Completion::Cancelled)
    };
    let forgotten = CancelRecord::forgotten(NOW + 3 * DAY);
    block_on(fixture.store.add_cancels((1..10_000).map(record).chain([forgotten]).collect()))
        .unwrap();
    let is_indexed = |fixture: &StoreFixture| {
        let index = &fixture.store.shared.finder.key_index;
        index.locate_cancels(&[]).indexed.values().sum::<u64>() > 9_999 * 56
    };
    // The index leaves a small remainder unindexed, so it must get all records at once.
    fixture.flush_to_slots(0);
    fixture.close();
    fs::remove_dir_all(dir.path().join("keys")).unwrap();
    fixture = StoreFixture::open(options(dir.path()));
    wait_until("the index", || is_indexed(&fixture));
    block_on(fixture.store.add_cancels(vec![record(10_000)])).unwrap();
    fixture.close();

    // The first block of the earlier day has the records up to 4,096.
    let path = far_files(dir.path(), "cancels").into_iter().min().unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[100] ^= 1;
    fs::write(&path, bytes).unwrap();
    fixture = StoreFixture::open(options(dir.path()));
    for (number, records, is_damaged) in
        [(1, 0, true), (4_500, 1, false), (9_999, 1, false), (10_000, 1, false), (10_001, 0, false)]
    {
        let matches = block_on(fixture.store.find_cancels([key(number)].into())).unwrap();
        assert_eq!(matches.of(key(number)).len(), records, "{number}");
        assert_eq!(matches.horizon.damaged_ms > NOW, is_damaged, "{number}");
        assert!(matches.horizon.imported_ms >= NOW + 3 * DAY);
    }
    fixture.close();

    // A rebuilt index stops at the damage, so it hides no record.
    fs::remove_dir_all(dir.path().join("keys")).unwrap();
    fixture = StoreFixture::open(options(dir.path()));
    let index = Arc::clone(&fixture.store.shared.finder.key_index);
    wait_until("the index", || !index.locate_cancels(&[]).indexed.is_empty());
    let matches = block_on(fixture.store.find_cancels([key(1), key(9_999)].into())).unwrap();
    assert!(matches.horizon.damaged_ms > NOW && matches.of(key(9_999)).len() == 1);
    fixture.close();
}
