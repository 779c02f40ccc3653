//! A value loaded from files and reloaded when they change: certificates, accounts, tokens.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use super::permissions::is_world_readable;
use super::text_file::{decode_lines, read_limited};
use crate::config::Invalid;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// No loader accepts a larger file.
const MAX_HASHED_BYTES: u64 = 8 << 20;

/// Reads a text file of at most `max_bytes`.
pub(crate) fn read_text(path: &Path, max_bytes: u64) -> Result<String, Invalid> {
    let text = read_limited(path, max_bytes).and_then(|bytes| decode_lines(&bytes));
    text.map_err(|err| Invalid(format!("{}: {err}", path.display())))
}

/// Logs a warning if every user on this machine can read a secret file. A start refuses such a
/// file, but a reload must not: it may revoke a secret.
pub(crate) fn warn_if_world_readable(path: &Path) {
    if is_world_readable(path) {
        let remedy = "give it the proxy's group, and run chmod 640";
        tracing::warn!(file = %path.display(), "secret file is world-readable; {remedy}");
    }
}

/// Counts the requests for an immediate check of the files. They apply to the whole process.
static POLL_REQUESTS: LazyLock<watch::Sender<u64>> = LazyLock::new(watch::Sender::default);

/// Makes every [`PollTimer`] expire.
pub(crate) fn request_poll() {
    POLL_REQUESTS.send_modify(|count| *count += 1);
}

/// Paces the checks for changed files. It misses no request, even one from before its creation.
#[derive(Default)]
pub(crate) struct PollTimer {
    requests_seen: u64,
}

impl PollTimer {
    /// Waits until the next check is due or requested.
    pub(crate) async fn wait(&mut self) {
        let mut requests = POLL_REQUESTS.subscribe();
        let requested = requests.wait_for(|count| *count > self.requests_seen);
        drop(tokio::time::timeout(POLL_INTERVAL, requested).await);
        self.requests_seen = *requests.borrow();
    }
}

/// A value loaded from files and reloaded when they change.
pub(crate) struct Reloadable<T> {
    /// The flag that configures the files, for log messages.
    flag: &'static str,
    value: ArcSwap<T>,
    loader: Box<dyn Fn() -> Result<Arc<T>, Invalid> + Send + Sync>,
    paths: Box<dyn Fn() -> Vec<PathBuf> + Send + Sync>,
    last_load: Mutex<FileStates>,
}

/// The state of the files at the last load.
struct FileStates {
    files: Vec<Option<Fingerprint>>,
    /// Loading them failed. The cause may be transient, so it is retried, but logged again only
    /// after a request to reload.
    failed: bool,
    poll_requests: u64,
}

#[derive(PartialEq, Eq)]
struct Fingerprint {
    modified: Option<SystemTime>,
    len: u64,
    /// Hash of a readable regular file. A replaced secret can have the same time and length.
    content: Option<u64>,
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloadable").field("flag", &self.flag).finish_non_exhaustive()
    }
}

impl<T> Reloadable<T> {
    pub(crate) fn read(
        flag: &'static str,
        paths: impl Fn() -> Vec<PathBuf> + Send + Sync + 'static,
        loader: impl Fn() -> Result<Arc<T>, Invalid> + Send + Sync + 'static,
    ) -> Result<Self, Invalid> {
        let last_load = Mutex::new(FileStates::of(&paths()));
        let value = ArcSwap::new(loader()?);
        Ok(Self { flag, value, loader: Box::new(loader), paths: Box::new(paths), last_load })
    }

    pub(crate) fn load(&self) -> Arc<T> {
        self.value.load_full()
    }

    /// Reloads if a file has changed, and returns whether the value was replaced. On failure the
    /// previous value is kept, for example while a certificate is renewed but its key is not yet.
    pub(crate) fn reload_if_changed(&self) -> bool {
        let now = FileStates::of(&(self.paths)());
        let mut last_load = self.last_load.lock();
        let changed = last_load.files != now.files;
        if !changed && !last_load.failed {
            return false;
        }
        let is_requested = last_load.poll_requests != now.poll_requests;
        *last_load = now;
        match (self.loader)() {
            Ok(value) => {
                tracing::info!(flag = self.flag, "reloaded the changed files");
                self.value.store(value);
                true
            }
            Err(why) => {
                if changed || is_requested {
                    tracing::error!(flag = self.flag, %why, "reload failed; keeping the previous configuration");
                }
                last_load.failed = true;
                false
            }
        }
    }
}

impl FileStates {
    fn of(paths: &[PathBuf]) -> Self {
        let poll_requests = *POLL_REQUESTS.borrow();
        let files = paths.iter().map(|path| Fingerprint::of(path)).collect();
        Self { files, failed: false, poll_requests }
    }
}

impl Fingerprint {
    fn of(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        let hash = || read_limited(path, MAX_HASHED_BYTES).ok().map(|bytes| xxh3_64(&bytes));
        // Reading a pipe would take its content away from the loader.
        let content = metadata.is_file().then(hash).flatten();
        Some(Self { modified: metadata.modified().ok(), len: metadata.len(), content })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_old_value_until_changed_files_are_valid() {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["cert", "key"].map(|name| dir.path().join(name));
        let write = |texts: [&str; 2]| {
            paths.iter().zip(texts).for_each(|(path, text)| std::fs::write(path, text).unwrap());
        };
        write(["1", "a"]);
        let read = paths.clone();
        let both = move || {
            let [cert, key] = read.each_ref().map(|path| std::fs::read(path).unwrap());
            if key.is_empty() {
                Err(Invalid("empty".to_owned()))
            } else {
                Ok(Arc::new([cert, key]))
            }
        };
        let all = paths.to_vec();
        let reloadable = Reloadable::read("--tls-cert", move || all.clone(), both).unwrap();
        let now = || reloadable.load().concat();
        write(["22", ""]);
        assert!(!reloadable.reload_if_changed());
        assert_eq!(now(), b"1a");
        write(["22", "bb"]);
        assert_eq!(now(), b"1a");
        assert!(reloadable.reload_if_changed() && !reloadable.reload_if_changed());
        assert_eq!(now(), b"22bb");
    }

    #[test]
    fn a_failed_reload_is_retried_without_another_change() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let paths = vec![file.path().to_owned()];
        let results = Mutex::new([Ok(1), Err(Invalid("busy".to_owned())), Ok(2)].into_iter());
        let load = move || results.lock().next().unwrap().map(Arc::new);
        let reloadable = Reloadable::read("--flag", move || paths.clone(), load).unwrap();
        std::fs::write(&file, "changed").unwrap();
        assert_eq!(
            [
                reloadable.reload_if_changed(),
                reloadable.reload_if_changed(),
                reloadable.reload_if_changed()
            ],
            [false, true, false]
        );
        assert_eq!(*reloadable.load(), 2);
    }
}
