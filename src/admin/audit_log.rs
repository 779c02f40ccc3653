//! The audit log: one JSON line for every authorized admin request that may change state.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::api::access::AuditEntry as Entry;
use crate::clock::Clock;
use crate::config::times::stamp;
use crate::disk::access::if_exists;
use crate::task::{spawn_blocking, spawn_boxed};

/// The size at which the log is rotated. One rotated file is kept.
const MAX_FILE_BYTES: u64 = 8 << 20;
/// Entries are dropped while more than this is waiting to be written.
const MAX_BUFFER_BYTES: usize = 1 << 20;
/// How long an entry is buffered, so that later entries can share its write.
const FLUSH_DELAY: Duration = Duration::from_millis(50);
/// How much of the end of each file a query reads.
const TAIL_BYTES: u64 = 256 << 10;

/// Each kind has its own files and buffer, so that frequent requests do not displace rare ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuditKind {
    Operators,
    Applications,
}

impl AuditKind {
    pub(super) fn file_name(self) -> &'static str {
        match self {
            Self::Operators => "audit.jsonl",
            Self::Applications => "audit-applications.jsonl",
        }
    }
}

/// A cloneable handle to the audit log.
#[derive(Clone)]
pub(crate) struct AuditLogger {
    operators: Arc<AuditFiles>,
    applications: Arc<AuditFiles>,
    clock: Arc<dyn Clock>,
}

struct AuditFiles {
    /// The current file. The lock serializes all reads and writes.
    path: Mutex<PathBuf>,
    /// Complete lines that have not been written yet.
    buffer: Mutex<Vec<u8>>,
}

impl AuditLogger {
    pub(crate) fn in_dir(data_dir: &Path, clock: Arc<dyn Clock>) -> Self {
        let files = |kind: AuditKind| {
            let path = Mutex::new(data_dir.join(kind.file_name()));
            Arc::new(AuditFiles { path, buffer: Mutex::default() })
        };
        Self {
            operators: files(AuditKind::Operators),
            applications: files(AuditKind::Applications),
            clock,
        }
    }

    fn files(&self, kind: AuditKind) -> &Arc<AuditFiles> {
        match kind {
            AuditKind::Operators => &self.operators,
            AuditKind::Applications => &self.applications,
        }
    }

    /// Buffers an entry and schedules a flush.
    pub(crate) fn record(&self, kind: AuditKind, mut entry: Entry) {
        entry.at = stamp(self.clock.wall_ms());
        let mut buffer = self.files(kind).buffer.lock();
        if buffer.len() > MAX_BUFFER_BYTES {
            let file = kind.file_name();
            tracing::error!(
                "dropped an entry of {file} because writes are stalled; check the disk"
            );
            return;
        }
        let is_first = buffer.is_empty();
        // Serializing an entry cannot fail.
        drop(serde_json::to_writer(&mut *buffer, &entry));
        buffer.push(b'\n');
        if is_first {
            let files = Arc::clone(self.files(kind));
            spawn_boxed(async move {
                sleep(FLUSH_DELAY).await;
                spawn_blocking(move || files.write(&files.path.lock()));
            });
        }
    }

    /// Returns the most recent of the wanted entries, newest first.
    pub(crate) async fn recent(
        &self,
        kind: AuditKind,
        count: usize,
        is_wanted: impl Fn(&Entry) -> bool + Send + 'static,
    ) -> io::Result<Vec<Entry>> {
        let files = Arc::clone(self.files(kind));
        let read = move || {
            let path = files.path.lock();
            files.write(&path);
            let mut text = read_tail(&rotated_path(&path))?;
            // A line truncated by a crash must not run into the next line.
            text.push(b'\n');
            text.extend(read_tail(&path)?);
            let lines = text.split(|byte| *byte == b'\n').rev();
            let entries = lines.filter_map(|line| serde_json::from_slice::<Entry>(line).ok());
            Ok(entries.filter(is_wanted).take(count).collect())
        };
        spawn_blocking(read).await.map_err(io::Error::other)?
    }
}

