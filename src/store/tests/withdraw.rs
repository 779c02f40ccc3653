//! Cancel, reschedule and withdrawal work at every stage and do not affect other messages.

use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, wait_until};
use super::keys::retry_until_ready;
use super::*;
use crate::disk::DiskOp;
use crate::store::query::key_index::NotReady;
use crate::store::queues::to_writer::WriterCommand;

/// How far a message has progressed when the test acts on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MessageStage {
    Accepted,
    /// Far messages have been copied to slot files.
    InSlotFile,
    Restarted,
    /// Loaded into the wheel, but not yet due.
    Near,
    Due,
}

const STAGES: [MessageStage; 5] = [
    MessageStage::Accepted,
    MessageStage::InSlotFile,
    MessageStage::Restarted,
    MessageStage::Near,
    MessageStage::Due,
];

/// Acts as a dispatcher that queues due messages without delivering them and serves withdrawals.
pub(super) fn poll_notices(fixture: &mut StoreFixture, queued: &mut Vec<Due>) {
    while let Ok(notice) = fixture.notices.try_recv() {
        if let Notice::Withdraw(withdrawal) = notice {
            let at = queued.iter().position(|due| (due.due_ms, due.lsn) == withdrawal.place);
            if withdrawal.is_probe() {
                withdrawal.reply_to_probe(at.is_some());
                continue;
            }
            let found = at.map(|at| Withdrawn::Here { due: queued.remove(at), maybe_sent: true });
            withdrawal.answer(found.unwrap_or(Withdrawn::Gone));
            continue;
        }
        queued.extend(fixture.handle_notice(notice));
    }
}

/// Runs `operation` on another thread while serving its requests to the dispatcher.
pub(super) fn change<T: Send + 'static>(
    fixture: &mut StoreFixture,
    queued: &mut Vec<Due>,
    operation: impl FnOnce(&Store) -> Result<T, ChangeError> + Send + 'static,
) -> T {
    let store = fixture.store.clone();
    let thread = std::thread::spawn(move || operation(&store).unwrap());
    wait_until("the outcome", || {
        poll_notices(fixture, queued);
        thread.is_finished()
    });
    thread.join().unwrap()
}

pub(super) fn cancel(fixture: &mut StoreFixture, queued: &mut Vec<Due>, id: TimerId) -> Changed {
    change(fixture, queued, move |store| block_on(cancel_id(store, id)))
}

/// Holds three messages with the same due time and advances them to `stage`. Returns the id of the
/// second, and the messages released so far.
fn hold_three(
    dir: &Path,
    due_ms: EpochMs,
    stage: MessageStage,
) -> (StoreFixture, TimerId, Vec<Due>) {
    let mut fixture = StoreFixture::open(options(dir));
    let [_, id, _] = [b"a", b"b", b"c"].map(|body| fixture.hold(hold(due_ms, body)).unwrap());
    if stage >= MessageStage::InSlotFile {
        fixture.flush_to_slots(if due_ms - NOW < 5 * MINUTE { 3 } else { 0 });
    }
    if stage >= MessageStage::Restarted {
        fixture.close();
        fixture = StoreFixture::open(options(dir));
    }
    if stage >= MessageStage::Near {
        fixture.clock.set_wall(due_ms - 1_000);
        wait_until("the messages to be loaded", || fixture.metrics.store_near.get() == 3);
    }
    let mut queued = Vec::new();
    if stage >= MessageStage::Due {
        fixture.clock.set_wall(due_ms);
        wait_until("the message", || {
            poll_notices(&mut fixture, &mut queued);
            queued.len() == 3
        });
    }
    (fixture, id, queued)
}

#[test]
fn early_cancel_prevents_reschedule_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    fixture.hold(hold(NOW + DAY, b"neighbour")).unwrap();
    fixture.flush_to_slots(0);
    let (id, mut queued) = (fixture.hold(hold(NOW + DAY, b"cancelled")).unwrap(), Vec::new());
    assert_eq!(cancel(&mut fixture, &mut queued, id), Changed::Done { maybe_sent: false });
    fixture.close();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let moved = move |store: &Store| block_on(store.reschedule(id, NOW + HOUR));
    assert_eq!(change(&mut fixture, &mut queued, moved), Changed::TooLate);
    fixture.close();
}

