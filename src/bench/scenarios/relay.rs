//! Relay overhead for sends without a delay, compared with a direct connection and with a copy-only
//! relay, which is the lower bound for any proxy.
//!
//! Targets get the same workload. One target may be a proxy in front of another target.

use std::net::SocketAddr;
use std::sync::Arc;

use super::{alternate, transactions};
use crate::bench::environment::{BenchContext, TOPIC};
use crate::bench::load_generator::Workload;
use crate::bench::options::Shape;
use crate::bench::process::{IDLE_WINDOW, cpu_us_when_idle, start_copy_relay};
use crate::bench::report::Case;
use crate::bench::sample::Sample;

const SHAPES: [Shape; 2] = [Shape::ONE_AT_A_TIME, Shape { connections: 4, window: 16 }];

/// A network path to a broker.
pub(super) struct RelayPath {
    broker: SocketAddr,
    topic: String,
    /// The process to measure: the relay, or a target's broker.
    process: Option<u32>,
    encrypted: bool,
}

impl RelayPath {
    /// A path to the stub broker.
    pub(super) fn new(broker: SocketAddr, process: Option<u32>, encrypted: bool) -> Self {
        Self { broker, topic: TOPIC.to_owned(), process, encrypted }
    }
}

pub(super) fn measure(bench: &BenchContext) -> anyhow::Result<Vec<Case>> {
    let (scratch, stub) = (&bench.scratch, bench.stub.address);
    // Arrival times are not needed here.
    bench.stub.set_ledger(&Arc::default());
    let path = |broker, process| RelayPath::new(broker, process, false);
    let (relay_process, copy) = start_copy_relay(scratch, &bench.binary, stub, &[])?;
    let mut to_stub = vec![
        ("straight".to_owned(), path(stub, None)),
        ("bare copy".to_owned(), path(copy, Some(relay_process.id))),
    ];
    let mut proxies = Vec::new();
    for (name, binary) in bench.builds() {
        let proxy = bench.start_proxy(&binary, &name, &[])?;
        to_stub.push((name, path(proxy.broker, Some(proxy.process.id))));
        proxies.push(proxy);
    }
    let mut cases = compare(bench, "to a stub", &to_stub)?;
    let builds = bench.builds().into_iter().zip(&proxies);
    cases.push(transactions::measure(bench, builds.map(|((name, _), it)| (name, it.broker)))?);
    let mut to_targets = Vec::new();
    for target in &bench.options.targets {
        let topic = bench.create_topic(target)?;
        let path = RelayPath { topic: topic.name, ..path(topic.broker, target.process) };
        to_targets.push((target.name.clone(), path));
    }
    if !to_targets.is_empty() {
        cases.extend(compare(bench, "to targets", &to_targets)?);
    }
    Ok(cases)
}

pub(super) fn compare(
    bench: &BenchContext,
    to: &str,
    paths: &[(String, RelayPath)],
) -> anyhow::Result<Vec<Case>> {
    let shapes = bench.options.shapes.clone().unwrap_or_else(|| SHAPES.to_vec());
    let cases = shapes.into_iter().map(|shape| {
        // The first path's median latency in its latest slice.
        let mut direct = None;
        let case = format!("{shape} in flight, {to}");
        let mut subjects: Vec<_> = paths.iter().map(|(name, path)| (name.clone(), path)).collect();
        alternate(bench, case, bench.options.pairs(), &mut subjects, |path| {
            let sample = run_slice(bench, path, shape)?;
            if std::ptr::eq(&paths[0].1, *path) {
                direct = sample.get("answer_p50_us");
                return Ok(sample);
            }
            let added = sample.get("answer_p50_us").zip(direct).map(|(own, first)| own - first);
            Ok(sample.measured("added_p50_us", added))
        })
    });
    cases.collect()
}

fn run_slice(bench: &BenchContext, path: &RelayPath, shape: Shape) -> anyhow::Result<Sample> {
    let load = bench.workload(path.broker, bench.options.max_slice_messages());
    let load = Workload { topic: &path.topic, delayed: false, encrypted: path.encrypted, ..load };
    let cpu = || path.process.and_then(|id| cpu_us_when_idle(id, IDLE_WINDOW));
    let before = cpu();
    let per_s = load.run_for(bench.options.short_slice(), shape, |_| 0)?;
    let (sent, latencies) = (load.ledger.accepted_count(), load.ledger.response_times());
    let used = cpu().zip(before).map(|(now, then)| (now - then) / sent as f64);
    Ok(Sample::default()
        .measured("sends_per_s", per_s)
        .measured("answer_p50_us", latencies.quantile_ms(0.5) * 1e3)
        .measured("cpu_us_per_send", used)
        .counted("messages", sent)
        .counted("refused", load.ledger.rejected_count()))
}
