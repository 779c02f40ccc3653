//! Outcomes of holds that wait for recovery or for a hung disk.

use std::sync::mpsc::{Receiver, Sender, channel};

use super::disk_faults::FaultSwitch;
use super::far::wait_until;
use super::*;
use crate::disk::DiskOp;

const HOLD_TIMEOUT: Duration = Duration::from_millis(30);

/// Submits holds without blocking and collects their outcomes, labeled by body, in arrival order.
struct Submitter {
    store: Store,
    sender: Sender<(&'static str, Outcome)>,
    receiver: Receiver<(&'static str, Outcome)>,
}

impl Submitter {
    fn new(store: &Store) -> Self {
        let (sender, receiver) = channel();
        Self { store: store.clone(), sender, receiver }
    }

    fn send(&self, due_ms: EpochMs, body: &'static str) {
        let sender = self.sender.clone();
        let sender = move |outcome| sender.send((body, outcome)).unwrap();
        self.store.submit(hold(due_ms, body.as_bytes()), Box::new(sender));
    }

    fn next(&self) -> (&'static str, Outcome) {
        self.receiver.recv().unwrap()
    }

    /// Asserts that the next outcome is the acceptance of `expected`.
    fn expect_held(&self, expected: &str) -> TimerId {
        match self.next() {
            (body, Outcome::Held(id)) if body == expected => id,
            other => panic!("{expected} is not held: {other:?}"),
        }
    }

    fn assert_no_outcome(&self) {
        assert!(self.receiver.try_recv().is_err());
    }
}

/// A store with one pending message, blocked in the middle of recovery.
struct BlockedRecovery {
    dir: tempfile::TempDir,
    switch: Arc<FaultSwitch>,
    /// Signals each time the writer is about to sync.
    blocked: Receiver<()>,
    clock: ManualClock,
    opening: Opening,
    submitter: Submitter,
    before: TimerId,
}

impl BlockedRecovery {
    fn new(near_memory: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fixture = StoreFixture::open(options(dir.path()));
        let before = fixture.hold(hold(NOW + 10, b"before")).unwrap();
        fixture.close();
        let switch = FaultSwitch::blocking(DiskOp::Sync);
        let blocked = switch.block_writer();
        let mut options = options(dir.path());
        (options.fault, options.stall, options.near_memory) =
            (switch.clone(), HOLD_TIMEOUT, near_memory);
        let clock = ManualClock::new(NOW + 10);
        let opening = Store::open(options, Arc::new(clock.clone()), &Metrics::new(), None).unwrap();
        blocked.recv().unwrap();
        let submitter = Submitter::new(&opening.store);
        Self { dir, switch, blocked, clock, opening, submitter, before }
    }

    /// Lets recovery finish and asserts that it found only the original message.
    fn resume(self) -> (tempfile::TempDir, StoreFixture, Submitter) {
        self.switch.open_gate();
        let recovery = self.opening.recovered.blocking_recv().unwrap().unwrap();
        assert_eq!(recovery.pending, 1);
        let (store, due, clock) = (self.opening.store, self.opening.due, self.clock);
        let (stops, metrics) = (OrderGate::default(), Metrics::new());
        (
            self.dir,
            StoreFixture { store, notices: due, stops, clock, metrics, recovery },
            self.submitter,
        )
    }
}

#[test]
fn holds_during_recovery_wait_and_keep_their_order() {
    let mut start = BlockedRecovery::new(1 << 20);
    let before = start.before;
    // The first two become due before recovery finishes.
    let due = [NOW + 20, NOW + 15, NOW + 31];
    for (due_ms, body) in due.into_iter().zip(["a", "b", "c"]) {
        start.submitter.send(due_ms, body);
    }
    start.clock.advance(Duration::from_millis(20));
    start.submitter.assert_no_outcome();
    assert!(start.opening.due.try_recv().is_err(), "released before recovery finished");
    let (dir, mut fixture, submitter) = start.resume();
    let ids = ["a", "b", "c"].map(|body| submitter.expect_held(body));
    assert!(before < ids[0] && ids.is_sorted(), "{ids:?}");
    assert_eq!(fixture.store.pending(), 4);
    let mut released: Vec<_> =
        fixture.wait_due(3).iter().map(|due| (due.due_ms, due.lsn.0)).collect();
    released.sort_unstable();
    assert_eq!(released, [(NOW + 10, before.0), (NOW + 15, ids[1].0), (NOW + 20, ids[0].0)]);
    assert_eq!(fixture.poll_due(), [], "the last message is not due yet");
    fixture.clock.advance(Duration::from_millis(1));
    assert_eq!(fixture.wait_due(1)[0].lsn.0, ids[2].0);
    fixture.close();
    assert_eq!(StoreFixture::open(options(dir.path())).recovery.pending, 4);
}

#[test]
fn hold_that_times_out_during_recovery_is_not_stored() {
    let start = BlockedRecovery::new(1 << 20);
    start.submitter.send(NOW, "early");
    start.clock.advance(HOLD_TIMEOUT - Duration::from_millis(1));
    start.submitter.send(NOW, "later");
    start.submitter.assert_no_outcome();
    start.clock.advance(Duration::from_millis(1));
    assert_eq!(start.submitter.next(), ("early", Outcome::Refused(HoldError::Recovering)));
    let (dir, fixture, submitter) = start.resume();
    submitter.expect_held("later");
    assert_eq!(fixture.store.pending(), 2);
    fixture.close();
    let mut fixture = StoreFixture::open(options(dir.path()));
    fixture.clock.set_wall(NOW + 10);
    let dues = fixture.wait_due(2);
    let bodies = fixture.read(dues).into_iter().map(|(_, held)| held.unwrap().hold.body);
    assert!(bodies.eq([&b"later"[..], b"before"]), "the rejected hold must not be stored");
    fixture.close();
}

/// The remaining capacity is known only after recovery.
#[test]
fn holds_during_recovery_get_the_remaining_capacity() {
    let start = BlockedRecovery::new(2 * NEAR_BYTES);
    for body in ["a", "b", "c"] {
        start.submitter.send(NOW, body);
    }
    let full = |pending| Outcome::Refused(HoldError::Full { pending, limit: 2 });
    assert_eq!(
        start.submitter.next(),
        ("c", full(2)),
        "holds beyond the total budget fail at once"
    );
    let (_dir, fixture, submitter) = start.resume();
    assert_eq!(submitter.next(), ("b", full(2)));
    submitter.expect_held("a");
    assert_eq!(fixture.store.pending(), 2);
    fixture.close();
}

#[test]
fn failed_recovery_rejects_waiting_holds() {
    let dir = tempfile::tempdir().unwrap();
    let switch = FaultSwitch::blocking_and_failing(DiskOp::Allocate);
    let blocked = switch.block_writer();
    let mut options = options(dir.path());
    options.fault = switch.clone();
    let opening =
        Store::open(options, Arc::new(ManualClock::new(NOW)), &Metrics::new(), None).unwrap();
    blocked.recv().unwrap();
    let submitter = Submitter::new(&opening.store);
    submitter.send(NOW, "waiting");
    submitter.assert_no_outcome();
    switch.open_gate();
    let failure = opening.recovered.blocking_recv().unwrap().unwrap_err();
    submitter.send(NOW, "afterwards");
    for body in ["waiting", "afterwards"] {
        let rejected = Outcome::Refused(HoldError::Poisoned(failure.to_string()));
        assert_eq!(submitter.next(), (body, rejected));
    }
    block_on(opening.store.close());
}

#[test]
fn hung_disk_distinguishes_unconfirmed_from_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let switch = FaultSwitch::blocking(DiskOp::Sync);
    let mut options = options(dir.path());
    (options.fault, options.stall) = (switch.clone(), HOLD_TIMEOUT);
    let mut fixture = StoreFixture::open(options);
    // Ensures that the startup sync has finished.
    fixture.hold(hold(NOW + 1_000_000, b"far ahead")).unwrap();
    let blocked = switch.block_writer();
    let submitter = Submitter::new(&fixture.store);
    submitter.send(NOW, "with the disk");
    blocked.recv().unwrap();
    submitter.send(NOW, "behind it");
    fixture.clock.advance(HOLD_TIMEOUT);
    let stalled = || HoldError::Stalled(30);
    let id = match submitter.next() {
        ("with the disk", Outcome::Unconfirmed { id, why }) if why == stalled() => id,
        other => panic!("{other:?}"),
    };
    assert_eq!(submitter.next(), ("behind it", Outcome::Refused(stalled())));
    submitter.send(NOW, "in time");
    switch.set(false);
    switch.open_gate();
    let last = submitter.expect_held("in time");
    let dues = fixture.wait_due(2);
    assert!(dues.iter().map(|due| due.lsn.0).eq([id.0, last.0]), "{dues:?}");
    let bodies = fixture.read(dues).into_iter().map(|(_, held)| held.unwrap().hold.body);
    assert!(bodies.eq([&b"with the disk"[..], b"in time"]));
    wait_until("the accepted count", || fixture.metrics.store_accepted.get() == 2);
    assert_eq!(fixture.store.pending(), 3);
    fixture.close();
}

/// Holds that need the next segment are still queued while the previous batch hangs.
#[test]
fn queued_holds_each_get_their_own_outcome_on_timeout() {
    let start = BlockedRecovery::new(1 << 20);
    let (sender, receiver) = channel();
    const COUNT: usize = 20;
    for n in 0..COUNT {
        let sender = sender.clone();
        let sender = move |outcome| sender.send((n, outcome)).unwrap();
        // A segment has 16 KiB.
        start.opening.store.submit(hold(NOW, &[7; 1_000]), Box::new(sender));
    }
    // Allow the startup sync, then block at the sync of the first batch.
    start.switch.allow(1);
    start.blocked.recv().unwrap();
    start.clock.advance(HOLD_TIMEOUT);
    let outcomes: Vec<_> = receiver.iter().take(COUNT).collect();
    assert!(outcomes.iter().map(|(n, _)| *n).eq(0..COUNT), "in submission order");
    let stalled = HoldError::Stalled(30);
    let unconfirmed: Vec<_> = outcomes
        .iter()
        .map_while(|(_, outcome)| match outcome {
            Outcome::Unconfirmed { id, why } if *why == stalled => Some(id.0),
            _ => None,
        })
        .collect();
    assert!((1..COUNT).contains(&unconfirmed.len()), "{}", unconfirmed.len());
    let rejected = outcomes.into_iter().skip(unconfirmed.len()).map(|(_, outcome)| outcome);
    assert!(rejected.into_iter().all(|outcome| outcome == Outcome::Refused(stalled.clone())));
    let (_dir, mut fixture, _) = start.resume();
    let dues = fixture.wait_due(1 + unconfirmed.len());
    let released = dues.iter().filter(|due| due.due_ms == NOW).map(|due| due.lsn.0);
    assert!(released.eq(unconfirmed.iter().copied()), "{dues:?}");
    assert_eq!(fixture.store.pending(), 1 + unconfirmed.len() as u64);
    fixture.close();
}
