//! Opens and reads files, and retries after transient errors.
//!
//! A *shortage* is a lack of file descriptors or memory. A thread calls [`wait_during_shortages`]
//! if it would mistake a failed open for a missing or corrupt file. Other threads get the error
//! immediately.

use std::cell::RefCell;
use std::fs::{File, OpenOptions, ReadDir};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;

use super::failure::Failure;

const SHORTAGE_PAUSE: Duration = Duration::from_millis(20);
/// A shortage is logged when it has lasted for one second.
const LOG_AFTER_ATTEMPTS: u32 = 50;
/// Attempts that must fail with an I/O error before it counts as a bad sector.
const IO_ERROR_ATTEMPTS: u32 = 3;

type StopPredicate = Box<dyn Fn() -> bool>;

thread_local! {
    static IS_STOPPING: RefCell<Option<StopPredicate>> = const { RefCell::new(None) };
}

/// Ends the effect of [`wait_during_shortages`] when it is dropped.
#[must_use]
pub(crate) struct ShortageWait(());

impl Drop for ShortageWait {
    fn drop(&mut self) {
        IS_STOPPING.set(None);
    }
}

/// Makes this thread wait for descriptors and memory, unless `is_stopping` returns true.
pub(crate) fn wait_during_shortages(is_stopping: impl Fn() -> bool + 'static) -> ShortageWait {
    IS_STOPPING.set(Some(Box::new(is_stopping)));
    ShortageWait(())
}

/// Turns the error for a missing file or directory into `None`.
pub(crate) fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) fn open(path: &Path) -> io::Result<File> {
    access(path, || File::open(path))
}

/// Opens an existing file for reading and writing.
pub(crate) fn open_to_write(path: &Path) -> io::Result<File> {
    access(path, || OpenOptions::new().read(true).write(true).open(path))
}

pub(crate) fn read_dir(dir: &Path) -> io::Result<ReadDir> {
    access(dir, || std::fs::read_dir(dir))
}

/// Parses the names in a directory, and returns the results in no order.
pub(crate) fn list<T>(dir: &Path, parse: impl Fn(&str) -> Option<T>) -> io::Result<Vec<T>> {
    let parsed = read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_str().and_then(&parse)));
    parsed.filter_map(Result::transpose).collect()
}

pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    access(path, || std::fs::read(path))
}

/// Fills `buffer` with the bytes at `offset`.
pub(crate) fn read_at(file: &File, path: &Path, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    access(path, || file.read_exact_at(buffer, offset))
}

/// `operation` must change nothing on disk.
#[cfg_attr(not(test), expect(unused_variables, reason = "tests inject faults by path"))]
fn access<T>(path: &Path, mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut attempt = || {
        #[cfg(test)]
        faults::before(path)?;
        operation()
    };
    let mut attempts = 1;
    loop {
        match retry_during_shortage(&mut attempt) {
            Err(err) if is_io_error(&err) && attempts < IO_ERROR_ATTEMPTS => attempts += 1,
            result => return result,
        }
    }
}

fn is_io_error(err: &io::Error) -> bool {
    Errno::from_io_error(err) == Some(Errno::IO)
}

/// Retries `operation` during a shortage, if this thread has called [`wait_during_shortages`].
pub(super) fn retry_during_shortage<T>(
    mut operation: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let may_wait = || IS_STOPPING.with_borrow(|test| test.as_ref().is_some_and(|test| !test()));
    let mut attempts = 0_u32;
    loop {
        match operation() {
            Err(err) if Failure::of(&err) == Failure::Shortage && may_wait() => {
                attempts = attempts.saturating_add(1);
                if attempts == LOG_AFTER_ATTEMPTS {
                    tracing::error!(
                        %err,
                        "the store is waiting to open a file, so messages may be late; check \
                         ulimit -n, and the host's fs.file-max and memory"
                    );
                }
                std::thread::sleep(SHORTAGE_PAUSE);
            }
            result => {
                if attempts >= LOG_AFTER_ATTEMPTS && result.is_ok() {
                    tracing::info!("the store can open files again");
                }
                return result;
            }
        }
    }
}

/// Injects faults into opens and reads, for which [`super::DiskOp`] has no variant.
#[cfg(test)]
pub(crate) mod faults {
    use std::io;
    use std::path::{Path, PathBuf};
    use std::sync::{Arc, RwLock};

    type Hook = Arc<dyn Fn(&Path) -> io::Result<()> + Send + Sync>;

    static HOOKS: RwLock<Vec<(PathBuf, Hook)>> = RwLock::new(Vec::new());

    /// Removes its hook when it is dropped.
    pub(crate) struct Installed(PathBuf);

    impl Drop for Installed {
        fn drop(&mut self) {
            HOOKS.write().unwrap().retain(|(dir, _)| *dir != self.0);
        }
    }

    /// Calls `hook` before each open and read below `dir`.
    pub(crate) fn install(dir: &Path, hook: Hook) -> Installed {
        HOOKS.write().unwrap().push((dir.to_owned(), hook));
        Installed(dir.to_owned())
    }

    pub(super) fn before(path: &Path) -> io::Result<()> {
        // A hook may block.
        let hooks = HOOKS.read().unwrap().clone();
        hooks.iter().filter(|(dir, _)| path.starts_with(dir)).try_for_each(|(_, hook)| hook(path))
    }
}
