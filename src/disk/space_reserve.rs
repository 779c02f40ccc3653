//! Disk space that is set aside in a file, so that one small file can still be written after the
//! store or another program has filled the disk. All calls block.

use std::io;
use std::path::PathBuf;

use super::failure::Failure;
use super::{Disk, access};

/// The reserve grows in steps of this size, so that it can partly recover on a nearly full disk.
const STEP_BYTES: u64 = 16 << 10;
/// Extra space to release for a write. It covers partial blocks and file system metadata.
const MARGIN_BYTES: u64 = 256 << 10;

/// A placeholder file. It is never read, and may be deleted at any time.
pub(crate) struct SpaceReserve {
    disk: Disk,
    path: PathBuf,
    full_len: u64,
}

impl SpaceReserve {
    /// Sets nothing aside until [`Self::replenish`] is called.
    pub(crate) fn new(disk: Disk, path: PathBuf, full_len: u64) -> Self {
        Self { disk, path, full_len }
    }

    /// Grows the reserve to its full size. An error leaves it partly filled.
    pub(crate) fn replenish(&self) -> io::Result<()> {
        let file = match access::open_to_write(&self.path) {
            Err(err) if err.kind() == io::ErrorKind::NotFound => self.disk.create(&self.path)?,
            file => file?,
        };
        let zeros = vec![0; STEP_BYTES as usize];
        for offset in (file.metadata()?.len()..self.full_len).step_by(zeros.len()) {
            self.disk.write_at(&file, &self.path, &zeros, offset)?;
        }
        Ok(())
    }

    /// Calls `write`, which needs `len` bytes. If the disk is full, releases that much and calls it
    /// again. It releases no more, because another program may take whatever is free.
    pub(crate) fn write_with(
        &self,
        len: u64,
        write: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        match write() {
            Err(err)
                if Failure::of(&err) == Failure::Full && self.release(len).unwrap_or(false) =>
            {
                write()
            }
            result => result,
        }
    }

    /// Returns `false`, and keeps the reserve for a smaller write, if it has less than `len` bytes.
    fn release(&self, len: u64) -> io::Result<bool> {
        let file = access::open_to_write(&self.path)?;
        let Some(left) = file.metadata()?.len().checked_sub(len) else { return Ok(false) };
        self.disk.cut(&file, &self.path, left.saturating_sub(MARGIN_BYTES))?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn releases_only_what_a_write_on_a_full_disk_needs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("reserve");
        let reserve = SpaceReserve::new(Disk::default(), path.clone(), MIB);
        let len = || path.metadata().unwrap().len();
        let write_if_released = || match len() < MIB {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        };
        reserve.replenish().unwrap();
        reserve.write_with(1, || Err(io::ErrorKind::PermissionDenied.into())).unwrap_err();
        reserve.write_with(MIB + 1, write_if_released).unwrap_err();
        assert_eq!(len(), MIB);
        reserve.write_with(STEP_BYTES, write_if_released).unwrap();
        assert_eq!(len(), MIB - STEP_BYTES - MARGIN_BYTES);
        reserve.replenish().unwrap();
        assert_eq!(len(), MIB);
    }
}
