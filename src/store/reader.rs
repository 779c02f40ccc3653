//! Reads held messages in file order on dedicated threads. Uses `pread` instead of `mmap`, so that
//! a bad sector causes an error and not SIGBUS.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use bytes::{Bytes, BytesMut};
use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;
use rustix::io::{ReadWriteFlags, preadv2};
use tokio::sync::oneshot;

use super::error::ReadError;
use super::far::slot_path;
use super::log::lock_and_format::Format;
use super::log::record::{ALIGN, Codec};
use super::log::segment::{Segment, SegmentSeq, log_path};
use super::log::segments::Segments;
use super::message::{Due, Held};
use super::near::relocated::Moved;
use super::thread::spawn;
use crate::disk::want;

/// Up to this many cached records are read on the calling thread, which is cheaper than waking a
/// reader. Larger requests are offloaded, because the caller is busy then.
const FEW: usize = 4;
/// One thread can wait for the disk while the other serves cached reads.
const THREADS: usize = 2;
/// Records at most this far apart are read with one system call.
const GAP: u64 = 4 << 10;
/// Size limit of one read, unless a single record is larger.
const RUN: u64 = 256 << 10;

/// The result for each entry, in request order.
pub(super) type Outcome = Vec<(Due, Result<Held, ReadError>)>;

struct Job {
    dues: Vec<Due>,
    reply: oneshot::Sender<Outcome>,
}

/// The handle to the reader threads, which exit when it is dropped.
pub(super) struct Reader {
    source: Source,
    jobs: Arc<Jobs>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.jobs.waiting.lock().ended = true;
        self.jobs.bell.notify_all();
    }
}

/// Queued reads. This wakes one thread per job; a shared channel receiver would wake two, one for
/// the job and one for the receiver's lock.
#[derive(Default)]
struct Jobs {
    waiting: Mutex<Queue>,
    bell: Condvar,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    ended: bool,
}

impl Jobs {
    fn push(&self, job: Job) {
        self.waiting.lock().jobs.push_back(job);
        self.bell.notify_one();
    }

    /// Waits for the next job. Returns `None` once the queue is closed and empty.
    fn pop(&self) -> Option<Job> {
        let mut waiting = self.waiting.lock();
        loop {
            if let Some(job) = waiting.jobs.pop_front() {
                return Some(job);
            }
            if waiting.ended {
                return None;
            }
            self.bell.wait(&mut waiting);
        }
    }
}

/// Locates and reads records in segments and slot files.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) log_dir: PathBuf,
    pub(super) far_dir: PathBuf,
    pub(super) format: Format,
    pub(super) segments: Arc<Segments>,
    pub(super) moved: Arc<Moved>,
    /// Counts corrupt records.
    pub(super) damaged: Counter,
}

impl Reader {
    pub(super) fn start(source: &Source) -> io::Result<Self> {
        let jobs = Arc::new(Jobs::default());
        for _ in 0..THREADS {
            let (source, jobs) = (source.clone(), Arc::clone(&jobs));
            spawn("store-reader", move || source.run(&jobs))?;
        }
        Ok(Self { source: source.clone(), jobs })
    }

    /// Reads all of `dues`. Returns `None` if the threads have exited.
    pub(super) async fn read(&self, dues: Vec<Due>) -> Option<Outcome> {
        if let Some(cached) = self.source.read_few(&dues) {
            return Some(cached);
        }
        let (reply, outcome) = oneshot::channel();
        self.jobs.push(Job { dues, reply });
        outcome.await.ok()
    }
}

impl Source {
    fn run(&self, jobs: &Jobs) {
        while let Some(job) = jobs.pop() {
            // The caller may have stopped waiting.
            drop(job.reply.send(self.read(job.dues)));
        }
    }

    /// Prefetches the records of messages that are due soon into the page cache.
    pub(super) fn read_ahead(&self, coming: &Receiver<Vec<Due>>) {
        for dues in coming {
            let dues: Vec<_> = dues.into_iter().map(|due| self.moved.find(due)).collect();
            let (_, runs) = self.plan(&dues);
            for runs in runs.chunk_by(|a, b| a.file == b.file) {
                if let Some(open) = self.open(runs[0].file) {
                    runs.iter().for_each(|run| open.want(run.start, run.len));
                }
            }
        }
    }

