//! Admin API latency and throughput with many pending messages and concurrent delayed sends.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::ensure;

use crate::api::selection::SelectionFound;
use crate::bench::admin_client::{AdminConn, MAX_RETRIES};
use crate::bench::http_cancels::cancel_all;
use crate::bench::ledger::TimingLedger;
use crate::bench::load_generator::{Workload, unique_key};
use crate::bench::options::Shape;
use crate::bench::process::ProxyProcess;
use crate::bench::sample::Sample;
use crate::clock::{Clock, SystemClock};

const CONNECTIONS: usize = 8;
const CANCELS: usize = 32_000;
const LOOKUP_REQUESTS: usize = 1_000;
pub(super) const BULK_SIZE: usize = 50_000;
/// The number of requests to each of the topics and forecast endpoints.
const SUMMARY_REQUESTS: usize = 20;
const MAX_BACKGROUND_SENDS: usize = 500_000;
/// Idle and listing periods of this length alternate, so that noise affects both equally.
const LIST_PERIOD: Duration = Duration::from_millis(400);
const ROUNDS: usize = 10;
const SEND_INTERVAL: Duration = Duration::from_millis(1);

/// Adds the admin API figures, unless the binary lacks the endpoints or there are too few messages.
/// The generator's messages `0..messages` must be pending.
pub(super) fn add_figures(
    sample: Sample,
    proxy: &ProxyProcess,
    messages: usize,
) -> anyhow::Result<Sample> {
    let mut http = AdminConn::open(proxy.admin)?;
    if http.request("GET", "/api/v1/forecast", "")?.0 == 404 || messages < 4 * BULK_SIZE {
        return Ok(sample);
    }
    // Wait for the key index to catch up.
    let first = format!("/api/v1/timers/{}", unique_key(0));
    http.request_ok("GET", &first, "", MAX_RETRIES)?;
    with_background_sends(proxy, messages, 1_024, |ledger| {
        let sample = measure_list_impact(sample, &mut http, ledger)?;
        let sample = measure_search(sample, &mut http, ledger, messages)?;
        measure_endpoints(sample, proxy, &mut http, messages)
    })
}

/// Runs `measure` while one synchronous sender holds a message per millisecond.
pub(super) fn with_background_sends(
    proxy: &ProxyProcess,
    first_number: usize,
    body: usize,
    measure: impl FnOnce(&TimingLedger) -> anyhow::Result<Sample>,
) -> anyhow::Result<Sample> {
    let load = Workload::delayed(proxy.broker, "meanwhile", body, MAX_BACKGROUND_SENDS);
    let load = Workload { first_number, ..load };
    let stopped = AtomicBool::new(false);
    let due = SystemClock::new().wall_ms() + 7_200_000;
    thread::scope(|scope| {
        let holds = scope.spawn(|| {
            load.run_closed_loop(Shape::ONE_AT_A_TIME, |_| {
                thread::sleep(SEND_INTERVAL);
                if stopped.load(Ordering::Relaxed) { None } else { Some(due) }
            })
        });
        let figures = measure(&load.ledger);
        stopped.store(true, Ordering::Relaxed);
        holds.join().map_err(|_| anyhow::anyhow!("the load generator panicked"))??;
        figures
    })
}

/// Measures the latency of delayed sends with and without concurrent list requests.
fn measure_list_impact(
    sample: Sample,
    http: &mut AdminConn,
    ledger: &TimingLedger,
) -> anyhow::Result<Sample> {
    let (mut idle, mut listing) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let start = ledger.now();
        thread::sleep(LIST_PERIOD);
        let (middle, clock) = (ledger.now(), SystemClock::new());
        while clock.monotonic() < LIST_PERIOD {
            http.get("/api/v1/timers?topic=bench&limit=1000")?;
        }
        idle.push(start..middle);
        listing.push(middle..ledger.now());
    }
    let p99 = |times: &[_]| ledger.response_times_in(times).quantile_ms(0.99);
    let sample = sample.measured("answer_p99_ms", p99(&idle));
    Ok(sample.measured("answer_while_listing_p99_ms", p99(&listing)))
}

