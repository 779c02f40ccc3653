//! Writes side files: copies of messages that the proxy keeps for an operator. They are the backups
//! of cancels, expired and set-aside messages, and such files of a peer.
//!
//! Nothing bounds their size, so they must leave the store's reserve alone. A caller completes a
//! message only after its file is durable, so one that does not fit stays where it is.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::{Disk, MIN_RESERVE_BYTES, SYNC_INTERVAL_BYTES, dir_of, resume_threshold, temporary};

impl Disk {
    /// Like [`Disk::write_at`], but fails with `StorageFull` instead of spending the reserve.
    pub(crate) fn write_side_file(
        &self,
        file: &File,
        path: &Path,
        bytes: &[u8],
        offset: u64,
    ) -> io::Result<()> {
        self.check_reserve(dir_of(path), bytes.len() as u64)?;
        self.write_at(file, path, bytes, offset)
    }

    /// The limit is the free space at which sends resume, so that no side file keeps them refused.
    fn check_reserve(&self, dir: &Path, len: u64) -> io::Result<()> {
        let reserve = resume_threshold(self.min_free).max(MIN_RESERVE_BYTES);
        match self.free(dir) {
            Ok(free) if free < reserve.saturating_add(len) => {
                let cause = format!(
                    "low disk space: the last {} MiB are reserved for the store (--min-free)",
                    reserve >> 20
                );
                Err(io::Error::new(io::ErrorKind::StorageFull, cause))
            }
            // As for sends, an unknown amount of free space refuses nothing.
            _ => Ok(()),
        }
    }

    /// Durably creates a directory and its missing parents.
    fn create_dirs(&self, dir: &Path) -> io::Result<()> {
        let parent = dir_of(dir);
        if !parent.try_exists()? {
            self.create_dirs(parent)?;
        }
        std::fs::create_dir_all(dir)?;
        self.sync_dir(parent)
    }
}

/// A side file that appears whole or not at all. All calls block.
pub(crate) struct SideFile {
    disk: Disk,
    path: PathBuf,
    file: File,
    written: u64,
    buffer: Vec<u8>,
    is_published: bool,
}

impl SideFile {
    /// Also creates its directory.
    pub(crate) fn create(disk: &Disk, path: &Path) -> io::Result<Self> {
        disk.create_dirs(dir_of(path))?;
        disk.check_reserve(dir_of(path), 0)?;
        Ok(Self {
            disk: disk.clone(),
            path: path.to_owned(),
            file: disk.create(&temporary(path))?,
            written: 0,
            buffer: Vec::new(),
            is_published: false,
        })
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        for part in bytes.chunks(SYNC_INTERVAL_BYTES) {
            self.buffer.extend_from_slice(part);
            if self.buffer.len() >= SYNC_INTERVAL_BYTES {
                self.flush()?;
                self.disk.sync(&self.file, &temporary(&self.path))?;
            }
        }
        Ok(())
    }

    /// Makes the file durable, and replaces any earlier one.
    pub(crate) fn publish(mut self) -> io::Result<()> {
        self.flush()?;
        self.disk.publish(&self.file, &self.path)?;
        self.is_published = true;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.disk.write_side_file(
            &self.file,
            &temporary(&self.path),
            &self.buffer,
            self.written,
        )?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

impl Drop for SideFile {
    fn drop(&mut self) {
        if !self.is_published {
            // The caller has the first error already.
            drop(self.disk.unlink(&temporary(&self.path)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::disk::{DiskOp, Fault};

    const MIB: u64 = 1 << 20;

    /// The free space of a disk, which each write reduces.
    struct Volume(AtomicU64);

    impl Fault for Volume {
        fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
            Ok(())
        }

        fn writes(&self, _: &Path, bytes: u64) {
            self.0.fetch_sub(bytes, Ordering::Relaxed);
        }

        fn free(&self, _: u64) -> io::Result<u64> {
            Ok(self.0.load(Ordering::Relaxed))
        }
    }

    #[test]
    fn a_file_is_written_whole_above_the_reserve_or_not_at_all() {
        for (min_free, reserve) in [(160 * MIB, 170 * MIB), (0, 32 * MIB)] {
            for (room, len) in
                [(5 * MIB, 5 * MIB), (5 * MIB, 5 * MIB + 1), (3 * MIB, 9 * MIB), (0, 1)]
            {
                let root = tempfile::tempdir().unwrap();
                let dir = root.path().join("journal/set-aside");
                let volume = Arc::new(Volume(AtomicU64::new(reserve + room)));
                let disk = Disk::new(volume.clone()).with_min_free(min_free);
                let bytes = Vec::from_iter((0..=250).cycle().take(usize::try_from(len).unwrap()));

                let result = SideFile::create(&disk, &dir.join("a.jsonl")).and_then(|mut file| {
                    file.append(&bytes)?;
                    file.publish()
                });

                assert!(volume.0.load(Ordering::Relaxed) >= reserve, "{room} {len}");
                if len <= room {
                    result.unwrap();
                    assert!(std::fs::read(dir.join("a.jsonl")).unwrap() == bytes);
                } else {
                    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::StorageFull);
                    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
                }
            }
        }
    }
}
