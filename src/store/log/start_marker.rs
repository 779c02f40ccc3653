//! An empty file, `timerlog/first-{segment}`, names the oldest segment that must exist. Nothing
//! else records the removal of a segment, so only this marker distinguishes a lost segment from a
//! removed one.
//!
//! The marker is advanced before a segment is removed. Without a marker, nothing is known.

use std::io;
use std::path::{Path, PathBuf};

use super::segment::SegmentSeq;
use crate::disk::failure::is_temporary;
use crate::disk::{Disk, access};

const PREFIX: &str = "first-";

/// The oldest segment that must exist, if that is known.
pub(super) fn read(log_dir: &Path) -> io::Result<Option<SegmentSeq>> {
    Ok(list(log_dir)?.into_iter().max())
}

/// Creates the marker of a directory that has none.
pub(crate) fn ensure(log_dir: &Path, oldest: SegmentSeq, disk: &Disk) -> io::Result<()> {
    if list(log_dir)?.is_empty() { advance(log_dir, oldest, disk) } else { Ok(()) }
}

/// Durably allows the segments before `first` to be removed. Removal must also work on a full disk.
/// If the new marker cannot be created there, the old one is still deleted.
pub(super) fn advance(log_dir: &Path, first: SegmentSeq, disk: &Disk) -> io::Result<()> {
    let markers = list(log_dir)?;
    if markers.iter().all(|marker| *marker < first) {
        match disk.create(&path_of(log_dir, first)) {
            Err(err) if !is_temporary(&err) => return Err(err),
            _ => {}
        }
    }
    for marker in markers.into_iter().filter(|marker| *marker < first) {
        disk.unlink(&path_of(log_dir, marker))?;
    }
    disk.sync_dir(log_dir)
}

fn list(log_dir: &Path) -> io::Result<Vec<SegmentSeq>> {
    access::list(log_dir, |name| name.strip_prefix(PREFIX)?.parse().ok().map(SegmentSeq))
}

fn path_of(log_dir: &Path, first: SegmentSeq) -> PathBuf {
    log_dir.join(format!("{PREFIX}{:012}", first.0))
}