/// Searches for text that every message has in a key, and measures the latency of delayed sends
/// meanwhile.
fn measure_search(
    sample: Sample,
    http: &mut AdminConn,
    ledger: &TimingLedger,
    messages: usize,
) -> anyhow::Result<Sample> {
    if http.request("GET", "/api/v1/selection?limit=0", "")?.0 == 404 {
        return Ok(sample);
    }
    let first = "/api/v1/selection?contains=4711".to_owned();
    let (start, clock) = (ledger.now(), SystemClock::new());
    let (mut path, mut longest) = (first.clone(), Duration::ZERO);
    loop {
        let step_start = clock.monotonic();
        let step: SelectionFound = serde_json::from_slice(&http.get(&path)?)?;
        longest = longest.max(clock.monotonic() - step_start);
        let Some(cursor) = step.progress.cursor else {
            ensure!(step.matched >= messages as u64, "the search has missed messages");
            break;
        };
        path = format!("{first}&cursor={cursor}");
    }
    let (seconds, period) = (clock.monotonic().as_secs_f64(), start..ledger.now());
    let p99_ms = ledger.response_times_in(std::slice::from_ref(&period)).quantile_ms(0.99);
    Ok(sample
        .measured("search_s", seconds)
        .measured("longest_search_step_ms", longest.as_secs_f64() * 1e3)
        .measured("answer_while_searching_p99_ms", p99_ms))
}

fn measure_endpoints(
    sample: Sample,
    proxy: &ProxyProcess,
    http: &mut AdminConn,
    messages: usize,
) -> anyhow::Result<Sample> {
    let clock = SystemClock::new();
    let mut timed = |path: &str, times: usize| -> anyhow::Result<f64> {
        let mut latencies_ms = Vec::with_capacity(times);
        for i in 0..times {
            let start = clock.monotonic();
            http.get(&path.replace("KEY", &unique_key(messages - 1 - i)))?;
            latencies_ms.push((clock.monotonic() - start).as_secs_f64() * 1e3);
        }
        latencies_ms.sort_by(f64::total_cmp);
        Ok(latencies_ms[times * 99 / 100])
    };
    let topics_ms = timed("/api/v1/topics", SUMMARY_REQUESTS)?;
    let forecast_ms = timed("/api/v1/forecast", SUMMARY_REQUESTS)?;
    let find_ms = timed("/api/v1/timers/KEY", LOOKUP_REQUESTS)?;

    let start = clock.monotonic();
    let paths = (0..CANCELS).map(|id| format!("/api/v1/timers/{}", unique_key(id)));
    cancel_all(proxy.admin, paths, CONNECTIONS)?;
    let cancels = CANCELS as f64 / (clock.monotonic() - start).as_secs_f64();

    let (ids, start) = (Vec::from_iter(BULK_SIZE..2 * BULK_SIZE), clock.monotonic());
    bulk_cancel(http, &ids)?;
    let bulk = BULK_SIZE as f64 / (clock.monotonic() - start).as_secs_f64();
    Ok(sample
        .measured("topics_p99_ms", topics_ms)
        .measured("forecast_p99_ms", forecast_ms)
        .measured("find_p99_ms", find_ms)
        .measured("cancels_per_s", cancels)
        .measured("bulk_cancels_per_s", bulk))
}

/// Cancels the messages with these numbers in one request.
pub(super) fn bulk_cancel(http: &mut AdminConn, ids: &[usize]) -> anyhow::Result<()> {
    let keys: String = ids.iter().map(|id| unique_key(*id) + "\n").collect();
    let response = http.request_ok("POST", "/api/v1/timers/cancel", &keys, MAX_RETRIES)?;
    let cancelled =
        response.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"never ")).count();
    ensure!(cancelled == ids.len(), "only {cancelled} of {} messages were cancelled", ids.len());
    Ok(())
}
