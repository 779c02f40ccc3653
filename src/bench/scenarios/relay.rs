//! Relay overhead for sends without a delay, compared with a direct connection and with a copy-only
//! relay, which is the lower bound for any proxy.
//!
//! Targets get the same workload. One target may be a proxy in front of another target.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::{alternate, transactions};
use crate::bench::environment::{Bench, PROXY};
use crate::bench::ledger::Ledger;
use crate::bench::load_generator::Load;
use crate::bench::options::{Part, Shape};
use crate::bench::process::{copy, cpu_us};
use crate::bench::report::{Case, Sample};
use crate::clock::{Clock, SystemClock};

const SHAPES: [Shape; 2] =
    [Shape { connections: 1, window: 1 }, Shape { connections: 4, window: 16 }];

/// A network path to a broker.
pub(super) struct Way {
    broker: SocketAddr,
    topic: String,
    /// The process to measure: the relay, or a target's broker.
    process: Option<u32>,
    encrypted: bool,
}

impl Way {
    /// A path to the stub broker.
    pub(super) fn new(broker: SocketAddr, process: Option<u32>, encrypted: bool) -> Self {
        Self { broker, topic: "bench".to_owned(), process, encrypted }
    }
}

pub(super) fn measure(bench: &Bench) -> anyhow::Result<Vec<Case>> {
    let (scratch, stub) = (&bench.scratch, bench.stub.address);
    // Arrival times are not needed here.
    bench.stub.note_in(&Arc::new(Ledger::new(0)));
    let way = |broker, process| Way::new(broker, process, false);
    let (copying, copy) = copy(scratch, &bench.binary, stub, &[])?;
    let mut to_stub = vec![
        ("straight".to_owned(), way(stub, None)),
        ("bare copy".to_owned(), way(copy, Some(copying.id))),
    ];
    let mut proxies = Vec::new();
    for (name, binary) in bench.builds() {
        let proxy = bench.start(&binary, &scratch.dir(&name)?, Duration::ZERO)?;
        to_stub.push((name, way(proxy.broker, Some(proxy.process.id))));
        proxies.push(proxy);
    }
    let mut cases = compare(bench, "to a stub", &to_stub)?;
    let names = proxies.iter().map(|proxy| proxy.broker).zip(bench.builds());
    // Older builds do not accept delayed transactional messages.
    let through = names.map(|(broker, (name, _))| (name.clone(), broker, name == PROXY));
    let straight = ("straight".to_owned(), stub, false);
    cases.push(transactions::measure(bench, [straight].into_iter().chain(through))?);
    let mut to_targets = Vec::new();
    for target in &bench.options.targets {
        let topic = bench.topic(target)?;
        let way = Way {
            broker: topic.broker,
            topic: topic.name,
            process: target.process,
            encrypted: false,
        };
        to_targets.push((target.name.clone(), way));
    }
    if !to_targets.is_empty() {
        cases.extend(compare(bench, "to targets", &to_targets)?);
    }
    Ok(cases)
}

pub(super) fn compare(
    bench: &Bench,
    to: &str,
    ways: &[(String, Way)],
) -> anyhow::Result<Vec<Case>> {
    let shapes = bench.options.shapes.clone().unwrap_or_else(|| SHAPES.to_vec());
    let cases = shapes.into_iter().map(|shape| {
        // The first path's median latency in the same run.
        let mut straight = None;
        alternate(
            Part::Relay,
            format!("{shape} in flight, {to}"),
            bench.options.runs,
            ways,
            |way| {
                let is_first = ways.first().is_some_and(|(_, first)| std::ptr::eq(first, way));
                let sample = slice(bench, way, shape)?;
                if is_first {
                    straight = sample.get("answer_p50_us");
                    return Ok(sample);
                }
                let added =
                    sample.get("answer_p50_us").zip(straight).map(|(own, first)| own - first);
                Ok(sample.known("added_p50_us", added))
            },
        )
    });
    cases.collect()
}

fn slice(bench: &Bench, way: &Way, shape: Shape) -> anyhow::Result<Sample> {
    let ledger = Ledger::new(bench.options.most());
    let load = Load {
        broker: way.broker,
        topic: &way.topic,
        body: bench.options.body,
        delayed: false,
        encrypted: way.encrypted,
        ahead: Duration::ZERO,
        first: 0,
        ledger: &ledger,
    };
    let cpu = || way.process.and_then(cpu_us);
    let (before, clock) = (cpu(), SystemClock::new());
    load.closed(shape, |_| (clock.monotonic() < bench.options.slice).then_some(0))?;
    let took = clock.monotonic().as_secs_f64();
    let (sent, answers) = (ledger.accepted_count(), ledger.answer_times());
    let used = cpu().zip(before).map(|(now, then)| (now - then) / sent as f64);
    Ok(Sample::default()
        .measured("sends_per_s", sent as f64 / took)
        .measured("answer_p50_us", answers.ms(0.5) * 1e3)
        .known("cpu_us_per_send", used)
        .counted("messages", sent)
        .counted("refused", ledger.refused_count()))
}
