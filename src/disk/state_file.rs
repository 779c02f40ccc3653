//! Small JSON files that survive a restart, such as the overrides and the last known routes. Each
//! is replaced atomically; [`encoding`] has the format.
//!
//! A [`Policy::Required`] file has a *version file* beside it, `NAME.version`, with the generation
//! of its last save. That is written second, so it proves that the file existed and how new it was.

pub(crate) mod encoding;
pub(crate) mod survey;

use std::fmt;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use self::encoding::OnDisk;
use super::{Disk, access, dir_of};
use crate::task::spawn_blocking;

/// The largest file is the route cache: 16 MiB, in the worst case with every byte escaped.
const MAX_FILE_BYTES: u64 = 160 << 20;
const VERSION_EXTENSION: &str = "version";

/// How a damaged or missing file is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    /// The value can be learned again, so a corrupt file is logged and reads as absent.
    Cache,
    /// A corrupt, deleted or outdated file is an error.
    Required,
}

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The read failed. The file may be intact, and a later read may succeed.
    #[error("cannot read {}: {cause}", .path.display())]
    Unreadable { path: PathBuf, cause: io::Error },
    #[error("{}: {damage}", .path.display())]
    Damaged { path: PathBuf, damage: Damage },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    #[error("{0}")]
    Corrupt(String),
    #[error("missing, although its .version file shows that it was saved")]
    Missing,
    #[error("an older copy, as its .version file shows; to use it anyway, delete that file")]
    Outdated,
}

impl From<LoadError> for io::Error {
    fn from(err: LoadError) -> Self {
        Self::other(err)
    }
}

/// A state file with a value of type `T`, which must serialize as an object without the fields
/// `format`, `crc32` and `generation`. Clones share the lock that orders saves.
pub(crate) struct StateFile<T> {
    file: Arc<UntypedFile>,
    value: PhantomData<fn(T) -> T>,
}

struct UntypedFile {
    disk: Disk,
    path: PathBuf,
    policy: Policy,
    known: Mutex<KnownContents>,
}

#[derive(Default)]
struct KnownContents {
    /// The hash of the value on disk. `None` if that is unknown, as after a failed save.
    hash: Option<u128>,
    generation: u64,
}

/// A version file has no fields of its own.
#[derive(Serialize, Deserialize)]
struct NoFields {}

impl<T> StateFile<T> {
    pub(crate) fn new(disk: Disk, path: PathBuf, policy: Policy) -> Self {
        let file = UntypedFile { disk, path, policy, known: Mutex::default() };
        Self { file: Arc::new(file), value: PhantomData }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.file.path
    }

    /// Durably removes the file. A missing one is not an error.
    pub(crate) async fn remove(&self) -> io::Result<()> {
        let file = Arc::clone(&self.file);
        spawn_blocking(move || file.remove()).await?
    }
}

impl<T: Serialize + DeserializeOwned + Send + 'static> StateFile<T> {
    /// Returns `None` if nothing has been saved, or if a cache is corrupt. Blocks.
    pub(crate) fn load(&self) -> Result<Option<T>, LoadError> {
        let UntypedFile { path, policy, known, .. } = &*self.file;
        let mut known = known.lock();
        known.hash = None;
        let found = match read_checked::<T>(path) {
            Err(err @ LoadError::Damaged { .. }) if *policy == Policy::Cache => {
                tracing::error!(%err, "rebuilding a damaged cache file");
                None
            }
            found => found?,
        };
        let Some(Checked { decoded, has_version }) = found else { return Ok(None) };
        known.generation = decoded.generation;
        // Without its version file, the last save may not have become durable.
        if has_version || *policy == Policy::Cache {
            known.hash = hash_of(&decoded.value).ok();
        }
        Ok(Some(decoded.value))
    }

    /// Like [`Self::load`], for a file that the caller can do without.
    pub(crate) fn load_or_log(&self) -> Option<T> {
        self.load().inspect_err(|err| tracing::error!(%err, "ignoring a state file")).ok()?
    }

    /// Makes `value` durable, unless the file has it already. The write finishes even if the future
    /// is dropped.
    pub(crate) async fn save(&self, value: T) -> io::Result<()> {
        let file = self.clone();
        spawn_blocking(move || file.save_blocking(&value)).await?
    }

    pub(crate) fn save_blocking(&self, value: &T) -> io::Result<()> {
        self.file.save(hash_of(value)?, &|generation| encoding::to_text(value, generation))
    }
}

