//! Cancel, reschedule and withdrawal work at every stage and do not affect other messages.

use super::far::{DAY, HOUR, MINUTE, ROUND, until};
use super::keys::ready;
use super::*;

/// How far a message has progressed when the test acts on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Until {
    Accepted,
    /// Far messages have been copied to slot files.
    Filed,
    Restarted,
    /// Loaded into the wheel, but not yet due.
    Near,
    Due,
}

const ALL: [Until; 5] = [Until::Accepted, Until::Filed, Until::Restarted, Until::Near, Until::Due];

/// Acts as a dispatcher that queues due messages without delivering them and serves withdrawals.
pub(super) fn come(rig: &mut Rig, hands: &mut Vec<Due>) {
    while let Ok(notice) = rig.due.try_recv() {
        if let Notice::Withdraw(wanted) = notice {
            let at = hands.iter().position(|due| (due.due_ms, due.lsn) == wanted.place);
            if wanted.is_probe() {
                wanted.report(at.is_some());
                continue;
            }
            let found = at.map(|at| Withdrawn::Here { due: hands.remove(at), maybe_sent: true });
            wanted.answer(found.unwrap_or(Withdrawn::Gone));
            continue;
        }
        hands.extend(rig.told(notice));
    }
}

/// Runs `operation` on another thread while serving its requests to the dispatcher.
pub(super) fn change<T: Send + 'static>(
    rig: &mut Rig,
    hands: &mut Vec<Due>,
    wish: impl FnOnce(&Store) -> Result<T, ChangeError> + Send + 'static,
) -> T {
    let store = rig.store.clone();
    let asking = std::thread::spawn(move || wish(&store).unwrap());
    until("the outcome", || {
        come(rig, hands);
        asking.is_finished()
    });
    asking.join().unwrap()
}

pub(super) fn cancel(rig: &mut Rig, hands: &mut Vec<Due>, id: TimerId) -> Changed {
    change(rig, hands, move |store| block_on(store.cancel(id)))
}

/// Holds three messages with the same due time and advances them to `stage`. Returns the id of the
/// second, and the messages released so far.
fn hold_three(dir: &Path, due_ms: EpochMs, when: Until) -> (Rig, TimerId, Vec<Due>) {
    let mut rig = Rig::open(options(dir));
    let [_, id, _] = [b"a", b"b", b"c"].map(|body| rig.hold(hold(due_ms, body)).unwrap());
    if when >= Until::Filed {
        rig.file_all_but(if due_ms - NOW < 5 * MINUTE { 3 } else { 0 });
    }
    if when >= Until::Restarted {
        rig.close();
        rig = Rig::open(options(dir));
    }
    if when >= Until::Near {
        rig.clock.set_wall(due_ms - 1_000);
        until("the messages to be loaded", || rig.metrics.store_near.get() == 3);
    }
    let mut hands = Vec::new();
    if when >= Until::Due {
        rig.clock.set_wall(due_ms);
        until("the message", || {
            come(&mut rig, &mut hands);
            hands.len() == 3
        });
    }
    (rig, id, hands)
}

#[test]
fn what_was_cancelled_before_a_file_had_it_cannot_be_moved_after_a_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    rig.hold(hold(NOW + DAY, b"neighbour")).unwrap();
    rig.file_all_but(0);
    let (id, mut hands) = (rig.hold(hold(NOW + DAY, b"cancelled")).unwrap(), Vec::new());
    assert_eq!(cancel(&mut rig, &mut hands, id), Changed::Done { maybe_sent: false });
    rig.close();
    let mut rig = Rig::open(options(dir.path()));
    let moved = move |store: &Store| block_on(store.reschedule(id, NOW + HOUR));
    assert_eq!(change(&mut rig, &mut hands, moved), Changed::TooLate);
    rig.close();
}

/// Returns the nonzero pending counts per topic.
fn counted(rig: &Rig) -> Vec<u64> {
    let topics = rig.store.sums(|sums| sums.topics(NOW)).unwrap();
    topics.iter().map(|topic| topic.pending).filter(|pending| *pending > 0).collect()
}

/// Restarts at `now_ms`, steps through the given due times and returns the released messages.
fn come_after_a_start(dir: &Path, now_ms: EpochMs, due_ms: &[EpochMs]) -> Vec<(TimerId, EpochMs)> {
    let mut rig = Rig::start(options(dir), ManualClock::new(now_ms));
    let mut came = Vec::new();
    let pending = rig.recovery.pending as usize;
    for due_ms in due_ms {
        rig.clock.set_wall(*due_ms);
        let mut dues = Vec::new();
        until("the due messages", || {
            come(&mut rig, &mut dues);
            rig.store.next_due().is_none_or(|next| next > *due_ms) && !dues.is_empty()
        });
        let read = rig.read(dues).into_iter();
        came.extend(read.map(|(_, held)| held.map(|held| (held.id, held.hold.due_ms)).unwrap()));
    }
    assert_eq!(came.len(), pending);
    rig.close();
    came
}

