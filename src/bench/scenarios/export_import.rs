//! Export and import throughput, and the impact of an export on delayed sends.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::anyhow;

use super::admin_api::Http;
use crate::bench::environment::Bench;
use crate::bench::ledger::Ledger;
use crate::bench::load_generator::Load;
use crate::bench::options::Shape;
use crate::bench::process::Proxy;
use crate::bench::report::Sample;
use crate::clock::{Clock, SystemClock};
use crate::disk::side_by_side;

/// The number of pages of 5,000 messages to export and import.
const PAGES: usize = 20;
/// The scenario is skipped with fewer pending messages.
const LEAST: usize = 200_000;
/// The same concurrency as the `import` command.
const AT_ONCE: usize = 3;
/// Periods of this length alternate with and without an export, so that noise affects both.
const SLICE: Duration = Duration::from_secs(1);
const ROUNDS: usize = 4;
const SHAPE: Shape = Shape { connections: 4, window: 64 };

/// Adds the export and import figures, unless the binary lacks the endpoints. `messages` is the
/// number of pending messages.
pub(super) fn add_to(
    bench: &Bench,
    sample: Sample,
    proxy: &Proxy,
    messages: usize,
) -> anyhow::Result<Sample> {
    let mut http = Http::open(proxy.admin)?;
    if messages < LEAST || http.ask("GET", "/api/v1/export?limit=1", "")?.0 == 404 {
        return Ok(sample);
    }
    let (mut alone, mut beside) = (0.0, 0.0);
    for _ in 0..ROUNDS {
        alone += holds(bench, proxy)? / ROUNDS as f64;
        beside += while_exporting(&mut http, || holds(bench, proxy))? / ROUNDS as f64;
    }
    let clock = SystemClock::new();
    let pages = pages(&mut Http::open(proxy.admin)?, PAGES)?;
    let exported = clock.monotonic().as_secs_f64();
    let count = pages.iter().flatten().filter(|byte| **byte == b'\n').count();

    let other = bench.start(&bench.binary, &bench.scratch.dir("other")?, Duration::ZERO)?;
    let (clock, next) = (SystemClock::new(), AtomicUsize::new(0));
    let import = || -> anyhow::Result<()> {
        let mut http = Http::open(other.admin)?;
        while let Some(page) = pages.get(next.fetch_add(1, Ordering::Relaxed)) {
            http.must("POST", "/api/v1/import", std::str::from_utf8(page)?)?;
        }
        Ok(())
    };
    side_by_side([&import; AT_ONCE])?;
    let imported = clock.monotonic().as_secs_f64();
    Ok(sample
        .measured("holds_per_s", alone)
        .measured("holds_while_exporting_per_s", beside)
        .measured("exported_per_s", count as f64 / exported)
        .measured("imported_per_s", count as f64 / imported))
}

fn while_exporting<T>(
    http: &mut Http,
    measure: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let ended = AtomicBool::new(false);
    thread::scope(|scope| {
        let exports = scope.spawn(|| -> anyhow::Result<()> {
            while !ended.load(Ordering::Relaxed) {
                pages(http, 1)?;
            }
            Ok(())
        });
        let measured = measure();
        ended.store(true, Ordering::Relaxed);
        exports.join().map_err(|_| anyhow!("the export thread panicked"))??;
        measured
    })
}

/// Exports up to `count` pages from the beginning.
fn pages(http: &mut Http, count: usize) -> anyhow::Result<Vec<Vec<u8>>> {
    let (mut pages, mut after) = (Vec::new(), String::new());
    while pages.len() < count {
        let path = format!("/api/v1/export?limit=5000{after}");
        pages.push(http.must("GET", &path, "")?);
        let Some(next) = &http.next else { break };
        after = format!("&after={next}");
    }
    Ok(pages)
}

/// Measures the delayed sends accepted per second.
fn holds(bench: &Bench, proxy: &Proxy) -> anyhow::Result<f64> {
    let ledger = Ledger::new(SLICE.as_secs() as usize * 400_000);
    let load = Load {
        broker: proxy.broker,
        topic: "beside",
        body: bench.options.body,
        delayed: true,
        encrypted: false,
        ahead: Duration::ZERO,
        first: 0,
        ledger: &ledger,
    };
    let clock = SystemClock::new();
    let due = clock.wall_ms() + 86_400_000;
    load.closed(SHAPE, |_| (clock.monotonic() < SLICE).then_some(due))?;
    Ok(ledger.accepted_count() as f64 / clock.monotonic().as_secs_f64())
}
