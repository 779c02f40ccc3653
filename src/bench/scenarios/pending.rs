//! The cost of many pending messages: memory, bytes written, startup time after `kill -9` with a
//! cold page cache, and admin API performance.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{admin_api, alternate, export_import};
use crate::bench::cleanup::evict_page_cache;
use crate::bench::environment::{BenchContext, DATA_DIR};
use crate::bench::load_generator::Workload;
use crate::bench::options::Shape;
use crate::bench::process::{bytes_written, memory_mib};
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::clock::{Clock, EpochMs, SystemClock};

/// Far messages sent per round. They use up to a quarter of `--near-memory` until they are copied.
const MESSAGES_PER_ROUND: usize = 1_000_000;
const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
/// The minimum delay of near messages, long enough to outlast the scenario.
const MIN_NEAR_DELAY_MS: i64 = 240_000;

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let mut case =
        format!("{} messages due in an hour to a year", format_count(bench.options.pending));
    if bench.options.near > 0 {
        case.push_str(&format!(", {} within minutes", format_count(bench.options.near)));
    }
    let slice = |binary: &mut PathBuf| run_slice(bench, binary);
    Ok(vec![alternate(bench, case, 1, &mut bench.builds(), slice)?])
}

fn run_slice(bench: &BenchContext, binary: &Path) -> anyhow::Result<Sample> {
    let (far, near) = (bench.options.pending, bench.options.near);
    let proxy = bench.start_proxy(binary, DATA_DIR, &[])?;
    let clock = SystemClock::new();
    let start_ms = clock.wall_ms();
    let (mut rejected, mut rounds) = (0, Vec::new());
    for first in (0..far).step_by(MESSAGES_PER_ROUND) {
        let round_clock = SystemClock::new();
        // Do not send faster than the proxy copies messages to slot files.
        proxy.await_slot_files(MESSAGES_PER_ROUND)?;
        let messages = MESSAGES_PER_ROUND.min(far - first);
        let load = Workload { first_number: first, ..bench.workload(proxy.broker, messages) };
        load.run_closed_loop(Shape::FILL, |id| Some(start_ms + far_delay(first + id)))?;
        rejected += load.ledger.rejected_count();
        let per_s = messages as f64 / round_clock.monotonic().as_secs_f64();
        let response_p99_ms = load.ledger.response_times().quantile_ms(0.99);
        rounds.push((per_s, response_p99_ms));
        if far > MESSAGES_PER_ROUND {
            let (so_far, per_s) = (format_count(first + messages), format_count(per_s as usize));
            note!(
                "pending: accepted {so_far} of {}, currently {per_s} per second, p99 latency \
                 {response_p99_ms:.1} ms",
                format_count(far)
            );
        }
    }
    let accepted_per_s = far as f64 / clock.monotonic().as_secs_f64();
    if near > 0 {
        // Near messages need the memory that the far messages still occupy.
        proxy.await_slot_files(0)?;
        let due = clock.wall_ms() + MIN_NEAR_DELAY_MS;
        let load = Workload { first_number: far, ..bench.workload(proxy.broker, near) };
        load.run_closed_loop(Shape::FILL, |id| Some(due + (id % 50_000) as i64))?;
        rejected += load.ledger.rejected_count();
    }
    let (memory, first_bytes) = (memory_mib(proxy.process.id), bytes_written(proxy.process.id));
    drop(proxy);
    evict_page_cache(&bench.scratch.dir(DATA_DIR))?;
    let clock = SystemClock::new();
    let proxy = bench.restart(binary, Duration::ZERO)?;
    let startup_secs = clock.monotonic().as_secs_f64();
    // Saturating: a send whose sync timed out is counted as rejected, but is stored.
    let missing = (far + near - rejected).saturating_sub(proxy.metric("store_pending")? as usize);
    proxy.await_slot_files(near)?;
    let bytes =
        first_bytes.zip(bytes_written(proxy.process.id)).map(|(first, second)| first + second);
    let mut sample = Sample::default().measured("accepted_per_s", accepted_per_s);
    if let [(first, first_p99), .., (last, last_p99)] = rounds[..] {
        // Shows whether performance degrades as the store grows.
        sample = sample
            .measured("first_million_per_s", first)
            .measured("last_million_per_s", last)
            .measured("first_million_answer_p99_ms", first_p99)
            .measured("last_million_answer_p99_ms", last_p99);
    }
    let sample = sample
        .measured("memory_mib", memory)
        .measured("start_s", startup_secs)
        .measured("memory_after_start_mib", memory_mib(proxy.process.id))
        .measured("disk_bytes_per_message", bytes.map(|bytes| bytes / (far + near) as f64))
        .counted("messages", far + near - rejected)
        .counted("missing", missing)
        .counted("refused", rejected);
    if proxy.metric("store_keys_ready").is_ok() {
        proxy.await_key_index()?;
    }
    let sample = admin_api::add_figures(sample, &proxy, far)?;
    export_import::add_figures(bench, sample, &proxy, far)
}

/// A deterministic pseudo-random delay between an hour and a year.
pub(super) fn far_delay(id: usize) -> EpochMs {
    let scattered = (id as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 1;
    HOUR_MS + scattered as i64 % (YEAR_MS - HOUR_MS)
}
