//! Reclaims space on a full disk. Discards what the failed round wrote, then writes a small
//! checkpoint. Files and segments are only released by a new checkpoint, so without one a full disk
//! would never recover.

use std::io;

use super::Far;
use super::copy_from_log::{DISK_FULL_PASS_BYTES, count_fitting};
use crate::disk::access;
use crate::disk::failure::is_temporary;

impl Far {
    /// Removes uncommitted data and writes a checkpoint. Copies as many messages as fit into half
    /// of the free space, so that their segments can be removed, or none if that fails.
    pub(super) fn reclaim_space(&mut self) -> io::Result<()> {
        self.discard_uncommitted()?;
        let budget = self.catalog.disk.free(&self.catalog.dir)? / 2;
        let count = count_fitting(&self.uncopied, budget.min(DISK_FULL_PASS_BYTES));
        for count in [count, 0] {
            match self.pass(count) {
                Err(err) if is_temporary(&err) => self.discard_uncommitted()?,
                outcome => return outcome,
            }
        }
        // Without room for the new cancel records, finished files can still be released.
        self.write_and_commit(self.catalog.position(), |_, _| Ok((Vec::new(), ())))
    }

    /// Removes files that neither checkpoint references, and truncates uncommitted appends.
    pub(super) fn discard_uncommitted(&self) -> io::Result<()> {
        self.catalog.truncate_uncommitted()?;
        let disk = &self.catalog.disk;
        for entry in access::read_dir(&self.catalog.dir)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let (number, kind) = name.split_once('.').unwrap_or_default();
            let Ok(number) = number.parse() else { continue };
            match self.catalog.get(number) {
                _ if kind.ends_with("new") => disk.unlink(&path)?,
                None if matches!(kind, "slot" | "idx" | "done" | "ends" | "cancels")
                    && !self.catalog.checkpoint.references(name)
                    && !self.catalog.obsolete_files().contains(&number) =>
                {
                    disk.unlink(&path)?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}
