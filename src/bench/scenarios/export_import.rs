//! Export and import throughput, and the impact of an export on delayed sends.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::repeat_during;
use crate::bench::admin_client::AdminConn;
use crate::bench::environment::BenchContext;
use crate::bench::load_generator::Workload;
use crate::bench::options::Shape;
use crate::bench::process::ProxyProcess;
use crate::bench::sample::Sample;
use crate::clock::{Clock, SystemClock};
use crate::disk::run_parallel;

/// The number of pages of 5,000 messages to export and import.
const PAGES: usize = 20;
/// The scenario is skipped with fewer pending messages.
const MIN_PENDING_MESSAGES: usize = 200_000;
/// The same concurrency as the `import` command.
const IMPORT_CONCURRENCY: usize = 3;
/// Periods of this length alternate with and without an export, so that noise affects both.
const PERIOD: Duration = Duration::from_secs(1);
const ROUNDS: usize = 4;
const SHAPE: Shape = Shape { connections: 4, window: 64 };

/// Adds the export and import figures, unless the binary lacks the endpoints. `messages` is the
/// number of pending messages.
pub(super) fn add_figures(
    bench: &BenchContext,
    sample: Sample,
    proxy: &ProxyProcess,
    messages: usize,
) -> anyhow::Result<Sample> {
    let mut http = AdminConn::open(proxy.admin)?;
    if messages < MIN_PENDING_MESSAGES
        || http.request("GET", "/api/v1/export?limit=1", "")?.0 == 404
    {
        return Ok(sample);
    }
    let (mut baseline_rate, mut exporting_rate) = (0.0, 0.0);
    for _ in 0..ROUNDS {
        baseline_rate += measure_hold_rate(bench, proxy)? / ROUNDS as f64;
        let export = || http.export(0).next().transpose().map(drop);
        let (rate, _) = repeat_during(Duration::ZERO, export, || measure_hold_rate(bench, proxy))?;
        exporting_rate += rate / ROUNDS as f64;
    }
    let clock = SystemClock::new();
    let pages = http.export(0).take(PAGES).collect::<anyhow::Result<Vec<_>>>()?;
    let export_secs = clock.monotonic().as_secs_f64();
    let count = pages.iter().flatten().filter(|byte| **byte == b'\n').count();

    let other = bench.start_proxy(&bench.binary, "other", &[])?;
    let (clock, next) = (SystemClock::new(), AtomicUsize::new(0));
    let import = || -> anyhow::Result<()> {
        let mut http = AdminConn::open(other.admin)?;
        while let Some(page) = pages.get(next.fetch_add(1, Ordering::Relaxed)) {
            http.request_ok("POST", "/api/v1/import", std::str::from_utf8(page)?, 0)?;
        }
        Ok(())
    };
    run_parallel([&import; IMPORT_CONCURRENCY])?;
    let import_secs = clock.monotonic().as_secs_f64();
    Ok(sample
        .measured("holds_per_s", baseline_rate)
        .measured("holds_while_exporting_per_s", exporting_rate)
        .measured("exported_per_s", count as f64 / export_secs)
        .measured("imported_per_s", count as f64 / import_secs))
}

/// Measures the delayed sends accepted per second.
fn measure_hold_rate(bench: &BenchContext, proxy: &ProxyProcess) -> anyhow::Result<f64> {
    let load = bench.workload(proxy.broker, PERIOD.as_secs() as usize * 400_000);
    let due = SystemClock::new().wall_ms() + 86_400_000;
    Workload { topic: "beside", ..load }.run_for(PERIOD, SHAPE, |_| due)
}
