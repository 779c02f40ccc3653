//! Faults of a stock broker, whose name server reacts to them too.

use std::fs;
use std::time::Duration;

use super::brokers::UNREACHABLE;
use super::deployment::Deployment;
use super::{A, B, TOPICS};
use crate::child_guard::{ChildGuard, poll_until};
use crate::client::broker_address;
use crate::cluster::broker_config::{BrokerPorts, LONG_TIMEOUTS, identity};
use crate::cluster::{StockOptions, scratch_dir, start_namesrv, start_stock, write_topics};
use crate::http::blocking_request;

const STARTUP_TIMEOUT: Duration = Duration::from_secs(300);

struct StockCluster {
    _namesrv: ChildGuard,
    broker: ChildGuard,
}

/// Starts a cluster for the proxies of `test`.
fn start_cluster(test: &mut Deployment, broker_ip: &str) -> StockCluster {
    let options = StockOptions::new("4.9.7");
    let (namesrv, namesrv_process) = start_namesrv(&options);
    let dir = scratch_dir("alerts-broker");
    let store = dir.join("store");
    write_topics(&store, TOPICS.map(|topic| (topic, 2)));
    let ports = BrokerPorts::new();
    let identity = identity("stock", &ports, &namesrv, &store);
    let settings = format!("{identity}{LONG_TIMEOUTS}brokerIP1={broker_ip}\n");
    let file = dir.join("broker.conf");
    fs::write(&file, settings).unwrap();
    let broker = start_stock(&options, "org.apache.rocketmq.broker.BrokerStartup", &file, dir);
    poll_until(STARTUP_TIMEOUT, || broker.output_tail(), || broker_address(&namesrv, TOPICS[0]));
    for at in [A, B] {
        test.settings[at].upstream.clone_from(&namesrv);
    }
    StockCluster { _namesrv: namesrv_process, broker: broker.with_ports(ports.into()) }
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn dead_broker_of_a_pair() {
    const NO_SLAVE: &str = "TimerProxyJournalNotReplicated ticket journal-not-replicated";
    let mut test = Deployment::new();
    let cluster = start_cluster(&mut test, "127.0.0.1");
    let mut test = test.pair();
    test.expect(NO_SLAVE);
    test.with_due_messages(|| cluster.broker.signal("KILL"));
    test.expect_alerts(&[UNREACHABLE]);
    test.expect_explained_lateness();
    test.expect_status(&["page broker-unreachable", "ticket journal-not-replicated"]);
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn unresolvable_broker_address() {
    let mut test = Deployment::new();
    // The resolver rejects an empty label without asking a DNS server.
    let _cluster = start_cluster(&mut test, "broker..invalid");
    test.configure_pair();
    test.start(A);
    test.start(B);
    test.monitor();
    test.traffic_delay_ms = Some(1_000);
    test.expect(UNREACHABLE);
    assert!(test.command(A, &["status"]).contains("broker..invalid"));
    let ready = blocking_request(&test.proxy(A).admin, "GET", "/ready", "");
    assert_eq!(ready.status, 503);
    test.await_series("sum(rocketmq_timer_proxy_health_ready) == 0");
}
