//! The copies that this proxy keeps of its peers' saved files, in `journal/peer-files/STORE/`. They
//! become its own files once that data directory is gone.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{SavedFiles, dir_of, list, stem_of};
use crate::api::transfer::SavedFile;
use crate::disk::access;
use crate::store::HoldError;
use crate::transfer::TransferError;

const COPIES_DIR: &str = "journal/peer-files";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl SavedFiles {
    /// Only a known peer is seen to leave.
    pub(super) fn copies_dir(&self, store: &str) -> Result<PathBuf, TransferError> {
        let is_id = u64::from_str_radix(store, 16).is_ok();
        if !is_id || !self.peers.members.all().contains_key(store) {
            return Err(TransferError::Conflict("this proxy has not seen the sender as a peer"));
        }
        Ok(self.data_dir.join(COPIES_DIR).join(store))
    }

    /// Deletes the copies that the peer no longer has. Returns the others.
    pub(crate) async fn retain_copies(
        self: Arc<Self>,
        store: String,
        wanted: BTreeSet<SavedFile>,
    ) -> Result<BTreeSet<SavedFile>, TransferError> {
        let root = self.copies_dir(&store)?;
        let retain = move || {
            let _guard = self.is_closed.lock();
            let mut kept = list(&root)?;
            for file in kept.extract_if(.., |file| !wanted.contains(file)) {
                self.remove(&root.join(dir_of(file.kind)).join(file.name))?;
            }
            Ok(kept)
        };
        let kept = spawn_blocking(retain).await.map_err(|_| HoldError::Closed)?;
        kept.map_err(TransferError::FileNotSaved)
    }

    /// The directories with copies, and the store of each. May block.
    pub(super) fn copied_stores(&self) -> io::Result<Vec<(String, PathBuf)>> {
        let entries = match access::read_dir(&self.data_dir.join(COPIES_DIR)) {
            Err(err) if err.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let of_entry = |it: std::fs::DirEntry| (it.file_name().to_string_lossy().into(), it.path());
        entries.map(|entry| entry.map(of_entry)).collect()
    }

    /// Never returns.
    pub(crate) async fn watch_copies(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            sleep(POLL_INTERVAL).await;
            let this = Arc::clone(&self);
            let Ok(result) = spawn_blocking(move || this.adopt_copies()).await else { continue };
            if let Some(err) = result.as_ref().err().filter(|_| !is_failing) {
                tracing::error!(%err, "cannot take over the files in {COPIES_DIR}");
            }
            is_failing = result.is_err();
        }
    }

    /// Takes over the files of the peers that have left, or have a new directory. May block.
    pub(super) fn adopt_copies(&self) -> io::Result<()> {
        let _guard = self.is_closed.lock();
        for (store, root) in self.copied_stores()? {
            if !self.peers.members.has_left(&store) {
                continue;
            }
            for file in list(&root)? {
                let source = root.join(dir_of(file.kind)).join(&file.name);
                let stem = stem_of(&file.name).unwrap_or("peer");
                let path = self.add(file.kind, stem, &access::read(&source)?)?;
                self.remove(&source)?;
                tracing::warn!(file = %path.display(), store, "took over a peer's saved messages");
            }
            std::fs::remove_dir_all(root)?;
        }
        Ok(())
    }
}
