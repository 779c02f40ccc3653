//! A replicated broker loses its master while clients send and consume through the proxy. Nothing
//! acknowledged is lost or early, and the consumer reads all queues over one open connection.
//!
//! Direct clients run alongside for comparison; `--nocapture` shows the recovery times of both.

mod traffic;

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use self::traffic::{Kind, Traffic, client_interval_ms};
use crate::child_guard::{now_ms, poll_until};
use crate::cluster::replicated::ReplicaGroup;
use crate::driver::{Client, Consumer, Driver};
use crate::process::{ProxyProcess, Settings};
use crate::sockets::{self, Socket};

const TOPICS: [&str; 2] = ["Proxied", "Direct"];
/// A closed connection can keep its share of the queues for 150 s. Its registration expires after
/// 120 s, the broker scans every 10 s, and the consumer rebalances every 20 s.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// The Java client's timeout for a long poll.
const PULL_TIMEOUT_MS: i64 = 30_000;
/// A consumer's old connection may still be closing when its new one registers. A leaked
/// connection would stay registered for two minutes.
const MAX_OVERLAP_MS: i64 = 25_000;

#[test]
fn dledger_leader_is_killed_and_its_successor_frozen() {
    run(ReplicaGroup::dledger, |scenario| {
        let leader = scenario.group.await_all_members();
        scenario.inject("kill -9 of the leader", |group| {
            group.brokers[leader].kill();
            group.await_new_master(leader);
        });
        scenario.group.spawn_broker(leader);
        let leader = scenario.group.await_all_members();
        scenario.inject("SIGSTOP of the leader", |group| {
            group.brokers[leader].signal("STOP");
            group.await_new_master(leader);
        });
        scenario.group.brokers[leader].signal("CONT");
        scenario.group.await_all_members();
        scenario.await_recovery(now_ms());
    });
}

#[test]
fn master_is_killed_and_its_slave_promoted() {
    run(ReplicaGroup::master_and_slave, |scenario| {
        scenario.inject("kill -9 of the master", |group| {
            group.brokers[0].kill();
            group.promote(1);
            group.await_new_master(0);
        });
    });
}

struct Scenario<'a> {
    group: &'a mut ReplicaGroup,
    proxy: &'a ProxyProcess,
    proxied: &'a Traffic<'a>,
    direct: &'a Traffic<'a>,
}

/// Runs `faults` under traffic, then checks the ledger.
fn run(start: fn(&[&str]) -> ReplicaGroup, faults: impl FnOnce(&mut Scenario<'_>)) {
    let mut group = start(&TOPICS);
    let proxy = ProxyProcess::start(Settings::new(
        crate::BINARY,
        &group.namesrv,
        &group.directory("proxy"),
    ));
    // One process each: a driver runs one command at a time, and sends to a frozen broker block.
    let drivers = TOPICS.map(|name| Driver::start(&group.directory(name), Client::JAVA_4_9_7));
    let kinds = [Kind::Plain, Kind::Delayed, Kind::DelayedTransaction];
    let proxied = &Traffic::new(&drivers[0], &proxy.namesrv, TOPICS[0], kinds);
    let kinds = [Kind::Plain, Kind::Level, Kind::Transaction];
    let direct = &Traffic::new(&drivers[1], &group.namesrv, TOPICS[1], kinds);

    thread::scope(|scope| {
        let _stop_on_drop = [proxied, direct].map(|traffic| {
            let (stop, stopped) = mpsc::channel();
            scope.spawn(move || traffic.run(&stopped));
            stop
        });
        let works = || (proxied.all_kinds_work(0) && direct.all_kinds_work(0)).then_some(());
        poll_until(RECOVERY_TIMEOUT, || "traffic before any fault".to_owned(), works);
        faults(&mut Scenario { group: &mut group, proxy: &proxy, proxied, direct });
    });

    let reader = Consumer::start(&drivers[1], &group.namesrv, proxied.topic);
    let missing = || proxied.missing(&reader.received());
    let lost = || format!("acknowledged messages to be consumed: {:?}", missing());
    poll_until(RECOVERY_TIMEOUT, lost, || missing().is_empty().then_some(()));
    proxied.audit(&reader.received());
    println!("{}; {}", proxied.summary(), direct.summary());
}

impl Scenario<'_> {
    /// Injects a fault, which returns once the name server lists a new master.
    fn inject(&mut self, name: &str, fault: impl FnOnce(&mut ReplicaGroup)) {
        // Nothing is accepted without a master, so send now what will be due during the outage.
        for delay_ms in (500..12_000).step_by(500) {
            self.proxied.send(Kind::Delayed, delay_ms);
            self.proxied.send(Kind::DelayedTransaction, delay_ms);
        }
        let fault_ms = now_ms();
        fault(self.group);
        let elected_ms = now_ms();
        println!("{name}: new master after {} ms; from then, in ms:", elected_ms - fault_ms);
        self.await_recovery(elected_ms);
        for (traffic, delayed) in [(self.proxied, Kind::Delayed), (self.direct, Kind::Level)] {
            let [plain, delayed, read] = [
                traffic.first_stored(Kind::Plain, elected_ms),
                traffic.first_stored(delayed, elected_ms),
                traffic.read_all_queues(elected_ms),
            ]
            .map(|ms| ms.map_or("not seen yet".to_owned(), |ms| (ms - elected_ms).to_string()));
            let topic = traffic.topic;
            println!(
                "  {topic}: plain stored {plain}, delayed stored {delayed}, all queues read {read}"
            );
        }
    }

    /// Waits until every kind of message and every queue works. The direct consumer stalls until
    /// its pull from the lost master times out, so only runs with stock intervals wait for it.
    fn await_recovery(&self, elected_ms: i64) {
        // A second registration appears only with the consumer's next heartbeat.
        let since_ms = elected_ms + client_interval_ms();
        let progress = || {
            [self.proxied, self.direct].map(|traffic| {
                (traffic.all_kinds_work(since_ms), traffic.read_all_queues(since_ms).is_some())
            })
        };
        let mut overlap_since = None;
        let describe = || {
            let connections = self.open_consumer_connections();
            format!("(all kinds, all queues) of {TOPICS:?}: {:?}, on {connections:?}", progress())
        };
        poll_until(RECOVERY_TIMEOUT, describe, || {
            let connections = self.open_consumer_connections();
            let count = connections.len();
            overlap_since = (count > 1).then(|| overlap_since.unwrap_or_else(now_ms));
            let overlap_ms = overlap_since.map_or(0, |since| now_ms() - since);
            assert!(overlap_ms < MAX_OVERLAP_MS, "the consumer is registered on {connections:?}");
            let [proxied, direct] = progress().map(|progress| progress == (true, true));
            (count == 1 && proxied && (direct || client_interval_ms() < PULL_TIMEOUT_MS))
                .then_some(())
        });
    }

    /// The proxy's open connections on which the master has registered the consumer.
    ///
    /// A client closes its connection when a heartbeat times out. A slow broker may register that
    /// heartbeat after the close, and then lists the closed connection for two minutes. That also
    /// happens without a proxy.
    fn open_consumer_connections(&self) -> Vec<Socket> {
        let registered =
            self.group.consumer_connections(&self.proxied.consumer.group()).unwrap_or_default();
        let mut open = sockets::of_process(self.proxy.pid());
        open.retain(|socket| registered.contains(&(socket.local, socket.remote)));
        open
    }
}
