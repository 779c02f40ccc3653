//! What applications see during each event. Each test prints its measurements, and fails if they
//! break the promises of `docs/guide/high-availability.md`.
//!
//! `ROCKETMQ_TIMER_PROXY_TEST_BINARY` is an optimized build, because a debug build is too slow for a
//! handover under this load. `ROCKETMQ_TIMER_PROXY_TEST_LOGS` names a directory that keeps the proxies' logs.

mod consumers;
mod deployment;
mod network;
mod requests;

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use self::deployment::{DISK_MIB, Deployment};
use super::C;
use crate::child_guard::{now_ms, poll_until};
use crate::client::{Client, Transactions, brokers};
use crate::journal::{A, B, Side, TOPIC};
use crate::releases;
use crate::runner::TIMEOUT;
use crate::wire::{ONE_WAY, Packet, request};

/// The limits for the failures of an event, in seconds.
const NONE: i64 = 0;
/// A route refresh, the detection of the fault, and a client's timeout.
const ROUTE_REFRESH: i64 = 45;
/// The Python client refreshes its routes on the thread that sends heartbeats to the silent proxy.
const PYTHON_ROUTE_REFRESH: i64 = 60;
/// A Java client from 4.9.1 on leaves a dead name server only after a route request has timed out.
/// It repeats that request at its next refresh, so the topic keeps its alternating route until then.
const SECOND_ROUTE_REFRESH: i64 = ROUTE_REFRESH + 30;
const UNHEALTHY_PROXY: i64 = 40;
const SINGLE_ADDRESS: i64 = 12;
/// A proxy that is down for good.
const WITHOUT_PEER: &[&str] = &["peer-unreachable", "journal-taken-over"];

/// The duration of an event.
fn last(seconds: u64) {
    sleep(Duration::from_secs(seconds));
}

impl Deployment {
    fn with_listed_proxies(title: &'static str, members: &[Side]) -> Self {
        let mut this = Self::new(title, members);
        this.start_all(&this.hosts(members));
        this
    }

    /// A pair whose routes give a Java client from 4.9.1 on one broker at each proxy.
    fn with_alternating_routes() -> Self {
        let this = Self::with_listed_proxies("2", &[A, B]);
        let hosts = this.hosts(&[A, B]);
        for host in &hosts {
            let route = brokers(&format!("{host}:9877"), TOPIC);
            let masters = route.values().filter_map(|it| it.master.as_deref()?.split(':').next());
            let mut named = Vec::from_iter(masters);
            named.sort_unstable();
            assert_eq!(named, hosts);
        }
        this
    }

    fn hosts(&self, sides: &[Side]) -> Vec<String> {
        sides.iter().map(|side| self.network.proxy(*side)).collect()
    }

