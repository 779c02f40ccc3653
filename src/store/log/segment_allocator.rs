//! Segment maintenance on a background thread, so that it does not block the writer: preallocates
//! segments, writes the indexes of sealed ones, and recycles or removes reclaimed ones.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::lock_and_format::Format;
use super::segment::{Segment, SegmentSeq, index_path, log_path};
use super::segment_index::Contents;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::store::thread::spawn;

/// Reclaimed segments kept for reuse. A checkpoint releases several at once, and new segments are
/// usually needed soon afterwards.
const KEPT: usize = 4;
/// Idle time after which reclaimed segments are removed. The last one is kept until it is reused.
const KEPT_FOR: Duration = Duration::from_secs(45);

enum Chore {
    Prepare(SegmentSeq),
    Seal(SegmentSeq, Box<Contents>),
    Remove(Arc<Segment>),
}

/// The writer's handle to the thread. Dropping it waits for all queued tasks, so that nothing
/// modifies the directory after the store has closed.
pub(crate) struct Keeper {
    chores: Option<Sender<Chore>>,
    spares: Receiver<io::Result<Segment>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.chores = None;
        if let Some(thread) = self.thread.take() {
            // A panic in the thread would have aborted the process.
            drop(thread.join());
        }
    }
}

struct Chores {
    log_dir: PathBuf,
    format: Format,
    disk: Disk,
    clock: Arc<dyn Clock>,
    spares: Sender<io::Result<Segment>>,
}

impl Keeper {
    /// Starts the thread.
    pub(crate) fn start(
        log_dir: PathBuf,
        format: Format,
        disk: Disk,
        clock: Arc<dyn Clock>,
    ) -> io::Result<Self> {
        let (chores, incoming) = channel();
        let (outgoing, spares) = channel();
        let worker = Chores { log_dir, format, disk, clock, spares: outgoing };
        let thread = spawn("store-keeper", move || worker.run(&incoming))?;
        Ok(Self { chores: Some(chores), spares, thread: Some(thread) })
    }

    /// Requests preallocation of segment `seq`. Collect it with [`SegmentAllocator::spare`].
    pub(crate) fn prepare(&self, seq: SegmentSeq) {
        self.send(Chore::Prepare(seq));
    }

    /// Returns the requested segment, blocking if its allocation has not finished.
    pub(crate) fn spare(&self) -> io::Result<Segment> {
        self.spares.recv().unwrap_or_else(|_| Err(io::Error::other("the segment allocator exited")))
    }

    /// Writes the index of a full segment.
    pub(crate) fn seal(&self, seq: SegmentSeq, contents: Contents) {
        self.send(Chore::Seal(seq, Box::new(contents)));
    }

    /// Recycles or removes a reclaimed segment, and removes its index.
    pub(crate) fn remove(&self, segment: Arc<Segment>) {
        self.send(Chore::Remove(segment));
    }

    fn send(&self, chore: Chore) {
        if let Some(chores) = &self.chores {
            // If the thread has exited, the next `spare` call reports it.
            drop(chores.send(chore));
        }
    }
}

impl Chores {
    /// Removing files is slow on some disks and must not delay the next allocation, so reclaimed
    /// segments are removed one at a time while idle. The newest few are kept for recycling. The
    /// oldest always goes first, because newer segments may contain the completions of its
    /// messages.
    fn run(&self, incoming: &Receiver<Chore>) {
        let mut finished = VecDeque::new();
        loop {
            let chore = match finished.len() {
                0 | 1 => incoming.recv().ok(),
                2..=KEPT => incoming.recv_timeout(KEPT_FOR).ok(),
                _ => incoming.try_recv().ok(),
            };
            match chore {
                Some(Chore::Prepare(seq)) => drop(self.spares.send(self.make(seq, &mut finished))),
                Some(Chore::Seal(seq, contents)) => self.seal(seq, *contents),
                Some(Chore::Remove(segment)) => finished.push_back(segment),
                None if finished.is_empty() => return,
                None => {
                    // The last segment is removed only at shutdown.
                    let gone = if finished.len() > KEPT { 1 } else { 1.max(finished.len() - 1) };
                    finished.drain(..gone).for_each(|segment| self.remove(segment.seq));
                }
            }
        }
    }

    /// Recycles the oldest reclaimed segment that has no readers, or creates a new one.
    fn make(&self, seq: SegmentSeq, finished: &mut VecDeque<Arc<Segment>>) -> io::Result<Segment> {
        let (dir, now_ms) = (&self.log_dir, self.clock.wall_ms());
        while let Some(segment) = finished.pop_front() {
            match Arc::try_unwrap(segment) {
                Ok(old) => {
                    self.disk.unlink(&index_path(dir, old.seq))?;
                    return old.recycle(dir, seq, &self.format, now_ms, &self.disk);
                }
                Err(read) => self.remove(read.seq),
            }
        }
        Segment::create(dir, seq, &self.format, now_ms, &self.disk)
    }

    /// Writes the index. If that fails, the next startup scans the segment instead.
    fn seal(&self, seq: SegmentSeq, mut contents: Contents) {
        contents.settle(seq, &self.format);
        let path = index_path(&self.log_dir, seq);
        if let Err(err) = self.disk.replace(&path, &contents.encode(seq, &self.format)) {
            tracing::warn!(file = %path.display(), %err, "cannot write a segment's index");
        }
    }

    /// Removes the index first. A segment without an index is only slower to read, but recovery
    /// reports an index without a segment as data loss.
    fn remove(&self, seq: SegmentSeq) {
        for path in [index_path(&self.log_dir, seq), log_path(&self.log_dir, seq)] {
            if let Err(err) = self.disk.unlink(&path) {
                tracing::warn!(file = %path.display(), %err, "cannot remove an old timerlog file");
            }
        }
        if let Err(err) = self.disk.sync_dir(&self.log_dir) {
            tracing::warn!(dir = %self.log_dir.display(), %err, "cannot sync the directory");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::clock::SystemClock;

    const FORMAT: Format = Format::of_test(5, 8192);

    #[test]
    fn all_that_finish_at_once_become_the_next_ones() {
        let dir = tempfile::tempdir().unwrap();
        let log_dir = dir.path().to_owned();
        let clock = Arc::new(SystemClock::new());
        let keeper = Keeper::start(log_dir, FORMAT, Disk::default(), clock).unwrap();
        let next = |seq| {
            keeper.prepare(SegmentSeq(seq));
            keeper.spare().unwrap()
        };
        let finished: Vec<_> = (0..KEPT as u64).map(next).collect();
        for segment in finished {
            segment.file.write_all_at(b"of its former life", 4096).unwrap();
            keeper.remove(Arc::new(segment));
        }
        for seq in 10..10 + KEPT as u64 {
            let mut there = [0; 18];
            next(seq).file.read_exact_at(&mut there, 4096).unwrap();
            assert_eq!(&there, b"of its former life", "{seq}");
        }
        let mut there = [1; 18];
        next(20).file.read_exact_at(&mut there, 4096).unwrap();
        assert_eq!(there, [0; 18]);
    }
}
