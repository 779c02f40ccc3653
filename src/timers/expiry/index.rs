//! Finds the lines in `expired/` by their ids and keys, and removes lines. All functions block,
//! except those of [`LineIndex`].
//!
//! A cancel overwrites its line with spaces, because every reader skips a blank line.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;

use super::contents::{SavedLine, read_lines, split_lines};
use super::files::ExpiredFiles;
use super::selector::{SavedMessage, SavedSelector};
use crate::clock::EpochMs;
use crate::disk::failure::{is_temporary, with_context};
use crate::disk::{Disk, access};

/// Changes wait for the index, so a sweep locks it for this many hash values at a time.
const SWEEP_STEP: u32 = 1 << 22;

/// The low half of a hash, the number of a file and the offset of a line. A match is verified
/// against its line.
type Entry = (u32, u32, u32);

/// For each offset in a file, the positions of the selectors that may match its line.
type Candidates = BTreeMap<u32, Vec<usize>>;

#[derive(Default)]
pub(super) struct LineIndex {
    entries: Mutex<BTreeSet<Entry>>,
    /// False until all files have been read.
    is_complete: AtomicBool,
}

pub(super) struct IndexedFiles {
    pub(super) files: ExpiredFiles,
    disk: Disk,
    index: Arc<LineIndex>,
    known: HashMap<PathBuf, KnownFile>,
    next_number: u32,
    /// Whether the index has entries of files that are no longer known.
    needs_sweep: bool,
}

struct KnownFile {
    /// A file that something else has changed gets a new one.
    number: u32,
    version: Version,
    /// Those that are not blank.
    lines: usize,
}

#[derive(PartialEq, Eq)]
struct Version {
    inode: u64,
    len: u64,
    modified: Option<SystemTime>,
}

impl Version {
    fn of(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        Ok(Self { inode: metadata.ino(), len: metadata.len(), modified: metadata.modified().ok() })
    }
}

impl LineIndex {
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        !self.is_complete() || self.entries.lock().range(Self::range_of(hash)).next().is_some()
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete.load(Ordering::Acquire)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.lock().is_empty()
    }

    fn range_of(hash: u64) -> std::ops::RangeInclusive<Entry> {
        (hash as u32, 0, 0)..=(hash as u32, u32::MAX, u32::MAX)
    }

    fn add(&self, file: u32, lines: &[SavedLine]) {
        for line in lines {
            let Some(message) = SavedMessage::parse(&line.text) else { continue };
            let entry = |hash: u64| (hash as u32, file, line.offset as u32);
            self.entries.lock().extend(message.hashes().map(entry));
        }
    }
}

impl IndexedFiles {
    pub(super) fn new(disk: Disk, dir: PathBuf, index: Arc<LineIndex>) -> Self {
        let files = ExpiredFiles::new(disk.clone(), dir);
        Self { files, disk, index, known: HashMap::new(), next_number: 0, needs_sweep: false }
    }

    /// Indexes the files that are new or have changed. It skips a file that is unreadable, because
    /// that cannot be delivered either.
    pub(super) fn refresh(&mut self) -> io::Result<()> {
        let result = self.index_changed_files();
        self.index.is_complete.store(result.is_ok(), Ordering::Release);
        result
    }

    fn index_changed_files(&mut self) -> io::Result<()> {
        let paths = match self.files.unsent() {
            Err(err) if is_temporary(&err) => return Err(err),
            listed => listed.unwrap_or_default(),
        };
        let mut earlier = std::mem::take(&mut self.known);
        let mut result = Ok(());
        for path in paths {
            match self.index_file(&path, &mut earlier) {
                Ok(file) => {
                    self.known.insert(path, file);
                }
                Err(err) if is_temporary(&err) => result = Err(err),
                Err(_) => {}
            }
        }
        self.needs_sweep |= !earlier.is_empty();
        result
    }

    /// Takes the file out of `earlier` if it has not changed.
    fn index_file(
        &mut self,
        path: &Path,
        earlier: &mut HashMap<PathBuf, KnownFile>,
    ) -> io::Result<KnownFile> {
        let version = Version::of(path)?;
        if earlier.get(path).is_some_and(|file| file.version == version)
            && let Some(file) = earlier.remove(path)
        {
            return Ok(file);
        }
        let lines = read_lines(path)?;
        self.next_number = self.next_number.wrapping_add(1);
        self.index.add(self.next_number, &lines);
        Ok(KnownFile { number: self.next_number, version, lines: lines.len() })
    }

    /// Drops the entries of files that are gone or have changed.
    pub(super) fn sweep(&mut self) {
        if !std::mem::take(&mut self.needs_sweep) {
            return;
        }
        let numbers: HashSet<_> = self.known.values().map(|file| file.number).collect();
        for first in (0..=u32::MAX).step_by(SWEEP_STEP as usize) {
            let range = (first, 0, 0)..=(first + (SWEEP_STEP - 1), u32::MAX, u32::MAX);
            let mut entries = self.index.entries.lock();
            entries.extract_if(range, |(_, file, _)| !numbers.contains(file)).for_each(drop);
        }
    }