    /// Reads a few timerlog records without blocking. Returns `None` unless all are cached.
    fn read_few(&self, dues: &[Due]) -> Option<Outcome> {
        let read = |asked: &Due| {
            let due = self.moved.find(*asked);
            let (Body::Segment(seq), start) = self.place(due) else { return None };
            let record =
                Open::Segment(self.segments.get(seq)?).read_cached(start, due.len.into())?;
            Some((*asked, self.held(&Codec::new(self.format.store_id), &record, 0, due)))
        };
        if dues.len() <= FEW { dues.iter().map(read).collect() } else { None }
    }

    fn read(&self, dues: Vec<Due>) -> Outcome {
        let asked = dues;
        let dues: Vec<_> = asked.iter().map(|due| self.moved.find(*due)).collect();
        let (order, runs) = self.plan(&dues);
        let mut outcome: Vec<_> = dues.iter().map(|_| None).collect();
        let mut take = |run: &Run, open: &Open, bytes: io::Result<Bytes>| {
            for &i in &order[run.of.clone()] {
                outcome[i] = Some(self.take(dues[i], run, open, &bytes));
            }
        };
        let mut cold = Vec::new();
        for run in runs {
            let Some(open) = self.open(run.file) else {
                continue;
            };
            match open.read_cached(run.start, run.len) {
                Some(bytes) => take(&run, &open, Ok(bytes)),
                None => cold.push((run, open)),
            }
        }
        // All of these have been prefetched, so the disk reads them in parallel.
        for (run, open) in cold {
            take(&run, &open, open.read(run.start, run.len));
        }
        let read = dues.iter().zip(outcome);
        let read = read.map(|(due, read)| read.unwrap_or_else(|| Err(self.gone(*due))));
        asked.into_iter().zip(read).collect()
    }

    /// Returns the indexes of `dues` in file order, and merges neighboring records into runs.
    fn plan(&self, dues: &[Due]) -> (Vec<usize>, Vec<Run>) {
        let mut order: Vec<usize> = (0..dues.len()).collect();
        order.sort_unstable_by_key(|i| self.place(dues[*i]));
        let mut runs: Vec<Run> = Vec::new();
        for (at, i) in order.iter().enumerate() {
            let (file, start) = self.place(dues[*i]);
            let end = start + u64::from(dues[*i].len);
            match runs.last_mut() {
                Some(run) if run.takes(file, start, end) => {
                    run.len = end - run.start;
                    run.of.end = at + 1;
                }
                _ => runs.push(Run { file, start, len: end - start, of: at..at + 1 }),
            }
        }
        (order, runs)
    }

    /// File and offset of a record.
    fn place(&self, due: Due) -> (Body, u64) {
        if due.home.is_log() {
            let (seq, offset) = self.format.place(due.lsn);
            (Body::Segment(seq), offset)
        } else {
            (Body::Slot(due.home.file), u64::from(due.home.at) * ALIGN as u64)
        }
    }

    /// Decodes one record from the result of reading its run.
    fn take(
        &self,
        due: Due,
        run: &Run,
        open: &Open,
        bytes: &io::Result<Bytes>,
    ) -> Result<Held, ReadError> {
        let codec = Codec::new(self.format.store_id);
        let at = self.place(due).1;
        match bytes {
            Ok(bytes) => self.held(&codec, bytes, at - run.start, due),
            // Retry this record alone, so that a bad sector does not fail its neighbors.
            Err(_) => match open.read(at, due.len.into()) {
                Ok(bytes) => self.held(&codec, &bytes, 0, due),
                Err(err) => Err(self.io(due, &err)),
            },
        }
    }

    fn open(&self, file: Body) -> Option<Open> {
        match file {
            Body::Segment(seq) => self.segments.get(seq).map(Open::Segment),
            // Not cached: few are read at a time, and an open handle would delay freeing the file.
            Body::Slot(number) => File::open(slot_path(&self.far_dir, number)).ok().map(Open::Slot),
        }
    }

