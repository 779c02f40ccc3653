//! The latency of a cancel by a key that many completed messages have had, beside a fresh key.

use anyhow::ensure;

use crate::bench::admin_client::AdminConn;
use crate::bench::environment::{BenchContext, DATA_DIR, PROXY, TOPIC};
use crate::bench::http_cancels::{cancel_path, check_cancelled};
use crate::bench::ledger::SortedTimes;
use crate::bench::load_generator::Workload;
use crate::bench::options::Shape;
use crate::bench::process::ProxyProcess;
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::bench::scenarios::admin_api::{BULK_SIZE, bulk_cancel};
use crate::bench::scenarios::alternate;
use crate::bench::scenarios::pending::far_delay;
use crate::bench::traffic::{SHARED_KEY, Traffic, key_of};
use crate::clock::{Clock, SystemClock};

const MAX_COMPLETED: usize = 100_000;
/// Cancels with each of the two keys.
const CANCELS: usize = 300;

/// What became of the key's earlier messages.
#[derive(Clone, Copy)]
enum Earlier {
    Cancelled,
    Delivered,
}

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let completed = MAX_COMPLETED.min(bench.options.pending);
    let cases = [("cancelled", Earlier::Cancelled), ("delivered", Earlier::Delivered)];
    let cases = cases.into_iter().map(|(name, earlier)| {
        let case = format!("a key of {} {name} messages", format_count(completed));
        let mut subjects = [(PROXY.to_owned(), ())];
        alternate(bench, case, 1, &mut subjects, |()| run_slice(bench, earlier, completed))
    });
    cases.collect()
}

fn run_slice(bench: &BenchContext, earlier: Earlier, completed: usize) -> anyhow::Result<Sample> {
    let proxy = bench.start_proxy(&bench.binary, DATA_DIR, &[])?;
    complete_messages(bench, &proxy, earlier, completed)?;
    let mut http = AdminConn::open(proxy.admin)?;
    let clock = SystemClock::new();
    let mut hold_and_cancel = |number: usize, traffic: Traffic| {
        Workload { traffic, first_number: number, ..bench.workload(proxy.broker, 1) }
            .run_closed_loop(Shape::ONE_AT_A_TIME, |_| Some(clock.wall_ms() + far_delay(number)))?;
        let key = if traffic == Traffic::Keyed { key_of(number) } else { SHARED_KEY.to_owned() };
        let start = clock.monotonic();
        let response = http.request_ok("DELETE", &cancel_path(TOPIC, &key), "", 0)?;
        let took = clock.monotonic() - start;
        check_cancelled(&String::from_utf8(response)?)?;
        anyhow::Ok(took.as_nanos() as i64)
    };
    let mut reused = Vec::new();
    let mut fresh = Vec::new();
    for number in (completed..).step_by(2).take(CANCELS) {
        fresh.push(hold_and_cancel(number, Traffic::Keyed)?);
        reused.push(hold_and_cancel(number + 1, Traffic::Uniform)?);
    }
    let median_ms = |times: &[i64]| SortedTimes::new(times.iter().copied()).quantile_ms(0.5);
    Ok(Sample::default()
        .measured("reused_key_p50_ms", median_ms(&reused))
        .measured("fresh_key_p50_ms", median_ms(&fresh))
        .measured("reused_key_first_ms", median_ms(&reused[..1])))
}

/// Completes messages with the shared key, without ever looking that key up.
fn complete_messages(
    bench: &BenchContext,
    proxy: &ProxyProcess,
    earlier: Earlier,
    count: usize,
) -> anyhow::Result<()> {
    let load = bench.workload(proxy.broker, count);
    bench.stub.set_ledger(&load.ledger);
    let clock = SystemClock::new();
    let delay_ms = |number| match earlier {
        Earlier::Cancelled => far_delay(number),
        Earlier::Delivered => 3_000,
    };
    load.run_closed_loop(Shape::FILL, |number| Some(clock.wall_ms() + delay_ms(number)))?;
    ensure!(load.ledger.accepted_count() == count, "the proxy rejected delayed sends");
    proxy.await_slot_files(0)?;
    proxy.await_key_index()?;
    if let Earlier::Cancelled = earlier {
        let mut http = AdminConn::open(proxy.admin)?;
        let numbers = Vec::from_iter(0..count);
        numbers.chunks(BULK_SIZE).try_for_each(|numbers| bulk_cancel(&mut http, numbers))?;
    }
    let pending = proxy.metric("store_pending")?;
    ensure!(pending == 0.0, "{pending} messages are still pending");
    Ok(())
}