#[test]
fn early_cancel_in_a_sealed_segment_prevents_reschedule_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, id, mut queued) = hold_three(dir.path(), NOW + DAY, MessageStage::Accepted);
    cancel(&mut fixture, &mut queued, id);
    for _ in 0..2 {
        fixture.hold(hold(NOW + DAY, &[0; 9_000])).unwrap();
    }
    fixture.close();
    let mut fixture = StoreFixture::open(options(dir.path()));
    fixture.await_far_thread();
    let moved = move |store: &Store| block_on(store.reschedule(id, NOW + HOUR));
    let outcome = change(&mut fixture, &mut queued, moved);
    assert_eq!(outcome, Changed::TooLate);
    fixture.close();
}

/// Returns the nonzero pending counts per topic.
fn topic_counts(fixture: &StoreFixture) -> Vec<u64> {
    let topics = fixture.store.current().due_histogram(|sums| sums.topics(NOW)).unwrap();
    topics.iter().map(|topic| topic.pending).filter(|pending| *pending > 0).collect()
}

/// Restarts at `now_ms`, steps through the given due times and returns the released messages.
fn released_after_restart(
    dir: &Path,
    now_ms: EpochMs,
    due_ms: &[EpochMs],
) -> Vec<(TimerId, EpochMs)> {
    let mut fixture = StoreFixture::start(options(dir), ManualClock::new(now_ms));
    let mut released = Vec::new();
    let pending = fixture.recovery.pending as usize;
    for due_ms in due_ms {
        fixture.clock.set_wall(*due_ms);
        let mut dues = Vec::new();
        wait_until("the due messages", || {
            poll_notices(&mut fixture, &mut dues);
            fixture.store.next_due().is_none_or(|next| next > *due_ms) && !dues.is_empty()
        });
        let read = fixture.read(dues).into_iter();
        released
            .extend(read.map(|(_, held)| held.map(|held| (held.id, held.hold.due_ms)).unwrap()));
    }
    assert_eq!(released.len(), pending);
    fixture.close();
    released
}

#[test]
fn cancel_removes_only_the_target_message() {
    for delay in [MINUTE, 12 * MINUTE, 30 * HOUR, 20 * DAY] {
        for stage in STAGES {
            let what = format!("{delay} {stage:?}");
            let dir = tempfile::tempdir().unwrap();
            let due_ms = NOW + delay;
            let (mut fixture, id, mut queued) = hold_three(dir.path(), due_ms, stage);
            let done = Changed::Done { maybe_sent: stage == MessageStage::Due };
            retry_until_ready(|| block_on(fixture.store.init_due_histogram()));
            assert_eq!(cancel(&mut fixture, &mut queued, id), done, "{what}");
            assert_eq!((fixture.store.pending(), topic_counts(&fixture)), (2, vec![2]), "{what}");
            assert_eq!(cancel(&mut fixture, &mut queued, id), Changed::TooLate, "{what}");
            fixture.close();
            let released = released_after_restart(dir.path(), due_ms - 1, &[due_ms]);
            assert!(
                released.len() == 2 && released.iter().all(|(other, _)| *other != id),
                "{what}"
            );
        }
    }
}

