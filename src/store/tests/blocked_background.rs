//! No request or delivery waits for background work.
//!
//! Each test blocks one activity at each kind of disk operation in turn. Meanwhile it changes and
//! delivers messages of every level, and recovers from a copy of the directory, as after a crash.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::path::PathBuf;

use parking_lot::{Condvar, Mutex};

use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, wait_until};
use super::withdraw::{cancel, change, poll_notices};
use super::*;
use crate::disk::DiskOp;
use crate::disk::access::faults;

const MIDNIGHT: EpochMs = 19_700 * DAY;
/// No boundary advances between this time and midnight, when a day is split.
const START: EpochMs = MIDNIGHT - 4 * MINUTE;
/// The near boundary reaches the next slot.
const SEAL_TIME: EpochMs = MIDNIGHT + 5 * MINUTE;
const COMPACTED_DUE: EpochMs = MIDNIGHT + 3 * DAY;
/// Near or loaded, sealed next, ten minutes, hour, split at midnight, and day.
const DUE_TIMES: [EpochMs; 6] = [
    MIDNIGHT + 9 * MINUTE,
    MIDNIGHT + 15 * MINUTE,
    MIDNIGHT + 5 * HOUR,
    COMPACTED_DUE,
    MIDNIGHT + 8 * DAY + HOUR,
    MIDNIGHT + 100 * DAY,
];
const MAX_STOPS: i64 = 40;
const DONE: Changed = Changed::Done { maybe_sent: false };

/// Blocks a thread at the first disk operation of each kind.
#[derive(Default)]
struct Gate {
    state: Mutex<GateState>,
    released: Condvar,
}

#[derive(Default)]
struct GateState {
    thread: Option<&'static str>,
    seen: HashSet<String>,
    blocked_at: Option<String>,
    is_full: bool,
}

impl Gate {
    fn install(dir: &Path) -> (Arc<Self>, faults::Installed) {
        let gate = Arc::new(Self::default());
        let hook = Arc::clone(&gate);
        let before_read = move |path: &Path| {
            hook.pass("Read", path);
            Ok(())
        };
        (gate, faults::install(dir, Arc::new(before_read)))
    }

    fn block(&self, thread: &'static str) {
        self.state.lock().thread = Some(thread);
    }

    fn blocked_at(&self) -> Option<String> {
        self.state.lock().blocked_at.clone()
    }

    fn step(&self) {
        self.state.lock().blocked_at = None;
        self.released.notify_all();
    }

    fn open(&self) {
        self.state.lock().thread = None;
        self.step();
    }

    fn pass(&self, op: &str, path: &Path) {
        let name = path.file_name().unwrap().to_str().unwrap();
        let kind = format!("{op} {}", name.replace(char::is_numeric, ""));
        let mut state = self.state.lock();
        let is_selected = state.thread.is_some() && state.thread == std::thread::current().name();
        if is_selected && state.seen.insert(kind.clone()) {
            state.blocked_at = Some(kind);
            self.released.wait_while(&mut state, |it| it.blocked_at.is_some());
        }
    }
}

