//! Every system call that changes the data directory, in one place: with the sync that makes it
//! last, and a hook before it where tests let it fail, block or kill the process.
//!
//! Called by the store, and for the small tables beside it. Blocks: never on an async worker.

pub(crate) mod filesystem_type;
pub(crate) mod json_file;

use std::fs::{File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, statvfs};

/// Syncs at the same time, of one [`Disk::sync_all`].
const SYNCS: usize = 8;
/// Files that [`Disk::replace_all`] writes before it syncs them: each has a handle meanwhile.
const TOGETHER: usize = 64;

/// What is about to be done to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DiskOp {
    /// A new file with all its blocks.
    Allocate,
    /// A new file that grows.
    Create,
    /// A positioned write.
    Write,
    /// The end of a file goes.
    Cut,
    /// `fdatasync` of a file, or `fsync` of a directory.
    Sync,
    /// A temporary file takes its name.
    Rename,
    /// A file goes.
    Unlink,
}

/// Asked before each operation; an error is returned in the operation's place.
pub trait Fault: Send + Sync {
    /// May fail, block, or not return at all.
    fn before(&self, op: DiskOp, path: &Path) -> io::Result<()>;

    /// Told of the bytes of each write.
    fn writes(&self, _path: &Path, _bytes: u64) {}

    /// What is told of a file system that has `free` bytes.
    fn free(&self, free: u64) -> io::Result<u64> {
        Ok(free)
    }
}

/// Nothing goes wrong on purpose.
#[derive(Debug)]
pub struct NoFault;

impl Fault for NoFault {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// The system calls, behind the hook. Clones share it.
#[derive(Clone)]
pub struct Disk {
    fault: Arc<dyn Fault>,
}

impl Default for Disk {
    fn default() -> Self {
        Self::new(Arc::new(NoFault))
    }
}

impl Disk {
    /// With this hook before every call.
    pub fn new(fault: Arc<dyn Fault>) -> Self {
        Self { fault }
    }

    /// A new file of `len` bytes, its blocks reserved, so that later writes cannot run out of disk.
    /// Where the file system cannot reserve, zeros are written: a sparse file would break the promise.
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

    /// Bytes that this process may still take of the file system of `dir`.
    pub fn free(&self, dir: &Path) -> io::Result<u64> {
        let found = statvfs(dir)?;
        self.fault.free(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// Writes all of `bytes` from `at`.
    pub fn write_at(&self, file: &File, path: &Path, bytes: &[u8], at: u64) -> io::Result<()> {
        self.fault.before(DiskOp::Write, path)?;
        self.fault.writes(path, bytes.len() as u64);
        file.write_all_at(bytes, at)
    }

    /// Overwrites `len` bytes from `at` with zeros.
    pub fn zero(&self, file: &File, path: &Path, at: u64, len: u64) -> io::Result<()> {
        self.fault.before(DiskOp::Write, path)?;
        self.fault.writes(path, len);
        write_zeros(file, at, len)
    }

    /// Cuts off what stands behind `len`; on return it is gone for good.
    pub fn cut(&self, file: &File, path: &Path, len: u64) -> io::Result<()> {
        self.fault.before(DiskOp::Cut, path)?;
        file.set_len(len)?;
        self.sync(file, path)
    }

    /// Makes what was written to a file last.
    pub fn sync(&self, file: &File, path: &Path) -> io::Result<()> {
        self.fault.before(DiskOp::Sync, path)?;
        file.sync_data()
    }

    /// Makes what was written to several files last. They are synced side by side, since a journal takes
    /// what comes together in one go.
    pub fn sync_all(&self, files: &[(&File, &Path)]) -> io::Result<()> {
        for (_, path) in files {
            self.fault.before(DiskOp::Sync, path)?;
        }
        let each = files.len().div_ceil(SYNCS).max(1);
        let syncs = files
            .chunks(each)
            .map(|files| move || files.iter().try_for_each(|(file, _)| file.sync_data()));
        side_by_side(syncs).map(drop)
    }

    /// Makes names in `dir` last: created, renamed or removed ones.
    pub fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.fault.before(DiskOp::Sync, dir)?;
        File::open(dir)?.sync_all()
    }

    /// A new, empty file in place of any that has this name.
    pub fn create(&self, path: &Path) -> io::Result<File> {
        self.fault.before(DiskOp::Create, path)?;
        OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(0o600).open(path)
    }

    /// Puts `bytes` into the file at `path`, in place of what it held. After a crash at any moment
    /// the file holds either the old bytes or the new ones; on return the new ones are on disk.
    pub fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.publish(&self.write_new(path, bytes)?, path)
    }