    fn held(&self, codec: &Codec, bytes: &Bytes, at: u64, due: Due) -> Result<Held, ReadError> {
        let start = usize::try_from(at).unwrap_or(usize::MAX);
        let record = bytes.get(start..).unwrap_or_default();
        codec
            .check(record, due.lsn)
            .and_then(|record| record.held(bytes))
            .map_err(|invalid| self.damaged(due, invalid.why()))
    }

    fn damaged(&self, due: Due, why: &'static str) -> ReadError {
        self.damaged.inc();
        let (file, offset) = self.place(due);
        ReadError::Damaged { file: self.path(file), offset, why }
    }

    fn io(&self, due: Due, err: &io::Error) -> ReadError {
        if err.kind() == io::ErrorKind::UnexpectedEof {
            return self.damaged(due, "the file is truncated");
        }
        let (file, offset) = self.place(due);
        ReadError::Io { file: self.path(file), offset, why: err.to_string() }
    }

    fn gone(&self, due: Due) -> ReadError {
        self.damaged(due, "the file is missing or cannot be opened")
    }

    fn path(&self, file: Body) -> PathBuf {
        match file {
            Body::Segment(seq) => log_path(&self.log_dir, seq),
            Body::Slot(number) => slot_path(&self.far_dir, number),
        }
    }
}

/// Neighboring records that are read with one system call.
struct Run {
    file: Body,
    start: u64,
    len: u64,
    /// Their indexes in the list sorted by file order.
    of: Range<usize>,
}

impl Run {
    /// Whether the next record in file order can join this run.
    fn takes(&self, file: Body, start: u64, end: u64) -> bool {
        file == self.file && start <= self.start + self.len + GAP && end - self.start <= RUN
    }
}

/// Identifies a file that contains records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Body {
    Segment(SegmentSeq),
    Slot(u32),
}

enum Open {
    Segment(Arc<Segment>),
    Slot(File),
}

impl Open {
    fn file(&self) -> &File {
        match self {
            Self::Segment(segment) => &segment.file,
            Self::Slot(file) => file,
        }
    }

    /// Reads from the page cache only. On a miss, starts a prefetch and returns `None`.
    fn read_cached(&self, offset: u64, len: u64) -> Option<Bytes> {
        let mut bytes = BytesMut::zeroed(usize::try_from(len).ok()?);
        let into = &mut [IoSliceMut::new(&mut bytes)];
        let read = preadv2(self.file(), into, offset, ReadWriteFlags::NOWAIT);
        if read.is_ok_and(|read| read == bytes.len()) {
            return Some(bytes.freeze());
        }
        self.want(offset, len);
        None
    }

    fn want(&self, offset: u64, len: u64) {
        want(self.file(), offset, len);
    }

    fn read(&self, offset: u64, len: u64) -> io::Result<Bytes> {
        let mut bytes = BytesMut::zeroed(usize::try_from(len).map_err(io::Error::other)?);
        self.file().read_exact_at(&mut bytes, offset)?;
        Ok(bytes.freeze())
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{Advice, fadvise};

    use super::*;

    /// On a file system without `RWF_NOWAIT`, every cached read is a miss.
    #[test]
    fn what_has_left_memory_is_read_from_disk() {
        let file = tempfile::tempfile().unwrap();
        let bytes: Vec<u8> = (0..1u32 << 16).flat_map(u32::to_le_bytes).collect();
        file.write_all_at(&bytes, 0).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
        let open = Open::Slot(file);
        for (start, len) in [(0, 100), (70_001, 9_000), (200_000, 62_144)] {
            let expected = &bytes[start..start + len];
            let (start, len) = (start as u64, len as u64);
            assert!(open.read_cached(start, len).is_none_or(|cached| cached == expected));
            assert_eq!(open.read(start, len).unwrap(), expected);
            assert!(open.read_cached(start, len).is_none_or(|cached| cached == expected));
        }
        assert!(open.read_cached(262_143, 2).is_none(), "read past the end of the file");
        assert!(open.read(262_143, 2).is_err());
    }
}