impl Fault for Gate {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        // A write follows a creation or a read, with no change of state in between.
        if op != DiskOp::Write {
            self.pass(&format!("{op:?}"), path);
        } else if self.state.lock().is_full && path.extension().is_some_and(|it| it == "slot") {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

struct Scene {
    fixture: StoreFixture,
    gate: Arc<Gate>,
    pending: BTreeSet<TimerId>,
    /// Messages to change, grouped by due time and by where they are stored.
    groups: Vec<(EpochMs, Vec<TimerId>)>,
    /// Large messages in the slot of [`COMPACTED_DUE`].
    large: Vec<TimerId>,
    /// From this time on, one message of each level is due in every millisecond.
    first_stop_ms: EpochMs,
    sent: u64,
    _hook: faults::Installed,
    dir: tempfile::TempDir,
}

impl Drop for Scene {
    fn drop(&mut self) {
        self.gate.open();
        block_on(self.fixture.store.close());
    }
}

fn gated_options(dir: &Path, gate: &Arc<Gate>) -> Options {
    let history = Duration::from_secs(3_600);
    Options { fault: gate.clone(), segment_bytes: 128 << 10, history, ..options(dir) }
}

impl Scene {
    fn new(first_stop_ms: EpochMs) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (gate, _hook) = Gate::install(dir.path());
        let clock = ManualClock::new(START - 20 * DAY);
        let fixture = StoreFixture::start(gated_options(dir.path(), &gate), clock);
        let (pending, groups, large) = Default::default();
        let mut scene =
            Self { fixture, gate, pending, groups, large, first_stop_ms, sent: 0, _hook, dir };
        for now_ms in [START - 20 * DAY, START - 2 * DAY, START - HOUR] {
            scene.set_time(now_ms);
            scene.hold_deliveries();
        }
        scene.large = (0..300).map(|_| scene.hold(COMPACTED_DUE, &[0; 1_800])).collect();
        for _ in 0..6 {
            scene.hold(MIDNIGHT + 50 * DAY, &[0; 100_000]);
        }
        scene.hold_groups();
        scene.set_time(START - CYCLE_INTERVAL.as_millis() as i64);
        scene.set_time(START);
        scene.hold_deliveries();
        scene.hold_groups();
        scene.fixture.find(scene.large[0]).unwrap();
        scene.fixture.await_writer();
        scene
    }

    fn set_time(&self, now_ms: EpochMs) {
        self.fixture.await_writer();
        self.fixture.clock.set_wall(now_ms);
        self.fixture.await_far_thread();
    }

    fn hold(&mut self, due_ms: EpochMs, body: &[u8]) -> TimerId {
        self.sent += 1;
        let unique_key = format!("key-{}", self.sent).into();
        let id = self.fixture.hold(Hold { unique_key, ..hold(due_ms, body) }).unwrap();
        self.pending.insert(id);
        id
    }

    fn hold_deliveries(&mut self) {
        for stop in 1..=MAX_STOPS {
            self.hold(self.first_stop_ms + stop, b"x");
        }
    }

    fn hold_groups(&mut self) {
        for due_ms in DUE_TIMES {
            let ids = (0..3 * MAX_STOPS).map(|_| self.hold(due_ms, b"x")).collect();
            self.groups.push((due_ms, ids));
        }
    }

    fn cancel(&mut self, id: TimerId) {
        assert_eq!(cancel(&mut self.fixture, &mut Vec::new(), id), DONE);
        assert_eq!(cancel(&mut self.fixture, &mut Vec::new(), id), Changed::TooLate);
        self.pending.remove(&id);
    }

    /// Takes the steps of a named send.
    fn replace(&mut self, id: TimerId, due_ms: EpochMs) {
        self.hold(due_ms, b"new");
        let replace = move |store: &Store| {
            let key = block_on(store.current().find_with_body(id))?.unwrap().hold.unique_key;
            let found = block_on(store.current().lookup_key(Some(b"T"), &key, 2))?.remove(0);
            assert!(block_on(store.is_pending(&found))?);
            let by = Replacement { stamp: Default::default(), latest_due_ms: due_ms };
            let outcome = block_on(store.cancel_found(&found, Some(by), false, Actor::default()))?;
            assert!(completion_of(store, id).is_some());
            Ok(outcome)
        };
        assert_eq!(change(&mut self.fixture, &mut Vec::new(), replace), DONE);
        self.pending.remove(&id);
    }

    fn change_and_deliver(&mut self) {
        let next_ms = self.fixture.clock.wall_ms() + 1;
        for group in 0..self.groups.len() {
            let [cancelled, replaced, moved] = [(); 3].map(|()| self.groups[group].1.remove(0));
            self.cancel(cancelled);
            self.replace(replaced, self.groups[group].0);
            let reschedule = move |store: &Store| block_on(store.reschedule(moved, next_ms));
            assert_eq!(change(&mut self.fixture, &mut Vec::new(), reschedule), DONE);
        }
        self.fixture.clock.set_wall(next_ms);
        for id in deliver(&mut self.fixture, self.groups.len() + 4) {
            assert!(self.pending.remove(&id), "{id:?} is revived");
        }
    }

    /// Runs the activity to its end. `last_stop` must be among its operations.
    fn run(&mut self, last_stop: &str, has_ended: impl Fn(&StoreFixture) -> bool) {
        self.fixture.clock.set_wall(self.first_stop_ms);
        loop {
            let is_blocked = || self.gate.blocked_at().is_some();
            wait_until("the activity", || is_blocked() || has_ended(&self.fixture));
            let Some(operation) = self.gate.blocked_at() else { break };
            println!("blocked at {operation}");
            self.change_and_deliver();
            if operation.starts_with("Rename") || operation.starts_with("Sync") {
                self.check_crash();
            }
            self.gate.step();
        }
        assert!(self.gate.state.lock().seen.contains(last_stop), "never at {last_stop}");
        self.finish();
    }

    fn finish(&mut self) {
        self.gate.open();
        self.set_time(self.fixture.clock.wall_ms() + 2 * MINUTE);
        self.check_crash();
        check_delivers(&mut self.fixture, &self.pending);
    }

    fn check_crash(&self) {
        let copy = tempfile::tempdir().unwrap();
        let mut files = read_files(self.dir.path());
        // Other threads may be running, so only two equal readings show a state that has existed.
        wait_until("a stable directory", || {
            std::mem::replace(&mut files, read_files(self.dir.path())) == files
        });
        for (path, bytes) in files {
            std::fs::create_dir_all(copy.path().join(&path).parent().unwrap()).unwrap();
            std::fs::write(copy.path().join(path), bytes).unwrap();
        }
        let clock = ManualClock::new(self.fixture.clock.wall_ms());
        let mut recovered = StoreFixture::start(options(copy.path()), clock);
        assert_eq!(recovered.recovery.damaged, 0);
        check_delivers(&mut recovered, &self.pending);
        recovered.close();
    }
}

fn read_files(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = ["", "timerlog", "far"].map(|dir| std::fs::read_dir(root.join(dir)).unwrap());
    let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path());
    let read = |it: PathBuf| Some((it.strip_prefix(root).ok()?.into(), std::fs::read(&it).ok()?));
    paths.filter_map(read).collect()
}

