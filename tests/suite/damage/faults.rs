//! The kinds of files, and the ways to damage one.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

use self::Importance::{Derived, Essential};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Importance {
    /// It has facts that exist nowhere else, so damage must raise the alert or prevent the start.
    Essential,
    /// It can be rebuilt, or its loss changes no result.
    Derived,
}

/// Each name has `N` in place of its numbers.
pub(super) const KINDS: &[(&str, Importance)] = &[
    ("FORMAT", Derived),
    ("LOCK", Derived),
    ("attempts.json", Derived),
    ("audit.jsonl", Derived),
    ("broker-acl.json", Derived),
    ("broker-levels.json", Essential),
    ("broker-stores.json", Derived),
    ("brokers.json", Derived),
    ("cancelled/*", Derived),
    ("cluster.json", Essential),
    ("endpoints.json", Derived),
    ("expired/*", Derived),
    ("far.json", Derived),
    ("far/N.cancels", Essential),
    ("far/N.done", Essential),
    ("far/N.ends", Essential),
    ("far/N.idx", Derived),
    ("far/N.slot", Essential),
    ("far/N.tombstones", Derived),
    ("far/checkpoint.N", Derived),
    ("far/lost.N.N", Derived),
    ("handoffs/activity.json", Essential),
    ("handoffs/from-N.json", Essential),
    ("handoffs/outgoing.json", Essential),
    ("history/N.hist", Essential),
    ("history/N.names", Derived),
    ("journal/copies/*", Derived),
    ("journal/first-start.json", Derived),
    ("journal/owned.reserve", Derived),
    ("journal/owned/a-N.json", Essential),
    ("journal/set-aside/*", Derived),
    ("keys.foreign-N", Derived),
    ("keys/CURRENT", Derived),
    ("keys/IDENTITY", Derived),
    ("keys/LOCK", Derived),
    ("keys/LOG", Derived),
    ("keys/MANIFEST-N", Derived),
    ("keys/N.log", Derived),
    ("keys/N.sst", Derived),
    ("keys/OPTIONS-N", Derived),
    ("keys/starts", Derived),
    ("nameservers.json", Derived),
    ("new-topics.json", Derived),
    ("open-commits.json", Essential),
    ("open-commits.reserve", Derived),
    ("order-topics.json", Derived),
    ("other-proxies.json", Derived),
    ("parked.json", Derived),
    ("peers.json", Essential),
    ("routes.json", Derived),
    ("shutdown.json", Derived),
    ("steering.json", Essential),
    ("timerlog/N.idx", Derived),
    // A spare segment has no facts. The messages of the others are checked.
    ("timerlog/N.log", Derived),
    ("timerlog/accept-damage-N", Derived),
    ("timerlog/first-N", Derived),
    ("undecided-commits/*", Derived),
    ("*.version", Derived),
];

/// They depend on timing.
pub(super) const OPTIONAL_KINDS: [&str; 2] = ["keys/N.sst", "keys/starts"];

/// Only an operator reads these, with `import` or `send --from`.
pub(super) const BACKUP_KINDS: [&str; 4] =
    ["cancelled/*", "expired/*", "journal/set-aside/*", "undecided-commits/*"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Delete,
    /// Keeps half of the used bytes.
    Truncate,
    /// Flips the lowest bit of this byte.
    Flip(usize),
    Older,
}

pub(super) struct Case {
    pub(super) kind: String,
    /// Relative to the data directory.
    pub(super) path: PathBuf,
    pub(super) fault: Fault,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.fault, self.path.display())
    }
}

impl Case {
    pub(super) fn of_directory(name: &str, fault: Fault) -> Self {
        Self { kind: name.to_owned(), path: name.into(), fault }
    }

    pub(super) fn must_be_noticed(&self) -> bool {
        KINDS.contains(&(&self.kind, Essential))
    }

    pub(super) fn apply(&self, data: &Path, older: &Path) {
        let path = data.join(&self.path);
        if path.is_dir() {
            fs::remove_dir_all(&path).unwrap();
            if self.fault == Fault::Older {
                copy_dir(&older.join(&self.path), &path);
            }
            return;
        }
        let mut bytes = fs::read(&path).unwrap();
        match self.fault {
            Fault::Delete => return fs::remove_file(path).unwrap(),
            Fault::Truncate => bytes.truncate(used_len(&bytes) / 2),
            Fault::Flip(at) => bytes[at] ^= 1,
            Fault::Older => bytes = fs::read(older.join(&self.path)).unwrap(),
        }
        fs::write(path, bytes).unwrap();
    }
}

