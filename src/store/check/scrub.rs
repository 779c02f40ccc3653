//! Background scrubbing: rereads stored data to find corruption while a backup may still exist,
//! instead of when the messages are due. Never modifies files.
//!
//! Runs on its own rate-limited thread, independent of all others.

use std::cell::Cell;
use std::collections::HashSet;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use bytes::Bytes;

use crate::store::context::StoreContext;
use crate::store::corruption::Corruption;
use crate::store::far::{Checkpoint, DAMAGED_CANCEL_FILE, SlotFile};
use crate::store::log::record::RecordCodec;
use crate::store::log::scan::scan;
use crate::store::log::segment::{END_MARKER_LEN, HEADER_LEN, Segment};
use crate::store::log::segment_index::SegmentContents;
use crate::store::query::history::History;

/// Size of each read, unless a record is larger.
const READ_BLOCK_BYTES: usize = 256 << 10;
/// Idle time between the end of one pass and the start of the next.
const PASS_INTERVAL: Duration = Duration::from_secs(3_600);
/// Limit on the corrupt locations that are remembered to avoid reporting them twice.
const MAX_REPORTED_LOCATIONS: usize = 10_000;

/// The pass was interrupted by shutdown.
#[derive(Debug)]
struct Stopped;

/// State of the scrub thread.
pub(crate) struct Scrubber {
    ctx: Arc<StoreContext>,
    history: Arc<History>,
    /// Disconnects at shutdown.
    stop: Receiver<()>,
    reported: HashSet<(PathBuf, u64)>,
    /// Bytes read since the last sleep.
    unthrottled_bytes: Cell<u64>,
}

// === impl Scrubber ===

impl Scrubber {
    pub(crate) fn new(ctx: Arc<StoreContext>, history: Arc<History>, stop: Receiver<()>) -> Self {
        Self { ctx, history, stop, reported: HashSet::new(), unthrottled_bytes: Cell::new(0) }
    }

    /// Repeats passes until shutdown.
    pub(crate) fn run(mut self) {
        while self.pass().and_then(|()| self.sleep(PASS_INTERVAL)).is_ok() {}
    }