fn deliver(fixture: &mut StoreFixture, count: usize) -> Vec<TimerId> {
    let mut dues = Vec::new();
    wait_until("the deliveries", || {
        poll_notices(fixture, &mut dues);
        dues.len() >= count
    });
    let read = fixture.read(dues);
    read.iter().for_each(|(due, _)| fixture.store.complete(*due));
    block_on(fixture.store.sync()).unwrap();
    read.into_iter().map(|(_, held)| held.unwrap().id).collect()
}

fn check_delivers(fixture: &mut StoreFixture, pending: &BTreeSet<TimerId>) {
    wait_until("the exact count", || fixture.store.pending() == pending.len() as u64);
    fixture.clock.set_wall(MIDNIGHT + 101 * DAY);
    let mut delivered = deliver(fixture, pending.len());
    delivered.sort_unstable();
    assert_eq!(delivered, Vec::from_iter(pending.iter().copied()));
    assert_eq!(fixture.store.pending(), 0);
}

fn block_far_thread(at_ms: EpochMs, last_stop: &str) {
    let mut scene = Scene::new(at_ms);
    scene.gate.block("store-far");
    scene.run(last_stop, StoreFixture::is_far_thread_idle);
}

#[test]
fn checkpoint() {
    block_far_thread(START + MINUTE, "Rename checkpoint.");
}

#[test]
fn seal() {
    block_far_thread(SEAL_TIME, "Rename .idx");
}

/// Blocks the far thread from the end of its next cycle on.
fn block_after_cycle(scene: &Scene) {
    scene.gate.block("store-far");
    scene.fixture.clock.set_wall(scene.first_stop_ms);
    wait_until("the end of the cycle", || {
        let Some(operation) = scene.gate.blocked_at() else { return false };
        let is_last = operation == "Rename checkpoint.";
        if is_last {
            scene.gate.state.lock().seen.clear();
        }
        scene.gate.step();
        is_last
    });
}

#[test]
fn split() {
    let mut scene = Scene::new(MIDNIGHT);
    block_after_cycle(&scene);
    scene.run("Create .slot", StoreFixture::is_far_thread_idle);
}

