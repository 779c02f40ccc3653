//! A bounded queue of log lines, which a thread of its own writes.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder};

/// About a megabyte of ordinary lines.
const MAX_LINES: usize = 4_096;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct LineQueue {
    sender: NonBlocking,
    progress: Arc<Progress>,
}

struct Progress {
    counts: Mutex<Counts>,
    changed: Condvar,
    dropped: Counter,
}

#[derive(Default)]
struct Counts {
    queued: u64,
    /// Includes the lines whose write has failed.
    written: u64,
    /// The value of `written` when a flush last timed out.
    stalled_at: Option<u64>,
}

struct CountingWriter<W> {
    inner: W,
    progress: Arc<Progress>,
}

impl<W: Write> Write for CountingWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.inner.write_all(line).is_err() {
            self.progress.dropped.inc();
        }
        self.progress.counts.lock().written += 1;
        self.progress.changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl LineQueue {
    /// `writer` must have no buffer. `dropped` counts the lines that it does not get.
    pub(super) fn start(writer: impl Write + Send + 'static, dropped: Counter) -> Self {
        let progress =
            Arc::new(Progress { counts: Mutex::default(), changed: Condvar::new(), dropped });
        let builder = NonBlockingBuilder::default().buffered_lines_limit(MAX_LINES).lossy(true);
        let writer = CountingWriter { inner: writer, progress: Arc::clone(&progress) };
        let (sender, guard) = builder.thread_name("log").finish(writer);
        // Dropping it with a full queue prints to stdout, which may be the same blocked pipe.
        std::mem::forget(guard);
        Self { sender, progress }
    }

    pub(super) fn push(&self, line: &[u8]) {
        let (mut sender, errors) = (self.sender.clone(), self.sender.error_counter());
        // The lock attributes a change of the library's counter to this line.
        let mut counts = self.progress.counts.lock();
        let dropped_before = errors.dropped_lines();
        if sender.write_all(line).is_ok() && errors.dropped_lines() == dropped_before {
            counts.queued += 1;
        } else {
            self.progress.dropped.inc();
        }
    }

    /// Waits for the lines that are queued now. It does not wait again for a reader that is stuck.
    pub(super) fn flush(&self) {
        let mut counts = self.progress.counts.lock();
        let queued = counts.queued;
        let must_wait = |it: &mut Counts| it.written < queued && it.stalled_at != Some(it.written);
        if self.progress.changed.wait_while_for(&mut counts, must_wait, FLUSH_TIMEOUT).timed_out() {
            counts.stalled_at = Some(counts.written);
        }
    }
}
