//! Reads the part of a saved file that a peer lacks.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::SystemTime;

use xxhash_rust::xxh3::xxh3_64;

use crate::disk::access;

/// A longer file counts as appended to if this many bytes before its former end are unchanged.
const OVERLAP_BYTES: usize = 4 << 10;

/// The length of a file, and when it was changed.
pub(super) type Version = (u64, SystemTime);

/// What a peer has of a file.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub(super) version: Version,
    len: u64,
    overlap_len: usize,
    overlap_hash: u64,
}

pub(super) struct Upload {
    /// `None` if the bytes replace the copy.
    pub(super) offset: Option<u64>,
    pub(super) bytes: Vec<u8>,
    /// What the peer has afterwards.
    pub(super) sent: Sent,
}

pub(super) fn version_of(path: &Path) -> io::Result<Version> {
    let metadata = std::fs::metadata(path)?;
    Ok((metadata.len(), metadata.modified()?))
}

impl Upload {
    /// Reads up to the end that the file had when it was `listed`. May block.
    pub(super) fn read(path: &Path, listed: Version, previous: Option<Sent>) -> io::Result<Self> {
        let (listed_len, _) = listed;
        if let Some(Sent { len, overlap_len, overlap_hash, .. }) = previous
            && len < listed_len
        {
            let mut end = Self::read_from(path, listed, len - overlap_len as u64)?;
            if end.bytes.get(..overlap_len).map(xxh3_64) == Some(overlap_hash) {
                end.bytes.drain(..overlap_len);
                return Ok(Self { offset: Some(len), ..end });
            }
        }
        Self::read_from(path, listed, 0)
    }

    fn read_from(path: &Path, listed: Version, start: u64) -> io::Result<Self> {
        let (listed_len, _) = listed;
        let mut file = access::open(path)?;
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.take(listed_len - start).read_to_end(&mut bytes)?;
        if version_of(path)? != listed {
            // Its last line may be unfinished. The next round sends it.
            bytes.truncate(memchr::memrchr(b'\n', &bytes).map_or(0, |at| at + 1));
        }
        let overlap = &bytes[bytes.len().saturating_sub(OVERLAP_BYTES)..];
        let sent = Sent {
            version: listed,
            len: start + bytes.len() as u64,
            overlap_len: overlap.len(),
            overlap_hash: xxh3_64(overlap),
        };
        Ok(Self { offset: None, bytes, sent })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_lines_are_sent_unless_the_file_was_edited() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.jsonl");
        let mut previous = None;
        let mut upload = |contents: &str| {
            std::fs::write(&path, contents).unwrap();
            let upload = Upload::read(&path, version_of(&path).unwrap(), previous).unwrap();
            previous = Some(upload.sent);
            (upload.offset, String::from_utf8(upload.bytes).unwrap())
        };
        let long = "1\n".repeat(5_000);
        assert_eq!(upload("1\n"), (None, "1\n".to_owned()));
        assert_eq!(upload(&long), (Some(2), "1\n".repeat(4_999)));
        assert_eq!(upload(&format!("{long}2\n")), (Some(10_000), "2\n".to_owned()));
        assert_eq!(upload(&format!("{long}2\n3\n")), (Some(10_002), "3\n".to_owned()));
        for edited in [format!("0\n{long}2\n3\n"), format!("9\n{long}2\n3\n"), long] {
            assert_eq!(upload(&edited), (None, edited));
        }
    }

    #[test]
    fn a_line_that_was_unfinished_when_the_file_was_listed_is_sent_next() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.jsonl");
        std::fs::write(&path, "one\ntw").unwrap();
        let listed = version_of(&path).unwrap();
        std::fs::write(&path, "one\ntwo\n").unwrap();
        let first = Upload::read(&path, listed, None).unwrap();
        let second = Upload::read(&path, version_of(&path).unwrap(), Some(first.sent)).unwrap();
        assert_eq!(first.bytes, b"one\n");
        assert_eq!((second.offset, second.bytes), (Some(4), b"two\n".to_vec()));
    }
}