#[test]
fn slot_compaction() {
    let mut scene = Scene::new(START + MINUTE);
    std::mem::take(&mut scene.large).into_iter().for_each(|id| scene.cancel(id));
    // Completed records stay until their segments are deleted.
    wait_until("the removal of segments", || {
        files(scene.dir.path(), ".log")[0].as_str() > "000000000006.log"
    });
    scene.fixture.await_writer();
    block_after_cycle(&scene);
    scene.run("Rename .slot", StoreFixture::is_far_thread_idle);
}

#[test]
fn a_checkpoint_that_fails_after_its_messages_were_changed() {
    let mut scene = Scene::new(START + MINUTE);
    scene.gate.block("store-far");
    scene.fixture.clock.set_wall(scene.first_stop_ms);
    wait_until("the cycle", || scene.gate.blocked_at().is_some());
    scene.change_and_deliver();
    scene.gate.state.lock().is_full = true;
    scene.gate.open();
    scene.fixture.await_far_thread();
    scene.change_and_deliver();
    scene.check_crash();
    scene.gate.state.lock().is_full = false;
    scene.finish();
}

#[test]
fn a_withdrawal_during_a_failed_cycle_is_undone_by_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let fixture = StoreFixture::open(gated_options(dir.path(), &gate));
    gate.state.lock().is_full = true;
    let [_, id] = [(); 2].map(|()| fixture.hold(hold(NOW + DAY, b"x")).unwrap());
    let Found { lsn, held } = fixture.find(id).unwrap();
    drop(block_on(fixture.store.withdraw_for_transfer(lsn, held, false)).unwrap());
    fixture.flush_to_slots(2);
    fixture.close();
    let mut fixture = StoreFixture::open(options(dir.path()));
    fixture.flush_to_slots(0);
    assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), DONE);
    fixture.close();
}

/// Blocks a thread at its first operation, while the far thread seals, splits and checkpoints.
fn block_across_checkpoints(thread: &'static str, start: impl FnOnce(&mut Scene)) {
    let mut scene = Scene::new(SEAL_TIME);
    scene.gate.block(thread);
    start(&mut scene);
    wait_until("the activity", || scene.gate.blocked_at().is_some());
    for now_ms in [MIDNIGHT - MINUTE, MIDNIGHT, MIDNIGHT + MINUTE, SEAL_TIME] {
        scene.set_time(now_ms);
    }
    scene.change_and_deliver();
    scene.check_crash();
    scene.finish();
}

#[test]
fn indexer() {
    block_across_checkpoints("store-keys", |scene| scene.set_time(START + MINUTE));
}

#[test]
fn history() {
    block_across_checkpoints("store-history", |scene| scene.cancel(scene.large[0]));
}

#[test]
fn scrub() {
    block_across_checkpoints("store-scrub", |scene| {
        block_on(scene.fixture.store.close());
        let options = gated_options(scene.dir.path(), &scene.gate);
        let options = Options { scrub_rate: 1 << 30, ..options };
        scene.fixture = StoreFixture::start(options, ManualClock::new(START));
        scene.fixture.find(scene.large[0]).unwrap();
    });
}

#[test]
fn listing_messages_for_an_export_or_a_journal_compaction() {
    block_across_checkpoints("background", |scene| {
        let store = scene.fixture.store.clone();
        store.current().begin_export(0..EpochMs::MAX, None).unwrap();
        std::thread::spawn(move || {
            block_on(store.current().scan(Scan::new(&Filter::default(), None, 9)))
        });
    });
}

#[test]
fn an_urgent_scan_does_not_wait_for_another_scan() {
    let dir = tempfile::tempdir().unwrap();
    let fixture =
        StoreFixture::start(gated_options(dir.path(), &Arc::default()), ManualClock::new(START));
    let (store, scan) = (&fixture.store, Scan::new(&Filter::default(), None, 9));
    // A scan fails until recovery has published the first checkpoint.
    wait_until("the first checkpoint", || block_on(store.current().scan(scan.clone())).is_ok());
    let (started, has_started) = std::sync::mpsc::channel();
    let (release, is_released) = std::sync::mpsc::channel::<()>();
    let blocked = move |_: &_| {
        started.send(()).unwrap();
        Ok(is_released.recv_timeout(Duration::from_secs(60)))
    };
    std::thread::scope(|scope| {
        let other = scope.spawn(|| block_on(store.shared.finder.run_scan(blocked)));
        has_started.recv().unwrap();
        block_on(store.current().scan(scan.with_urgency(true))).unwrap();
        release.send(()).unwrap();
        assert_eq!(other.join().unwrap().unwrap(), Ok(()));
    });
}

