//! Outcomes of holds that wait for recovery or for a hung disk.

use std::sync::mpsc::{Receiver, Sender, channel};

use super::disk_faults::Switch;
use super::far::until;
use super::*;
use crate::disk::DiskOp;

const STALL: Duration = Duration::from_millis(30);

/// Submits holds without blocking and collects their outcomes, labeled by body, in arrival order.
struct Sends {
    store: Store,
    tell: Sender<(&'static str, Outcome)>,
    told: Receiver<(&'static str, Outcome)>,
}

impl Sends {
    fn to(store: &Store) -> Self {
        let (tell, told) = channel();
        Self { store: store.clone(), tell, told }
    }

    fn send(&self, due_ms: EpochMs, body: &'static str) {
        let tell = self.tell.clone();
        let tell = move |outcome| tell.send((body, outcome)).unwrap();
        self.store.submit(hold(due_ms, body.as_bytes()), Box::new(tell));
    }

    fn next(&self) -> (&'static str, Outcome) {
        self.told.recv().unwrap()
    }

    /// Asserts that the next outcome is the acceptance of `expected`.
    fn held(&self, expected: &str) -> TimerId {
        match self.next() {
            (body, Outcome::Held(id)) if body == expected => id,
            other => panic!("{expected} is not held: {other:?}"),
        }
    }

    fn nobody_was_told(&self) {
        assert!(self.told.try_recv().is_err());
    }
}

/// A store with one pending message, blocked in the middle of recovery.
struct Start {
    dir: tempfile::TempDir,
    switch: Arc<Switch>,
    /// Signals each time the writer is about to sync.
    blocked: Receiver<()>,
    clock: ManualClock,
    opening: Opening,
    sends: Sends,
    before: TimerId,
}

impl Start {
    fn stopped(near_memory: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let rig = Rig::open(options(dir.path()));
        let before = rig.hold(hold(NOW + 10, b"before")).unwrap();
        rig.close();
        let switch = Switch::blocking(DiskOp::Sync);
        let blocked = switch.stop_the_writer();
        let mut options = options(dir.path());
        (options.fault, options.stall, options.near_memory) = (switch.clone(), STALL, near_memory);
        let clock = ManualClock::new(NOW + 10);
        let opening = Store::open(options, Arc::new(clock.clone()), &Metrics::new()).unwrap();
        blocked.recv().unwrap();
        let sends = Sends::to(&opening.store);
        Self { dir, switch, blocked, clock, opening, sends, before }
    }

    /// Lets recovery finish and asserts that it found only the original message.
    fn go_on(self) -> (tempfile::TempDir, Rig, Sends) {
        self.switch.open_gate();
        let recovery = self.opening.recovered.blocking_recv().unwrap().unwrap();
        assert_eq!(recovery.pending, 1);
        let (store, due, clock) = (self.opening.store, self.opening.due, self.clock);
        let (stops, metrics) = (Stops::default(), Metrics::new());
        (self.dir, Rig { store, due, stops, clock, metrics, recovery }, self.sends)
    }
}

#[test]
fn what_comes_while_the_log_is_read_waits_and_is_held_in_its_order() {
    let mut start = Start::stopped(1 << 20);
    let before = start.before;
    // The first two become due before recovery finishes.
    let due = [NOW + 20, NOW + 15, NOW + 31];
    for (due_ms, body) in due.into_iter().zip(["a", "b", "c"]) {
        start.sends.send(due_ms, body);
    }
    start.clock.advance(Duration::from_millis(20));
    start.sends.nobody_was_told();
    assert!(start.opening.due.try_recv().is_err(), "released before recovery finished");
    let (dir, mut rig, sends) = start.go_on();
    let ids = ["a", "b", "c"].map(|body| sends.held(body));
    assert!(before < ids[0] && ids.is_sorted(), "{ids:?}");
    assert_eq!(rig.store.pending(), 4);
    let mut left: Vec<_> = rig.due(3).iter().map(|due| (due.due_ms, due.lsn.0)).collect();
    left.sort_unstable();
    assert_eq!(left, [(NOW + 10, before.0), (NOW + 15, ids[1].0), (NOW + 20, ids[0].0)]);
    assert_eq!(rig.has_come(), [], "the last message is not due yet");
    rig.clock.advance(Duration::from_millis(1));
    assert_eq!(rig.due(1)[0].lsn.0, ids[2].0);
    rig.close();
    assert_eq!(Rig::open(options(dir.path())).recovery.pending, 4);
}

#[test]
fn whose_patience_ends_while_the_log_is_read_is_refused_for_certain() {
    let start = Start::stopped(1 << 20);
    start.sends.send(NOW, "early");
    start.clock.advance(STALL - Duration::from_millis(1));
    start.sends.send(NOW, "later");
    start.sends.nobody_was_told();
    start.clock.advance(Duration::from_millis(1));
    assert_eq!(start.sends.next(), ("early", Outcome::Refused(HoldError::Recovering)));
    let (dir, rig, sends) = start.go_on();
    sends.held("later");
    assert_eq!(rig.store.pending(), 2);
    rig.close();
    let mut rig = Rig::open(options(dir.path()));
    rig.clock.set_wall(NOW + 10);
    let dues = rig.due(2);
    let bodies = rig.read(dues).into_iter().map(|(_, held)| held.unwrap().hold.body);
    assert!(bodies.eq([&b"later"[..], b"before"]), "the rejected hold must not be stored");
    rig.close();
}

/// The remaining capacity is known only after recovery.
#[test]
fn who_waits_for_the_log_gets_the_room_that_is_left() {
    let start = Start::stopped(2 * NEAR_BYTES);
    for body in ["a", "b", "c"] {
        start.sends.send(NOW, body);
    }
    let full = |pending| Outcome::Refused(HoldError::Full { pending, limit: 2 });
    assert_eq!(start.sends.next(), ("c", full(2)), "holds beyond the total budget fail at once");
    let (_dir, rig, sends) = start.go_on();
    assert_eq!(sends.next(), ("b", full(2)));
    sends.held("a");
    assert_eq!(rig.store.pending(), 2);
    rig.close();
}

#[test]
fn a_log_that_cannot_be_read_keeps_nobody_waiting() {
    let dir = tempfile::tempdir().unwrap();
    let switch = Switch::blocking_and_failing(DiskOp::Allocate);
    let blocked = switch.stop_the_writer();
    let mut options = options(dir.path());
    options.fault = switch.clone();
    let opening = Store::open(options, Arc::new(ManualClock::new(NOW)), &Metrics::new()).unwrap();
    blocked.recv().unwrap();
    let sends = Sends::to(&opening.store);
    sends.send(NOW, "waiting");
    sends.nobody_was_told();
    switch.open_gate();
    let failure = opening.recovered.blocking_recv().unwrap().unwrap_err();
    sends.send(NOW, "afterwards");
    for body in ["waiting", "afterwards"] {
        let refused = Outcome::Refused(HoldError::Poisoned(failure.to_string()));
        assert_eq!(sends.next(), (body, refused));
    }
    block_on(opening.store.close());
}

#[test]
fn who_waits_for_a_hung_disk_is_told_whether_the_message_may_come() {
    let dir = tempfile::tempdir().unwrap();
    let switch = Switch::blocking(DiskOp::Sync);
    let mut options = options(dir.path());
    (options.fault, options.stall) = (switch.clone(), STALL);
    let mut rig = Rig::open(options);
    // Ensures that the startup sync has finished.
    rig.hold(hold(NOW + 1_000_000, b"far ahead")).unwrap();
    let blocked = switch.stop_the_writer();
    let sends = Sends::to(&rig.store);
    sends.send(NOW, "with the disk");
    blocked.recv().unwrap();
    sends.send(NOW, "behind it");
    rig.clock.advance(STALL);
    let stalled = || HoldError::Stalled(30);
    let id = match sends.next() {
        ("with the disk", Outcome::Unconfirmed { id, why }) if why == stalled() => id,
        other => panic!("{other:?}"),
    };
    assert_eq!(sends.next(), ("behind it", Outcome::Refused(stalled())));
    sends.send(NOW, "in time");
    switch.set(false);
    switch.open_gate();
    let last = sends.held("in time");
    let dues = rig.due(2);
    assert!(dues.iter().map(|due| due.lsn.0).eq([id.0, last.0]), "{dues:?}");
    let bodies = rig.read(dues).into_iter().map(|(_, held)| held.unwrap().hold.body);
    assert!(bodies.eq([&b"with the disk"[..], b"in time"]));
    until("the accepted count", || rig.metrics.store_accepted.get() == 2);
    assert_eq!(rig.store.pending(), 3);
    rig.close();
}

/// A receipt cannot express [`Outcome::Unconfirmed`], so it gets the underlying error.
#[test]
fn a_receipt_of_a_hung_disk_says_that_it_is_not_confirmed() {
    let dir = tempfile::tempdir().unwrap();
    let switch = Switch::blocking(DiskOp::Sync);
    let mut options = options(dir.path());
    (options.fault, options.stall) = (switch.clone(), STALL);
    let rig = Rig::open(options);
    let blocked = switch.stop_the_writer();
    let (told, outcome) = channel();
    rig.store.hold(hold(NOW, b""), Box::new(move |outcome| told.send(outcome).unwrap()));
    blocked.recv().unwrap();
    rig.clock.advance(STALL);
    assert_eq!(outcome.recv().unwrap(), Err(HoldError::Stalled(30)));
    switch.open_gate();
    rig.close();
}

/// Holds that need the next segment are still queued while the previous batch hangs.
#[test]
fn of_holds_that_came_together_each_is_told_what_is_true_of_it() {
    let start = Start::stopped(1 << 20);
    let (tell, told) = channel();
    const TOGETHER: usize = 20;
    for n in 0..TOGETHER {
        let tell = tell.clone();
        let tell = move |outcome| tell.send((n, outcome)).unwrap();
        // A segment has 16 KiB.
        start.opening.store.submit(hold(NOW, &[7; 1_000]), Box::new(tell));
    }
    // Allow the startup sync, then block at the sync of the first batch.
    start.switch.let_pass(1);
    start.blocked.recv().unwrap();
    start.clock.advance(STALL);
    let outcomes: Vec<_> = told.iter().take(TOGETHER).collect();
    assert!(outcomes.iter().map(|(n, _)| *n).eq(0..TOGETHER), "in submission order");
    let stalled = HoldError::Stalled(30);
    let may_come: Vec<_> = outcomes
        .iter()
        .map_while(|(_, outcome)| match outcome {
            Outcome::Unconfirmed { id, why } if *why == stalled => Some(id.0),
            _ => None,
        })
        .collect();
    assert!((1..TOGETHER).contains(&may_come.len()), "{}", may_come.len());
    let refused = outcomes.into_iter().skip(may_come.len()).map(|(_, outcome)| outcome);
    assert!(refused.into_iter().all(|outcome| outcome == Outcome::Refused(stalled.clone())));
    let (_dir, mut rig, _) = start.go_on();
    let dues = rig.due(1 + may_come.len());
    let came = dues.iter().filter(|due| due.due_ms == NOW).map(|due| due.lsn.0);
    assert!(came.eq(may_come.iter().copied()), "{dues:?}");
    assert_eq!(rig.store.pending(), 1 + may_come.len() as u64);
    rig.close();
}
