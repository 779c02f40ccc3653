//! Delivery lateness at a fixed send rate, for delays from 100 ms to 2 s and for messages in a slot
//! file that is not in the page cache.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{alternate, cold_read};
use crate::bench::environment::{Bench, Subject};
use crate::bench::ledger::Times;
use crate::bench::options::Part;
use crate::bench::report::{Case, Sample, count};
use crate::clock::EpochMs;

const CONNECTIONS: usize = 4;
const DELAYS_MS: std::ops::RangeInclusive<i64> = 100..=2_000;
/// Shuffles the due times of adjacent messages. A prime, so that few times are repeated.
const SCATTER: usize = 7_919;
/// Stop waiting if no message arrives for this long.
const SILENCE: Duration = Duration::from_secs(15);

pub(super) fn measure(bench: &Bench) -> anyhow::Result<Vec<Case>> {
    let (least, most) = DELAYS_MS.into_inner();
    let rate = count(bench.options.rate);
    let case = format!("{rate} messages a second, delays {least} to {most} ms");
    let slice = |subject: &Subject| slice(bench, subject);
    let fresh = alternate(Part::Steady, case, bench.options.runs, &bench.subjects(), slice)?;
    let case = format!("{rate} messages a second, from a file that is not in the page cache");
    let slice = |binary: &PathBuf| cold_slice(bench, binary);
    let cold = alternate(Part::Steady, case, bench.options.runs, &bench.builds(), slice)?;
    Ok(vec![fresh, cold])
}

fn cold_slice(bench: &Bench, binary: &Path) -> anyhow::Result<Sample> {
    let options = &bench.options;
    let messages = options.even();
    // Adjacent messages in the file are due at different times.
    let after_ms = |id| (id * SCATTER % messages * 1_000 / options.rate) as EpochMs;
    let (mut stage, _) = cold_read::stage(bench, binary, messages, after_ms)?;
    stage.begin();
    stage.await_arrivals(SILENCE)?;
    Ok(stage.cpu(stage.ledger.lateness(Sample::default()), messages))
}

fn slice(bench: &Bench, subject: &Subject) -> anyhow::Result<Sample> {
    let options = &bench.options;
    let messages = options.even();
    let mut stage = bench.stage(subject, messages)?;
    let mut rng = StdRng::seed_from_u64(1);
    stage.begin();
    let load = stage.load(options.body);
    let woken_late = load.even(CONNECTIONS, options.rate, || rng.random_range(DELAYS_MS))?;
    stage.await_arrivals(SILENCE)?;
    let sample = stage.ledger.lateness(Sample::default());
    let sample = stage.cpu(sample, messages);
    // High wakeup latency means that the machine is busy, which delays every message.
    let woken_late = Times::of(woken_late.into_iter()).ms(0.99);
    Ok(sample
        .measured("answer_p99_ms", stage.ledger.answer_times().ms(0.99))
        .measured("bare_sleep_late_p99_ms", woken_late))
}
