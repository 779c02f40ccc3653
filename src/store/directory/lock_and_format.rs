//! The LOCK file (one process per directory) and FORMAT file (version, store id, segment size).
//!
//! `FORMAT` is read at every startup. A newer format is rejected and left intact.
//! Example: `{"format":5,"store":"16 hex digits","segment_bytes":67108864,"first_segment":7}`.
//!
//! A message's id is its position in the log. Each log starts at a random segment, so that proxies
//! do not issue the same ids. A log without `first_segment` starts at 0.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::RngExt;
use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::disk::access::if_exists;
use crate::disk::failure::Failure;
use crate::store::error::OpenError;
use crate::util::random::new_rng;

/// The format that this release writes. Format 3 means that a journal may exist, 4 adds cancel
/// records, and 5 adds series. The files of older formats are read as they are.
const FORMAT_VERSION: u64 = 5;
const OLDEST_VERSION: u64 = 2;

/// Tests need tiny segments, so the largest client frame is not required to fit.
pub(crate) const MIN_SEGMENT_BYTES: u64 = 4096;
/// Offsets within a segment must fit 32 bits.
pub(crate) const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// Ids have 62 bits. Starting in the lower half leaves each log at least 2^61 bytes.
const MAX_FIRST_LSN: u64 = 1 << 61;
/// Default segment size for a new directory.
pub(crate) const DEFAULT_SEGMENT_BYTES: u64 = 64 << 20;

const LOCK_RETRIES: u32 = 100;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Sequence number of a segment, consecutive from [`Format::first`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub(crate) struct SegmentSeq(pub(crate) u64);

impl SegmentSeq {
    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The contents of the FORMAT file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Format {
    /// Random id of the store; seeds the record checksums.
    pub(crate) store_id: u64,
    /// Size of every segment file.
    pub(crate) segment_bytes: u64,
    /// The first segment ever created.
    pub(crate) first: SegmentSeq,
}

#[derive(Serialize, Deserialize)]
struct FormatFile {
    format: u64,
    store: String,
    segment_bytes: u64,
    #[serde(default)]
    first_segment: u64,
}

/// Returns the timerlog's subdirectory.
pub(crate) fn dir_of(data_dir: &Path) -> PathBuf {
    data_dir.join("timerlog")
}

/// A lock on a data directory. Released on drop or when the process exits, even by a crash.
#[derive(Debug)]
pub(crate) struct DirLock {
    _file: File,
}

/// Locks the directory exclusively, creating it with mode 0700 if needed.
pub(crate) fn lock(dir: &Path) -> Result<DirLock, OpenError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(OpenError::io("cannot create", dir))?;
    let path = dir.join("LOCK");
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(OpenError::io("cannot open", &path))?;
    match lock_with_retries(&file, || std::thread::sleep(LOCK_RETRY_DELAY)) {
        Ok(()) => Ok(DirLock { _file: file }),
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked(dir.to_path_buf())),
        Err(TryLockError::Error(err)) => Err(OpenError::io("cannot lock", &path)(err)),
    }
}

/// Retries because [`DirectoryState::of`] briefly takes the lock to test it.
fn lock_with_retries(file: &File, mut pause: impl FnMut()) -> Result<(), TryLockError> {
    for _ in 0..LOCK_RETRIES {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => pause(),
            result => return result,
        }
    }
    file.try_lock()
}

/// Takes a shared lock for inspection. Returns `None` if there is no LOCK file.
pub(crate) fn lock_shared(dir: &Path) -> Result<Option<DirLock>, OpenError> {
    let path = dir.join("LOCK");
    let file = if_exists(File::open(&path)).map_err(OpenError::io("cannot open", &path))?;
    let Some(file) = file else { return Ok(None) };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(DirLock { _file: file })),
        Err(TryLockError::WouldBlock) => Err(OpenError::Serving(dir.to_path_buf())),
        Err(TryLockError::Error(err)) => Err(OpenError::io("cannot lock", &path)(err)),
    }
}

/// Whether a data directory has a store, and whether a proxy is using it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectoryState {
    New,
    Stopped,
    InUse { store_id: u64 },
}

impl DirectoryState {
    /// Inspects `dir` without modifying it.
    pub(crate) fn of(dir: &Path) -> Result<Self, OpenError> {
        let store_id = match read(dir) {
            Err(OpenError::NoStore(_)) => {
                return reject_orphaned_log(dir, &dir.join("FORMAT")).map(|()| Self::New);
            }
            format => format?.store_id,
        };
        match lock_shared(dir) {
            Err(OpenError::Serving(_)) => Ok(Self::InUse { store_id }),
            lock => lock.map(|_| Self::Stopped),
        }
    }
}

/// Reads the FORMAT file of an existing store.
pub(crate) fn read(dir: &Path) -> Result<Format, OpenError> {
    let (format, _) =
        read_with_version(dir)?.ok_or_else(|| OpenError::NoStore(dir.to_path_buf()))?;
    Ok(format)
}

