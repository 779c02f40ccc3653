//! Counts the lines of files that only grow, and reads each byte once.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};

#[derive(Default)]
pub(super) struct LineCounter {
    files: HashMap<PathBuf, Counted>,
}

#[derive(Clone, Copy, Default)]
struct Counted {
    bytes: u64,
    lines: usize,
}

impl LineCounter {
    /// Returns the total number of lines. An unreadable file counts as one line. Blocks on I/O.
    pub(super) fn count(&mut self, paths: Vec<PathBuf>) -> usize {
        let earlier = std::mem::take(&mut self.files);
        let mut total = 0;
        for path in paths {
            match earlier.get(&path).copied().unwrap_or_default().extend(&path) {
                Ok(counted) => {
                    total += counted.lines;
                    self.files.insert(path, counted);
                }
                Err(_) => total += 1,
            }
        }
        total
    }
}

impl Counted {
    fn extend(mut self, path: &Path) -> io::Result<Self> {
        let len = path.metadata()?.len();
        if len == self.bytes {
            return Ok(self);
        } else if len < self.bytes {
            self = Self::default();
        }
        let mut file = BufReader::new(File::open(path)?);
        file.seek(SeekFrom::Start(self.bytes))?;
        loop {
            let chunk = file.fill_buf()?;
            let len = chunk.len();
            if len == 0 {
                return Ok(self);
            }
            self.lines += memchr::memchr_iter(b'\n', chunk).count();
            self.bytes += len as u64;
            file.consume(len);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_files_that_grow_shrink_and_disappear() {
        let dir = tempfile::tempdir().unwrap();
        let [first, second] = ["1", "2"].map(|name| dir.path().join(name));
        std::fs::write(&second, "a\n").unwrap();
        let mut counter = LineCounter::default();
        for (text, lines) in [("a\nb", 2), ("a\nb\nc\n", 4), ("a\nb\nc\n", 4), ("c\n", 2)] {
            std::fs::write(&first, text).unwrap();
            assert_eq!(counter.count(vec![first.clone(), second.clone()]), lines, "{text:?}");
        }
        assert_eq!(counter.count(vec![second]), 1);
    }
}