impl Drop for AuditFiles {
    /// A scheduled flush may never run when the process exits.
    fn drop(&mut self) {
        self.write(&self.path.lock());
    }
}

impl AuditFiles {
    fn write(&self, path: &Path) {
        let lines = std::mem::take(&mut *self.buffer.lock());
        if let Err(err) = append(path, &lines) {
            tracing::error!(%err, "cannot write the audit log {}", path.display());
        }
    }
}

fn rotated_path(path: &Path) -> PathBuf {
    path.with_extension("1.jsonl")
}

fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if lines.is_empty() {
        return Ok(());
    }
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    if file.metadata()?.len() + lines.len() as u64 > MAX_FILE_BYTES {
        std::fs::copy(path, rotated_path(path))?;
        file.set_len(0)?;
    }
    file.write_all(lines)
}

/// Reads the end of a file. The first line may be incomplete.
fn read_tail(path: &Path) -> io::Result<Vec<u8>> {
    let Some(mut file) = if_exists(File::open(path))? else { return Ok(Vec::new()) };
    let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
    file.seek(SeekFrom::Start(start))?;
    let mut text = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::AuditKind::{Applications, Operators};
    use super::*;
    use crate::clock::ManualClock;

    fn entry(number: u64) -> Entry {
        Entry {
            at: stamp(0),
            who: "ann".to_owned(),
            request: format!("DELETE /api/v1/timers/{number}?a=\"\n\""),
            body: String::new(),
            status: 200,
            ..Entry::default()
        }
    }

    #[test]
    fn flushes_buffered_entries_on_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let audit = AuditLogger::in_dir(dir.path(), Arc::new(ManualClock::new(0)));
            audit.record(Operators, entry(7));
        });
        drop(runtime);
        let text = std::fs::read_to_string(dir.path().join("audit.jsonl")).unwrap();
        assert!(text.contains("timers/7?"), "{text}");
    }

    #[tokio::test]
    async fn applications_do_not_rotate_the_entries_of_operators_away() {
        let dir = tempfile::tempdir().unwrap();
        let audit = AuditLogger::in_dir(dir.path(), Arc::new(ManualClock::new(0)));
        audit.record(Operators, entry(0));
        for _ in 0..3 {
            audit.record(Applications, Entry { body: "x".repeat(5 << 20), ..entry(1) });
            audit.recent(Applications, 0, |_| true).await.unwrap();
        }
        assert!(dir.path().join("audit-applications.1.jsonl").exists());
        assert_eq!(audit.recent(Operators, 5, |_| true).await.unwrap(), [entry(0)]);
    }

    #[tokio::test]
    async fn returns_newest_entries_first_across_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let audit = AuditLogger::in_dir(dir.path(), Arc::new(ManualClock::new(0)));
        assert_eq!(audit.recent(Operators, 5, |_| true).await.unwrap(), []);
        let file = dir.path().join("audit.jsonl");
        for number in 0..4 {
            if number == 2 {
                assert_eq!(
                    audit.recent(Operators, 2, |_| true).await.unwrap(),
                    [entry(1), entry(0)]
                );
                // Fill the file, so that the next write rotates it.
                let full =
                    [std::fs::read(&file).unwrap(), vec![b'\n'; MAX_FILE_BYTES as usize]].concat();
                std::fs::write(
                    &file,
                    full[..MAX_FILE_BYTES as usize].iter().rev().copied().collect::<Vec<_>>(),
                )
                .unwrap();
            }
            audit.record(Operators, entry(number));
        }
        assert_eq!(audit.recent(Operators, 2, |_| true).await.unwrap(), [entry(3), entry(2)]);
        assert!(std::fs::metadata(&file).unwrap().len() < 1_000);
        assert!(std::fs::metadata(rotated_path(&file)).unwrap().len() == MAX_FILE_BYTES);
    }
}
