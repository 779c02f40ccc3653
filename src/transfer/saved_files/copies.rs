//! The copies that this proxy keeps of its peers' saved files, in `peer-files/STORE/`. They become
//! its own files once that data directory is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirEntry;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{SavedFiles, dir_of, list, path_of, stem_of};
use crate::api::transfer::{PeerFileQuery, SavedFile, SavedFileList};
use crate::clock::since_boot;
use crate::disk::access;
use crate::store::HoldError;
use crate::timers::export_format::without_torn_line;
use crate::transfer::TransferError;

const COPIES_DIR: &str = "peer-files";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A running peer that an operator has removed is a member again before this time is over.
const ADOPTION_DELAY: Duration = Duration::from_secs(4);

/// The end of a copy that the new version lacks. The peer may run on a backup from when the file
/// was still growing.
fn lost_lines<'a>(old: &'a [u8], new: &[u8]) -> &'a [u8] {
    if old.len() <= new.len() || !old.starts_with(new) {
        return &[];
    }
    &old[memchr::memrchr(b'\n', new).map_or(0, |at| at + 1)..]
}

fn report_adoption(path: &Path, store: &str) {
    tracing::warn!(
        file = %path.display(),
        store,
        "took over saved messages that a peer no longer has; check whether they were handled there"
    );
}

impl SavedFiles {
    fn copies_dir(&self, store: &str) -> Result<PathBuf, TransferError> {
        match u64::from_str_radix(store, 16) {
            Ok(_) => Ok(self.data_dir.join(COPIES_DIR).join(store)),
            Err(_) => Err(TransferError::Conflict("the store id must be hexadecimal")),
        }
    }

    /// Returns when the copy is durable.
    pub(crate) async fn receive_copy(
        self: Arc<Self>,
        PeerFileQuery { store, kind, name, offset }: PeerFileQuery,
        contents: Bytes,
    ) -> Result<(), TransferError> {
        let root = self.copies_dir(&store)?;
        // The copies of any other store are taken over. A new peer becomes known by responding.
        let is_known = || self.peers.members.all().contains_key(&store);
        if !is_known() {
            self.running_stores().await;
        }
        if !is_known() {
            return Err(TransferError::Conflict("this proxy has not seen that store as a peer"));
        }
        self.peers.members.save().await.map_err(TransferError::FileNotSaved)?;
        let dir = root.join(dir_of(kind));
        let write = Arc::clone(&self).accept(name.clone(), move |this, stem| {
            if let Some(offset) = offset {
                return this.append(dir.join(&name), offset, &contents);
            }
            let old = match access::read(&dir.join(&name)) {
                Err(err) if err.kind() == ErrorKind::NotFound => Vec::new(),
                old => old?,
            };
            let lost = lost_lines(without_torn_line(&old), &contents);
            if !lost.trim_ascii().is_empty() {
                report_adoption(&this.add(kind, stem, lost)?, &store);
            }
            this.write(&dir, &name, &contents)
        });
        write.await?;
        if !self.is_new() {
            self.record(true).await;
        }
        Ok(())
    }

    /// Whether this disk has copies of a peer's files. True if that is unknown.
    pub(crate) async fn has_copies(self: Arc<Self>) -> bool {
        let stores = spawn_blocking(move || self.stores_with_files()).await;
        !matches!(stores, Ok(Ok(stores)) if stores.is_empty())
    }

