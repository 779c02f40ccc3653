//! The cost of the journal on a replicated cluster: hold rate, a standby's lag, and takeover.
//!
//! The proxies run in front of the `--target` cluster, because the stub broker stores nothing.

mod replicated_cluster;
mod takeover;

use std::time::Duration;

use anyhow::ensure;

use self::replicated_cluster::ReplicatedCluster;
pub(in crate::bench) use self::replicated_cluster::check_target;
use super::{alternate, hold, repeat_during};
use crate::api::journal::Role;
use crate::bench::environment::{BenchContext, DATA_DIR, PROXY};
use crate::bench::ledger::SortedTimes;
use crate::bench::load_generator::Workload;
use crate::bench::options::Shape;
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::bench::traffic::{Selection, Traffic};
use crate::clock::{Clock, SystemClock};
use crate::disk::run_parallel;

const FILL_SHAPE: Shape = Shape { connections: 4, window: 64 };
const LAG_HOLDS_PER_SEC: usize = 5_000;
const LAG_CANCELS_PER_SEC: usize = 4_500;
const LAG_CONNECTIONS: usize = 4;
/// A lag run lasts this many slices, so that its p99 has enough samples.
const LAG_SLICES: f64 = 3.0;
/// The smaller takeover has `--pending` divided by this.
const BACKLOG_RATIO: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (options, cluster) = (&bench.options, ReplicatedCluster::connect(bench)?);
    let mut cases = Vec::new();
    for shape in hold::shapes(options) {
        let (unjournaled, owner) =
            (cluster.start_proxy(DATA_DIR, &[])?, cluster.start_owner()?.proxy);
        let through = |proxy| cluster.testbed(0).map(|it| it.through(proxy));
        let subjects = vec![
            ("stock levels".to_owned(), (cluster.testbed(0)?, Traffic::DelayLevel)),
            (PROXY.to_owned(), (through(&owner)?, Traffic::Uniform)),
            ("proxy, journal off".to_owned(), (through(&unjournaled)?, Traffic::Uniform)),
        ];
        let case = format!("{shape} in flight");
        cases.push(hold::compare(bench, case, subjects, shape)?);
    }
    let mut proxy = [(PROXY.to_owned(), ())];
    let case = format!("standby at {} holds a second", format_count(LAG_HOLDS_PER_SEC));
    cases.push(alternate(bench, case, options.runs, &mut proxy, |()| measure_lag(&cluster))?);
    for (size, pending) in
        [("small", options.pending.div_ceil(BACKLOG_RATIO)), ("large", options.pending)]
    {
        let case = format!("{size} takeover, {} pending", format_count(pending));
        let slice = |(): &mut ()| takeover::measure(&cluster, pending);
        cases.push(alternate(bench, case, 1, &mut proxy, slice)?);
    }
    Ok(cases)
}

fn measure_lag(cluster: &ReplicatedCluster<'_>) -> anyhow::Result<Sample> {
    let options = &cluster.bench.options;
    let messages = (options.slice.as_secs_f64() * LAG_SLICES * LAG_HOLDS_PER_SEC as f64) as usize;
    let testbed = cluster.testbed(messages)?;
    let owner = cluster.start_owner()?;
    let mut standby = cluster.start_standby(&owner)?;
    let testbed = testbed.through(&owner.proxy);
    let delay_ms = options.delay.as_millis() as i64;
    let count = messages * LAG_CANCELS_PER_SEC / LAG_HOLDS_PER_SEC;
    let due_ms = SystemClock::new().wall_ms() + delay_ms;
    let hold_load = testbed.workload(options.body);
    let other_load =
        || Workload { topic: hold_load.topic, ..cluster.bench.workload(testbed.broker, count) };
    let earlier = Workload { first_number: messages, ..other_load() };
    earlier.run_closed_loop(FILL_SHAPE, |_| Some(due_ms))?;
    standby.await_queue("the standby to catch up", |queue| {
        queue.copies >= earlier.ledger.accepted_count() as u64
    })?;
    let traffic = Traffic::Cancels(Selection { first: messages, count });
    let cancels = Workload { traffic, ..other_load() };
    let (clock, mut caught_up_at) = (SystemClock::new(), Duration::ZERO);
    let read_lag_ns = || {
        let (queue, now) = (standby.queue()?, clock.monotonic());
        ensure!(!queue.role.is_owner(), "the standby took over from a running owner");
        // A standby reports no lag while it reconnects or starts its replay again.
        let lag = queue.lag_ms.filter(|_| queue.role == Role::Standby).map(Duration::from_millis);
        let lag = lag.unwrap_or(now.saturating_sub(caught_up_at));
        caught_up_at = now.saturating_sub(lag);
        Ok(lag.as_nanos() as i64)
    };
    let (took, lags) =
        repeat_during(POLL_INTERVAL, read_lag_ns, || {
            let loads = [(&hold_load, LAG_HOLDS_PER_SEC), (&cancels, LAG_CANCELS_PER_SEC)];
            run_parallel(loads.into_iter().map(|(load, rate)| {
                move || load.run_fixed_rate(LAG_CONNECTIONS, rate, || delay_ms)
            }))?;
            Ok(clock.monotonic())
        })?;
    let (lags, ledger) = (SortedTimes::new(lags.into_iter()), &testbed.ledger);
    Ok(Sample::default()
        .measured("lag_most_ms", lags.quantile_ms(1.0))
        .measured("lag_p99_ms", lags.quantile_ms(0.99))
        .measured("accepted_per_s", ledger.accepted_count() as f64 / took.as_secs_f64())
        .measured("cancelled_per_s", cancels.ledger.accepted_count() as f64 / took.as_secs_f64())
        .measured("answer_p99_ms", ledger.response_times().quantile_ms(0.99))
        .counted("messages", ledger.accepted_count())
        .counted("refused", ledger.rejected_count()))
}
