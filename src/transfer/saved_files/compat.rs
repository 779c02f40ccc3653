//! Release 0.2.0 (format 4) kept copies of its peers' saved files in `peer-files/STORE/`. No new
//! ones are accepted. The existing ones become this proxy's own files once that store is no longer
//! a peer.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::{SavedFiles, list, path_of, stem_of};
use crate::api::compat::{FileCheck, SavedFileList};
use crate::api::transfer::SavedFile;
use crate::disk::access;
use crate::task::spawn_blocking;
use crate::timers::export_format::without_torn_line;

const COPIES_DIR: &str = "peer-files";
const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl SavedFiles {
    /// Returns once no copy is left.
    pub(crate) async fn watch_copies(self: Arc<Self>) {
        let mut is_logged = false;
        loop {
            let this = Arc::clone(&self);
            match spawn_blocking(move || this.adopt_copies_of_former_peers()).await {
                Ok(Ok(0)) | Err(_) => return,
                Ok(Err(err)) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::error!(%err, "cannot take over the files in {COPIES_DIR}/");
                }
                Ok(_) => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the number of peers whose copies remain. May block.
    pub(super) fn adopt_copies_of_former_peers(&self) -> io::Result<usize> {
        let _guard = self.is_closed.lock();
        let dir = self.data_dir.join(COPIES_DIR);
        let parse = |name: &str| Some((u64::from_str_radix(name, 16).ok()?, dir.join(name)));
        let mut remaining = 0;
        for (store, root) in access::if_exists(access::list(&dir, parse))?.unwrap_or_default() {
            match self.peers.has_store(store) {
                true => remaining += 1,
                false => self.adopt_all(&root)?,
            }
        }
        Ok(remaining)
    }

    fn adopt_all(&self, root: &Path) -> io::Result<()> {
        for file in list(root)? {
            let contents = access::read(&path_of(root, &file))?;
            let stem = stem_of(&file.name).unwrap_or("peer");
            // A crash may have interrupted an append.
            let path = self.add(file.kind, stem, without_torn_line(&contents))?;
            tracing::warn!(
                file = %path.display(),
                "took over saved messages of a former peer; check whether they were handled there"
            );
        }
        std::fs::remove_dir_all(root)
    }

    /// Deletes the copies that a peer no longer needs, and returns the others.
    pub(crate) async fn delete_copies(
        self: Arc<Self>,
        SavedFileList { store, delete, .. }: SavedFileList,
    ) -> io::Result<BTreeSet<SavedFile>> {
        let Ok(store) = u64::from_str_radix(&store, 16) else { return Ok(BTreeSet::new()) };
        let root = self.data_dir.join(COPIES_DIR).join(format!("{store:x}"));
        let apply = move || {
            let _guard = self.is_closed.lock();
            for file in list(&root)?.intersection(&delete) {
                self.remove(&path_of(&root, file))?;
            }
            list(&root)
        };
        spawn_blocking(apply).await?
    }

    /// Tells a peer with a new directory whether this disk has the only copy of a file.
    pub(crate) async fn check(self: Arc<Self>) -> FileCheck {
        let files = spawn_blocking(move || list(&self.data_dir)).await;
        let has_none = matches!(files, Ok(Ok(files)) if files.is_empty());
        let problem = (!has_none).then(|| "it moves its files only when it stops".to_owned());
        FileCheck { problem, new: false }
    }
}
