//! Delivery lateness at a fixed send rate, for delays from 100 ms to 2 s and for messages in a slot
//! file that is not in the page cache.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{alternate, cold_read};
use crate::bench::environment::{BenchContext, Subject};
use crate::bench::ledger::SortedTimes;
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::clock::EpochMs;

const CONNECTIONS: usize = 4;
const DELAYS_MS: std::ops::RangeInclusive<i64> = 100..=2_000;
/// Shuffles the due times of adjacent messages. A prime, so that few times are repeated.
const SHUFFLE_PRIME: usize = 7_919;
/// Stop waiting if no message arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (min_ms, max_ms) = DELAYS_MS.into_inner();
    let rate = format_count(bench.options.rate);
    let case = format!("{rate} messages a second, delays {min_ms} to {max_ms} ms");
    let slice = |subject: &mut Subject| run_slice(bench, subject);
    let fresh = alternate(bench, case, bench.options.runs, &mut bench.subjects(), slice)?;
    let case = format!("{rate} messages a second, from a file that is not in the page cache");
    let slice = |binary: &mut PathBuf| run_cold_slice(bench, binary);
    let cold = alternate(bench, case, bench.options.runs, &mut bench.builds(), slice)?;
    Ok(vec![fresh, cold])
}

fn run_cold_slice(bench: &BenchContext, binary: &Path) -> anyhow::Result<Sample> {
    let options = &bench.options;
    let messages = options.steady_messages();
    // Adjacent messages in the file are due at different times.
    let after_ms = |id| (id * SHUFFLE_PRIME % messages * 1_000 / options.rate) as EpochMs;
    let (mut testbed, _) = cold_read::prepare(bench, binary, messages, after_ms)?;
    testbed.start_cpu_timer();
    testbed.await_arrivals(IDLE_TIMEOUT)?;
    Ok(testbed.add_cpu_time(testbed.ledger.add_lateness(Sample::default()), messages))
}

fn run_slice(bench: &BenchContext, subject: &Subject) -> anyhow::Result<Sample> {
    let options = &bench.options;
    let messages = options.steady_messages();
    let mut testbed = bench.testbed(subject, messages)?;
    let mut rng = StdRng::seed_from_u64(1);
    testbed.start_cpu_timer();
    let load = testbed.workload(options.body);
    let wakeup_latency =
        load.run_fixed_rate(CONNECTIONS, options.rate, || rng.random_range(DELAYS_MS))?;
    testbed.await_arrivals(IDLE_TIMEOUT)?;
    let sample = testbed.ledger.add_lateness(Sample::default());
    let sample = testbed.add_cpu_time(sample, messages);
    // High wakeup latency means that the machine is busy, which delays every message.
    let wakeup_latency = SortedTimes::new(wakeup_latency.into_iter()).quantile_ms(0.99);
    Ok(sample
        .measured("answer_p99_ms", testbed.ledger.response_times().quantile_ms(0.99))
        .measured("bare_sleep_late_p99_ms", wakeup_latency))
}