#[test]
fn probe_reports_pending_state_and_changes_nothing() {
    for (delay, stage) in
        [MINUTE, 30 * HOUR, 20 * DAY].into_iter().flat_map(|it| STAGES.map(|stage| (it, stage)))
    {
        let dir = tempfile::tempdir().unwrap();
        let (mut fixture, id, mut queued) = hold_three(dir.path(), NOW + delay, stage);
        let found = fixture.find(id).unwrap();
        let is_pending = |fixture: &mut StoreFixture, queued: &mut Vec<Due>| {
            let found = found.clone();
            change(fixture, queued, move |store| Ok(block_on(store.is_pending(&found))?))
        };
        assert!(is_pending(&mut fixture, &mut queued), "{delay} {stage:?}");
        assert!(
            matches!(cancel(&mut fixture, &mut queued, id), Changed::Done { .. }),
            "{delay} {stage:?}"
        );
        assert!(!is_pending(&mut fixture, &mut queued), "{delay} {stage:?}");
        let now_ms = fixture.clock.wall_ms();
        fixture.close();
        let mut fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
        assert!(!is_pending(&mut fixture, &mut Vec::new()), "after a restart: {delay} {stage:?}");
        fixture.close();
    }
}

#[test]
fn a_message_stays_withdrawn_past_its_due_time_until_it_is_put_back() {
    for (delay, stage) in
        [MINUTE, 30 * HOUR, 20 * DAY].into_iter().flat_map(|it| STAGES.map(|stage| (it, stage)))
    {
        let dir = tempfile::tempdir().unwrap();
        let (mut fixture, id, mut queued) = hold_three(dir.path(), NOW + delay, stage);
        let held =
            retry_until_ready(|| block_on(fixture.store.current().find_with_body(id))).unwrap();
        let take =
            move |store: &Store| Ok(block_on(store.withdraw_for_transfer(Lsn(id.0), held, false))?);
        let taken = change(&mut fixture, &mut queued, take).unwrap();
        fixture.clock.set_wall(NOW + delay + HOUR);
        wait_until("the other two messages", || {
            poll_notices(&mut fixture, &mut queued);
            queued.len() >= 2
        });
        assert!(queued.iter().all(|due| due.lsn.0 != id.0), "{delay} {stage:?}");
        let listed = retry_until_ready(|| {
            block_on(fixture.store.current().list_page(&Filter::default(), None, 9))
        })
        .0;
        assert_eq!(listed.len(), 3, "recovery lists it: {delay} {stage:?}");
        taken.put_back();
        wait_until("the message", || {
            poll_notices(&mut fixture, &mut queued);
            queued.len() == 3
        });
        let back = fixture.read(queued).pop().unwrap().1.unwrap();
        assert_eq!((back.id, back.hold.is_maybe_sent()), (id, stage == MessageStage::Due));
        fixture.close();
    }
}

#[test]
fn an_original_id_is_found_in_the_log_in_slot_files_and_in_the_history() {
    let (dir, original) = (tempfile::tempdir().unwrap(), TimerId(1 << 60));
    let options = Options { history: Duration::from_secs(86_400), ..options(dir.path()) };
    let (mut fixture, mut imported) = (StoreFixture::open(options), hold(NOW + DAY, b"x"));
    imported.set_original_id(Some(original));
    let id = fixture.hold(imported).unwrap();
    for _ in 0..2 {
        let found = retry_until_ready(|| {
            block_on(
                fixture
                    .store
                    .current()
                    .lookup(&KeyQuery::id_or_unique_key(Some(original), None, b"-"), 9),
            )
        });
        assert_eq!((found[0].held.id, found[0].held.public_id()), (id, original));
        fixture.flush_to_slots(0);
    }
    let keys = &fixture.store.shared.finder.key_index;
    // The latest checkpoint is indexed in the background.
    let indexed = retry_until_ready(|| {
        keys.locate_all(&[original.0].into(), &[].into(), 9)?.pop().ok_or(NotReady)
    });
    assert_eq!(indexed.lsn.0, id.0);
    cancel(&mut fixture, &mut Vec::new(), id);
    let history = block_on(
        fixture.store.current().query_history(HistoryQuery::new([original], [original.0]), 9),
    )
    .unwrap();
    assert_eq!(history[0].public_id(), original);
    fixture.close();
}

