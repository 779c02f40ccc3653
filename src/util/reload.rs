//! A value loaded from files and reloaded when they change: certificates, accounts, tokens.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::config::Invalid;

const LOOK_AFTER: Duration = Duration::from_secs(5);
/// No loader accepts a larger file.
const MAX_HASHED_BYTES: u64 = 8 << 20;

/// Reads a text file, which must be smaller than `max_bytes`.
pub(crate) fn read_text(path: &Path, most: u64) -> Result<String, Invalid> {
    let at = |why: &dyn fmt::Display| Invalid(format!("{}: {why}", path.display()));
    let mut text = String::new();
    let read = File::open(path).and_then(|open| open.take(most).read_to_string(&mut text));
    match read {
        Err(err) => Err(at(&err)),
        Ok(len) if len as u64 == most => {
            Err(at(&format_args!("file must be smaller than {} KiB", most >> 10)))
        }
        Ok(_) => Ok(text),
    }
}

/// Logs a warning if every user on this machine can read a secret file.
pub(crate) fn look_at_mode(path: &Path) {
    let mode = path.metadata().map_or(0, |meta| meta.permissions().mode());
    if mode & 0o004 != 0 {
        tracing::warn!(file = %path.display(), "secret file is world-readable; run chmod 600");
    }
}

/// Sleeps until the next check for changed files.
pub(crate) async fn pause() {
    tokio::time::sleep(LOOK_AFTER).await;
}

/// A value loaded from files and reloaded when they change.
pub(crate) struct Followed<T> {
    /// The flag that configures the files, for log messages.
    flag: &'static str,
    made: ArcSwap<T>,
    make: Box<dyn Fn() -> Result<Arc<T>, Invalid> + Send + Sync>,
    paths: Box<dyn Fn() -> Vec<PathBuf> + Send + Sync>,
    seen: Mutex<Seen>,
}

/// The state of the files at the last load.
struct Seen {
    files: Vec<Option<Fingerprint>>,
    /// Loading them failed. The cause may be transient, so it is retried, but logged only once.
    failed: bool,
}

#[derive(PartialEq, Eq)]
struct Fingerprint {
    modified: Option<SystemTime>,
    len: u64,
    /// Hash of a readable regular file. A replaced secret can have the same time and length.
    content: Option<u64>,
}

// A panic during a reload leaves the previous value intact. The compiler cannot infer that through
// the boxed closures, and public types that contain this one must stay unwind safe.
impl<T> UnwindSafe for Followed<T> {}
impl<T> RefUnwindSafe for Followed<T> {}

impl<T> fmt::Debug for Followed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloadable").field("flag", &self.flag).finish_non_exhaustive()
    }
}

impl<T> Followed<T> {
    pub(crate) fn read(
        flag: &'static str,
        paths: impl Fn() -> Vec<PathBuf> + Send + Sync + 'static,
        make: impl Fn() -> Result<Arc<T>, Invalid> + Send + Sync + 'static,
    ) -> Result<Self, Invalid> {
        let seen = Mutex::new(Seen::of(&paths()));
        let made = ArcSwap::new(make()?);
        Ok(Self { flag, made, make: Box::new(make), paths: Box::new(paths), seen })
    }

    pub(crate) fn load(&self) -> Arc<T> {
        self.made.load_full()
    }

    /// Reloads if a file has changed, and returns whether the value was replaced. On failure the
    /// previous value is kept, for example while a certificate is renewed but its key is not yet.
    pub(crate) fn look(&self) -> bool {
        let now = Seen::of(&(self.paths)());
        let mut seen = self.seen.lock();
        let changed = seen.files != now.files;
        if !changed && !seen.failed {
            return false;
        }
        *seen = now;
        match (self.make)() {
            Ok(made) => {
                tracing::info!(flag = self.flag, "reloaded the changed files");
                self.made.store(made);
                true
            }
            Err(why) => {
                if changed {
                    tracing::error!(flag = self.flag, %why, "reload failed; keeping the previous configuration");
                }
                seen.failed = true;
                false
            }
        }
    }
}

impl Seen {
    fn of(paths: &[PathBuf]) -> Self {
        Self { files: paths.iter().map(|path| Fingerprint::of(path)).collect(), failed: false }
    }
}

impl Fingerprint {
    fn of(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        let hash = || {
            let mut bytes = Vec::new();
            File::open(path).ok()?.take(MAX_HASHED_BYTES).read_to_end(&mut bytes).ok()?;
            Some(xxh3_64(&bytes))
        };
        // Reading a pipe would take its content away from the loader.
        let content = metadata.is_file().then(hash).flatten();
        Some(Self { modified: metadata.modified().ok(), len: metadata.len(), content })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_changes_counts_once_it_is_whole() {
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
        let followed = Followed::read("--tls-cert", move || all.clone(), both).unwrap();
        let now = || followed.load().concat();
        write(["22", ""]);
        assert!(!followed.look());
        assert_eq!(now(), b"1a");
        write(["22", "bb"]);
        assert_eq!(now(), b"1a");
        assert!(followed.look() && !followed.look());
        assert_eq!(now(), b"22bb");
    }

    #[test]
    fn a_failed_reload_is_retried_without_another_change() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let paths = vec![file.path().to_owned()];
        let results = Mutex::new([Ok(1), Err(Invalid("busy".to_owned())), Ok(2)].into_iter());
        let load = move || results.lock().next().unwrap().map(Arc::new);
        let followed = Followed::read("--flag", move || paths.clone(), load).unwrap();
        std::fs::write(&file, "changed").unwrap();
        assert_eq!([followed.look(), followed.look(), followed.look()], [false, true, false]);
        assert_eq!(*followed.load(), 2);
    }
}
