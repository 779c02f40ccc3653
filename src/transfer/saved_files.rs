//! The files of expired and set-aside messages. They are not in the journal, so a graceful stop
//! moves them to a peer.

mod moves;
mod peer_copies;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use self::peer_copies::COPIES_DIR;
use super::TransferError;
use crate::api::transfer::{SavedFile, SavedFileQuery, SavedKind};
use crate::disk::access;
use crate::disk::side_file::SideFile;
use crate::peers::Peers;
use crate::store::{HoldError, Store};
use crate::task::spawn_blocking;
use crate::timers::SavedMessages;

const KINDS: [SavedKind; 3] =
    [SavedKind::SetAside, SavedKind::UndecidedCommits, SavedKind::Expired];
const EXTENSION: &str = ".jsonl";
/// `send --from` leaves the unsent messages in such a file.
const REST_EXTENSION: &str = ".rest";
/// Leaves room for a hash and for the extension of a temporary file.
const MAX_NAME_BYTES: usize = 220;

pub(crate) struct SavedFiles {
    data_dir: PathBuf,
    store: Store,
    expired: Arc<SavedMessages>,
    peers: Arc<Peers>,
    /// Set once this proxy has listed its files to move them. It is locked while a peer's file is
    /// written.
    is_closed: Mutex<bool>,
}

fn dir_of(kind: SavedKind) -> &'static str {
    match kind {
        SavedKind::Expired => "expired",
        SavedKind::SetAside => "journal/set-aside",
        SavedKind::UndecidedCommits => "undecided-commits",
    }
}

fn path_of(root: &Path, file: &SavedFile) -> PathBuf {
    root.join(dir_of(file.kind)).join(&file.name)
}

/// The name without its extension. `None` if no proxy could have generated the name.
fn stem_of(name: &str) -> Option<&str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_valid = name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed);
    let stem = name.strip_suffix(EXTENSION).or_else(|| name.strip_suffix(REST_EXTENSION));
    stem.filter(|stem| is_valid && !stem.is_empty())
}

/// The unsent files below `root`. `send --from` renames those that it has sent. May block.
fn list(root: &Path) -> io::Result<BTreeSet<SavedFile>> {
    let mut files = BTreeSet::new();
    for kind in KINDS {
        let parse = |name: &str| {
            let is_unsent = name.ends_with(EXTENSION) || name.ends_with(REST_EXTENSION);
            is_unsent.then(|| SavedFile { kind, name: name.to_owned() })
        };
        let found = access::if_exists(access::list(&root.join(dir_of(kind)), parse))?;
        files.extend(found.unwrap_or_default());
    }
    Ok(files)
}

impl SavedFiles {
    /// May block.
    pub(crate) fn open(
        data_dir: &Path,
        store: Store,
        expired: Arc<SavedMessages>,
        peers: Arc<Peers>,
    ) -> Self {
        let files = Self {
            data_dir: data_dir.to_owned(),
            store,
            expired,
            peers,
            is_closed: Mutex::default(),
        };
        // A full disk must not keep the proxy from delivering.
        if let Err(err) = files.adopt_peer_copies() {
            tracing::error!(%err, "the files in {COPIES_DIR}/ stay there until the next start");
        }
        files
    }

    /// Returns when the file is durable. A repeated request changes nothing.
    pub(crate) async fn receive(
        self: Arc<Self>,
        file: SavedFileQuery,
        contents: Bytes,
    ) -> Result<(), TransferError> {
        let write = move || {
            let stem = stem_of(&file.name).ok_or(TransferError::Conflict(
                "the name must end with .jsonl, and have at most 220 letters, digits, '-', '_' and '.'",
            ))?;
            let is_closed = self.is_closed.lock();
            if *is_closed {
                return Err(TransferError::Conflict("this proxy is stopping"));
            }
            self.add(file.kind, stem, &contents).map_err(TransferError::FileNotSaved)?;
            if file.kind == SavedKind::Expired {
                self.expired.adopt_received().map_err(TransferError::FileNotSaved)?;
            }
            Ok(())
        };
        spawn_blocking(write).await.map_err(|_| HoldError::Closed)?
    }

    /// Writes a peer's file. A content hash in its name prevents collisions with local files.
    fn add(&self, kind: SavedKind, stem: &str, contents: &[u8]) -> io::Result<PathBuf> {
        let hash = format!("-{:016x}", xxh3_64(contents));
        let stem = stem.strip_suffix(&hash).unwrap_or(stem);
        let path = self.data_dir.join(dir_of(kind)).join(format!("{stem}{hash}{EXTENSION}"));
        let mut file = SideFile::create(self.store.disk(), &path)?;
        file.append(contents)?;
        file.publish()?;
        Ok(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.store.disk().unlink(path)?;
        self.store.disk().sync_dir(path.parent().unwrap_or(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_cannot_leave_its_directory() {
        assert_eq!(stem_of("2026-12-20T03-30-00.000Z.jsonl"), Some("2026-12-20T03-30-00.000Z"));
        assert_eq!(stem_of("a.jsonl.rest"), Some("a.jsonl"));
        let long = format!("{}.jsonl", "a".repeat(MAX_NAME_BYTES));
        for name in ["../a.jsonl", "/a.jsonl", "a\0.jsonl", ".jsonl", "FORMAT", &long] {
            assert_eq!(stem_of(name), None, "{name}");
        }
    }
}