#[test]
fn a_cancelled_message_never_comes_and_its_neighbours_do() {
    for delay in [MINUTE, 12 * MINUTE, 30 * HOUR, 20 * DAY] {
        for when in ALL {
            let what = format!("{delay} {when:?}");
            let dir = tempfile::tempdir().unwrap();
            let due_ms = NOW + delay;
            let (mut rig, id, mut hands) = hold_three(dir.path(), due_ms, when);
            let done = Changed::Done { maybe_sent: when == Until::Due };
            ready(|| block_on(rig.store.count()));
            assert_eq!(cancel(&mut rig, &mut hands, id), done, "{what}");
            assert_eq!((rig.store.pending(), counted(&rig)), (2, vec![2]), "{what}");
            assert_eq!(cancel(&mut rig, &mut hands, id), Changed::TooLate, "{what}");
            rig.close();
            let came = come_after_a_start(dir.path(), due_ms - 1, &[due_ms]);
            assert!(came.len() == 2 && came.iter().all(|(other, _)| *other != id), "{what}");
        }
    }
}

#[test]
fn a_probe_tells_pending_from_completed_and_changes_nothing() {
    for (delay, when) in
        [MINUTE, 30 * HOUR, 20 * DAY].into_iter().flat_map(|it| ALL.map(|when| (it, when)))
    {
        let dir = tempfile::tempdir().unwrap();
        let (mut rig, id, mut hands) = hold_three(dir.path(), NOW + delay, when);
        let found = ready(|| block_on(rig.store.find(id))).unwrap();
        let is_pending = |rig: &mut Rig, hands: &mut Vec<Due>| {
            let found = found.clone();
            change(rig, hands, move |store| Ok(block_on(store.is_pending(&found))?))
        };
        assert!(is_pending(&mut rig, &mut hands), "{delay} {when:?}");
        assert!(
            matches!(cancel(&mut rig, &mut hands, id), Changed::Done { .. }),
            "{delay} {when:?}"
        );
        assert!(!is_pending(&mut rig, &mut hands), "{delay} {when:?}");
        let now_ms = rig.clock.wall_ms();
        rig.close();
        let mut rig = Rig::start(options(dir.path()), ManualClock::new(now_ms));
        assert!(!is_pending(&mut rig, &mut Vec::new()), "after a restart: {delay} {when:?}");
        rig.close();
    }
}

#[test]
fn a_message_stays_withdrawn_past_its_due_time_until_it_is_put_back() {
    for (delay, when) in
        [MINUTE, 30 * HOUR, 20 * DAY].into_iter().flat_map(|it| ALL.map(|when| (it, when)))
    {
        let dir = tempfile::tempdir().unwrap();
        let (mut rig, id, mut hands) = hold_three(dir.path(), NOW + delay, when);
        let held = ready(|| block_on(rig.store.whole(id))).unwrap();
        let take = move |store: &Store| Ok(block_on(store.take_out(Lsn(id.0), held, false))?);
        let taken = change(&mut rig, &mut hands, take).unwrap();
        rig.clock.set_wall(NOW + delay + HOUR);
        until("the other two messages", || {
            come(&mut rig, &mut hands);
            hands.len() >= 2
        });
        assert!(hands.iter().all(|due| due.lsn.0 != id.0), "{delay} {when:?}");
        let listed = ready(|| block_on(rig.store.list(&Filter::default(), None, 9)));
        assert_eq!(listed.len(), 3, "recovery lists it: {delay} {when:?}");
        taken.put_back();
        until("the message", || {
            come(&mut rig, &mut hands);
            hands.len() == 3
        });
        let back = rig.read(hands).pop().unwrap().1.unwrap();
        assert_eq!((back.id, back.hold.is_maybe_sent()), (id, when == Until::Due));
        rig.close();
    }
}

#[test]
fn an_original_id_is_found_in_the_log_in_slot_files_and_in_the_history() {
    let (dir, original) = (tempfile::tempdir().unwrap(), TimerId(1 << 60));
    let options = Options { history: Duration::from_secs(86_400), ..options(dir.path()) };
    let (mut rig, mut imported) = (Rig::open(options), hold(NOW + DAY, b"x"));
    imported.set_original_id(Some(original));
    let id = rig.hold(imported).unwrap();
    for _ in 0..2 {
        let found = ready(|| block_on(rig.store.find_named(Some(original), None, b"-", 9)));
        assert_eq!((found[0].held.id, found[0].held.public_id()), (id, original));
        rig.file_all_but(0);
    }
    let keys = &rig.store.shared.finder.keys;
    assert_eq!(ready(|| keys.places(original.0, None, 9))[0].lsn.0, id.0);
    cancel(&mut rig, &mut Vec::new(), id);
    let history = block_on(rig.store.lives(WantedEnds::default().or_id(original), 9)).unwrap();
    assert_eq!(history[0].public_id(), original);
    rig.close();
}

