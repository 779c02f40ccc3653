//! Kills an owner that has a backlog, and measures its standby's takeover and the handback.
//!
//! A few probe messages become due just after the kill. The broker's store time of the first one is
//! the standby's first delivery. Messages of the backlog are cancelled, and then the owner returns.

use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};

use super::replicated_cluster::{JournalProxy, ReplicatedCluster};
use super::{POLL_INTERVAL, repeat_during};
use crate::api::journal::Role;
use crate::api::path;
use crate::bench::admin_client::{AdminConn, MAX_RETRIES};
use crate::bench::environment::Testbed;
use crate::bench::http_cancels::check_cancelled;
use crate::bench::ledger::TimingLedger;
use crate::bench::load_generator::{Workload, number_in_unique_key, unique_key};
use crate::bench::options::Shape;
use crate::bench::process::{ProxyProcess, memory_mib};
use crate::bench::sample::Sample;
use crate::bench::scenarios::pending::far_delay;
use crate::bench::traffic::Selection;
use crate::clock::{Clock, EpochMs, SystemClock};

const PROBES: usize = 100;
/// More are cancelled until the standby reports itself as the owner.
const MIN_CANCELS: usize = 200;
const PROBE_DELAY_MS: EpochMs = 3_000;
/// The owner is killed this long before the probes are due.
const KILL_MARGIN_MS: EpochMs = 500;
/// Stop waiting if no probe arrives for this long after loading.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the load of the backlog.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(600);
const NANOS_PER_SEC: f64 = 1e9;

pub(super) fn measure(cluster: &ReplicatedCluster<'_>, pending: usize) -> anyhow::Result<Sample> {
    let (backlog, probes) = (cluster.testbed(pending)?, cluster.testbed(PROBES)?);
    let owner = cluster.start_owner()?;
    let mut standby = cluster.start_standby(&owner)?;
    let (backlog, probes) = (backlog.through(&owner.proxy), probes.through(&owner.proxy));
    let (body, standby_id) = (cluster.bench.options.body, standby.proxy.process.id);
    let read_memory = || memory_mib(standby_id).context("the standby has exited");

    let ((catch_up_secs, due_ms), memory_before) =
        repeat_during(POLL_INTERVAL, read_memory, || {
            let catch_up_secs = fill(&backlog, body, &mut standby)?;
            Ok((catch_up_secs, send_probes(&probes, body, pending)?))
        })?;
    ensure!(!standby.queue()?.role.is_owner(), "the standby took over from a running owner");
    let killed_ns = probes.ledger.now();
    drop(owner);
    ensure!(
        SystemClock::new().wall_ms() < due_ms,
        "the probe messages were due before the owner had exited; the machine is too busy"
    );
    let ((cancelled_ns, loaded_ns), memory_during) =
        repeat_during(POLL_INTERVAL, read_memory, || {
            cancel_during_takeover(&backlog.ledger, &mut standby)
        })?;
    probes.await_arrivals(IDLE_TIMEOUT)?;

    let restart = SystemClock::new();
    let owner = cluster.restart_owner(standby.journal.clone())?;
    let handback = restart.monotonic();
    record_held_messages(&owner.proxy, &backlog.ledger)?;
    let since_kill = |at_ns: i64| (at_ns - killed_ns) as f64 / NANOS_PER_SEC;
    let first_delivery = probes.ledger.arrivals().min_max().map(|(first, _)| since_kill(first));
    let slowest_cancel_ns = cancelled_ns.windows(2).map(|pair| pair[1] - pair[0]).max();
    let total = |count: fn(&TimingLedger) -> usize| count(&backlog.ledger) + count(&probes.ledger);
    Ok(Sample::default()
        .measured("first_delivery_s", first_delivery)
        .measured("first_cancel_s", cancelled_ns.first().copied().map(since_kill))
        .measured("slowest_cancel_s", slowest_cancel_ns.map(|ns| ns as f64 / NANOS_PER_SEC))
        .measured("loaded_s", since_kill(loaded_ns))
        .measured("handback_s", handback.as_secs_f64())
        .measured("memory_before_mib", memory_before.into_iter().reduce(f64::max))
        .measured("memory_during_mib", memory_during.into_iter().reduce(f64::max))
        .measured("catch_up_s", catch_up_secs)
        .counted("messages", total(TimingLedger::accepted_count))
        .counted("early", probes.ledger.early_count())
        .counted("missing", total(TimingLedger::missing_count))
        .counted("twice", total(TimingLedger::duplicate_count))
        .counted("refused", total(TimingLedger::rejected_count)))
}

