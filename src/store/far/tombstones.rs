//! Reads the tombstones that release 0.2.0 (format 3) has left for the completed messages that it
//! removed in a compaction. Cancel records have replaced them.
//!
//! ```text
//! far/{end of the slot, epoch ms}.tombstones: sorted u64 hashes │ u32 CRC-32 of them
//! ```
//!
//! A file is deleted when its slot ends, as the removed records would have been.

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::clock::EpochMs;
use crate::disk::{Disk, access};
use crate::store::encoding::verify_crc;
use crate::store::keys::hash::key_hash;
use crate::store::message::TimerId;

/// Identifies a removed message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Tombstone(u64);

impl Tombstone {
    /// For a message that this proxy accepted.
    pub(crate) fn of_id(topic: &[u8], id: TimerId, accepted_ms: EpochMs) -> Self {
        Self(key_hash(topic, [id.0.to_le_bytes(), accepted_ms.to_le_bytes()].as_flattened()))
    }

    /// For an imported message, which has a mark for each earlier owner among its keys.
    pub(crate) fn of_mark(topic: &[u8], mark: &[u8]) -> Self {
        Self(key_hash(topic, mark))
    }
}

fn path_of(far_dir: &Path, end_ms: EpochMs) -> PathBuf {
    far_dir.join(format!("{end_ms}.tombstones"))
}

/// The slot ends for which there is a file.
fn list(far_dir: &Path) -> io::Result<Vec<EpochMs>> {
    access::list(far_dir, |name| name.strip_suffix(".tombstones")?.parse().ok())
}

/// Returns the tombstones of a slot, which are none if it has no file.
fn read(far_dir: &Path, end_ms: EpochMs) -> io::Result<Vec<Tombstone>> {
    let path = path_of(far_dir, end_ms);
    let Some(bytes) = access::if_exists(fs::read(&path))? else { return Ok(Vec::new()) };
    match verify_crc(&bytes) {
        Some(data) => {
            Ok(data.as_chunks().0.iter().map(|it| Tombstone(u64::from_le_bytes(*it))).collect())
        }
        _ => Err(io::Error::other(format!(
            "{} is corrupt; after deleting it, an import may restore cancelled messages",
            path.display()
        ))),
    }
}

pub(super) fn remove_expired(disk: &Disk, far_dir: &Path, now_ms: EpochMs) -> io::Result<()> {
    let mut expired = list(far_dir)?.into_iter().filter(|end_ms| *end_ms < now_ms);
    expired.try_for_each(|end_ms| disk.unlink(&path_of(far_dir, end_ms)))
}

/// Returns those of `wanted` that exist. Searches all slots, because a message may have been
/// rescheduled before it was cancelled.
pub(in crate::store) fn find_tombstones(
    far_dir: &Path,
    wanted: &[Tombstone],
) -> io::Result<HashSet<Tombstone>> {
    let mut found = HashSet::new();
    for end_ms in list(far_dir)? {
        let stored = read(far_dir, end_ms)?;
        found.extend(wanted.iter().filter(|it| stored.binary_search(it).is_ok()));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_last_until_their_slot_ends_and_corruption_is_an_error() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), Disk::default());
        let [a, b, c] = [9, 2, 5].map(Tombstone);
        for (end_ms, sorted) in [(100, vec![b, a]), (200, vec![c])] {
            let mut bytes: Vec<_> = sorted.iter().flat_map(|it| it.0.to_le_bytes()).collect();
            bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
            fs::write(path_of(dir.path(), end_ms), bytes).unwrap();
        }
        assert_eq!(find_tombstones(dir.path(), &[a, c, Tombstone(3)]).unwrap(), [a, c].into());
        remove_expired(&disk, dir.path(), 101).unwrap();
        assert_eq!(find_tombstones(dir.path(), &[a, b, c]).unwrap(), [c].into());
        fs::write(path_of(dir.path(), 200), [1; 12]).unwrap();
        assert!(
            find_tombstones(dir.path(), &[c]).unwrap_err().to_string().contains("200.tombstones")
        );
    }
}
