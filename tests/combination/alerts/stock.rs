//! Faults of a stock broker, whose name server reacts to them too.

use super::brokers::UNREACHABLE;
use super::deployment::Deployment;
use super::{A, B, TOPICS};
use crate::cluster::{Cluster, StockOptions};
use crate::http::blocking_request;

/// Starts a cluster for the proxies of `test`.
fn start_cluster(test: &mut Deployment, broker_ip: &str) -> Cluster {
    let mut cluster = Cluster::new(StockOptions::new("4.9.7"));
    let broker = cluster.add_broker("stock", &format!("brokerIP1={broker_ip}"));
    cluster.brokers[broker].write_topics(TOPICS.map(|topic| (topic, 2)));
    cluster.start_brokers(&[broker]);
    for at in [A, B] {
        test.settings[at].upstream.clone_from(&cluster.namesrv);
    }
    cluster
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn dead_broker_of_a_pair() {
    let mut test = Deployment::new();
    let cluster = start_cluster(&mut test, "127.0.0.1");
    let mut test = test.pair();
    test.with_due_messages(|| cluster.brokers[0].signal("KILL"));
    test.expect_alerts(&[UNREACHABLE]);
    test.expect_explained_lateness();
    test.expect_status(&["page broker-unreachable"]);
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
