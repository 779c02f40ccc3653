//! The store's directories, the names of the files in `far/`, and what is needed to access them.

use std::io;
use std::path::{Path, PathBuf};

use super::lock_and_format::{self, Format};
use crate::disk::Disk;

pub(crate) struct DataDir {
    /// The directory of the timerlog.
    pub(in crate::store) log: PathBuf,
    /// The directory of the slot files, cancel files and checkpoints.
    pub(in crate::store) far: PathBuf,
    pub(in crate::store) format: Format,
    pub(in crate::store) disk: Disk,
}

impl DataDir {
    pub(in crate::store) fn new(root: &Path, format: Format, disk: Disk) -> Self {
        Self { log: lock_and_format::dir_of(root), far: root.join("far"), format, disk }
    }

    pub(in crate::store) fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free(&self.far)
    }

    pub(in crate::store) fn slot_path(&self, number: u32) -> PathBuf {
        self.far.join(format!("{number:010}.slot"))
    }

    pub(in crate::store) fn slot_index_path(&self, number: u32) -> PathBuf {
        self.far.join(format!("{number:010}.idx"))
    }

    pub(in crate::store) fn completed_set_path(&self, number: u32) -> PathBuf {
        self.far.join(format!("{number:010}.done"))
    }

    pub(in crate::store) fn completion_list_path(&self, number: u32) -> PathBuf {
        self.far.join(format!("{number:010}.ends"))
    }

    pub(in crate::store) fn cancel_file_path(&self, number: u32) -> PathBuf {
        self.far.join(format!("{number:010}.cancels"))
    }

    /// An operator creates this file to deliver the messages of a slot file that is set aside.
    pub(in crate::store) fn release_marker_path(&self, number: u32) -> PathBuf {
        self.far.join(format!("{number:010}.release"))
    }
}

#[cfg(test)]
impl DataDir {
    /// Keeps all files directly in `dir`.
    pub(in crate::store) fn for_test(dir: &Path) -> Self {
        Self {
            log: dir.to_owned(),
            far: dir.to_owned(),
            ..Self::new(dir, Format::for_test(5, 8192), Disk::default())
        }
    }
}
