//! Captures the disk state before each disk operation, both for a process crash and for a power
//! failure, which loses all unsynced data. Checks recovery from these images against a ledger.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::SystemTime;

use super::far::{DAY, HOUR, until};
use super::*;
use crate::disk::DiskOp;

/// The latest due time in these tests, relative to [`NOW`].
pub(super) const LATEST: i64 = 1_000 * DAY;

/// Lookups are checked for one in this many images.
const LOOKS: usize = 10;

/// The expected state, as observed by clients and the broker.
#[derive(Debug, Clone, Default)]
pub(super) struct Ledger {
    pub(super) accepted: BTreeSet<u64>,
    /// The original due time of each message.
    pub(super) dues: BTreeMap<u64, EpochMs>,
    pub(super) completed: BTreeSet<u64>,
    /// Completions known to be durable, because a later hold was acknowledged.
    pub(super) ended: BTreeSet<u64>,
    /// Completions and cancellations that may or may not have been persisted.
    pub(super) unsure: BTreeSet<u64>,
}

impl Ledger {
    /// Returns the ledger after a crash, in which unsynced completions are uncertain.
    pub(super) fn after_a_crash(mut self) -> Self {
        self.unsure.extend(self.completed.difference(&self.ended));
        self.completed = self.ended.clone();
        self
    }
}

/// A data directory as a crash would leave it.
#[derive(Debug)]
pub(super) struct Wreck {
    number: usize,
    op: DiskOp,
    path: PathBuf,
    files: Vec<(PathBuf, Vec<u8>)>,
    pub(super) ledger: Ledger,
    pub(super) now_ms: EpochMs,
}

/// A disk hook that records crash images.
pub(super) struct Witness {
    dir: PathBuf,
    clock: ManualClock,
    pub(super) ledger: Mutex<Ledger>,
    /// Syncs of paths with this suffix have no effect.
    forgets: Option<&'static str>,
    /// Whether slot file writes fail with a full disk during every other hour.
    often_full: bool,
    /// The only operation to record images for, or `None` for all.
    only: Option<usize>,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    operations: usize,
    /// The entries of each directory as of its last sync.
    names: HashMap<PathBuf, Vec<(PathBuf, FileId)>>,
    /// The contents of each file as of its last sync.
    synced: HashMap<FileId, Vec<u8>>,
    wrecks: Wrecks,
}

/// One image of each kind per disk operation.
#[derive(Debug, Default)]
pub(super) struct Wrecks {
    pub(super) killed: Vec<Wreck>,
    pub(super) powerless: Vec<Wreck>,
}

/// Inode number and creation time. The number alone can be reused.
type FileId = (u64, Option<SystemTime>);

fn id_of(meta: &std::fs::Metadata) -> FileId {
    (meta.ino(), meta.created().ok())
}

/// Returns the directories that a store writes to.
fn dirs(dir: &Path) -> [PathBuf; 4] {
    [dir.to_path_buf(), dir.join("timerlog"), dir.join("far"), dir.join("keys")]
}

/// Lists the regular files in a directory.
fn entries(dir: &Path) -> Vec<(PathBuf, FileId)> {
    let entries = std::fs::read_dir(dir).into_iter().flatten();
    let entries = entries.filter_map(|entry| {
        let path = entry.unwrap().path();
        let meta = std::fs::metadata(&path).ok().filter(std::fs::Metadata::is_file)?;
        Some((path, id_of(&meta)))
    });
    let mut entries: Vec<_> = entries.collect();
    entries.sort();
    entries
}

impl Witness {
    /// Records all operations in `dir`. Existing files count as synced.
    pub(super) fn new(dir: &Path, clock: &ManualClock, ledger: Ledger) -> Self {
        let (dir, clock, ledger) = (dir.to_path_buf(), clock.clone(), Mutex::new(ledger));
        let mut seen = Seen::default();
        for dir in dirs(&dir) {
            let found = entries(&dir);
            let contents = found.iter().map(|(path, id)| (*id, std::fs::read(path).unwrap()));
            seen.synced.extend(contents);
            seen.names.insert(dir, found);
        }
        Self {
            dir,
            clock,
            ledger,
            forgets: None,
            often_full: false,
            only: None,
            seen: Mutex::new(seen),
        }
    }

    /// Ignores syncs of paths that end with `suffix`.
    pub(super) fn forgetting(self, name: &'static str) -> Self {
        Self { forgets: Some(name), ..self }
    }

    /// Fails slot file writes with a full disk during every other hour.
    pub(super) fn often_full(self) -> Self {
        Self { often_full: true, ..self }
    }

    /// Records images only before the given operation.
    pub(super) fn only(self, operation: usize) -> Self {
        Self { only: Some(operation), ..self }
    }

    pub(super) fn wrecks(&self) -> Wrecks {
        std::mem::take(&mut self.seen.lock().unwrap().wrecks)
    }

    pub(super) fn operations(&self) -> usize {
        self.seen.lock().unwrap().operations
    }

