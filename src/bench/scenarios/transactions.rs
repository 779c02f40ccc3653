//! Throughput and latency of transactions (a half message and its commit): direct, through the
//! proxy, and through the proxy with a delay, where the commit holds the message.

use std::net::SocketAddr;

use anyhow::{Context, ensure};

use super::alternate;
use crate::bench::blocking_client::BlockingConn;
use crate::bench::environment::{BenchContext, PROXY};
use crate::bench::ledger::SortedTimes;
use crate::bench::load_generator::{Workload, java_request, unique_key};
use crate::bench::report::Case;
use crate::bench::sample::Sample;
use crate::clock::{Clock, SystemClock};
use crate::disk::run_parallel;
use crate::remoting::code::request;
use crate::remoting::message_id;
use crate::remoting::send::SendField;

/// Each connection has one transaction in flight, like a Java producer thread.
const CONNECTIONS: usize = 16;
/// A delay that outlasts the benchmark.
const DELAY_PROPERTY: &str = "\u{2}TIMER_DELAY_SEC\u{1}86400";
const PREPARED_FLAG: &str = "4";
const GROUP: &str = "rocketmq-timer-proxy-bench";

/// The broker address, and the delay property (empty for no delay).
type TransactionPath = (SocketAddr, &'static str);

pub(super) fn measure(
    bench: &BenchContext,
    builds: impl Iterator<Item = (String, SocketAddr)>,
) -> anyhow::Result<Case> {
    let mut subjects = vec![("straight".to_owned(), (bench.stub.address, ""))];
    for (name, broker) in builds {
        subjects.push((name.clone(), (broker, "")));
        // Older builds do not accept delayed transactional messages.
        if name == PROXY {
            subjects.push((format!("{name}, delayed"), (broker, DELAY_PROPERTY)));
        }
    }
    let case = format!("{CONNECTIONS} transactions at a time, to a stub");
    alternate(bench, case, bench.options.few_pairs(), &mut subjects, |path| run_slice(bench, *path))
}

fn run_slice(bench: &BenchContext, (broker, delay): TransactionPath) -> anyhow::Result<Sample> {
    let load = bench.workload(broker, 0);
    let clock = SystemClock::new();
    let connection = |number| -> anyhow::Result<Vec<i64>> {
        let mut conn = BlockingConn::open(broker)?;
        let (mut latencies_ns, mut id) = (Vec::new(), number);
        while clock.monotonic() < bench.options.short_slice() {
            let start = clock.monotonic();
            run_transaction(&mut conn, id, delay, &load)?;
            latencies_ns.push((clock.monotonic() - start).as_nanos() as i64);
            id += CONNECTIONS;
        }
        Ok(latencies_ns)
    };
    let connection = &connection;
    let latencies_ns = run_parallel((0..CONNECTIONS).map(|number| move || connection(number)))?;
    let (count, took): (usize, _) = (latencies_ns.iter().map(Vec::len).sum(), clock.monotonic());
    let latencies = SortedTimes::new(latencies_ns.into_iter().flatten());
    Ok(Sample::default()
        .measured("transactions_per_s", count as f64 / took.as_secs_f64())
        .measured("transaction_p50_ms", latencies.quantile_ms(0.5))
        .measured("transaction_p99_ms", latencies.quantile_ms(0.99))
        .counted("messages", count))
}

fn run_transaction(
    conn: &mut BlockingConn,
    id: usize,
    delay: &str,
    load: &Workload<'_>,
) -> anyhow::Result<()> {
    let key = unique_key(id);
    let properties =
        format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}UNIQ_KEY\u{1}{key}{delay}");
    let mut half = java_request(load, properties);
    half.header.set_field(SendField::SysFlag, PREPARED_FLAG);
    let stored = conn.call(&half)?;
    ensure!(stored.header.code == 0, "a half message was rejected: {stored:?}");
    let message_id: String = stored.number("msgId")?;
    let log_offset = message_id::offset(&message_id).context("msgId has no commit log offset")?;
    let fields = [
        ("producerGroup", GROUP),
        ("tranStateTableOffset", &stored.number::<String>("queueOffset")?),
        ("commitLogOffset", &log_offset.to_string()),
        ("commitOrRollback", "8"),
        ("msgId", &key),
    ];
    conn.request_ok(request::END_TRANSACTION, &fields).map(drop)
}
