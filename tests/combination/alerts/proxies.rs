//! Faults of a proxy's process, its connections and its scraping.

use std::fs;
use std::net::{TcpListener, TcpStream};

use super::deployment::Deployment;
use super::prometheus::Files;
use super::{A, B, TOPICS};
use crate::certificates::TestCa;
use crate::clock::Clock;
use crate::fault::{Exchange, FaultRelay};
use crate::ports::ReservedPorts;
use crate::scenario::{HOUR, Kind};

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn clock_jumps() {
    let mut test = Deployment::new();
    let (mut clock, mut timeline) = Clock::install_checked(&mut test.settings[A]);
    let mut test = test.single();
    clock.step(&mut timeline, HOUR);
    test.expect("TimerProxyClock ticket clock-jumped");
    clock.step(&mut timeline, -HOUR);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn clock_of_the_broker_is_behind() {
    let mut test = Deployment::new().single();
    // Less than the lateness that pages.
    test.broker.configure(|it| it.clock_offset_ms = -30_000);
    test.hold(A, TOPICS[0], Kind::Single, 1);
    test.expect("TimerProxyClock ticket clock-ahead");
    test.broker.configure(|it| it.clock_offset_ms = 0);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn dead_proxy_of_a_pair() {
    let mut test = Deployment::new().pair();
    test.hold_everywhere(HOUR);
    test.hold_everywhere(10_000);
    test.kill(B);
    test.traffic_delay_ms = Some(1_000);
    test.expect_alerts(&["TimerProxyDown page"]);
    test.await_series(r#"rocketmq_timer_proxy_health_condition{code="journal-taken-over"}"#);
    test.expect_status(&["ticket peer-unreachable"]);
    let status = test.command(A, &["status"]).to_lowercase();
    assert!(!status.contains("not counted") && !status.contains("incomplete"), "{status}");
    test.start(B);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn peers_cannot_reach_each_other() {
    let mut test = Deployment::new();
    let relays = [A, B].map(|at| FaultRelay::spawn_http(Some(test.settings[at].admin.clone())));
    for (at, other) in [(A, B), (B, A)] {
        relays[other].drop_requests(|_| true);
        test.flag(at, format!("--peers={}", relays[other].address()));
        test.start(at);
    }
    test.monitor();
    test.expect("TimerProxyPeerUnreachable ticket peer-unreachable");
    relays.iter().for_each(|it| it.set_hook(Exchange::pass));
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn peer_address_is_load_balanced() {
    let test = Deployment::new();
    let balancer = FaultRelay::spawn_http(Some(test.settings[A].admin.clone()));
    let flag = format!("--peers={}", balancer.address());
    test.expect_only_with_flag(&flag, "TimerProxyPeerSettings page peer-settings");
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn proxies_share_a_topic_without_peers() {
    let mut test = Deployment::new();
    test.start(A);
    test.start(B);
    test.monitor();
    test.hold(A, TOPICS[0], Kind::Single, HOUR);
    test.command(B, &["cancel", "--topic", TOPICS[0], "order-4711"]);
    test.expect("TimerProxySharedTopic page shared-topic");
    for (at, other) in [(A, B), (B, A)] {
        test.flag(at, format!("--peers={}", test.settings[other].admin));
        test.start(at);
    }
    test.command(A, &["cancel", "--topic", TOPICS[0], "order-4711"]);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn flag_has_no_effect_with_this_cluster() {
    Deployment::new()
        .expect_only_with_flag("--failover-after=1m", "TimerProxySettings ticket settings");
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn too_many_clients() {
    let mut test = Deployment::new();
    test.settings[A].open_files = Some(512);
    let mut test = test.single();
    let connect = |_| TcpStream::connect(&test.proxy(A).namesrv).ok();
    let _clients: Vec<_> = (0..400).filter_map(connect).collect();
    test.expect("TimerProxyTooManyClients page too-many-clients");
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn broker_ports_are_in_use() {
    let ports = ReservedPorts::new(8);
    let occupy = |port| TcpListener::bind(("127.0.0.1", port)).unwrap();
    let _occupied = [ports.first, ports.first + 1].map(occupy);
    let mut test = Deployment::new();
    test.settings[A].broker_ports = format!("{}-{}", ports.first, ports.first + 3);
    test.start(A);
    test.monitor();
    test.expect("TimerProxyBrokerPorts page broker-ports");
    test.settings[A].broker_ports = format!("{}-{}", ports.first, ports.first + 7);
    test.start(A);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn expired_certificate() {
    let mut test = Deployment::new();
    let authority = TestCa::new(&test.path(A, ""), "authority");
    let expired = authority.issue_expired("localhost");
    test.flag(A, "--tls=permissive");
    test.flag(A, format!("--tls-cert={}", expired.cert.display()));
    test.flag(A, format!("--tls-key={}", expired.key.display()));
    let mut test = test.single();
    test.expect("TimerProxyCertificateOld ticket certificate-expiring");
    let renewed = authority.issue("localhost");
    fs::rename(renewed.key, expired.key).unwrap();
    fs::rename(renewed.cert, expired.cert).unwrap();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn job_has_another_name() {
    let mut test = Deployment::new();
    let mut files = Files::accelerated();
    files.config = files.config.replace("job_name: rocketmq-timer-proxy", "job_name: timers");
    test.start(A);
    test.monitor_with(&files);
    test.expect_alerts(&["TimerProxyNotScraped ticket"]);
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn rules_do_not_know_a_code() {
    let mut test = Deployment::new();
    let mut files = Files::accelerated();
    files.rules = files.rules.replace("broker-settings", "unused");
    test.flag(A, "--delay-levels=1s 2s");
    test.start(A);
    test.monitor_with(&files);
    test.expect("TimerProxyOtherCondition ticket broker-settings");
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn a_restart_of_twenty_seconds_raises_nothing() {
    let mut test = Deployment::new().single();
    test.await_series("up == 1");
    test.kill(A);
    test.await_series("rocketmq_timer_proxy:down offset 20s");
    test.start(A);
    test.expect_recovery();
}