/// A withdrawal has no lasting effect if the process stops before the completion is written.
#[test]
fn withdrawn_message_is_pending_again_after_a_restart() {
    for delay in [30 * HOUR, 20 * DAY] {
        let dir = tempfile::tempdir().unwrap();
        let due_ms = NOW + delay;
        let (fixture, id, _) = hold_three(dir.path(), due_ms, MessageStage::InSlotFile);
        let (sender, found) = std::sync::mpsc::channel();
        let withdrawal =
            Withdrawal::new((due_ms, Lsn(id.0)), move |found| sender.send(found).unwrap());
        fixture.store.shared.queue.send(WriterCommand::Withdraw(withdrawal));
        assert!(matches!(found.recv().unwrap(), Withdrawn::Here { maybe_sent: false, .. }));
        let checkpoints = fixture.metrics.store_checkpoints.get();
        fixture.hold(hold(due_ms, b"d")).unwrap();
        fixture.clock.advance(CYCLE_INTERVAL);
        wait_until("a checkpoint", || fixture.metrics.store_checkpoints.get() > checkpoints);
        fixture.close();
        let released = released_after_restart(dir.path(), due_ms - 1, &[due_ms]);
        assert!(
            released.len() == 4 && released.iter().any(|(other, _)| *other == id),
            "{released:?}"
        );
    }
}

#[test]
fn reschedule_keeps_the_id_and_releases_once() {
    let delays = [MINUTE, 12 * MINUTE, 30 * HOUR, 20 * DAY];
    for (delay, other) in delays.iter().flat_map(|a| delays.map(|b| (*a, b + 500))) {
        for stage in STAGES {
            let what = format!("{delay} {other} {stage:?}");
            let dir = tempfile::tempdir().unwrap();
            let due_ms = NOW + delay;
            let (mut fixture, id, mut queued) = hold_three(dir.path(), due_ms, stage);
            let new_due_ms = fixture.clock.wall_ms() + other;
            let done = Changed::Done { maybe_sent: stage == MessageStage::Due };
            retry_until_ready(|| block_on(fixture.store.init_due_histogram()));
            for due_ms in [new_due_ms + DAY, new_due_ms] {
                let outcome =
                    change(&mut fixture, &mut queued, move |s| block_on(s.reschedule(id, due_ms)));
                assert!(matches!(outcome, Changed::Done { .. }), "{what} {outcome:?}");
                assert!(due_ms == new_due_ms || outcome == done, "{what} {outcome:?}");
            }
            assert_eq!((fixture.store.pending(), topic_counts(&fixture)), (3, vec![3]), "{what}");
            assert_eq!(fixture.find(id).unwrap().held.hold.due_ms, new_due_ms, "{what}");
            let mut times = [due_ms, new_due_ms];
            times.sort_unstable();
            let now_ms = fixture.clock.wall_ms();
            fixture.close();
            let mut released = released_after_restart(dir.path(), now_ms, &times);
            assert_eq!(released.len(), 3, "{what}");
            released.retain(|(other, _)| *other == id);
            assert_eq!(released, [(id, new_due_ms)], "{what}");
        }
    }
}

/// The message is either delivered or cancelled, never both or neither.
#[test]
fn a_race_with_delivery_has_one_winner() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let mut delivered = 0;
    for i in 0..200 {
        let due_ms = fixture.clock.wall_ms() + 10;
        let id = fixture.hold(hold(due_ms, b"x")).unwrap();
        let store = fixture.store.clone();
        let cancelling = std::thread::spawn(move || block_on(cancel_id(&store, id)).unwrap());
        if i % 2 == 0 {
            std::thread::yield_now();
        }
        fixture.clock.advance(Duration::from_millis(10));
        let mut queued = Vec::new();
        let mut released = false;
        wait_until("the outcome", || {
            poll_notices(&mut fixture, &mut queued);
            // Deliver released messages immediately.
            released |= !queued.is_empty();
            queued.drain(..).for_each(|due| fixture.store.complete(due));
            cancelling.is_finished()
        });
        let too_late = cancelling.join().unwrap() == Changed::TooLate;
        delivered += usize::from(too_late);
        wait_until("the message", || {
            poll_notices(&mut fixture, &mut queued);
            queued.drain(..).for_each(|due| {
                released = true;
                fixture.store.complete(due);
            });
            fixture.clock.advance(Duration::from_millis(5));
            fixture.store.pending() == 0
        });
        assert_eq!(released, too_late);
    }
    println!("{delivered} of 200 were delivered");
    fixture.close();
}

