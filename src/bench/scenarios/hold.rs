//! Throughput and latency of delayed sends, with a fixed number of sends in flight.

use std::sync::Arc;
use std::time::Duration;

use super::alternate;
use crate::bench::environment::{BenchContext, Testbed};
use crate::bench::ledger::TimingLedger;
use crate::bench::load_generator::Workload;
use crate::bench::options::{Options, Shape};
use crate::bench::report::{Case, format_count};
use crate::bench::sample::Sample;
use crate::bench::traffic::Traffic;
use crate::clock::{Clock, SystemClock};
use crate::config::units::Millis;

const SHAPES: [Shape; 4] = [
    Shape::ONE_AT_A_TIME,
    Shape::APPLICATION,
    Shape { connections: 4, window: 64 },
    Shape { connections: 4, window: 512 },
];

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let options = &bench.options;
    let cases = shapes(options).into_iter().map(|shape| {
        let case = format!("{shape} in flight, due in {}", Millis::from(options.delay));
        let mut subjects = Vec::new();
        for (name, subject) in bench.subjects() {
            let testbed = bench.testbed_in(&name, &subject, 0)?;
            subjects.push((name, (testbed, Traffic::Uniform)));
        }
        compare(bench, case, subjects, shape)
    });
    cases.collect()
}

/// Unlike a short slice, a long run competes with the background work that it causes. Each run has a
/// new proxy, so that none of that work falls into another subject's turn.
pub(super) fn measure_sustained(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (options, shape) = (&bench.options, Shape::APPLICATION);
    let case = format!("{shape} in flight, {} sends", format_count(options.messages));
    let case = alternate(bench, case, options.runs, &mut bench.subjects(), |subject| {
        let mut testbed = bench.testbed(subject, options.messages)?;
        send(bench, &mut testbed, shape, Traffic::Keyed, Duration::MAX)
    })?;
    Ok(vec![case])
}

pub(super) fn shapes(options: &Options) -> Vec<Shape> {
    options.shapes.clone().unwrap_or_else(|| SHAPES.to_vec())
}

/// Keeps the subjects running for all slices, and warms them up first.
pub(super) fn compare(
    bench: &BenchContext,
    case: String,
    mut subjects: Vec<(String, (Testbed, Traffic))>,
    shape: Shape,
) -> anyhow::Result<Case> {
    let warm_ups = bench.options.pairs() / 3;
    for (name, (testbed, traffic)) in &mut subjects {
        for run in 1..=warm_ups {
            bench.progress.report(format!("{case}, warm-up {run} of {warm_ups}: {name}"));
            measure_rate(bench, testbed, shape, *traffic)?;
        }
    }
    alternate(bench, case, bench.options.pairs(), &mut subjects, |(testbed, traffic)| {
        measure_rate(bench, testbed, shape, *traffic)
    })
}

/// Sends delayed messages for one slice. Only responses with code 0 count as accepted.
pub(super) fn measure_rate(
    bench: &BenchContext,
    testbed: &mut Testbed,
    shape: Shape,
    traffic: Traffic,
) -> anyhow::Result<Sample> {
    testbed.ledger = Arc::new(TimingLedger::new(bench.options.max_slice_messages()));
    send(bench, testbed, shape, traffic, bench.options.short_slice())
}

/// Sends until `time` has passed or the ledger is full.
fn send(
    bench: &BenchContext,
    testbed: &mut Testbed,
    shape: Shape,
    traffic: Traffic,
    time: Duration,
) -> anyhow::Result<Sample> {
    let due = SystemClock::new().wall_ms() + bench.options.delay.as_millis() as i64;
    testbed.start_cpu_timer();
    let load = Workload { traffic, ..testbed.workload(bench.options.body) };
    let per_s = load.run_for(time, shape, |_| due)?;
    let (accepted, latencies) = (testbed.ledger.accepted_count(), testbed.ledger.response_times());
    let sample = Sample::default()
        .measured("accepted_per_s", per_s)
        .measured("answer_p50_ms", latencies.quantile_ms(0.5))
        .measured("answer_p99_ms", latencies.quantile_ms(0.99));
    let sample = testbed.add_cpu_time(sample, accepted);
    Ok(sample.counted("messages", accepted).counted("refused", testbed.ledger.rejected_count()))
}
