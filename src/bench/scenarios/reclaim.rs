//! The disk space left after most far messages are cancelled, and the latency of sends meanwhile.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use super::admin_api::{BULK_SIZE, bulk_cancel, with_background_sends};
use super::alternate;
use crate::bench::admin_client::AdminConn;
use crate::bench::environment::{BenchContext, DATA_DIR};
use crate::bench::options::Shape;
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::clock::{Clock, EpochMs, SystemClock};

const DAY_MS: EpochMs = 86_400_000;
/// The directory must be within the capacity formula by then.
const MAX_WAIT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
pub(super) const MIB: f64 = (1 << 20) as f64;

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let messages = format_count(bench.options.pending);
    let case = format!("{messages} messages due in 30 to 60 days, 95% cancelled");
    let slice = |binary: &mut PathBuf| run_slice(bench, binary);
    Ok(vec![alternate(bench, case, 1, &mut bench.builds(), slice)?])
}

fn run_slice(bench: &BenchContext, binary: &Path) -> anyhow::Result<Sample> {
    let (messages, data) = (bench.options.pending, bench.scratch.dir(DATA_DIR));
    let proxy = bench.start_proxy(binary, DATA_DIR, &[])?;
    let load = bench.workload(proxy.broker, messages);
    let start_ms = SystemClock::new().wall_ms();
    let due = |id| Some(start_ms + 30 * DAY_MS + (id as EpochMs * 7_777_777) % (30 * DAY_MS));
    load.run_closed_loop(Shape::FILL, due)?;
    proxy.await_slot_files(0)?;
    proxy.await_key_index()?;
    let formula = bench.options.required_disk_bytes(messages.div_ceil(20));
    let sample = Sample::default().measured("before_mib", bytes_in(&data) as f64 / MIB);
    let sample = with_background_sends(&proxy, messages, 8, |sends| {
        let start = sends.now();
        thread::sleep(4 * bench.options.slice);
        let idle = start..sends.now();
        let cancelled: Vec<_> = (0..messages).filter(|id| id % 20 != 0).collect();
        let mut http = AdminConn::open(proxy.admin)?;
        cancelled.chunks(BULK_SIZE).try_for_each(|ids| bulk_cancel(&mut http, ids))?;
        let cancelled_at = sends.now();
        let (took, bytes) = await_size(&data, formula);
        let compacting = cancelled_at..sends.now();
        let p99 = |period| sends.response_times_in(&[period]).quantile_ms(0.99);
        Ok(sample
            .measured("after_mib", bytes as f64 / MIB)
            .measured("formula_mib", formula as f64 / MIB)
            .measured("reclaimed_after_s", took.as_secs_f64())
            .measured("answer_p99_ms", p99(idle))
            .measured("answer_while_compacting_p99_ms", p99(compacting)))
    })?;
    Ok(sample.counted("messages", load.ledger.accepted_count()))
}

/// Waits until the directory has at most `limit` bytes. Returns how long that took, and its size.
pub(super) fn await_size(data: &Path, limit: u64) -> (Duration, u64) {
    let clock = SystemClock::new();
    loop {
        thread::sleep(POLL_INTERVAL);
        let bytes = bytes_in(data);
        if bytes <= limit || clock.monotonic() >= MAX_WAIT {
            return (clock.monotonic(), bytes);
        }
    }
}

/// The allocated bytes below a directory. Files that are deleted meanwhile count as empty.
pub(super) fn bytes_in(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_in(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    };
    entries.map(size).sum()
}