/// Covers messages in memory and in slot files. Other keys and topics are unaffected.
#[test]
fn cancel_by_key_cancels_all_matches_in_the_topic() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let with = |keys: &'static str, topic: &'static str, delay: i64| {
        let mut hold = hold(NOW + delay, b"x");
        hold.keys = Bytes::from_static(keys.as_bytes());
        hold.lane.topic = Bytes::from_static(topic.as_bytes());
        hold
    };
    let ids: Vec<_> = [
        with("paid-1 x", "T", MINUTE),
        with("x paid-1", "T", 30 * HOUR),
        with("paid-1", "OTHER", 30 * HOUR),
        with("paid-12", "T", MINUTE),
    ]
    .into_iter()
    .map(|hold| fixture.hold(hold).unwrap())
    .collect();
    fixture.flush_to_slots(2);
    let cancel = |fixture: &mut StoreFixture, key: &'static [u8]| {
        change(fixture, &mut Vec::new(), move |store| {
            let mut cancelled = Vec::new();
            for found in block_on(store.current().lookup_key(Some(b"T"), key, 10))? {
                let changed = block_on(store.cancel_found(&found, None, false, Actor::default()))?;
                cancelled.extend((changed != Changed::TooLate).then_some((found.held.id, changed)));
            }
            Ok(cancelled)
        })
    };
    let done = Changed::Done { maybe_sent: false };
    assert_eq!(cancel(&mut fixture, b"paid-1"), [(ids[0], done), (ids[1], done)]);
    assert_eq!(cancel(&mut fixture, b"paid-1"), []);
    assert_eq!(fixture.store.pending(), 2);
    assert_eq!(block_on(cancel_id(&fixture.store, TimerId(1 << 40))).unwrap(), Changed::TooLate);
    fixture.close();
}

/// Keeps the far thread in its next sync until the sender is dropped.
#[derive(Default)]
struct StalledCheckpoint(std::sync::Mutex<Option<std::sync::mpsc::Receiver<()>>>);

impl Fault for StalledCheckpoint {
    fn before(&self, op: DiskOp, path: &Path) -> std::io::Result<()> {
        if op == DiskOp::Sync && path.parent().is_some_and(|dir| dir.ends_with("far")) {
            let release = self.0.lock().unwrap().take();
            release.into_iter().flatten().for_each(drop);
        }
        Ok(())
    }
}

#[test]
fn a_cancel_does_not_wait_for_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let stall = Arc::new(StalledCheckpoint::default());
    let mut fixture = StoreFixture::open(Options { fault: stall.clone(), ..options(dir.path()) });
    let send = |fixture: &StoreFixture| fixture.hold(hold(NOW + 30 * DAY, b"x")).unwrap();
    let in_file = send(&fixture);
    fixture.flush_to_slots(0);
    let being_copied = send(&fixture);
    fixture.await_writer();
    let (release, stalled) = std::sync::mpsc::channel();
    *stall.0.lock().unwrap() = Some(stalled);
    fixture
        .advance_until("the checkpoint", CYCLE_INTERVAL / 10, || stall.0.lock().unwrap().is_none());
    let in_inbox = send(&fixture);
    for id in [in_file, in_inbox] {
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), Changed::Done { maybe_sent: false });
    }
    drop(release);
    for id in [in_file, in_inbox] {
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), Changed::TooLate);
    }
    fixture.clock.set_wall(NOW + 30 * DAY);
    let dues = fixture.wait_due(1);
    assert_eq!(Vec::from_iter(dues.iter().map(|due| due.lsn.0)), [being_copied.0]);
    wait_until("the count", || fixture.store.pending() == 1);
    fixture.close();
}
