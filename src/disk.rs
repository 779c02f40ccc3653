//! All system calls that modify the data directory, with the syncs that make them durable. A fault
//! injection hook before each call lets tests fail it, block it or kill the process.
//!
//! Used by the store and for the JSON state files. All calls block: keep them off async workers.

pub(crate) mod access;
pub(crate) mod failure;
pub(crate) mod filesystem_type;
pub(crate) mod gradual_free;
pub(crate) mod side_file;
pub(crate) mod space_reserve;
pub(crate) mod state_file;

use std::fs::{File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, statvfs};

use self::access::retry_during_shortage;
use self::failure::sync_error;
use self::gradual_free::LargeFile;

/// Background work syncs after this many bytes, because a timerlog sync may wait behind them.
pub(crate) const SYNC_INTERVAL_BYTES: usize = 2 << 20;
/// Concurrency of one [`Disk::sync_all`] call.
const SYNC_CONCURRENCY: usize = 8;
/// Files that [`Disk::replace_all`] writes before syncing. Each holds a descriptor until then.
const REPLACE_BATCH_FILES: usize = 64;
/// Stands in for a lower `--min-free`, so that a full disk is always short of space.
const MIN_RESERVE_BYTES: u64 = 32 << 20;
/// Hysteresis: holds resume once free space exceeds `--min-free` by 1/16 of it.
const HYSTERESIS_DIVISOR: u64 = 16;
/// Caps the margin, so that a large threshold does not require much extra space to resume.
const MAX_HYSTERESIS_BYTES: u64 = 64 << 20;

/// A file operation, as passed to the fault injection hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DiskOp {
    /// Creating a preallocated file.
    Allocate,
    /// Creating an empty file.
    Create,
    /// A positioned write.
    Write,
    /// Truncating a file.
    Cut,
    /// `fdatasync` of a file, or `fsync` of a directory.
    Sync,
    /// Renaming a file to or from its temporary name.
    Rename,
    /// Removing a file.
    Unlink,
}

/// A fault injection hook for disk operations.
pub trait Fault: Send + Sync {
    /// Called before each operation. It may block, never return, or fail the operation.
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()>;

    /// Called with the size of each write.
    fn writes(&self, _path: &Path, _bytes: u64) {}

    /// Returns the free space to report, given the actual number of `free` bytes.
    fn free(&self, free: u64) -> io::Result<u64> {
        Ok(free)
    }
}

/// A hook that injects no faults.
#[derive(Debug)]
pub struct NoFault;

impl Fault for NoFault {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// File system operations with a fault injection hook. Clones share the hook.
#[derive(Clone)]
pub struct Disk {
    fault: Arc<dyn Fault>,
    min_free: u64,
}

impl Default for Disk {
    fn default() -> Self {
        Self::new(Arc::new(NoFault))
    }
}

impl Disk {
    /// Creates a `Disk` that calls `fault` before every operation.
    pub fn new(fault: Arc<dyn Fault>) -> Self {
        Self { fault, min_free: 0 }
    }

    pub(crate) fn with_min_free(self, min_free: u64) -> Self {
        Self { min_free, ..self }
    }

    /// Creates a file of `len` bytes and reserves its blocks, so later writes cannot run out of
    /// space. Writes zeros if `fallocate` is unsupported, because a sparse file reserves nothing.
    pub fn allocate(&self, path: &Path, len: u64) -> io::Result<File> {
        self.fault.before(DiskOp::Allocate, path)?;
        let file =
            OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        match fallocate(&file, FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(file),
            Err(rustix::io::Errno::OPNOTSUPP) => {
                write_zeros(&file, 0, len)?;
                Ok(file)
            }
            Err(errno) => Err(errno.into()),
        }
    }