impl<T> Clone for StateFile<T> {
    fn clone(&self) -> Self {
        Self { file: Arc::clone(&self.file), value: PhantomData }
    }
}

impl<T> fmt::Debug for StateFile<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StateFile").field(&self.file.path).finish()
    }
}

impl UntypedFile {
    /// `hash` is that of the value. `encode` returns the contents of the file for a generation.
    fn save(&self, hash: u128, encode: &dyn Fn(u64) -> io::Result<Vec<u8>>) -> io::Result<()> {
        let Self { disk, path, policy, known } = self;
        let mut known = known.lock();
        if known.hash == Some(hash) {
            return Ok(());
        }
        known.hash = None;
        if *policy == Policy::Cache {
            disk.replace(path, &encode(0)?)?;
            known.hash = Some(hash);
            return Ok(());
        }
        let recorded = read_version(path)?.unwrap_or_default();
        known.generation = known.generation.max(recorded).saturating_add(1);
        disk.replace(path, &encode(known.generation)?)?;
        // The value is durable, so the save succeeds even if this write fails. The next save
        // retries it.
        let version = encoding::to_text(&NoFields {}, known.generation)?;
        match disk.replace(&version_path(path), &version) {
            Ok(()) => known.hash = Some(hash),
            Err(err) => tracing::warn!(file = %path.display(), %err, "cannot write a version file"),
        }
        Ok(())
    }

    fn remove(&self) -> io::Result<()> {
        let mut known = self.known.lock();
        known.hash = None;
        if self.policy == Policy::Required {
            self.disk.unlink(&version_path(&self.path))?;
            self.disk.sync_dir(dir_of(&self.path))?;
        }
        self.disk.unlink(&self.path)?;
        self.disk.sync_dir(dir_of(&self.path))
    }
}

/// Lists the state files in `dir`. A missing file is included if its version file exists.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let parse = |name: &str| {
        let path = dir.join(name.strip_suffix(&format!(".{VERSION_EXTENSION}")).unwrap_or(name));
        (path.extension()? == "json").then_some(path)
    };
    let mut paths = access::if_exists(access::list(dir, parse))?.unwrap_or_default();
    paths.sort_unstable();
    paths.dedup();
    Ok(paths)
}

struct Checked<T> {
    decoded: OnDisk<T>,
    /// Whether the version file has the same generation.
    has_version: bool,
}

fn read_checked<T: DeserializeOwned>(path: &Path) -> Result<Option<Checked<T>>, LoadError> {
    let damaged = |damage| LoadError::Damaged { path: path.to_owned(), damage };
    let recorded = read_version(path)?;
    let Some(text) = read(path)? else {
        return if recorded.is_some() { Err(damaged(Damage::Missing)) } else { Ok(None) };
    };
    let decoded = encoding::decode::<T>(&text).map_err(|why| damaged(Damage::Corrupt(why)))?;
    if recorded > Some(decoded.generation) {
        return Err(damaged(Damage::Outdated));
    }
    let has_version = recorded == Some(decoded.generation);
    Ok(Some(Checked { decoded, has_version }))
}

/// A corrupt version file has generation 0: it still proves that the state file existed.
fn read_version(path: &Path) -> Result<Option<u64>, LoadError> {
    let generation =
        |text: Vec<u8>| encoding::decode::<NoFields>(&text).map_or(0, |it| it.generation);
    Ok(read(&version_path(path))?.map(generation))
}

fn version_path(path: &Path) -> PathBuf {
    path.with_added_extension(VERSION_EXTENSION)
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, LoadError> {
    let mut text = Vec::new();
    match access::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut text)) {
        Ok(_) => Ok(Some(text)),
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(LoadError::Unreadable { path: path.to_owned(), cause }),
    }
}

fn hash_of(value: &impl Serialize) -> io::Result<u128> {
    Ok(xxh3_128(&serde_json::to_vec(value)?))
}

#[cfg(test)]
mod tests;
