//! Prepares a proxy to deliver messages from a slot file that is not in the page cache.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::bench::cleanup::evict_page_cache;
use crate::bench::environment::{BenchContext, DATA_DIR, Testbed};
use crate::bench::ledger::TimingLedger;
use crate::bench::load_generator::Workload;
use crate::bench::options::Shape;
use crate::clock::{Clock, EpochMs, SystemClock};

/// The lowest expected send rate of a proxy, used to finish sending before the due time.
pub(super) const ACCEPTED_PER_S: f64 = 25_000.0;
/// A delay beyond the near boundary.
const FAR_DELAY: Duration = Duration::from_secs(3_600);

/// Returns a testbed with `messages` pending messages, and a base time in the near future. Message
/// `id` is due `after_ms(id)` after that time.
///
/// The messages are sent with an extra hour of delay, which puts them in a slot file. The proxy is
/// then restarted with its clock an hour ahead.
pub(super) fn prepare(
    bench: &BenchContext,
    binary: &Path,
    messages: usize,
    after_ms: impl Fn(usize) -> EpochMs + Sync,
) -> anyhow::Result<(Testbed, EpochMs)> {
    let data = bench.scratch.fresh_dir(DATA_DIR)?;
    let ledger = Arc::new(TimingLedger::new(messages));
    let testbed = bench.stub_testbed(bench.restart(binary, Duration::ZERO)?, Arc::clone(&ledger));
    // Allow for two restarts, plus a margin because messages that are due soon are prefetched.
    let until_due = Duration::from_secs_f64(6.0 + messages as f64 / ACCEPTED_PER_S);
    let first_ms = SystemClock::new().wall_ms() + until_due.as_millis() as i64;
    let load = Workload { clock_offset: FAR_DELAY, ..testbed.workload(bench.options.body) };
    load.run_closed_loop(Shape::FILL, |id| Some(first_ms + after_ms(id)))?;
    drop(testbed);
    // A restart copies the far messages from the timerlog to slot files.
    bench.restart(binary, Duration::ZERO)?.await_slot_files(0)?;
    let proxy = bench.restart(binary, FAR_DELAY)?;
    proxy.await_key_index()?;
    evict_page_cache(&data)?;
    Ok((bench.stub_testbed(proxy, ledger), first_ms))
}
