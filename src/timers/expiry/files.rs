//! The files in `expired/`. Backup lines are appended to each file for up to a minute.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::contents::SavedLine;
use crate::clock::{EpochMs, since_boot};
use crate::config::times::stamp;
use crate::disk::{Disk, access};
use crate::timers::export_format::without_torn_line;

const MAX_AGE: Duration = Duration::from_secs(60);
const MAX_BYTES: u64 = 64 << 20;

/// All methods block.
pub(super) struct ExpiredFiles {
    disk: Disk,
    dir: PathBuf,
    current: Option<CurrentFile>,
    /// Whether the files of the previous process have been checked.
    is_repaired: bool,
}

struct CurrentFile {
    path: PathBuf,
    len: u64,
    /// On the [`since_boot`] clock.
    created_at: Duration,
}

impl ExpiredFiles {
    pub(super) fn new(disk: Disk, dir: PathBuf) -> Self {
        Self { disk, dir, current: None, is_repaired: false }
    }

    /// The files that have not been sent.
    pub(super) fn unsent(&mut self) -> io::Result<Vec<PathBuf>> {
        self.repair_once();
        self.list()
    }

    /// Like [`Self::unsent`], and nothing is appended to these files afterwards.
    pub(super) fn close(&mut self) -> io::Result<Vec<PathBuf>> {
        self.current = None;
        self.unsent()
    }

    /// `send --from` renames a file to `.sent`, and leaves its unsent lines in a `.rest` file.
    fn list(&self) -> io::Result<Vec<PathBuf>> {
        let Some(entries) = access::if_exists(access::read_dir(&self.dir))? else {
            return Ok(Vec::new());
        };
        let paths = entries.flatten().map(|entry| entry.path());
        let is_unsent =
            |it: &PathBuf| it.extension().is_some_and(|it| it == "jsonl" || it == "rest");
        Ok(paths.filter(is_unsent).collect())
    }

    /// Durably replaces the lines of a file. Without any, it deletes the file.
    ///
    /// It only removes lines, and so frees space. The copy may therefore use the reserve meanwhile.
    pub(super) fn replace(&self, path: &Path, lines: &[SavedLine]) -> io::Result<()> {
        if lines.is_empty() {
            self.disk.unlink(path)?;
            return self.disk.sync_dir(&self.dir);
        }
        let mut text = Vec::new();
        for line in lines {
            text.extend_from_slice(&line.text);
            text.push(b'\n');
        }
        self.disk.replace(path, &text)
    }

    /// Returns the file and the offset of the lines, once they are durable. A file is not used
    /// again after an error.
    pub(super) fn append(&mut self, lines: &[u8], now_ms: EpochMs) -> io::Result<(PathBuf, u64)> {
        self.repair_once();
        let (file, mut current) = match self.current.take().and_then(CurrentFile::reopen) {
            Some(reopened) => reopened,
            None => self.create(now_ms)?,
        };
        let CurrentFile { path, len, .. } = &current;
        let written = self
            .disk
            .write_side_file(&file, path, lines, *len)
            .and_then(|()| self.disk.sync(&file, path))
            .and_then(|()| if *len == 0 { self.disk.sync_dir(&self.dir) } else { Ok(()) });
        if let Err(err) = written {
            // These messages stay pending, and a partial line would make the file unusable.
            drop(if *len == 0 { self.disk.unlink(path) } else { file.set_len(*len) });
            return Err(err);
        }
        if !path.try_exists()? {
            // `send --from` may have read it to its end already.
            return Err(io::Error::other(format!("{} was moved meanwhile", path.display())));
        }
        let place = (path.clone(), *len);
        current.len += lines.len() as u64;
        self.current = Some(current);
        Ok(place)
    }

    fn create(&self, now_ms: EpochMs) -> io::Result<(File, CurrentFile)> {
        if !self.dir.try_exists()? {
            std::fs::create_dir_all(&self.dir)?;
            self.disk.sync_dir(self.dir.parent().unwrap_or(&self.dir))?;
        }
        let path_at = |ms| self.dir.join(format!("{}.jsonl", stamp(ms).replace(':', "-")));
        let mut name_ms = now_ms;
        while path_at(name_ms).try_exists()? {
            name_ms += 1;
        }
        let path = path_at(name_ms);
        Ok((self.disk.create(&path)?, CurrentFile { path, len: 0, created_at: since_boot() }))
    }

    fn repair_once(&mut self) {
        if std::mem::replace(&mut self.is_repaired, true) {
            return;
        }
        // Check every file: one from a peer may sort after the last one written here.
        for path in self.list().unwrap_or_default() {
            if let Err(err) = self.remove_torn_line(&path) {
                tracing::warn!(file = %path.display(), %err, "cannot check the file's last line");
            }
        }
    }

    /// Removes a partly written last line. Its message is still pending, and will be saved again.
    fn remove_torn_line(&self, path: &Path) -> io::Result<()> {
        let file = File::options().read(true).write(true).open(path)?;
        let Some(last) = file.metadata()?.len().checked_sub(1) else {
            return self.disk.unlink(path);
        };
        let mut last_byte = [0];
        file.read_exact_at(&mut last_byte, last)?;
        if last_byte == *b"\n" {
            return Ok(());
        }
        let text = std::fs::read(path)?;
        let lines = without_torn_line(&text);
        if lines.len() == text.len() {
            return Ok(());
        }
        tracing::warn!(file = %path.display(), "removing a line that a crash has left unfinished");
        self.disk.cut(&file, path, lines.len() as u64)
    }
}

impl CurrentFile {
    /// Returns `None` if the file is full or too old, or if an operator has moved or changed it.
    fn reopen(self) -> Option<(File, Self)> {
        if self.len >= MAX_BYTES || since_boot() >= self.created_at + MAX_AGE {
            return None;
        }
        let file = File::options().write(true).open(&self.path).ok()?;
        if file.metadata().ok()?.len() != self.len {
            return None;
        }
        Some((file, self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: EpochMs = 1_800_000_000_000;

    fn contents(files: &ExpiredFiles) -> Vec<String> {
        let mut paths = files.list().unwrap();
        paths.sort();
        paths.iter().map(|path| std::fs::read_to_string(path).unwrap()).collect()
    }

    #[test]
    fn lines_share_a_file_until_an_operator_changes_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = ExpiredFiles::new(Disk::default(), dir.path().join("expired"));
        assert_eq!(files.unsent().unwrap().len(), 0);
        files.append(b"1\n", NOW).unwrap();
        files.append(b"2\n", NOW).unwrap();
        assert_eq!(contents(&files), ["1\n2\n"]);

        std::fs::write(&files.list().unwrap()[0], "2\n").unwrap();
        files.append(b"3\n", NOW).unwrap();
        assert_eq!(contents(&files), ["2\n", "3\n"]);

        std::fs::remove_dir_all(dir.path().join("expired")).unwrap();
        files.append(b"4\n", NOW).unwrap();
        assert_eq!(contents(&files), ["4\n"]);
    }

    #[test]
    fn only_an_unfinished_line_is_removed_at_the_start() {
        for (before, after) in [("{}\n{\"id", "{}\n"), ("{}\n{}", "{}\n{}"), ("{}\n", "{}\n")] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("2027.jsonl"), before).unwrap();
            let mut files = ExpiredFiles::new(Disk::default(), dir.path().to_owned());
            assert_eq!(files.unsent().unwrap().len(), 1);
            assert_eq!(contents(&files), [after]);
        }
    }
}
