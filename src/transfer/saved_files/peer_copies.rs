//! Adopts the copies of its peers' saved files that release 0.2.0 (format 4) kept in
//! `peer-files/STORE/`.

use std::io;

use super::{SavedFiles, list, path_of, stem_of};
use crate::disk::access;
use crate::timers::export_format::without_torn_line;

pub(super) const COPIES_DIR: &str = "peer-files";

impl SavedFiles {
    /// Repeating it after a crash duplicates nothing, because a file is named for its contents.
    pub(super) fn adopt_peer_copies(&self) -> io::Result<()> {
        let dir = self.data_dir.join(COPIES_DIR);
        let parse = |name: &str| u64::from_str_radix(name, 16).ok().map(|_| dir.join(name));
        let Some(stores) = access::if_exists(access::list(&dir, parse))? else { return Ok(()) };
        for root in stores {
            for file in list(&root)? {
                let contents = access::read(&path_of(&root, &file))?;
                let stem = stem_of(&file.name).unwrap_or("peer");
                // A crash may have interrupted an append.
                let path = self.add(file.kind, stem, without_torn_line(&contents))?;
                tracing::warn!(
                    file = %path.display(),
                    "took over a copy of a peer's saved messages; check whether it has handled them"
                );
            }
        }
        std::fs::remove_dir_all(dir)?;
        self.store.disk().sync_dir(&self.data_dir)
    }
}