/// `None` if there is no FORMAT file.
fn read_with_version(dir: &Path) -> Result<Option<(Format, u64)>, OpenError> {
    let path = dir.join("FORMAT");
    let bytes = if_exists(std::fs::read(&path)).map_err(OpenError::io("cannot read", &path))?;
    bytes.map(|bytes| parse(&path, &bytes)).transpose()
}

/// Rejects an invalid or newer FORMAT file before anything in the directory is modified.
pub(crate) fn check_format(dir: &Path) -> Result<(), OpenError> {
    match read_with_version(dir) {
        // I/O errors are reported later, when the directory is locked and opened.
        Err(OpenError::Io { .. }) => Ok(()),
        found => found.map(drop),
    }
}

/// Reads FORMAT and raises its version, or writes it for a new directory with segments of
/// `segment_bytes`.
pub(crate) fn read_or_create(
    dir: &Path,
    segment_bytes: u64,
    disk: &Disk,
) -> Result<Format, OpenError> {
    let path = dir.join("FORMAT");
    if let Some((format, version)) = read_with_version(dir)? {
        if version < FORMAT_VERSION {
            match write(&path, format, disk) {
                Ok(()) => tracing::info!(format = FORMAT_VERSION, "raised the directory's format"),
                // The number only keeps older releases out, and the next start raises it.
                Err(err) if Failure::of(&err) == Failure::Full => {
                    tracing::warn!(%err, "cannot raise the directory's format yet");
                }
                Err(err) => return Err(OpenError::io("cannot write", &path)(err)),
            }
        }
        return Ok(format);
    }
    reject_orphaned_log(dir, &path)?;
    let first = SegmentSeq(new_rng().random_range(0..MAX_FIRST_LSN / segment_bytes));
    let format = Format { store_id: new_rng().random(), segment_bytes, first };
    write(&path, format, disk).map_err(OpenError::io("cannot write", &path))?;
    Ok(format)
}

fn write(path: &Path, format: Format, disk: &Disk) -> std::io::Result<()> {
    let Format { store_id, segment_bytes, first } = format;
    let (store, first_segment) = (format!("{store_id:016x}"), first.0);
    let on_disk = FormatFile { format: FORMAT_VERSION, store, segment_bytes, first_segment };
    let mut text = serde_json::to_vec(&on_disk).unwrap_or_default();
    text.push(b'\n');
    disk.replace(path, &text)
}

/// A timerlog without FORMAT means that the file was lost, not that the directory is new.
fn reject_orphaned_log(dir: &Path, format: &Path) -> Result<(), OpenError> {
    let log: PathBuf = dir_of(dir);
    let is_empty = std::fs::read_dir(&log).map_or(true, |mut entries| entries.next().is_none());
    if is_empty {
        return Ok(());
    }
    let why = format!("the file is missing, but {} is not empty", log.display());
    Err(OpenError::Format { path: format.to_path_buf(), why })
}

fn parse(path: &Path, bytes: &[u8]) -> Result<(Format, u64), OpenError> {
    let invalid = |why: String| OpenError::Format { path: path.to_path_buf(), why };
    let value: serde_json::Value =
        serde_json::from_slice(bytes).map_err(|err| invalid(err.to_string()))?;
    match value.get("format").and_then(serde_json::Value::as_u64) {
        Some(OLDEST_VERSION..=FORMAT_VERSION) => {}
        Some(found) if found > FORMAT_VERSION => {
            return Err(OpenError::Newer {
                path: path.to_path_buf(),
                found,
                known: FORMAT_VERSION,
            });
        }
        _ => return Err(invalid("missing or unsupported format version".into())),
    }
    let on_disk: FormatFile =
        serde_json::from_value(value).map_err(|err| invalid(err.to_string()))?;
    let store_id = u64::from_str_radix(&on_disk.store, 16)
        .map_err(|err| invalid(format!("invalid store id {:?}: {err}", on_disk.store)))?;
    let segment_bytes = on_disk.segment_bytes;
    if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&segment_bytes)
        || !segment_bytes.is_multiple_of(4096)
    {
        return Err(invalid(format!("unsupported segment_bytes {segment_bytes}")));
    }
    if on_disk.first_segment >= MAX_FIRST_LSN / segment_bytes {
        return Err(invalid(format!("first_segment {} is out of bounds", on_disk.first_segment)));
    }
    let first = SegmentSeq(on_disk.first_segment);
    Ok((Format { store_id, segment_bytes, first }, on_disk.format))
}

#[cfg(test)]
impl Format {
    /// A format whose log starts at segment 0.
    pub(crate) const fn for_test(store_id: u64, segment_bytes: u64) -> Self {
        Self { store_id, segment_bytes, first: SegmentSeq(0) }
    }