    /// Returns the bytes available to this process on the file system of `dir`.
    pub fn free(&self, dir: &Path) -> io::Result<u64> {
        let found = statvfs(dir)?;
        self.fault.free(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// Whether space must be reclaimed without pauses: less than twice `--min-free` is left.
    pub(crate) fn is_short_of_space(&self, dir: &Path) -> bool {
        self.free(dir).is_ok_and(|free| free / 2 < self.min_free.max(MIN_RESERVE_BYTES))
    }

    /// Writes all of `bytes` at `offset`.
    pub fn write_at(&self, file: &File, path: &Path, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.fault.before(DiskOp::Write, path)?;
        self.fault.writes(path, bytes.len() as u64);
        file.write_all_at(bytes, offset)
    }

    /// Overwrites `len` bytes at `offset` with zeros.
    pub fn zero(&self, file: &File, path: &Path, offset: u64, len: u64) -> io::Result<()> {
        self.fault.before(DiskOp::Write, path)?;
        self.fault.writes(path, len);
        write_zeros(file, offset, len)
    }

    /// Truncates the file to `len` bytes and syncs it.
    pub fn cut(&self, file: &File, path: &Path, len: u64) -> io::Result<()> {
        self.fault.before(DiskOp::Cut, path)?;
        file.set_len(len)?;
        self.sync(file, path)
    }

    /// Makes the file's data durable (`fdatasync`).
    pub fn sync(&self, file: &File, path: &Path) -> io::Result<()> {
        self.fault.before(DiskOp::Sync, path).and_then(|()| file.sync_data()).map_err(sync_error)
    }

    /// Syncs several files in parallel, so that they can share a file system journal commit.
    pub fn sync_all(&self, files: &[(&File, &Path)]) -> io::Result<()> {
        for (_, path) in files {
            self.fault.before(DiskOp::Sync, path).map_err(sync_error)?;
        }
        let chunk_len = files.len().div_ceil(SYNC_CONCURRENCY).max(1);
        let syncs = files
            .chunks(chunk_len)
            .map(|files| move || files.iter().try_for_each(|(file, _)| file.sync_data()));
        run_parallel(syncs).map(drop).map_err(sync_error)
    }

    /// Makes file creations, renames and removals in `dir` durable.
    pub fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.sync_open_dir(&access::open(dir)?, dir)
    }

    fn sync_open_dir(&self, handle: &File, dir: &Path) -> io::Result<()> {
        self.fault.before(DiskOp::Sync, dir).and_then(|()| handle.sync_all()).map_err(sync_error)
    }

    /// Creates an empty file, truncating any existing one.
    pub fn create(&self, path: &Path) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        retry_during_shortage(|| {
            self.fault.before(DiskOp::Create, path)?;
            options.open(path)
        })
    }

    /// Atomically replaces the contents of `path`. After a crash the file has either the old or the
    /// new contents. The new contents are durable on return.
    pub fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.publish(&self.write_temporary(path, bytes)?, path)
    }

    /// Like [`Disk::replace`] for many files in `dir`, with shared syncs. Consumes `files` lazily.
    pub(crate) fn replace_all(
        &self,
        dir: &Path,
        files: impl IntoIterator<Item = (PathBuf, Vec<u8>)>,
    ) -> io::Result<()> {
        let write =
            |(path, bytes): (PathBuf, Vec<u8>)| Ok((self.write_temporary(&path, &bytes)?, path));
        let mut files = files.into_iter().map(write).peekable();
        while files.peek().is_some() {
            let batch = files.by_ref().take(REPLACE_BATCH_FILES).collect::<io::Result<Vec<_>>>()?;
            let batch: Vec<_> = batch.iter().map(|(file, path)| (file, path.as_path())).collect();
            self.publish_all(dir, &batch)?;
        }
        Ok(())
    }

    /// Writes `bytes` to the [`temporary`] file for `path`.
    fn write_temporary(&self, path: &Path, bytes: &[u8]) -> io::Result<File> {
        let temporary = temporary(path);
        let file = self.create(&temporary)?;
        for (part, offset) in
            bytes.chunks(SYNC_INTERVAL_BYTES).zip((0..).step_by(SYNC_INTERVAL_BYTES))
        {
            if offset > 0 {
                self.sync(&file, &temporary)?;
            }
            self.write_at(&file, &temporary, part, offset)?;
        }
        Ok(file)
    }

    /// Syncs the [`temporary`] file for `path` and durably renames it to `path`, replacing any
    /// existing file.
    pub fn publish(&self, file: &File, path: &Path) -> io::Result<()> {
        self.publish_all(dir_of(path), &[(file, path)])
    }

    #[expect(clippy::disallowed_methods, reason = "syncs before and after the rename")]
    fn publish_all(&self, dir: &Path, files: &[(&File, &Path)]) -> io::Result<()> {
        // Open the directory first, so that a temporary error cannot occur after a rename.
        let handle = access::open(dir)?;
        let temporaries: Vec<_> = files.iter().map(|(_, path)| temporary(path)).collect();
        let written = files.iter().zip(&temporaries);
        self.sync_all(
            &written.map(|((file, _), path)| (*file, path.as_path())).collect::<Vec<_>>(),
        )?;
        for ((_, path), temporary) in files.iter().zip(&temporaries) {
            self.fault.before(DiskOp::Rename, path)?;
            std::fs::rename(temporary, path)?;
        }
        self.sync_open_dir(&handle, dir)
    }

    /// Durably renames `old` to the [`temporary`] name for `path`.
    #[expect(clippy::disallowed_methods, reason = "syncs after the rename")]
    pub fn withdraw(&self, old: &Path, path: &Path) -> io::Result<()> {
        let handle = access::open(dir_of(path))?;
        self.fault.before(DiskOp::Rename, old)?;
        std::fs::rename(old, temporary(path))?;
        self.sync_open_dir(&handle, dir_of(path))
    }

    /// Removes a file. A missing file is not an error.
    pub fn unlink(&self, path: &Path) -> io::Result<()> {
        self.fault.before(DiskOp::Unlink, path)?;
        access::if_exists(std::fs::remove_file(path)).map(drop)
    }