    fn restart(&mut self, side: Side) {
        self.stop(side);
        self.start(side);
        self.await_ready(side);
    }
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_under_faults_of_a_proxy() {
    let mut site = Deployment::with_listed_proxies("2", &[A, B]);
    site.event("none", NONE, |_| last(70));
    site.event("a proxy is stopped, and returns after 40 s", NONE, |site| {
        site.stop(B);
        last(40);
        site.start(B);
        // The routes and the consumers' registrations change within a minute.
        last(70);
    });
    site.event("a proxy freezes for 30 s", ROUTE_REFRESH, |site| {
        site.proxy(A).signal("STOP");
        last(30);
        site.proxy(A).signal("CONT");
    });
    site.event("a proxy loses its way to the brokers for 50 s", UNHEALTHY_PROXY, |site| {
        site.network.set_reaches_brokers(A, false);
        last(50);
        site.network.set_reaches_brokers(A, true);
    });
    site.event("a proxy is below `--min-free` for 50 s", UNHEALTHY_PROXY, |site| {
        site.resize_disk(B, 400);
        last(50);
        site.resize_disk(B, DISK_MIB);
    });
    site.finish();
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn alternating_routes_in_a_crash() {
    let mut site = Deployment::with_alternating_routes();
    let mut killed_ms = 0;
    site.event("a proxy crashes, and returns after 35 s", ROUTE_REFRESH, |site| {
        site.kill(A);
        killed_ms = now_ms();
        last(35);
        site.start(A);
    });
    // A send that is in flight can use up its timeout, as at a master.
    site.check_unnamed_sends_since(killed_ms);
    site.finish();
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn alternating_routes_in_a_rolling_restart() {
    let mut site = Deployment::with_alternating_routes();
    site.event("rolling restart", NONE, |site| [A, B].into_iter().for_each(|it| site.restart(it)));
    site.finish();
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn alternating_routes_with_a_dead_machine() {
    let mut site = Deployment::with_alternating_routes();
    site.event_leaving("a machine drops all packets", ROUTE_REFRESH, WITHOUT_PEER, |site| {
        site.silence(A);
        last(50);
    });
    site.event_leaving("`peers --remove` of that proxy", NONE, WITHOUT_PEER, |site| {
        assert_eq!(site.api(B, "DELETE", "/api/v1/peers?address=a")["removed"], "a");
        last(3);
    });
    site.finish();
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn direct_routes_in_a_crash() {
    Deployment::new("direct", &[]).direct_event(
        "a master crashes, and returns after 35 s",
        |site| {
            site.servers.brokers[1].kill();
            last(35);
            site.servers.start_brokers(&[1]);
        },
    );
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn direct_routes_in_a_rolling_restart() {
    Deployment::new("direct", &[]).direct_event("rolling restart", |site| {
        for node in [0, 1] {
            site.servers.stop_broker(node);
            site.servers.start_brokers(&[node]);
        }
    });
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn direct_routes_with_a_dead_machine() {
    let mut site = Deployment::new("direct", &[]);
    // The master needs an address of its own.
    site.servers.stop_broker(1);
    site.servers.brokers[1].settings = format!("brokerIP1={}", site.network.single_address());
    site.servers.start_brokers(&[1]);
    site.direct_event("a machine drops all packets", |site| {
        // A kill would close its connection to the name server, which is on loopback.
        site.servers.brokers[1].signal("STOP");
        site.network.silence_single_address();
        last(50);
    });
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_that_names_itself_in_routes() {
    let mut site = Deployment::new("2 with `--route-to-peer=false`", &[A, B]);
    site.flags.push("--route-to-peer=false".to_owned());
    site.start_all(&site.hosts(&[A, B]));
    site.event("none", NONE, |_| last(70));
    // The clients have different name servers, so each proxy takes its turn.
    for (side, name) in [(A, "the first"), (B, "the second")] {
        site.event(
            &format!("{name} proxy is below `--min-free` for 60 s"),
            UNHEALTHY_PROXY,
            |site| {
                site.resize_disk(side, 400);
                last(60);
                site.resize_disk(side, DISK_MIB);
                last(35);
            },
        );
    }
    site.event("rolling restart with a first account", NONE, |site| {
        site.use_account();
        [A, B].into_iter().for_each(|side| site.restart(side));
    });
    site.finish();
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_is_upgraded_and_grows() {
    let mut site = Deployment::new("2", &[A, B]);
    let current = std::mem::replace(&mut site.binary, releases::last_binary());
    site.start_applications(&site.hosts(&[A, B]));
    // The release is not optimized, so it may be too slow for a handover under this load.
    site.event("rolling upgrade", SINGLE_ADDRESS, |site| {
        site.binary = current;
        [B, A].into_iter().for_each(|side| site.restart(side));
    });
    site.event("a third proxy is added, and the others are restarted in turn", NONE, |site| {
        site.members.push(C);
        site.restart(A);
        site.start(C);
        site.await_ready(C);
        site.restart(B);
    });
    site.finish();
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn three_proxies() {
    let mut site = Deployment::with_listed_proxies("3", &[A, B, C]);
    site.event("a proxy crashes, and starts on an empty disk after 20 s", ROUTE_REFRESH, |site| {
        site.kill(B);
        fs::remove_dir_all(site.disk(B).join("data")).unwrap();
        last(20);
        site.start(B);
    });
    site.event("the name server restarts", NONE, |site| {
        site.servers.kill_namesrv();
        site.servers.start_namesrv();
        [0, 1].into_iter().for_each(|node| site.servers.await_registration(node));
    });
    site.event("one of two brokers restarts", ROUTE_REFRESH, |site| {
        site.servers.stop_broker(1);
        site.servers.start_brokers(&[1]);
    });
    // Until their next refresh, clients have routes without that broker.
    last(35);
    // A Java client up to 4.9.0 keeps the last routes of `c`, so the proxy in them must stay.
    let restarted = if site.routes_name(C, A) { B } else { A };
    site.event_leaving("a machine drops all packets", ROUTE_REFRESH, WITHOUT_PEER, |site| {
        site.silence(C);
        last(50);
    });
    site.event_leaving("another proxy is restarted meanwhile", NONE, WITHOUT_PEER, |site| {
        site.restart(restarted);
    });
    site.finish();
}

#[test]
#[ignore = "./tests/run.sh operations"]
fn a_pair_behind_one_address() {
    let mut site = Deployment::new("2 behind haproxy", &[A, B]);
    let address = site.network.single_address();
    site.flags = vec![
        format!("--advertise={address}"),
        "--broker-map=broker-a:0=21002,broker-b:0=21006".to_owned(),
    ];
    site.start_load_balancer();
    site.start_all(std::slice::from_ref(&address));
    check_one_way_sends(&site, &address);
    site.event("rolling restart", NONE, |site| {
        site.start_busy_producer(&address);
        [A, B].into_iter().for_each(|it| site.restart(it));
        site.stop_busy_producer();
    });
    site.event("the only name server is down for 30 s", NONE, |site| {
        site.servers.kill_namesrv();
        last(30);
        site.servers.start_namesrv();
        [0, 1].into_iter().for_each(|node| site.servers.await_registration(node));
    });
    site.event("a proxy freezes for 20 s", SINGLE_ADDRESS, |site| {
        site.proxy(A).signal("STOP");
        last(20);
        site.proxy(A).signal("CONT");
    });
    site.event_leaving("a machine drops all packets", SINGLE_ADDRESS, WITHOUT_PEER, |site| {
        site.silence(B);
        last(20);
    });
    site.finish();
}

/// A client that closes its connection right after its last send loses nothing.
fn check_one_way_sends(site: &Deployment, address: &str) {
    const COUNT: usize = 1_000;
    let client = Client::connect(&format!("{address}:21002"), Transactions::default()).unwrap();
    let properties = "KEYS\u{1}one-way\u{2}TIMER_DELAY_SEC\u{1}3600\u{2}";
    let ext = [
        ("a", "shop"),
        ("b", TOPIC),
        ("c", "TBW102"),
        ("d", "4"),
        ("e", "0"),
        ("f", "0"),
        ("g", "0"),
        ("h", "0"),
        ("i", properties),
    ];
    let send =
        Packet { flag: ONE_WAY, ..Packet::new(request::SEND, &ext) }.with_body(vec![0; 1_000]);
    (0..COUNT).for_each(|_| client.write(&send));
    drop(client);
    let held =
        || site.api(A, "GET", "/api/v1/timers?key=one-way")["messages"].as_array().map(Vec::len);
    poll_until(TIMEOUT, || format!("{:?} held", held()), || (held() == Some(COUNT)).then_some(()));
}
