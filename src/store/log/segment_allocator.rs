//! The log's chores, on a thread of their own, so that the writer never waits for them: the next
//! segment is made ahead, full ones get their index, finished ones go.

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

/// Finished segments that wait to be used again: a checkpoint lets go of several at once, and the next ones
/// are soon wanted.
const KEPT: usize = 4;
/// How long they wait before their room is given back, but for that of the last one: it waits until it is wanted.
const KEPT_FOR: Duration = Duration::from_secs(45);

/// What the keeper is asked to do.
enum Chore {
    Prepare(SegmentSeq),
    Seal(SegmentSeq, Box<Contents>),
    Remove(Arc<Segment>),
}

/// The writer's end. Dropping it waits until all chores are done, so that nothing touches the
/// directory once the store has ended.
pub(crate) struct Keeper {
    chores: Option<Sender<Chore>>,
    spares: Receiver<io::Result<Segment>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.chores = None;
        if let Some(thread) = self.thread.take() {
            // A panic in it has ended the process.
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

    /// Asks for segment `seq` ahead of its need; [`Keeper::spare`] hands it over.
    pub(crate) fn prepare(&self, seq: SegmentSeq) {
        self.send(Chore::Prepare(seq));
    }

    /// The segment last prepared; waits for it where the log grew faster than the disk allots.
    pub(crate) fn spare(&self) -> io::Result<Segment> {
        self.spares.recv().unwrap_or_else(|_| Err(io::Error::other("the store's keeper has ended")))
    }

    /// Writes the index of a full segment.
    pub(crate) fn seal(&self, seq: SegmentSeq, contents: Contents) {
        self.send(Chore::Seal(seq, Box::new(contents)));
    }

    /// Removes a finished segment and its index, or makes a new one of it.
    pub(crate) fn remove(&self, segment: Arc<Segment>) {
        self.send(Chore::Remove(segment));
    }

    fn send(&self, chore: Chore) {
        if let Some(chores) = &self.chores {
            // A keeper that ended early shows at the next spare.
            drop(chores.send(chore));
        }
    }
}

impl Chores {
    /// Removing many files takes long on some disks, and whoever accepts messages waits for the next
    /// segment: finished ones go one by one, when nothing else is to be done. The last of them wait to be
    /// the next segments. Never a younger one before an older: it may have the ends of the older one's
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
                    // The last one is only let go at the end.
                    let gone = if finished.len() > KEPT { 1 } else { 1.max(finished.len() - 1) };
                    finished.drain(..gone).for_each(|segment| self.remove(segment.seq));
                }
            }
        }
    }

    /// Of the oldest finished segment, unless somebody still reads it.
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

    /// A failure costs only a scan at the next start.
    fn seal(&self, seq: SegmentSeq, mut contents: Contents) {
        contents.settle(seq, &self.format);
        let path = index_path(&self.log_dir, seq);
        if let Err(err) = self.disk.replace(&path, &contents.encode(seq, &self.format)) {
            tracing::warn!(file = %path.display(), %err, "cannot write a segment's index");
        }
    }

    /// The index goes before its segment: a segment without an index is only slower to read, while
    /// an index without a segment tells a start that a file was lost.
    fn remove(&self, seq: SegmentSeq) {
        for path in [index_path(&self.log_dir, seq), log_path(&self.log_dir, seq)] {
            if let Err(err) = self.disk.unlink(&path) {
                tracing::warn!(file = %path.display(), %err, "cannot remove a finished file");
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