    /// Like [`Disk::unlink`], but frees a large file's blocks in the background.
    ///
    /// A power cut may bring the file back truncated. If recovery would read it, pass its directory
    /// as `dir_to_sync`.
    pub(crate) fn unlink_gradually(
        &self,
        path: &Path,
        dir_to_sync: Option<&Path>,
    ) -> io::Result<()> {
        let large = LargeFile::open(self, path);
        self.unlink(path)?;
        dir_to_sync.map_or(Ok(()), |dir| self.sync_dir(dir))?;
        large.into_iter().for_each(LargeFile::free_in_background);
        Ok(())
    }
}

/// The free space at which holds resume, once it has been below `min_free`.
pub(crate) fn resume_threshold(min_free: u64) -> u64 {
    min_free.saturating_add((min_free / HYSTERESIS_DIVISOR).min(MAX_HYSTERESIS_BYTES))
}

/// Runs blocking jobs in parallel, the first one on the calling thread. Waits for all of them, even
/// if one fails.
pub(crate) fn run_parallel<T: Send, E: From<io::Error> + Send>(
    jobs: impl IntoIterator<Item = impl FnOnce() -> Result<T, E> + Send>,
) -> Result<Vec<T>, E> {
    std::thread::scope(|scope| {
        let mut jobs = jobs.into_iter();
        let Some(first) = jobs.next() else { return Ok(Vec::new()) };
        let others: Vec<_> = jobs.map(|job| scope.spawn(job)).collect();
        let mut done = vec![first()];
        done.extend(others.into_iter().map(|thread| {
            thread.join().unwrap_or_else(|_| Err(io::Error::other("a thread panicked").into()))
        }));
        done.into_iter().collect()
    })
}

/// Returns the name that a file has until it is renamed to `path`.
pub fn temporary(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// Asks the kernel to read a range of the file into the page cache.
pub(crate) fn prefetch(file: &File, offset: u64, len: u64) {
    // This is only a hint; a failure just makes the later read slower.
    let advised = fadvise(file, offset, NonZeroU64::new(len), Advice::WillNeed);
    advised.unwrap_or_default();
}

fn dir_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn write_zeros(file: &File, offset: u64, len: u64) -> io::Result<()> {
    static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
    let end = offset + len;
    for offset in (offset..end).step_by(ZEROS.len()) {
        let chunk_len = usize::try_from(end - offset).unwrap_or(usize::MAX).min(ZEROS.len());
        file.write_all_at(&ZEROS[..chunk_len], offset)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_leaves_the_new_bytes_and_no_temporary() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.idx");
        let disk = Disk::default();
        disk.replace(&path, b"old and long").unwrap();
        disk.replace(&path, b"new").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
        disk.unlink(&path).unwrap();
        disk.unlink(&path).unwrap();
    }

    #[test]
    fn sync_all_syncs_every_file() {
        use std::sync::atomic::{AtomicUsize, Ordering};
        struct Count(AtomicUsize);
        impl Fault for Count {
            fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
                match self.0.fetch_add(1, Ordering::Relaxed) {
                    100.. => Err(io::Error::other("injected fault")),
                    _ => Ok(()),
                }
            }
        }
        let file = tempfile::tempfile().unwrap();
        let count = Arc::new(Count(AtomicUsize::new(0)));
        let disk = Disk::new(count.clone());
        for files in [0, 1, 7, 8, 9, 64] {
            disk.sync_all(&vec![(&file, Path::new("x")); files]).unwrap();
        }
        assert_eq!(count.0.load(Ordering::Relaxed), 89);
        assert!(disk.sync_all(&[(&file, Path::new("x")); 12]).is_err());
        // A pipe cannot be synced, so only the last sync fails.
        let (pipe, _other) = io::pipe().unwrap();
        let pipe = File::from(std::os::fd::OwnedFd::from(pipe));
        let files = (0..20).map(|n| (if n == 19 { &pipe } else { &file }, Path::new("x")));
        assert!(Disk::default().sync_all(&files.collect::<Vec<_>>()).is_err());
    }

    #[test]
    fn a_replacement_that_fails_leaves_the_old_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("table.json");
        let disk = Disk::default();
        disk.replace(&path, b"first").unwrap();
        std::fs::create_dir(dir.path().join("table.json.new")).unwrap();
        assert!(disk.replace(&path, b"second").is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
    }

    #[test]
    fn allocated_files_are_zero_and_have_their_blocks() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::default();
        let file = disk.allocate(&dir.path().join("s"), 1 << 20).unwrap();
        let meta = file.metadata().unwrap();
        assert_eq!(meta.len(), 1 << 20);
        assert!(meta.blocks() * 512 >= 1 << 20, "{} blocks", meta.blocks());
        let mut bytes = [1; 16];
        file.read_exact_at(&mut bytes, 1000).unwrap();
        assert_eq!(bytes, [0; 16]);
    }
}
