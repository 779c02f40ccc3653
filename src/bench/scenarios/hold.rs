//! Throughput and latency of delayed sends, with a fixed number of sends in flight.

use std::sync::Arc;

use super::alternate;
use crate::bench::environment::{BenchContext, Testbed};
use crate::bench::ledger::TimingLedger;
use crate::bench::load_generator::Workload;
use crate::bench::options::{Options, Shape};
use crate::bench::report::Case;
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
    let due = SystemClock::new().wall_ms() + bench.options.delay.as_millis() as i64;
    testbed.start_cpu_timer();
    let load = Workload { traffic, ..testbed.workload(bench.options.body) };
    let per_s = load.run_for(bench.options.short_slice(), shape, |_| due)?;
    let (accepted, latencies) = (testbed.ledger.accepted_count(), testbed.ledger.response_times());
    let sample = Sample::default()
        .measured("accepted_per_s", per_s)
        .measured("answer_p50_ms", latencies.quantile_ms(0.5))
        .measured("answer_p99_ms", latencies.quantile_ms(0.99));
    let sample = testbed.add_cpu_time(sample, accepted);
    Ok(sample.counted("messages", accepted).counted("refused", testbed.ledger.rejected_count()))
}