/// Sends the backlog at full speed. Returns the seconds that the standby then needs to catch up.
fn fill(backlog: &Testbed, body: usize, standby: &mut JournalProxy) -> anyhow::Result<f64> {
    let start_ms = SystemClock::new().wall_ms();
    backlog.workload(body).run_closed_loop(Shape::FILL, |id| Some(start_ms + far_delay(id)))?;
    let clock = SystemClock::new();
    standby.await_queue("the standby to catch up", |queue| {
        let lag = queue.lag_ms.map(Duration::from_millis);
        lag.is_some_and(|lag| lag < clock.monotonic())
    })?;
    Ok(clock.monotonic().as_secs_f64())
}

/// Cancels scattered messages one after the other. Returns when each cancel was confirmed, and when
/// the standby became the owner. A cancel counts as the message's arrival, so one that is still
/// held afterwards counts twice.
fn cancel_during_takeover(
    ledger: &TimingLedger,
    standby: &mut JournalProxy,
) -> anyhow::Result<(Vec<i64>, i64)> {
    let mut http = AdminConn::open(standby.proxy.admin)?;
    let all = Selection { first: 0, count: ledger.len() };
    let ids = (1..=all.count).map(|position| all.get(position));
    let mut confirmed_ns = Vec::new();
    let mut owner_ns = None;
    for id in ids.filter(|id| ledger.is_accepted(*id)) {
        let path = format!("{}/{}", path::TIMERS, unique_key(id));
        let clock = SystemClock::new();
        while let Err(err) = cancel(&mut http, &path)? {
            ensure!(clock.monotonic() < CANCEL_TIMEOUT, "no cancel is confirmed: {err}");
            thread::sleep(POLL_INTERVAL);
        }
        confirmed_ns.push(ledger.now());
        ledger.record_arrival(id, ledger.now());
        if standby.queue()?.role == Role::Owner {
            owner_ns.get_or_insert(ledger.now());
        }
        if owner_ns.is_some() && confirmed_ns.len() >= MIN_CANCELS {
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    standby.await_queue("the standby to own the journal", |it| it.role == Role::Owner)?;
    Ok((confirmed_ns, owner_ns.unwrap_or(ledger.now())))
}

/// The inner error says why the request must be repeated.
fn cancel(http: &mut AdminConn, path: &str) -> anyhow::Result<anyhow::Result<()>> {
    let (_, body) = http.request("DELETE", path, "")?;
    Ok(check_cancelled(&String::from_utf8_lossy(&body)))
}

/// Returns the due time of the probes, shortly before it.
fn send_probes(probes: &Testbed, body: usize, first_number: usize) -> anyhow::Result<EpochMs> {
    let clock = SystemClock::new();
    let due_ms = clock.wall_ms() + PROBE_DELAY_MS;
    Workload { first_number, ..probes.workload(body) }
        .run_closed_loop(Shape::FILL, |_| Some(due_ms))?;
    ensure!(probes.ledger.accepted_count() > 0, "the owner accepted no probe message");
    let remaining_ms = due_ms - KILL_MARGIN_MS - clock.wall_ms();
    thread::sleep(Duration::from_millis(remaining_ms.try_into().unwrap_or(0)));
    Ok(due_ms)
}

/// Exports the proxy's messages and records each as arrived. Comparing counts would not do: a send
/// with an error response may be stored, and would hide a lost message.
fn record_held_messages(proxy: &ProxyProcess, ledger: &TimingLedger) -> anyhow::Result<()> {
    for page in AdminConn::open(proxy.admin)?.export(MAX_RETRIES) {
        for id in page?.split(|byte| *byte == b'\n').filter_map(number_in_unique_key) {
            ledger.record_arrival(id, ledger.now());
        }
    }
    Ok(())
}
