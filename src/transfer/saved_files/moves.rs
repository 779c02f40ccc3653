//! Moves the saved files to a peer at a graceful stop, because the disk may be replaced next.

use std::io;
use std::sync::Arc;

use anyhow::{Context, anyhow};

use super::{SavedFiles, list, path_of};
use crate::api::transfer::SavedFile;
use crate::disk::access;
use crate::task::spawn_blocking;
use crate::transfer::target::TargetClient;

impl SavedFiles {
    /// Call this once no task can save more files. Fails if any file is not moved.
    pub(crate) async fn move_to_peers(self: Arc<Self>) -> anyhow::Result<()> {
        let mut files = Arc::clone(&self).close_and_list().await?;
        let mut cause = anyhow!("no peer is known");
        for store in self.peers.table().members.all().keys() {
            if files.is_empty() {
                break;
            }
            if let Err(err) = self.move_all(&mut files, store).await {
                cause = err;
            }
        }
        if files.is_empty() { Ok(()) } else { Err(cause) }
    }

    async fn close_and_list(self: Arc<Self>) -> io::Result<Vec<SavedFile>> {
        let close = move || {
            *self.is_closed.lock() = true;
            Ok(Vec::from_iter(list(&self.data_dir)?))
        };
        spawn_blocking(close).await?
    }

    /// Moves `files` to the peer with this store id. After an error, `files` has the rest.
    async fn move_all(
        self: &Arc<Self>,
        files: &mut Vec<SavedFile>,
        store: &String,
    ) -> anyhow::Result<()> {
        let target = TargetClient::connect_to_peer(&self.peers, store).await?;
        while let Some(file) = files.last() {
            self.move_one(file, &target).await.context(file.name.clone())?;
            files.pop();
        }
        Ok(())
    }

    async fn move_one(
        self: &Arc<Self>,
        file: &SavedFile,
        target: &TargetClient,
    ) -> anyhow::Result<()> {
        let path = path_of(&self.data_dir, file);
        let source = path.clone();
        let contents = spawn_blocking(move || access::read(&source)).await??;
        target.import_file(file, contents).await.context("the peer may have it too")?;
        tracing::warn!(file = %path.display(), peer = %target.address(), "moved saved messages");
        let this = Arc::clone(self);
        Ok(spawn_blocking(move || this.remove(&path)).await??)
    }
}