    /// Reads all files. Retries if the listing changes, because a concurrent rename could hide a
    /// file under both names.
    fn files(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let list = || dirs(&self.dir).iter().flat_map(|dir| entries(dir)).collect::<Vec<_>>();
        loop {
            let names = list();
            let read = |path: &PathBuf| Some((path.clone(), std::fs::read(path).ok()?));
            let files = names.iter().filter_map(|(path, _)| read(path)).collect();
            if list() == names {
                return files;
            }
        }
    }

    fn wreck(&self, op: DiskOp, path: &Path, files: Vec<(PathBuf, Vec<u8>)>) -> Wreck {
        let relative = |path: PathBuf| path.strip_prefix(&self.dir).unwrap().to_path_buf();
        let files = files.into_iter().map(|(path, bytes)| (relative(path), bytes)).collect();
        let ledger = self.ledger.lock().unwrap().clone();
        Wreck {
            number: 0,
            op,
            path: relative(path.to_path_buf()),
            files,
            ledger,
            now_ms: self.clock.wall_ms(),
        }
    }
}

impl Fault for Witness {
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()> {
        let mut seen = self.seen.lock().unwrap();
        if self.only.is_none_or(|only| only == seen.operations) {
            // Every message acknowledged so far must be recoverable from these images.
            let number = seen.operations;
            let killed = Wreck { number, ..self.wreck(op, path, self.files()) };
            let lasting = seen.names.values().flatten();
            let lasting = lasting
                .map(|(name, id)| (name.clone(), seen.synced.get(id).cloned().unwrap_or_default()));
            let powerless = Wreck { number, ..self.wreck(op, path, lasting.collect()) };
            seen.wrecks.killed.push(killed);
            seen.wrecks.powerless.push(powerless);
        }
        seen.operations += 1;
        let full = self.often_full && (self.clock.wall_ms() - NOW) / HOUR % 2 == 1;
        if full && op == DiskOp::Write && path.extension().is_some_and(|kind| kind == "slot") {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.forgets.is_some_and(|name| path.to_str().unwrap().ends_with(name)) {
            return Ok(());
        }
        if op == DiskOp::Sync && path.is_dir() {
            seen.names.insert(path.to_path_buf(), entries(path));
        } else if op == DiskOp::Sync {
            let id = id_of(&std::fs::metadata(path)?);
            seen.synced.insert(id, std::fs::read(path)?);
        }
        Ok(())
    }
}

impl Wreck {
    /// Describes the crash point.
    pub(super) fn name(&self) -> String {
        format!("before {:?} of {}", self.op, self.path.display())
    }

    /// Writes the image into an empty directory.
    pub(super) fn put_into(&self, dir: &Path) {
        for dir in dirs(dir) {
            std::fs::create_dir_all(dir).unwrap();
        }
        for (path, bytes) in &self.files {
            std::fs::write(dir.join(path), bytes).unwrap();
        }
    }
}

/// Differences between the recovered store and the ledger.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Wrong {
    /// Accepted, not completed, and never delivered.
    pub(super) lost: Vec<u64>,
    /// The pending count minus the number of released messages.
    uncome: i64,
    /// Pending messages that a lookup by id did not find.
    unfound: Vec<u64>,
    /// Delivered again despite a durable completion.
    again: Vec<u64>,
    /// Delivered twice, or with wrong contents.
    other: Vec<String>,
    damaged: u64,
}

/// Recovers from an image, drains all messages and compares them with the ledger.
pub(super) fn verdict(wreck: &Wreck) -> Wrong {
    let copy = tempfile::tempdir().unwrap();
    wreck.put_into(copy.path());
    let Ledger { accepted, completed, ended, unsure, .. } = &wreck.ledger;
    let waiting = accepted.difference(completed).filter(|id| !unsure.contains(id));
    let mut rig = match Rig::try_start(options(copy.path()), ManualClock::new(wreck.now_ms)) {
        Ok(rig) => rig,
        Err(err) => {
            let (lost, other) = (waiting.copied().collect(), vec![err.to_string()]);
            return Wrong { lost, other, ..Wrong::default() };
        }
    };
    // Only sample lookups, because opening the key index dominates the run time.
    let looked_for = waiting.clone().filter(|_| wreck.number.is_multiple_of(LOOKS));
    let unfound = rig.unfound(looked_for.copied().collect());
    rig.clock.set_wall(NOW + LATEST);
    let mut dues = Vec::new();
    let ordered = LaneKey { ordered: true, ..hold(0, b"").lane };
    until("all messages", || {
        dues.extend(rig.has_come());
        let (horizon, _) = rig.stops.of(&ordered);
        NOW + LATEST < horizon && horizon < EpochMs::MAX
    });
    let uncome = rig.metrics.store_pending.get() - dues.len() as i64;
    let mut wrong = Wrong { damaged: rig.recovery.damaged, unfound, uncome, ..Wrong::default() };
    let mut found = BTreeSet::new();
    for (due, held) in rig.read(dues) {
        let as_held = held.as_ref().ok().filter(|held| held.hold.due_ms == due.due_ms);
        if !as_held.is_some_and(|held| found.insert(held.id.0)) {
            wrong.other.push(format!("{due:?} {held:?}"));
        }
    }
    rig.close();
    wrong.lost = waiting.filter(|id| !found.contains(id)).copied().collect();
    wrong.again = ended.intersection(&found).copied().collect();
    wrong
}
