//! The cost of many pending messages: memory, bytes written, startup time after `kill -9` with a
//! cold page cache, and admin API performance.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{admin_api, alternate, export_import};
use crate::bench::cleanup::make_cold;
use crate::bench::environment::Bench;
use crate::bench::ledger::Ledger;
use crate::bench::load_generator::Load;
use crate::bench::options::{Part, Shape};
use crate::bench::process::{Proxy, memory_mib, written};
use crate::bench::report::{Case, Sample, count};
use crate::clock::{Clock, EpochMs, SystemClock};

const SHAPE: Shape = Shape { connections: 4, window: 256 };
/// Far messages sent per round. They use up to a quarter of `--near-memory` until they are copied.
const AT_ONCE: usize = 1_000_000;
const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
/// The minimum delay of near messages, long enough to outlast the scenario.
const NEAR_MS: i64 = 240_000;

pub(super) fn measure(bench: &Bench) -> anyhow::Result<Vec<Case>> {
    let mut case = format!("{} messages due in an hour to a year", count(bench.options.pending));
    if bench.options.near > 0 {
        case.push_str(&format!(", {} within minutes", count(bench.options.near)));
    }
    let slice = |binary: &PathBuf| slice(bench, binary);
    Ok(vec![alternate(Part::Pending, case, 1, &bench.builds(), slice)?])
}

fn slice(bench: &Bench, binary: &Path) -> anyhow::Result<Sample> {
    let (far, near) = (bench.options.pending, bench.options.near);
    let data = bench.scratch.dir("data")?;
    let start = || bench.start(binary, &data, Duration::ZERO);
    let proxy = start()?;
    let clock = SystemClock::new();
    let began = clock.wall_ms();
    let (mut refused, mut parts) = (0, Vec::new());
    for first in (0..far).step_by(AT_ONCE) {
        let part = SystemClock::new();
        // Do not send faster than the proxy copies messages to slot files.
        proxy.settled(AT_ONCE)?;
        let messages = AT_ONCE.min(far - first);
        let ledger = hold(bench, &proxy, first, messages, |id| began + far_delay(first + id))?;
        refused += ledger.refused_count();
        let per_s = messages as f64 / part.monotonic().as_secs_f64();
        let answer_p99_ms = ledger.answer_times().ms(0.99);
        parts.push((per_s, answer_p99_ms));
        if far > AT_ONCE {
            let (so_far, per_s) = (count(first + messages), count(per_s as usize));
            note!(
                "pending: accepted {so_far} of {}, currently {per_s} per second, p99 latency \
                 {answer_p99_ms:.1} ms",
                count(far)
            );
        }
    }
    let accepted_per_s = far as f64 / clock.monotonic().as_secs_f64();
    if near > 0 {
        // Near messages need the memory that the far messages still occupy.
        proxy.settled(0)?;
        let due = clock.wall_ms() + NEAR_MS;
        refused += hold(bench, &proxy, far, near, |id| due + (id % 50_000) as i64)?.refused_count();
    }
    let (memory, first_bytes) = (memory_mib(proxy.process.id), written(proxy.process.id));
    drop(proxy);
    make_cold(&data)?;
    let clock = SystemClock::new();
    let proxy = start()?;
    let started = clock.monotonic().as_secs_f64();
    // Saturating: a send whose sync timed out is counted as rejected, but is stored.
    let missing = (far + near - refused).saturating_sub(proxy.metric("store_pending")? as usize);
    proxy.settled(near)?;
    let bytes = first_bytes.zip(written(proxy.process.id)).map(|(first, second)| first + second);
    let mut sample = Sample::default().measured("accepted_per_s", accepted_per_s);
    if let [(first, first_p99), .., (last, last_p99)] = parts[..] {
        // Shows whether performance degrades as the store grows.
        sample = sample
            .measured("first_million_per_s", first)
            .measured("last_million_per_s", last)
            .measured("first_million_answer_p99_ms", first_p99)
            .measured("last_million_answer_p99_ms", last_p99);
    }
    let sample = sample
        .known("memory_mib", memory)
        .measured("start_s", started)
        .known("memory_after_start_mib", memory_mib(proxy.process.id))
        .known("disk_bytes_per_message", bytes.map(|bytes| bytes / (far + near) as f64))
        .counted("messages", far + near - refused)
        .counted("missing", missing)
        .counted("refused", refused);
    if proxy.metric("store_keys_ready").is_ok() {
        proxy.indexed()?;
    }
    let sample = admin_api::add_to(sample, &proxy, far)?;
    export_import::add_to(bench, sample, &proxy, far)
}

/// Sends `messages` delayed messages and returns their ledger.
fn hold(
    bench: &Bench,
    proxy: &Proxy,
    first: usize,
    messages: usize,
    due: impl Fn(usize) -> EpochMs + Sync,
) -> anyhow::Result<Ledger> {
    let ledger = Ledger::new(messages);
    let load = Load {
        broker: proxy.broker,
        topic: "bench",
        body: bench.options.body,
        delayed: true,
        encrypted: false,
        ahead: Duration::ZERO,
        first,
        ledger: &ledger,
    };
    load.closed(SHAPE, |id| (id < messages).then(|| due(id)))?;
    Ok(ledger)
}

/// A deterministic pseudo-random delay between an hour and a year.
fn far_delay(id: usize) -> EpochMs {
    let scattered = (id as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 1;
    HOUR_MS + scattered as i64 % (YEAR_MS - HOUR_MS)
}
