//! Fails each disk operation of a workload in turn, including opens and reads.

use std::collections::BTreeSet;
use std::io;
use std::sync::Mutex;

use rustix::io::Errno;

use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, wait_until};
use super::withdraw::poll_notices;
use super::*;
use crate::disk::DiskOp;
use crate::disk::access::faults;

const DELAYS: [i64; 5] = [MINUTE, 12 * MINUTE, 3 * HOUR, 20 * DAY, 20 * DAY + HOUR];
const THREADS: usize = 2;

/// Fails a run of operations.
struct Injector {
    errno: Errno,
    failing: std::ops::Range<usize>,
    state: Mutex<Injected>,
}

#[derive(Debug, Default)]
struct Injected {
    operations: usize,
    /// `None` stands for an open or a read.
    failed: Vec<(Option<DiskOp>, String)>,
    is_healed: bool,
}

impl Injector {
    fn inject(&self, op: Option<DiskOp>, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock().unwrap();
        state.operations += 1;
        // Reading needs no space.
        let is_possible = op.is_some() || self.errno != Errno::NOSPC;
        if !self.failing.contains(&state.operations) || state.is_healed || !is_possible {
            return Ok(());
        }
        state.failed.push((op, path.file_name().unwrap().display().to_string()));
        Err(self.errno.into())
    }

    fn may_poison(&self) -> bool {
        let is_permanent = |op: DiskOp| op == DiskOp::Sync || self.errno == Errno::IO;
        self.state.lock().unwrap().failed.iter().any(|(op, _)| op.is_some_and(is_permanent))
    }
}

impl Fault for Injector {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        self.inject(Some(op), path)
    }
}

/// Plays producers, an operator and the dispatcher.
struct Workload {
    fixture: StoreFixture,
    queued: Vec<Due>,
    /// The due time of each message that must arrive.
    pending: BTreeMap<TimerId, EpochMs>,
    /// Messages whose reschedule has failed with the store. They arrive at either due time.
    after_restart: BTreeSet<TimerId>,
    cancelled: BTreeSet<TimerId>,
    delivered: BTreeSet<TimerId>,
}

impl Workload {
    fn is_poisoned(&self) -> bool {
        self.fixture.store.poisoned().is_some()
    }

    /// Retries a rejected hold, as a producer does.
    fn hold(&mut self, delay_ms: i64) -> Option<TimerId> {
        let due_ms = self.fixture.clock.wall_ms() + delay_ms;
        let mut id = None;
        wait_until("a hold", || {
            id = self.fixture.hold(hold(due_ms, &[7; 2_500])).ok();
            id.is_some() || self.is_poisoned()
        });
        self.pending.extend(id.map(|id| (id, due_ms)));
        id
    }

    /// Cancels the message, or moves it to `due_ms`.
    fn change(&mut self, id: Option<TimerId>, due_ms: Option<EpochMs>) {
        let Some(id) = id else { return };
        let store = self.fixture.store.clone();
        let request = std::thread::spawn(move || match due_ms {
            Some(due_ms) => block_on(store.reschedule(id, due_ms)),
            None => block_on(cancel_id(&store, id)),
        });
        wait_until("the outcome", || {
            poll_notices(&mut self.fixture, &mut self.queued);
            request.is_finished()
        });
        let outcome = request.join().unwrap();
        if outcome.is_err() {
            // The request may fail just before the store is marked as poisoned.
            self.fixture.await_writer();
        }
        match (outcome, due_ms) {
            (Ok(Changed::Done { .. }), None) => {
                self.pending.remove(&id);
                self.cancelled.insert(id);
            }
            (Ok(Changed::Done { .. }), Some(due_ms)) => drop(self.pending.insert(id, due_ms)),
            (Ok(other), _) => panic!("a pending message is {other:?}"),
            // Only a failed store leaves the outcome open.
            (Err(_), _) if self.is_poisoned() => {
                self.pending.remove(&id);
                self.after_restart.extend(due_ms.map(|_| id));
            }
            (Err(_), _) => {}
        }
    }

    fn checkpoint(&mut self) {
        let before = self.fixture.metrics.store_checkpoints.get();
        self.hold(400 * DAY);
        self.fixture.await_writer();
        self.fixture.clock.advance(CYCLE_INTERVAL);
        wait_until("a checkpoint", || {
            self.tick();
            self.fixture.metrics.store_checkpoints.get() > before || self.is_poisoned()
        });
    }

    /// Lets retries become due, and delivers what is due.
    fn tick(&mut self) {
        self.fixture.clock.advance(Duration::from_millis(1));
        poll_notices(&mut self.fixture, &mut self.queued);
        if self.queued.is_empty() {
            return;
        }
        for (due, held) in self.fixture.read(std::mem::take(&mut self.queued)) {
            let id = held.unwrap().id;
            let due_ms = self.pending.remove(&id).unwrap_or(due.due_ms);
            assert!(due_ms <= self.fixture.clock.wall_ms(), "{id:?} is early");
            assert!(!self.cancelled.contains(&id), "{id:?} was cancelled");
            assert!(self.delivered.insert(id), "{id:?} arrived twice");
            self.fixture.store.complete(due);
        }
    }

