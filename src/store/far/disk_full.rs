//! Room on a full disk. What a round took before it failed is void, and a small checkpoint lets go of
//! the files and segments that only the one before it needs: without it none would ever go while there
//! is no room for the next messages.

use std::io;

use super::Far;
use super::copy_from_log::{PIECE_BYTES, fitting};
use crate::disk::is_full;

impl Far {
    /// Gives back what is void, and makes a checkpoint: with as many messages as half of the room takes,
    /// so that their segments can go and there is more of it, or at least with none.
    pub(super) fn make_room(&mut self) -> io::Result<()> {
        self.remove_void()?;
        let room = self.catalog.disk.free(&self.catalog.dir)? / 2;
        match self.pass(fitting(&self.fresh, room.min(PIECE_BYTES))) {
            Err(err) if is_full(&err) => {
                self.remove_void()?;
                self.pass(0)
            }
            outcome => outcome,
        }
    }

    /// Removes files that neither the last checkpoint names nor the one before it, and cuts off what no
    /// checkpoint counts.
    fn remove_void(&self) -> io::Result<()> {
        self.catalog.cut_void()?;
        let disk = &self.catalog.disk;
        for entry in std::fs::read_dir(&self.catalog.dir)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let (number, kind) = name.split_once('.').unwrap_or_default();
            let Ok(number) = number.parse() else { continue };
            match self.catalog.get(number) {
                _ if kind.ends_with("new") => disk.unlink(&path)?,
                None if matches!(kind, "slot" | "idx" | "done" | "ends")
                    && !self.catalog.leaving().contains(&number) =>
                {
                    disk.unlink(&path)?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}