#[test]
fn listing_cancels_for_a_journal_compaction() {
    block_across_checkpoints("journal", |scene| {
        scene.cancel(scene.large[0]);
        scene.set_time(START + MINUTE);
        let store = scene.fixture.store.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().thread_name("journal").build();
        std::thread::spawn(move || runtime.unwrap().block_on(store.list_cancels(None, START)));
    });
}

#[test]
fn a_slot_larger_than_memory_is_delivered_during_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (gate, _hook) = Gate::install(dir.path());
    let mut options = gated_options(dir.path(), &gate);
    options.near_memory = 64 * NEAR_BYTES;
    let mut fixture = StoreFixture::open(options);
    let mut pending = BTreeSet::new();
    for _ in 0..2_000 {
        pending.insert(fixture.hold(hold(NOW + HOUR, b"x")).unwrap());
        wait_until("free memory", || fixture.metrics.store_near.get() < 32);
    }
    fixture.clock.set_wall(NOW + HOUR - MINUTE);
    fixture.await_far_thread();
    gate.block("store-far");
    // The near boundary advances, which always causes a checkpoint.
    fixture.clock.set_wall(NOW + HOUR + 10 * MINUTE);
    wait_until("the checkpoint", || gate.blocked_at().is_some());
    let mut dues = Vec::new();
    assert_eq!(cancel(&mut fixture, &mut dues, pending.pop_last().unwrap()), DONE);
    wait_until("the deliveries", || {
        poll_notices(&mut fixture, &mut dues);
        for due in dues.drain(..) {
            assert!(pending.remove(&TimerId(due.lsn.0)));
            fixture.store.complete(due);
        }
        block_on(fixture.store.sync()).unwrap();
        fixture.store.pending() == 0
    });
    assert_eq!(pending, BTreeSet::new());
    gate.open();
    fixture.close();
}

#[test]
fn segments_stay_until_they_are_indexed_up_to_a_limit() {
    let dir = tempfile::tempdir().unwrap();
    let (gate, _hook) = Gate::install(dir.path());
    let fixture = StoreFixture::open(Options { fault: gate.clone(), ..options(dir.path()) });
    assert_eq!(fixture.find(TimerId(1)), None);
    gate.block("store-keys");
    let mut ids = Vec::new();
    while fixture.store.shared.finder.key_index.has_caught_up() {
        assert_eq!(fixture.not_found(ids.clone()), [0; 0]);
        ids.push(fixture.hold(hold(NOW + DAY, &[0; 9_000])).unwrap().0);
        fixture.flush_to_slots(0);
        assert!(ids.len() < 20);
    }
    assert!(ids.len() > 15);
    gate.open();
    assert_eq!(fixture.not_found(ids), [0; 0]);
    wait_until("the removal of segments", || fixture.metrics.store_segments.get() <= 2);
    fixture.close();
}

#[test]
fn a_rebuild_at_the_start_is_reported_until_it_ends() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    assert!(!fixture.store.is_key_index_starting());
    fixture.hold(hold(NOW + DAY, b"x")).unwrap();
    fixture.flush_to_slots(0);
    assert_eq!(fixture.find(TimerId(1)), None);
    fixture.close();
    std::fs::write(dir.path().join("keys/starts"), "...").unwrap();
    let (gate, _hook) = Gate::install(dir.path());
    gate.block("store-keys");
    let fixture = StoreFixture::open(options(dir.path()));
    let was_building = fixture.store.is_key_index_starting();
    gate.open();
    assert!(was_building);
    wait_until("the index", || !fixture.store.is_key_index_starting());
    fixture.close();
}
