//! What a journaled pair costs on a large cluster of stubs. `tests/run.sh scale` prints the table.

mod clients;
mod cluster;
mod usage;

use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use self::clients::{IdleClients, Naming, Senders};
use self::cluster::{Role, StubCluster};
use self::usage::{Meter, Phase, table};
use super::{A, B, DEFAULT_LEASE, Group, Timeouts};
use crate::child_guard::poll_until;
use crate::runner::TIMEOUT;
use crate::wire::request;

#[derive(Clone, Copy)]
struct Size {
    /// Each has a slave.
    masters: usize,
    topics: usize,
    clients: usize,
}

const FULL_SIZE: Size = Size { masters: 32, topics: 5_000, clients: 2_000 };
const TENTH_SIZE: Size = Size { masters: 3, topics: 500, clients: 200 };

/// The interval at which a proxy reads each broker's configuration.
const IDLE_WINDOW: Duration = Duration::from_secs(30);
/// One for each topic of the full size.
const MESSAGES: usize = 5_000;
/// Fewer, because each may wait for the name server.
const OUTAGE_MESSAGES: usize = 1_280;

fn start_pair(cluster: &StubCluster, lease: Duration, timeouts: Timeouts) -> Group {
    let mut group = Group::new(&cluster.namesrv(), lease);
    group.has_small_segments = false;
    group.set_timeouts(timeouts);
    for side in [A, B] {
        // A busy machine must not turn a code 0 into 11.
        group.set_flag(side, "--journal-wait", "2s");
    }
    group.start_pair();
    group
}

fn measure(size: Size) -> Vec<Phase> {
    let cluster = StubCluster::start(size.masters, size.topics);
    let group = start_pair(&cluster, DEFAULT_LEASE, Timeouts::Short);
    let mut meter = Meter::new(&cluster, [A, B].map(|side| group.process(side).pid()));
    meter.idle("idle, no clients", || sleep(IDLE_WINDOW));

    let mut senders = Senders::connect(&cluster, &group);
    let mut clients = IdleClients::default();
    meter.load("clients connect", || clients.connect(&cluster, &group, size.clients));
    meter.idle("idle, all clients", || sleep(IDLE_WINDOW));
    meter.load("unnamed messages", || senders.deliver(MESSAGES, Naming::Unnamed));
    meter.load("named messages", || senders.deliver(MESSAGES, Naming::Named));
    meter.load("routes and heartbeats", || clients.refresh());

    let listings = || cluster.count(Role::NameServer, &[request::CLUSTER_INFO]);
    let listings_before = listings();
    cluster.freeze_name_server();
    meter.load("outage: messages", || senders.deliver(OUTAGE_MESSAGES, Naming::Mixed));
    meter.load("outage: routes and heartbeats", || clients.refresh());

    let listed = listings() - listings_before;
    assert!(listed < size.clients / 2, "{listed} requests for all brokers during the outage");

    cluster.restart_name_server();
    group.await_recovery();
    meter.load("recovery: messages", || senders.deliver(MESSAGES, Naming::Mixed));
    meter.load("recovery: routes and heartbeats", || clients.refresh());
    meter.phases
}

#[test]
#[ignore = "run by tests/run.sh scale"]
fn a_pair_serves_the_largest_supported_cluster() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();

    let sizes = [TENTH_SIZE, FULL_SIZE];
    let titles = sizes.map(|Size { masters, topics, clients }| {
        format!("{masters} masters, {topics} topics, {clients} clients")
    });
    let results = sizes.map(measure);
    println!("\n{}", table(&titles, &results));

    for (title, phases) in titles.iter().zip(&results) {
        for phase in phases {
            assert_eq!(phase.failures, 0, "failed requests in {:?} with {title}", phase.name);
        }
    }
}

#[test]
fn upstream_requests_follow_heartbeats_and_topics() {
    const MASTERS: usize = 8;
    const TOPICS: usize = 25;
    const QUEUES: usize = 2 * MASTERS;
    let cluster = StubCluster::start(MASTERS, TOPICS);
    // The longest lease with which one long poll lasts until a heartbeat is overdue.
    let group = start_pair(&cluster, Duration::from_secs(10), Timeouts::Long);

    let heartbeats = || cluster.count(Role::Master, request::ALL_SENDS);
    let pulls = || cluster.count(Role::Master, &[request::PULL]);
    let (heartbeats_before, pulls_before) = (heartbeats(), pulls());
    let written = poll_until(
        TIMEOUT,
        || "three heartbeats for each queue".into(),
        || Some(heartbeats() - heartbeats_before).filter(|count| *count >= 3 * QUEUES),
    );
    let pulled = pulls() - pulls_before;
    // The margin is for the ends of the window, and for a heartbeat that is late.
    assert!(pulled <= 2 * written + 4 * QUEUES, "{pulled} pulls for {written} heartbeats");

    let mut senders = Senders::connect(&cluster, &group);
    let lookups = || cluster.count(Role::NameServer, &[request::ROUTE]);
    let (started, lookups_before) = (Instant::now(), lookups());
    let latencies = senders.deliver(600, Naming::Mixed);
    assert_eq!(latencies.iter().flatten().count(), 600, "confirmed and delivered messages");
    let looked_up = lookups() - lookups_before;
    // Each proxy keeps a route for 5 s to accept messages, and for 30 s to deliver them.
    let seconds = started.elapsed().as_secs() as usize;
    let periods = (seconds / 5 + 1) + (seconds / 30 + 1);
    // One more period covers the lookups of other topics.
    assert!(looked_up <= 2 * TOPICS * (periods + 1), "{looked_up} lookups in {seconds} s");
}