    /// Returns when the lines are durable, and a change can find them.
    pub(super) fn append(&mut self, lines: Bytes, now_ms: EpochMs) -> io::Result<()> {
        let (path, offset) = self.files.append(&lines, now_ms)?;
        match (self.known.get_mut(&path), Version::of(&path)) {
            (Some(file), Ok(version)) if file.version.len == offset => {
                let lines = split_lines(&lines, offset);
                self.index.add(file.number, &lines);
                file.lines += lines.len();
                file.version = version;
            }
            // After a failure, the next change repeats it.
            _ => drop(self.refresh()),
        }
        Ok(())
    }

    /// Durably removes the matching lines, and returns the messages of each selector.
    pub(super) fn remove_selected(
        &mut self,
        selectors: &[&SavedSelector],
    ) -> io::Result<Vec<Vec<SavedMessage>>> {
        self.refresh()?;
        let mut by_file = HashMap::<u32, Candidates>::new();
        for (at, selector) in selectors.iter().enumerate() {
            let entries = self.index.entries.lock();
            for (_, file, offset) in entries.range(LineIndex::range_of(selector.hash())) {
                by_file.entry(*file).or_default().entry(*offset).or_default().push(at);
            }
        }
        let with_candidates = |(path, file): (&PathBuf, &KnownFile)| {
            Some((path.clone(), by_file.remove(&file.number)?))
        };
        let files: Vec<_> = self.known.iter().filter_map(with_candidates).collect();
        let mut removed = vec![Vec::new(); selectors.len()];
        for (path, candidates) in files {
            self.blank_lines(&path, candidates, selectors, &mut removed)
                .map_err(|err| with_context(path.display(), &err))?;
        }
        Ok(removed)
    }

    fn blank_lines(
        &mut self,
        path: &Path,
        candidates: Candidates,
        selectors: &[&SavedSelector],
        removed: &mut [Vec<SavedMessage>],
    ) -> io::Result<()> {
        let file = access::open_to_write(path)?;
        let mut reader = BufReader::new(&file);
        let mut blanked = Vec::new();
        for (offset, mut positions) in candidates {
            let mut line = Vec::new();
            reader.seek(SeekFrom::Start(offset.into()))?;
            reader.read_until(b'\n', &mut line)?;
            let text = line.trim_ascii_end();
            let Some(message) = SavedMessage::parse(text) else { continue };
            positions.retain(|at| selectors[*at].matches(&message));
            if positions.is_empty() {
                continue;
            }
            self.disk.write_at(&file, path, &vec![b' '; text.len()], offset.into())?;
            blanked.extend(message.hashes().map(|hash| (hash as u32, offset)));
            for at in positions {
                removed[at].push(message.clone());
            }
        }
        if blanked.is_empty() {
            return Ok(());
        }
        self.disk.sync(&file, path)?;
        self.forget_lines(path, &blanked)
    }

    /// `blanked` has the hashes and offsets of the lines, in the order of the offsets.
    fn forget_lines(&mut self, path: &Path, blanked: &[(u32, u32)]) -> io::Result<()> {
        let Some(file) = self.known.get_mut(path) else { return Ok(()) };
        for (hash, offset) in blanked {
            self.index.entries.lock().remove(&(*hash, file.number, *offset));
        }
        let count = blanked.chunk_by(|one, next| one.1 == next.1).count();
        file.lines = file.lines.saturating_sub(count);
        file.version = Version::of(path)?;
        if file.lines == 0 {
            self.known.remove(path);
            self.files.replace(path, &[])?;
        }
        Ok(())
    }

    /// Leaves out the lines that a cancel has removed since they were read.
    pub(super) fn still_saved(
        &self,
        path: &Path,
        lines: Vec<SavedLine>,
    ) -> io::Result<Vec<SavedLine>> {
        let Some(file) = access::if_exists(access::open(path))? else { return Ok(Vec::new()) };
        let mut saved = Vec::with_capacity(lines.len());
        for line in lines {
            let mut current = vec![0; line.text.len()];
            access::read_at(&file, path, &mut current, line.offset)?;
            if line.text == current {
                saved.push(line);
            }
        }
        Ok(saved)
    }

    /// Rewrites a closed file without these lines.
    pub(super) fn remove_lines(&mut self, path: &Path, removed: &[SavedLine]) -> io::Result<()> {
        let removed: HashSet<&[u8]> = removed.iter().map(|line| &line.text[..]).collect();
        let Some(mut lines) = access::if_exists(read_lines(path))? else { return Ok(()) };
        lines.retain(|line| !removed.contains(&line.text[..]));
        self.files.replace(path, &lines)?;
        self.refresh()
    }
}