    /// Sleeps for `time`, or returns `Err` as soon as shutdown is requested.
    fn sleep(&self, time: Duration) -> Result<(), Stopped> {
        match self.stop.recv_timeout(time) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            _ => Err(Stopped),
        }
    }

    fn pass(&mut self) -> Result<(), Stopped> {
        let mut numbers = self.ctx.segments.numbers();
        // Skip the open segment, which is being written.
        numbers.pop();
        for seq in numbers {
            let Some(segment) = self.ctx.segments.get(seq) else { continue };
            let found = self.verify_segment(&segment)?;
            self.report(&segment.path, found);
        }
        // Corrupt checkpoints are reported by recovery.
        let checkpoint = Checkpoint::read(&self.ctx.dir, &mut |_, _| {});
        let checkpoint = checkpoint.ok().flatten().unwrap_or_default();
        for file in &checkpoint.cancels.files {
            let path = self.ctx.dir.cancel_file_path(file.number);
            let is_intact = file.is_intact(&self.ctx.dir).unwrap_or(false);
            // A missing file may have expired since the checkpoint.
            if !is_intact && path.exists() {
                self.report(&path, vec![Corruption::whole_file(DAMAGED_CANCEL_FILE)]);
            }
            self.throttle(file.len)?;
        }
        for state in checkpoint.files {
            // The file may have been removed since the checkpoint.
            let Ok(file) = SlotFile::open_to_read(&self.ctx.dir, state.number) else {
                continue;
            };
            let mut found = Vec::new();
            let mut offset = state.split;
            while offset < state.len {
                let (end, corruptions) = file.check_block(offset, state.len);
                found.extend(corruptions);
                self.throttle(end - offset)?;
                offset = end;
            }
            self.report(&file.path, found);
        }
        for (number, bytes) in self.history.file_sizes() {
            self.history.scrub(number);
            self.throttle(bytes)?;
        }
        let now_s = self.ctx.clock.wall_ms() / 1_000;
        self.ctx.metrics.store_scrubbed_at.set(now_s);
        Ok(())
    }

    /// Verifies a sealed segment record by record. Falls back to a full scan on any error.
    fn verify_segment(&self, segment: &Segment) -> Result<Vec<Corruption>, Stopped> {
        let dir = &self.ctx.dir;
        let codec = RecordCodec::new(dir.format.store_id);
        // All other readers use offsets, so the file's cursor is free.
        let mut reader = BufReader::with_capacity(READ_BLOCK_BYTES, &segment.file);
        // A recycled segment has stale data after its last record, so take the end from the index.
        let end = SegmentContents::read(dir, segment.seq).map(|index| index.end);
        let (Some(end), Ok(mut offset)) = (end, reader.seek(SeekFrom::Start(HEADER_LEN))) else {
            return self.scan_segment(segment);
        };
        while offset < end {
            let record = read_record(&mut reader, end - offset).unwrap_or_default();
            if codec.check(&record, dir.format.lsn(segment.seq, offset)).is_err() {
                return self.scan_segment(segment);
            }
            offset += record.len() as u64;
            self.throttle(record.len() as u64)?;
        }
        let has_end_marker = reader.bytes().take(END_MARKER_LEN).all(|byte| matches!(byte, Ok(0)));
        if has_end_marker { Ok(Vec::new()) } else { self.scan_segment(segment) }
    }

    /// Reads the whole segment into memory and returns all corrupt ranges.
    fn scan_segment(&self, segment: &Segment) -> Result<Vec<Corruption>, Stopped> {
        self.throttle(self.ctx.dir.format.segment_bytes)?;
        let mut bytes =
            vec![0; usize::try_from(self.ctx.dir.format.segment_bytes).unwrap_or_default()];
        if let Err(err) = segment.read_at(&mut bytes, 0) {
            tracing::error!(file = %segment.path.display(), %err, "scrub cannot read a segment");
            let why = "I/O error while reading the segment";
            return Ok(vec![Corruption::new(0, self.ctx.dir.format.segment_bytes, why)]);
        }
        let mut found = scan(&Bytes::from(bytes), segment.seq, &self.ctx.dir.format);
        found.treat_as_sealed();
        Ok(found.corruptions)
    }

    /// Accounts for `bytes` read and sleeps as needed to respect the rate limit.
    fn throttle(&self, bytes: u64) -> Result<(), Stopped> {
        self.ctx.metrics.store_scrubbed_bytes.inc_by(bytes);
        let unthrottled = self.unthrottled_bytes.get() + bytes;
        // Each sleep overshoots by about 60 us, so sleep once per block, not per record.
        let (sleep_bytes, unthrottled) =
            if unthrottled < READ_BLOCK_BYTES as u64 { (0, unthrottled) } else { (unthrottled, 0) };
        self.unthrottled_bytes.set(unthrottled);
        self.sleep(Duration::from_secs_f64(sleep_bytes as f64 / self.ctx.options.scrub_rate as f64))
    }

    fn report(&mut self, path: &Path, found: Vec<Corruption>) {
        for corruption in found {
            if self.reported.len() < MAX_REPORTED_LOCATIONS
                && self.reported.insert((path.to_path_buf(), corruption.offset))
            {
                self.ctx.metrics.store_damaged.inc();
                corruption.log(path, "found by the background scrub");
            }
        }
    }
}

/// Reads the next record without verifying it. A corrupt length is cut to `max_len`.
fn read_record(reader: &mut impl Read, max_len: u64) -> io::Result<Vec<u8>> {
    let mut len = [0; 4];
    reader.read_exact(&mut len)?;
    let mut record = vec![0; max_len.min(u32::from_le_bytes(len).into()) as usize];
    len.as_slice().chain(reader).read_exact(&mut record)?;
    Ok(record)
}