/// Without the padding of a segment or a state file.
fn used_len(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| !b"\0 ".contains(byte)).map_or(0, |last| last + 1)
}

/// In text, the last digit, so that the file stays valid. In a segment, the first byte of each
/// record that completes or reschedules a message, after the record's header.
fn flip_offsets(kind: &str, bytes: &[u8]) -> Vec<usize> {
    let used = used_len(bytes);
    if bytes.starts_with(b"{") {
        return Vec::from_iter(bytes.iter().rposition(u8::is_ascii_digit));
    }
    let mut offsets = Vec::from_iter((used > 0).then_some(used * 2 / 3));
    let mut at = 64;
    while kind == "timerlog/N.log" && at < used {
        let len = u32::from_le_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
        if len == 0 || !len.is_multiple_of(8) {
            break;
        }
        offsets.extend(matches!(bytes[at + 17], 3 | 4).then_some(at + 32));
        at += len;
    }
    offsets
}

pub(super) fn kind_of(file: &Path) -> String {
    let name = file.to_str().unwrap();
    if name.ends_with(".version") {
        return "*.version".to_owned();
    }
    let has_file = |kind: &str| kind.strip_suffix('*').is_some_and(|dir| name.starts_with(dir));
    if let Some((kind, _)) = KINDS.iter().find(|(kind, _)| has_file(kind)) {
        return kind.to_string();
    }
    let is_number = |word: &str| {
        word.bytes().all(|it| it.is_ascii_digit())
            || (word.len() > 8 && word.bytes().all(|it| it.is_ascii_hexdigit()))
    };
    let separators = ['/', '.', '-'];
    let generalize = |part: &str| match part.trim_end_matches(separators) {
        word if is_number(word) => part.replace(word, "N"),
        _ => part.to_owned(),
    };
    name.split_inclusive(separators).map(generalize).collect()
}

/// Every fault for one file of each kind, preferably one that has an older version. The timerlog
/// and the checkpoints are covered in full, because their files have different roles.
pub(super) fn cases_of(latest: &Path, older: &Path) -> Vec<Case> {
    let has_older = |file: &Path| {
        fs::read(older.join(file)).is_ok_and(|bytes| bytes != fs::read(latest.join(file)).unwrap())
    };
    let len_of = |file: &Path| latest.join(file).metadata().unwrap().len();
    let mut by_kind = BTreeMap::<_, Vec<_>>::new();
    for file in files_in(latest) {
        by_kind.entry(kind_of(&file)).or_default().push(file);
    }
    let mut cases = Vec::new();
    for (kind, mut files) in by_kind {
        if !["timerlog/N.log", "far/checkpoint.N"].contains(&&*kind) {
            let rank = |file: &PathBuf| (has_older(file), len_of(file) > 0);
            files = Vec::from_iter(files.into_iter().max_by_key(rank));
        }
        for path in files {
            let bytes = fs::read(latest.join(&path)).unwrap();
            let mut faults = vec![Fault::Delete];
            faults.extend((!bytes.is_empty()).then_some(Fault::Truncate));
            faults.extend(flip_offsets(&kind, &bytes).into_iter().map(Fault::Flip));
            faults.extend(has_older(&path).then_some(Fault::Older));
            for fault in faults {
                cases.push(Case { kind: kind.clone(), path: path.clone(), fault });
            }
        }
    }
    cases
}

/// Relative paths, sorted.
pub(super) fn files_in(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        match entry.path().is_dir() {
            true => files.extend(files_in(&entry.path()).iter().map(|file| name.join(file))),
            false => files.push(name),
        }
    }
    files.sort();
    files
}

pub(super) fn copy_dir(from: &Path, to: &Path) {
    for file in files_in(from) {
        fs::create_dir_all(to.join(&file).parent().unwrap()).unwrap();
        fs::copy(from.join(&file), to.join(&file)).unwrap();
    }
}
