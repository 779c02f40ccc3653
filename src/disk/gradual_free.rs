//! Frees the blocks of a large, deleted file in small steps.
//!
//! With the mount option `discard`, freeing a gigabyte at once can block the disk for a second.

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::Disk;

const STEP_BYTES: u64 = 4 << 20;
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// Also lets an `open` finish that has begun before the file was unlinked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A journaling file system discards blocks when it commits, which would merge the steps.
const STEPS_PER_SYNC: u64 = 4;
const MAX_DATABASE_FILES: usize = 32;
/// FUSE and NFS rename an open file when it is deleted, to a name that has none of these.
const DATABASE_EXTENSIONS: [&str; 3] = ["sst", "blob", "log"];
/// A file that another user keeps open for longer is left to that user. NFS may never grant a lease.
const MAX_POLLS: usize = 600;

/// Further files are freed at once.
static DESCRIPTORS: Semaphore = Semaphore::const_new(MAX_DATABASE_FILES + 16);
static SHRINKING: Mutex<()> = Mutex::new(());

/// Keeps a file's blocks allocated when it is unlinked. Dropping it frees the rest at once.
pub(super) struct LargeFile {
    file: File,
    disk: Disk,
    dir: PathBuf,
    _permit: SemaphorePermit<'static>,
}

impl LargeFile {
    pub(super) fn open(disk: &Disk, path: &Path) -> Option<Self> {
        path.metadata().ok().filter(|it| it.len() > 4 * STEP_BYTES)?;
        let dir = path.parent().filter(|dir| !disk.is_short_of_space(dir))?.to_owned();
        let _permit = DESCRIPTORS.try_acquire().ok()?;
        let file = File::options().write(true).open(path).ok()?;
        Some(Self { file, disk: disk.clone(), dir, _permit })
    }

    pub(super) fn free_in_background(self) {
        let free = move || {
            for _ in 0..MAX_POLLS {
                thread::sleep(POLL_INTERVAL);
                if !self.shrink().is_err_and(|err| err.kind() == io::ErrorKind::WouldBlock) {
                    break;
                }
            }
        };
        drop(thread::Builder::new().name("free-space".to_owned()).spawn(free));
    }

    /// Fails with `WouldBlock` while a lookup or a backup has the file open.
    #[expect(unsafe_code, reason = "rustix has no file leases")]
    fn shrink(&self) -> io::Result<()> {
        const F_SETSIG: i32 = 10;
        // A snapshot may have a hard link to it.
        if self.file.metadata()?.nlink() > 0 {
            return Ok(());
        }
        // Only a file's sole user gets a write lease. Its default signal would end the process.
        for (command, value) in [(F_SETSIG, libc::SIGURG), (libc::F_SETLEASE, libc::F_WRLCK)] {
            // SAFETY: both commands take an integer, and the descriptor is open.
            if unsafe { libc::fcntl(self.file.as_raw_fd(), command, value) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        let _one_at_a_time = SHRINKING.lock();
        let steps = (0..self.file.metadata()?.len() / STEP_BYTES).rev();
        for step in steps.take_while(|_| !self.disk.is_short_of_space(&self.dir)) {
            self.file.set_len(step * STEP_BYTES)?;
            if step % STEPS_PER_SYNC == 0 {
                self.file.sync_all()?;
            }
            thread::sleep(STEP_INTERVAL);
        }
        Ok(())
    }
}

/// Does the same for the files that RocksDB deletes in `dir`, until the result is dropped. Its C
/// interface has no rate limit for deletions.
pub(crate) fn watch_database(disk: Disk, dir: PathBuf) -> io::Result<Sender<()>> {
    let ((guard, stop), mut files) = (channel(), HashMap::<PathBuf, LargeFile>::new());
    thread::Builder::new().name("watch-database".to_owned()).spawn(move || {
        while stop.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            files.extract_if(|path, _| !path.exists()).for_each(|it| it.1.free_in_background());
            for path in database_files(&dir) {
                if files.len() < MAX_DATABASE_FILES && !files.contains_key(&path) {
                    files.extend(LargeFile::open(&disk, &path).map(|file| (path, file)));
                }
            }
        }
    })?;
    Ok(guard)
}

fn database_files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = dir.read_dir().into_iter().flatten().flatten().map(|it| it.path());
    paths.filter(|path| DATABASE_EXTENSIONS.iter().any(|it| path.extension() == Some(it.as_ref())))
}

#[cfg(test)]
mod tests {
    use test_support::child_guard::poll_until;

    use super::*;

    static OWN: Semaphore = Semaphore::const_new(1);

    #[test]
    fn a_file_shrinks_only_without_readers_and_links() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slot");
        let reader = File::create(&path).unwrap();
        reader.set_len(5 * STEP_BYTES).unwrap();
        let file = File::options().write(true).open(&path).unwrap();
        let (disk, dir) = (Disk::default(), dir.path().to_owned());
        assert!(LargeFile::open(&disk.clone().with_min_free(u64::MAX), &path).is_none());
        let large = LargeFile { file, disk, dir, _permit: OWN.try_acquire().unwrap() };
        large.shrink().unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(large.shrink().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        assert_eq!(reader.metadata().unwrap().len(), 5 * STEP_BYTES);
        drop(reader);
        // A child that another test has forked shares the descriptor for a moment.
        poll_until(60 * POLL_INTERVAL, String::new, || {
            large.shrink().ok().filter(|()| large.file.metadata().unwrap().len() == 0)
        });
        large.free_in_background();
        poll_until(60 * POLL_INTERVAL, String::new, || OWN.try_acquire().map(drop).ok());
    }

    #[test]
    fn a_deleted_file_that_the_file_system_has_renamed_is_not_opened_again() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["000012.sst", ".fuse_hidden0000001a00000001", ".nfs000000000012abcd00000001"] {
            File::create(dir.path().join(name)).unwrap();
        }
        assert_eq!(Vec::from_iter(database_files(dir.path())), [dir.path().join("000012.sst")]);
    }
}
