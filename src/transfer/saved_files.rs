//! Moves the files of saved messages to a peer at a graceful stop. With a journal, the disk may be
//! replaced next, and these messages are not in the journal.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::xxh3_64;

use super::TransferError;
use super::target::{EvacuationTarget, TargetClient};
use crate::api::client::Request;
use crate::api::transfer::{SavedFileQuery, SavedKind};
use crate::api::{header, path};
use crate::disk::access;
use crate::peers::Peers;
use crate::store::{HoldError, Store};
use crate::sync::Mutex;

const EXTENSION: &str = ".jsonl";
/// `send --from` leaves the unsent messages in such a file.
const REST_EXTENSION: &str = ".rest";
/// Leaves room for a hash and for the extension of a temporary file.
const MAX_NAME_BYTES: usize = 220;

pub(crate) struct SavedFiles {
    data_dir: PathBuf,
    store: Store,
    /// Set once this proxy has listed its files to move them. It is locked while one is received.
    is_closed: Mutex<bool>,
}

fn dir_of(kind: SavedKind) -> &'static str {
    match kind {
        SavedKind::Expired => "expired",
        SavedKind::SetAside => "journal/set-aside",
        SavedKind::UndecidedCommits => "undecided-commits",
    }
}

/// The name without its extension. `None` unless a proxy may have given a file this name.
fn stem_of(name: &str) -> Option<&str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_valid = name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed);
    let stem = name.strip_suffix(EXTENSION).or_else(|| name.strip_suffix(REST_EXTENSION));
    stem.filter(|stem| is_valid && !stem.is_empty())
}

impl SavedFiles {
    pub(crate) fn new(data_dir: &Path, store: Store) -> Self {
        Self { data_dir: data_dir.to_owned(), store, is_closed: Mutex::default() }
    }

    /// Returns when the file is durable. A repeated request changes nothing.
    pub(crate) async fn receive(
        self: Arc<Self>,
        file: SavedFileQuery,
        contents: Bytes,
    ) -> Result<(), TransferError> {
        // The store needs the rest of the disk to complete messages.
        if let Some(err @ (HoldError::LowSpace { .. } | HoldError::NoSpace(_))) =
            self.store.rejection()
        {
            return Err(err.into());
        }
        let write = move || {
            let stem = stem_of(&file.name).ok_or(TransferError::Conflict(
                "the name must end with .jsonl, and have at most 220 letters, digits, '-', '_' and '.'",
            ))?;
            let is_closed = self.is_closed.lock();
            if *is_closed {
                return Err(TransferError::Conflict("this proxy is stopping"));
            }
            let dir = self.data_dir.join(dir_of(file.kind));
            self.write(&dir, stem, &contents).map_err(TransferError::FileNotSaved)
        };
        spawn_blocking(write).await.map_err(|_| HoldError::Closed)?
    }

    /// The hash keeps the name apart from those of this proxy's own files.
    fn write(&self, dir: &Path, stem: &str, contents: &[u8]) -> io::Result<()> {
        let disk = self.store.disk();
        std::fs::create_dir_all(dir)?;
        for parent in dir.ancestors().skip(1).take_while(|it| it.starts_with(&self.data_dir)) {
            disk.sync_dir(parent)?;
        }
        let hash = format!("-{:016x}", xxh3_64(contents));
        let stem = stem.strip_suffix(&hash).unwrap_or(stem);
        disk.replace(&dir.join(format!("{stem}{hash}{EXTENSION}")), contents)
    }

    /// Call it when nothing is saved any more. Fails if a file stays here.
    pub(crate) async fn move_to_peers(self: Arc<Self>, peers: &Arc<Peers>) -> anyhow::Result<()> {
        let this = Arc::clone(&self);
        let mut files = spawn_blocking(move || this.close_and_list()).await??;
        if files.is_empty() {
            return Ok(());
        }
        // This also makes a member of a peer that has just started on a new directory.
        let responses = peers.fan_out().send(|_| Request::get(path::LIVE)).await;
        let mut members = peers.members.all();
        members.retain(|store, _| {
            responses.iter().any(|(_, it)| it.header(header::STORE).as_ref() == Some(store))
        });
        let mut cause = anyhow!("no peer responds");
        for (store, member) in members {
            if files.is_empty() {
                break;
            }
            let to = EvacuationTarget { name: member.name, token: None };
            let moved = async {
                let target = TargetClient::connect(peers, &to, Some(&store)).await?;
                self.move_all(&mut files, &target, &to.name).await
            };
            if let Err(err) = moved.await {
                cause = err.context(to.name);
            }
        }
        if files.is_empty() { Ok(()) } else { Err(cause) }
    }

    /// False if that is unknown.
    pub(crate) async fn is_empty(self: Arc<Self>) -> bool {
        matches!(spawn_blocking(move || self.close_and_list()).await, Ok(Ok(files)) if files.is_empty())
    }

    /// `send --from` renames the files that it has sent.
    fn close_and_list(&self) -> io::Result<Vec<SavedFileQuery>> {
        *self.is_closed.lock() = true;
        let mut files = Vec::new();
        for kind in [SavedKind::SetAside, SavedKind::UndecidedCommits, SavedKind::Expired] {
            let entries = match access::read_dir(&self.data_dir.join(dir_of(kind))) {
                Err(err) if err.kind() == ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                let name = entry?.file_name().to_string_lossy().into_owned();
                let is_unsent = name.ends_with(EXTENSION) || name.ends_with(REST_EXTENSION);
                files.extend(is_unsent.then_some(SavedFileQuery { kind, name }));
            }
        }
        Ok(files)
    }

    /// Leaves those in `files` that it has not moved.
    async fn move_all(
        &self,
        files: &mut Vec<SavedFileQuery>,
        target: &TargetClient,
        peer: &str,
    ) -> anyhow::Result<()> {
        let mut result = Ok(());
        for file in std::mem::take(files) {
            let path = self.data_dir.join(dir_of(file.kind)).join(&file.name);
            match self.move_one(&file, path.clone(), target).await {
                Ok(()) => tracing::warn!(file = %path.display(), peer, "moved saved messages"),
                Err(err) => {
                    result = Err(err).with_context(|| path.display().to_string());
                    files.push(file);
                }
            }
        }
        result
    }

    async fn move_one(
        &self,
        file: &SavedFileQuery,
        path: PathBuf,
        target: &TargetClient,
    ) -> anyhow::Result<()> {
        let source = path.clone();
        let contents = spawn_blocking(move || access::read(&source)).await??;
        target.import_file(file, contents).await.context("the peer may have it too")?;
        let disk = self.store.disk().clone();
        let remove = move || {
            disk.unlink(&path)?;
            disk.sync_dir(path.parent().unwrap_or(&path))
        };
        Ok(spawn_blocking(remove).await??)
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