    /// A new directory records no copies, because it would take them for its predecessor's files.
    pub(super) fn is_new(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.is_new())
    }

    /// After an error, the peer sends the whole file.
    fn append(&self, path: PathBuf, offset: u64, lines: &[u8]) -> io::Result<PathBuf> {
        let file = access::open_to_write(&path)?;
        if file.metadata()?.len() != offset {
            return Err(io::Error::other("the copy has another length"));
        }
        let disk = self.store.disk();
        disk.write_at(&file, &path, lines, offset)?;
        disk.sync(&file, &path)?;
        Ok(path)
    }

    /// Returns the copies that remain.
    pub(crate) async fn apply_list(
        self: Arc<Self>,
        SavedFileList { store, keep, delete }: SavedFileList,
    ) -> Result<BTreeSet<SavedFile>, TransferError> {
        let root = self.copies_dir(&store)?;
        let apply = move || {
            let mut kept = list(&root)?;
            for file in kept.extract_if(.., |file| !keep.contains(file)) {
                if delete.contains(&file) {
                    let _guard = self.is_closed.lock();
                    self.remove(&path_of(&root, &file))?;
                } else {
                    self.adopt(&store, &root, &file)?;
                }
            }
            Ok(kept)
        };
        let kept = spawn_blocking(apply).await.map_err(|_| HoldError::Closed)?;
        kept.map_err(TransferError::FileNotSaved)
    }

    /// The directories with copies, and the store of each. May block.
    pub(super) fn copied_stores(&self) -> io::Result<Vec<(String, PathBuf)>> {
        let entries = match access::read_dir(&self.data_dir.join(COPIES_DIR)) {
            Err(err) if err.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let of_entry = |it: DirEntry| (it.file_name().to_string_lossy().into(), it.path());
        let mut stores: Vec<(String, _)> =
            entries.map(|entry| entry.map(of_entry)).collect::<io::Result<_>>()?;
        stores.retain(|(store, _)| self.copies_dir(store).is_ok());
        Ok(stores)
    }

    /// Fails if a store with copies here does not respond, unless its proxy does so with another
    /// directory. Those copies are taken over now, because that proxy waits for it.
    pub(super) async fn check_owners(self: Arc<Self>) -> anyhow::Result<()> {
        let this = Arc::clone(&self);
        let mut stores = spawn_blocking(move || this.stores_with_files()).await??;
        if stores.is_empty() {
            return Ok(());
        }
        let running = self.running_stores().await;
        stores.retain(|(store, _)| !running.contains(store));
        let members = self.peers.members.all();
        let name_of = |store: &String| members.get(store)?.journal.as_ref();
        for (store, root) in stores {
            let is_replaced =
                running.iter().filter_map(name_of).any(|it| Some(it) == name_of(&store));
            ensure!(
                is_replaced,
                "it has copies from the store {store}, which does not respond; start that proxy, \
                 or run `peers --remove {store}`"
            );
            let this = Arc::clone(&self);
            let adopt = move || {
                ensure!(!*this.is_closed.lock(), "the proxy is stopping");
                Ok(this.adopt_all(&store, &root)?)
            };
            spawn_blocking(adopt).await??;
        }
        Ok(())
    }

    /// Like [`Self::copied_stores`], without the empty directories.
    fn stores_with_files(&self) -> io::Result<Vec<(String, PathBuf)>> {
        let mut stores = Vec::new();
        for (store, root) in self.copied_stores()? {
            if !list(&root)?.is_empty() {
                stores.push((store, root));
            }
        }
        Ok(stores)
    }

    /// Takes over the files of the stores that are no peers any more. Never returns.
    pub(crate) async fn watch_copies(self: Arc<Self>) {
        let mut left_at = BTreeMap::new();
        let mut is_failing = false;
        loop {
            sleep(POLL_INTERVAL).await;
            let this = Arc::clone(&self);
            let poll = move || (this.adopt_departed(&mut left_at), left_at);
            let Ok((result, times)) = spawn_blocking(poll).await else { return };
            left_at = times;
            if let Some(err) = result.as_ref().err().filter(|_| !is_failing) {
                tracing::error!(%err, "cannot take over the files in {COPIES_DIR}/");
            }
            is_failing = result.is_err();
        }
    }

    /// `left_at` has the time at which each store was first found to have left.
    fn adopt_departed(&self, left_at: &mut BTreeMap<String, Duration>) -> io::Result<()> {
        let mut departed = self.copied_stores()?;
        let members = self.peers.members.all();
        departed.retain(|(store, _)| !members.contains_key(store));
        left_at.retain(|store, _| departed.iter().any(|(it, _)| it == store));
        let mut result = Ok(());
        for (store, root) in departed {
            let since = *left_at.entry(store.clone()).or_insert_with(since_boot);
            if since_boot() >= since + ADOPTION_DELAY && !*self.is_closed.lock() {
                result = result.and(self.adopt_all(&store, &root));
            }
        }
        result
    }

    /// Continues after an error. May block.
    pub(super) fn adopt_all(&self, store: &str, root: &Path) -> io::Result<()> {
        let results: Vec<_> =
            list(root)?.iter().map(|file| self.adopt(store, root, file)).collect();
        results.into_iter().collect::<io::Result<()>>()?;
        std::fs::remove_dir_all(root)
    }

    fn adopt(&self, store: &str, root: &Path, file: &SavedFile) -> io::Result<()> {
        let _guard = self.is_closed.lock();
        let source = path_of(root, file);
        let stem = stem_of(&file.name).unwrap_or("peer");
        // A crash may have interrupted an append.
        let path = self.add(file.kind, stem, without_torn_line(&access::read(&source)?))?;
        report_adoption(&path, store);
        self.remove(&source)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_lines_that_a_shortened_file_lacks_are_lost() {
        for (new, lost) in
            [("one\n", "two\n"), ("one\ntw", "two\n"), ("one\ntwo\n", ""), ("two\n", "")]
        {
            assert_eq!(lost_lines(b"one\ntwo\n", new.as_bytes()), lost.as_bytes(), "{new:?}");
        }
    }
}