    /// As [`Disk::replace`] for many files of `dir`, which share their syncs. A file is made when its turn comes.
    pub(crate) fn replace_all(
        &self,
        dir: &Path,
        files: impl IntoIterator<Item = (PathBuf, Vec<u8>)>,
    ) -> io::Result<()> {
        let write = |(path, bytes): (PathBuf, Vec<u8>)| Ok((self.write_new(&path, &bytes)?, path));
        let mut files = files.into_iter().map(write).peekable();
        while files.peek().is_some() {
            let some = files.by_ref().take(TOGETHER).collect::<io::Result<Vec<_>>>()?;
            let some: Vec<_> = some.iter().map(|(file, path)| (file, path.as_path())).collect();
            self.publish_all(dir, &some)?;
        }
        Ok(())
    }

    /// A file called [`temporary`] of `path`, with these bytes.
    fn write_new(&self, path: &Path, bytes: &[u8]) -> io::Result<File> {
        let temporary = temporary(path);
        let file = self.create(&temporary)?;
        self.write_at(&file, &temporary, bytes, 0)?;
        Ok(file)
    }

    /// Gives a file made as [`temporary`] of `path` that name, in place of what had it; on return it
    /// is on disk.
    pub fn publish(&self, file: &File, path: &Path) -> io::Result<()> {
        self.publish_all(dir_of(path), &[(file, path)])
    }

    #[expect(clippy::disallowed_methods, reason = "this is the place that syncs around a rename")]
    fn publish_all(&self, dir: &Path, files: &[(&File, &Path)]) -> io::Result<()> {
        let temporaries: Vec<_> = files.iter().map(|(_, path)| temporary(path)).collect();
        let written = files.iter().zip(&temporaries);
        self.sync_all(
            &written.map(|((file, _), path)| (*file, path.as_path())).collect::<Vec<_>>(),
        )?;
        for ((_, path), temporary) in files.iter().zip(&temporaries) {
            self.fault.before(DiskOp::Rename, path)?;
            std::fs::rename(temporary, path)?;
        }
        self.sync_dir(dir)
    }

    /// Gives a file the name [`temporary`] of `path`; on return that is on disk.
    #[expect(clippy::disallowed_methods, reason = "this is the place that syncs behind a rename")]
    pub fn withdraw(&self, old: &Path, path: &Path) -> io::Result<()> {
        self.fault.before(DiskOp::Rename, old)?;
        std::fs::rename(old, temporary(path))?;
        self.sync_dir(dir_of(path))
    }

    /// Removes a file; one that is gone already is no error.
    pub fn unlink(&self, path: &Path) -> io::Result<()> {
        self.fault.before(DiskOp::Unlink, path)?;
        match std::fs::remove_file(path) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }
}

/// Does jobs that wait, for the disk mostly, at the same time, the first of them here. All are over when a failure
/// is told.
pub(crate) fn side_by_side<T: Send, E: From<io::Error> + Send>(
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

/// What a file is called until it takes its name.
pub fn temporary(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// Tells the disk what of a file is wanted soon.
pub(crate) fn want(file: &File, offset: u64, len: u64) {
    // Advice that is not taken costs time and nothing else.
    let advised = fadvise(file, offset, NonZeroU64::new(len), Advice::WillNeed);
    advised.unwrap_or_default();
}

/// Whether an error says that the disk is full.
pub(crate) fn is_full(err: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(err.kind(), StorageFull | QuotaExceeded)
}

fn dir_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn write_zeros(file: &File, at: u64, len: u64) -> io::Result<()> {
    static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
    let end = at + len;
    let mut at = at;
    while at < end {
        let piece = usize::try_from(end - at).unwrap_or(usize::MAX).min(ZEROS.len());
        file.write_all_at(&ZEROS[..piece], at)?;
        at += piece as u64;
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
    fn of_many_syncs_none_is_left_out() {
        use std::sync::atomic::{AtomicUsize, Ordering};
        struct Count(AtomicUsize);
        impl Fault for Count {
            fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
                match self.0.fetch_add(1, Ordering::Relaxed) {
                    100.. => Err(io::Error::other("enough")),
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
        // A pipe cannot be synced: the last of them fails alone.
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