/// A withdrawal has no lasting effect if the process stops before the completion is written.
#[test]
fn a_message_that_was_taken_back_and_has_not_ended_is_there_after_a_start() {
    for delay in [30 * HOUR, 20 * DAY] {
        let dir = tempfile::tempdir().unwrap();
        let due_ms = NOW + delay;
        let (rig, id, _) = hold_three(dir.path(), due_ms, Until::Filed);
        let (told, found) = std::sync::mpsc::channel();
        let wanted = Withdrawal::new((due_ms, Lsn(id.0)), move |found| told.send(found).unwrap());
        rig.store.shared.queue.withdraw(wanted);
        assert!(matches!(found.recv().unwrap(), Withdrawn::Here { maybe_sent: false, .. }));
        let checkpoints = rig.metrics.store_checkpoints.get();
        rig.hold(hold(due_ms, b"d")).unwrap();
        rig.clock.advance(ROUND);
        until("a checkpoint", || rig.metrics.store_checkpoints.get() > checkpoints);
        rig.close();
        let came = come_after_a_start(dir.path(), due_ms - 1, &[due_ms]);
        assert!(came.len() == 4 && came.iter().any(|(other, _)| *other == id), "{came:?}");
    }
}

#[test]
fn a_rescheduled_message_keeps_its_id_and_comes_once_at_its_new_time() {
    let delays = [MINUTE, 12 * MINUTE, 30 * HOUR, 20 * DAY];
    for (delay, other) in delays.iter().flat_map(|a| delays.map(|b| (*a, b + 500))) {
        for when in ALL {
            let what = format!("{delay} {other} {when:?}");
            let dir = tempfile::tempdir().unwrap();
            let due_ms = NOW + delay;
            let (mut rig, id, mut hands) = hold_three(dir.path(), due_ms, when);
            let anew = rig.clock.wall_ms() + other;
            let done = Changed::Done { maybe_sent: when == Until::Due };
            ready(|| block_on(rig.store.count()));
            for due_ms in [anew + DAY, anew] {
                let outcome =
                    change(&mut rig, &mut hands, move |s| block_on(s.reschedule(id, due_ms)));
                assert!(matches!(outcome, Changed::Done { .. }), "{what} {outcome:?}");
                assert!(due_ms == anew || outcome == done, "{what} {outcome:?}");
            }
            assert_eq!((rig.store.pending(), counted(&rig)), (3, vec![3]), "{what}");
            assert_eq!(
                block_on(rig.store.find(id)).unwrap().unwrap().held.hold.due_ms,
                anew,
                "{what}"
            );
            let mut times = [due_ms, anew];
            times.sort_unstable();
            let now_ms = rig.clock.wall_ms();
            rig.close();
            let mut came = come_after_a_start(dir.path(), now_ms, &times);
            assert_eq!(came.len(), 3, "{what}");
            came.retain(|(other, _)| *other == id);
            assert_eq!(came, [(id, anew)], "{what}");
        }
    }
}

/// The message is either delivered or cancelled, never both or neither.
#[test]
fn a_race_with_delivery_has_one_winner() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
    let mut delivered = 0;
    for i in 0..200 {
        let due_ms = rig.clock.wall_ms() + 10;
        let id = rig.hold(hold(due_ms, b"x")).unwrap();
        let store = rig.store.clone();
        let cancelling = std::thread::spawn(move || block_on(store.cancel(id)).unwrap());
        if i % 2 == 0 {
            std::thread::yield_now();
        }
        rig.clock.advance(Duration::from_millis(10));
        let mut hands = Vec::new();
        let mut came = false;
        until("the outcome", || {
            come(&mut rig, &mut hands);
            // Deliver released messages immediately.
            came |= !hands.is_empty();
            hands.drain(..).for_each(|due| rig.store.complete(due));
            cancelling.is_finished()
        });
        let too_late = cancelling.join().unwrap() == Changed::TooLate;
        delivered += usize::from(too_late);
        until("the message", || {
            come(&mut rig, &mut hands);
            hands.drain(..).for_each(|due| {
                came = true;
                rig.store.complete(due);
            });
            rig.clock.advance(Duration::from_millis(5));
            rig.store.pending() == 0
        });
        assert_eq!(came, too_late);
    }
    println!("{delivered} of 200 were delivered");
    rig.close();
}

/// Covers messages in memory and in slot files. Other keys and topics are unaffected.
#[test]
fn a_key_stands_for_all_its_messages_in_a_topic() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::open(options(dir.path()));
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
    .map(|hold| rig.hold(hold).unwrap())
    .collect();
    rig.file_all_but(2);
    let cancel = |rig: &mut Rig, key: &'static [u8]| {
        let store = rig.store.clone();
        let cancelling =
            std::thread::spawn(move || block_on(store.cancel_key(Some(b"T"), key, 10)).unwrap());
        until("the outcome", || {
            come(rig, &mut Vec::new());
            cancelling.is_finished()
        });
        cancelling.join().unwrap()
    };
    let done = Changed::Done { maybe_sent: false };
    assert_eq!(cancel(&mut rig, b"paid-1"), [(ids[0], done), (ids[1], done)]);
    assert_eq!(cancel(&mut rig, b"paid-1"), []);
    assert_eq!(rig.store.pending(), 2);
    assert_eq!(block_on(rig.store.cancel(TimerId(1 << 40))).unwrap(), Changed::Unknown);
    rig.close();
}