    fn deliver_until(&mut self, time_ms: EpochMs) {
        self.fixture.clock.set_wall(time_ms.max(self.fixture.clock.wall_ms()));
        wait_until("the deliveries", || {
            self.tick();
            self.pending.values().all(|due_ms| *due_ms > time_ms)
        });
    }

    fn run(&mut self) {
        let ids = DELAYS.map(|delay_ms| [(); 2].map(|()| self.hold(delay_ms))[0]);
        self.checkpoint();
        self.checkpoint();
        self.change(ids[2], None);
        self.change(ids[3], Some(NOW + 2 * DAY));
        self.change(ids[4], None);
        self.checkpoint();
        for time_ms in [NOW + HOUR, NOW + 20 * DAY, NOW + 21 * DAY] {
            self.deliver_until(time_ms);
            self.checkpoint();
        }
    }
}

/// Returns the number of operations, and whether the store was poisoned.
fn run_with_fault(errno: Errno, failing: std::ops::Range<usize>) -> (usize, bool) {
    // Syncs take most of the time on a disk.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let state = Mutex::new(Injected { is_healed: true, ..Injected::default() });
    let injector = Arc::new(Injector { errno, failing, state });
    let hook = Arc::clone(&injector);
    let _hook = faults::install(dir.path(), Arc::new(move |path| hook.inject(None, path)));
    let fault: Arc<dyn Fault> = injector.clone();
    let mut workload = Workload {
        fixture: StoreFixture::open(Options { fault, ..options(dir.path()) }),
        queued: Vec::new(),
        pending: BTreeMap::new(),
        after_restart: BTreeSet::new(),
        cancelled: BTreeSet::new(),
        delivered: BTreeSet::new(),
    };
    *injector.state.lock().unwrap() = Injected::default();
    let _report = FailureReport(&injector);
    workload.run();
    injector.state.lock().unwrap().is_healed = true;
    let is_poisoned = workload.is_poisoned();
    assert!(!is_poisoned || injector.may_poison(), "{:?}", workload.fixture.store.poisoned());
    assert_eq!(workload.fixture.metrics.store_damaged.get(), 0, "a fault was taken for corruption");

    let clock = workload.fixture.clock.clone();
    workload.fixture.close();
    workload.fixture = StoreFixture::start(options(dir.path()), clock);
    if is_poisoned {
        workload.delivered.clear();
    }
    workload.deliver_until(NOW + 500 * DAY);
    wait_until("an empty store", || {
        workload.tick();
        workload.fixture.store.pending() == 0
    });
    assert!(workload.after_restart.is_subset(&workload.delivered));
    assert_eq!(workload.fixture.metrics.store_damaged.get(), 0, "the fault has damaged a file");
    workload.fixture.close();
    let operations = injector.state.lock().unwrap().operations;
    (operations, is_poisoned)
}

/// Names the fault of a run that panics.
struct FailureReport<'a>(&'a Injector);

impl Drop for FailureReport<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Injector { errno, failing, state } = self.0;
            eprintln!("{errno} at {failing:?}: {:?}", state.lock().unwrap().failed);
        }
    }
}

/// Fails each operation in turn, and in a soak run the following ones too. Returns how many runs
/// have left the store healthy, and how many have not.
fn sweep(errno: Errno) -> (usize, usize) {
    let length = test_support::variable("FAULT_LENGTH").unwrap_or(1);
    let (operations, _) = run_with_fault(errno, 0..0);
    assert!(operations > 200, "{operations} operations");
    let run_share = |first: usize| {
        let starts = (1 + first..operations).step_by(THREADS);
        starts.map(|start| run_with_fault(errno, start..start + length).1).collect::<Vec<_>>()
    };
    let poisoned: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|n| scope.spawn(move || run_share(n))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    let failed = poisoned.iter().filter(|is_poisoned| **is_poisoned).count();
    (poisoned.len() - failed, failed)
}

#[test]
fn the_store_outlasts_a_lack_of_descriptors_at_any_operation() {
    let (survived, failed_syncs) = sweep(Errno::MFILE);
    assert!(survived > 0 && failed_syncs > 0, "{survived}, {failed_syncs}");
}

#[test]
fn the_store_outlasts_a_full_disk_at_any_operation() {
    let (survived, failed_syncs) = sweep(Errno::NOSPC);
    assert!(survived > 0 && failed_syncs > 0, "{survived}, {failed_syncs}");
}

#[test]
fn an_io_error_at_any_operation_loses_nothing() {
    let (survived, failed) = sweep(Errno::IO);
    assert!(survived > 0 && failed > 0, "{survived}, {failed}");
}
