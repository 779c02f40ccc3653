//! Moves the saved files to a peer at a graceful stop, because the disk may be replaced next.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use tokio::task::spawn_blocking;

use super::{SavedFiles, list, path_of};
use crate::api::transfer::SavedFile;
use crate::disk::access;
use crate::transfer::target::TargetClient;

/// The files below one directory.
struct Source {
    /// Set for the copies of a silent peer, which may return.
    store: Option<String>,
    root: PathBuf,
    files: BTreeSet<SavedFile>,
}

impl SavedFiles {
    /// Call it when nothing is saved any more. Fails if a file stays here, or may be at two peers.
    pub(crate) async fn move_to_peers(self: Arc<Self>) -> anyhow::Result<()> {
        let sources = Arc::clone(&self).close_and_list(BTreeSet::new()).await?;
        if sources.iter().all(|it| it.files.is_empty()) && self.known.lock().is_empty() {
            return Ok(());
        }
        let running = self.running_stores().await;
        let mut sources = Arc::clone(&self).close_and_list(running.clone()).await?;
        let mut cause = anyhow!("no peer responds");
        let mut targets = Vec::new();
        for store in self.by_preference(running) {
            let target = match TargetClient::connect_to_peer(&self.peers, &store).await {
                Ok(target) => target,
                Err(err) => {
                    cause = err;
                    continue;
                }
            };
            for source in &mut sources {
                cause = self.move_all(source, &target).await.err().unwrap_or(cause);
            }
            targets.push(target);
        }
        let remaining = sources.iter().filter(|it| it.store.is_none());
        let remaining: BTreeSet<_> = remaining.flat_map(|it| it.files.clone()).collect();
        let known = self.known.lock().clone();
        let mut listed = Ok(());
        for target in targets {
            let result = target.put_file_list(remaining.clone(), &known).await;
            listed = listed.and(result.map(drop).context("a peer may take them over twice"));
        }
        if sources.iter().all(|it| it.files.is_empty()) { listed } else { Err(cause) }
    }

    /// Whether this disk has no file that a running peer lacks. False if that is unknown.
    pub(crate) async fn is_empty(self: Arc<Self>) -> bool {
        let has_none = async |running| {
            let sources = Arc::clone(&self).close_and_list(running).await;
            sources.is_ok_and(|all| all.iter().all(|it| it.files.is_empty()))
        };
        has_none(BTreeSet::new()).await || has_none(self.running_stores().await).await
    }

    /// This proxy's files, and the copies of the peers that are not `running`.
    async fn close_and_list(self: Arc<Self>, running: BTreeSet<String>) -> io::Result<Vec<Source>> {
        let close = move || {
            *self.is_closed.lock() = true;
            let mut sources = Vec::new();
            for (store, root) in self.copied_stores()? {
                let has_left = !self.peers.members.all().contains_key(&store);
                let is_adopted = has_left && self.adopt_all(&store, &root).is_ok();
                if !is_adopted && !running.contains(&store) {
                    sources.push(Source { store: Some(store), files: list(&root)?, root });
                }
            }
            let files = list(&self.data_dir)?;
            self.known.lock().extend(files.clone());
            sources.insert(0, Source { store: None, root: self.data_dir.clone(), files });
            Ok(sources)
        };
        spawn_blocking(close).await?
    }

    /// Leaves the files in `source` that it has not moved.
    async fn move_all(
        self: &Arc<Self>,
        source: &mut Source,
        target: &TargetClient,
    ) -> anyhow::Result<()> {
        let mut result = Ok(());
        for file in std::mem::take(&mut source.files) {
            let path = path_of(&source.root, &file);
            match self.move_one(source.store.as_deref(), &file, &path, target).await {
                Ok(()) => {
                    let peer = target.address();
                    tracing::warn!(file = %path.display(), %peer, "moved saved messages");
                }
                Err(err) => {
                    result = Err(err).with_context(|| path.display().to_string());
                    source.files.insert(file);
                }
            }
        }
        result
    }

    async fn move_one(
        self: &Arc<Self>,
        store: Option<&str>,
        file: &SavedFile,
        path: &Path,
        target: &TargetClient,
    ) -> anyhow::Result<()> {
        let source = path.to_owned();
        let contents = spawn_blocking(move || access::read(&source)).await??;
        let sent = match store {
            Some(store) => target.put_copy(store, file.clone(), None, contents).await,
            None => target.import_file(file.clone(), contents).await,
        };
        sent.context("the peer may have it too")?;
        let this = Arc::clone(self);
        let path = path.to_owned();
        Ok(spawn_blocking(move || this.remove(&path)).await??)
    }
}