    /// Initializes `dir` with a log that starts at segment 0, unless it already has a store.
    pub(crate) fn init_at_segment_0(dir: &Path, segment_bytes: u64, disk: &Disk) {
        if !dir_of(dir).exists() && !dir.join("FORMAT").exists() {
            std::fs::create_dir_all(dir).unwrap();
            let format = Self::for_test(rand::random(), segment_bytes);
            write(&dir.join("FORMAT"), format, disk).unwrap();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{DiskOp, Fault};

    fn disk() -> Disk {
        Disk::default()
    }

    #[test]
    fn directory_keeps_its_store_id_and_segment_size() {
        let dir = tempfile::tempdir().unwrap();
        let created = read_or_create(dir.path(), 1 << 20, &disk()).unwrap();
        let read = read_or_create(dir.path(), 1 << 26, &disk()).unwrap();
        assert_eq!(created, read);
        assert_eq!(read.segment_bytes, 1 << 20);
        let other = tempfile::tempdir().unwrap();
        let other = read_or_create(other.path(), 1 << 20, &disk()).unwrap();
        assert_ne!(other.first, created.first, "the id ranges of two stores must not overlap");
    }

    #[test]
    fn first_segment_defaults_to_zero() {
        let dir = tempfile::tempdir().unwrap();
        let text = br#"{"format":2,"store":"00","segment_bytes":1048576}"#;
        std::fs::write(dir.path().join("FORMAT"), text).unwrap();
        assert_eq!(read(dir.path()).unwrap().first, SegmentSeq(0));
    }

    #[test]
    fn older_format_is_raised_by_opening_but_not_by_reading() {
        for version in OLDEST_VERSION..FORMAT_VERSION {
            let dir = tempfile::tempdir().unwrap();
            let text = format!(
                r#"{{"format":{version},"store":"2a","segment_bytes":8192,"first_segment":7}}"#
            );
            std::fs::write(dir.path().join("FORMAT"), &text).unwrap();
            let format = read(dir.path()).unwrap();
            assert_eq!(DirectoryState::of(dir.path()).unwrap(), DirectoryState::Stopped);
            assert_eq!(std::fs::read_to_string(dir.path().join("FORMAT")).unwrap(), text);
            assert_eq!(read_or_create(dir.path(), 1 << 20, &disk()).unwrap(), format);
            assert_eq!(read_with_version(dir.path()).unwrap(), Some((format, 5)));
        }
    }

    #[test]
    fn a_full_disk_postpones_the_raise() {
        struct Full;
        impl Fault for Full {
            fn before(&self, op: DiskOp, _: &Path) -> std::io::Result<()> {
                match op {
                    DiskOp::Write => Err(std::io::ErrorKind::StorageFull.into()),
                    _ => Ok(()),
                }
            }
        }
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{"format":4,"store":"2a","segment_bytes":8192}"#;
        std::fs::write(dir.path().join("FORMAT"), text).unwrap();
        for (disk, version) in [(Disk::new(std::sync::Arc::new(Full)), 4), (disk(), 5)] {
            let format = read_or_create(dir.path(), 1 << 20, &disk).unwrap();
            assert_eq!(read_with_version(dir.path()).unwrap(), Some((format, version)));
        }
    }

    #[test]
    fn newer_format_is_rejected_and_left_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let text = br#"{"format":6,"surprise":true}"#;
        std::fs::write(dir.path().join("FORMAT"), text).unwrap();
        let err = read_or_create(dir.path(), 1 << 20, &disk()).unwrap_err();
        assert!(matches!(err, OpenError::Newer { found: 6, known: 5, .. }), "{err}");
        assert_eq!(std::fs::read(dir.path().join("FORMAT")).unwrap(), text);
    }

    #[test]
    fn invalid_format_file_is_rejected() {
        for text in [
            "",
            "{}",
            r#"{"format":2}"#,
            r#"{"format":2,"store":"zz","segment_bytes":1048576}"#,
            r#"{"format":2,"store":"00","segment_bytes":5}"#,
            r#"{"format":2,"store":"00","segment_bytes":1048576,"first_segment":2199023255552}"#,
        ] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("FORMAT"), text).unwrap();
            let err = read_or_create(dir.path(), 1 << 20, &disk()).unwrap_err();
            assert!(matches!(err, OpenError::Format { .. }), "{text}: {err}");
        }
    }

    #[test]
    fn second_lock_fails_until_the_first_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(dir.path()).unwrap();
        assert!(matches!(lock(dir.path()), Err(OpenError::Locked(_))));
        drop(held);
        lock(dir.path()).unwrap();
    }

    #[test]
    fn a_brief_shared_lock_does_not_fail_a_start() {
        let dir = tempfile::tempdir().unwrap();
        let file = File::create(dir.path().join("LOCK")).unwrap();
        let mut shared = lock_shared(dir.path()).unwrap();
        let release = || {
            drop(shared.take());
            // A process that another test is spawning may still have the descriptor.
            file.lock().unwrap();
        };
        lock_with_retries(&file, release).unwrap();
    }

    #[test]
    fn segments_without_format_file_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir_of(dir.path())).unwrap();
        std::fs::write(dir_of(dir.path()).join("x"), b"").unwrap();
        let err = read_or_create(dir.path(), 1 << 20, &disk()).unwrap_err();
        assert!(matches!(err, OpenError::Format { .. }), "{err}");
    }
}
