//! Faults of brokers and name servers.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use test_support::fault::Fault::{Pass, Refuse, Stall};

use super::deployment::Deployment;
use super::prometheus::Files;
use super::{A, B};
use crate::accounts::Account;
use crate::model::Model;
use crate::releases;
use crate::scenario::{Fault, HOUR, Setup};
use crate::wire::request::{ALL_SENDS, CONFIG, RUNTIME_INFO};
use crate::wire::response::BUSY;

pub(super) const UNREACHABLE: &str = "TimerProxyBrokerUnreachable page broker-unreachable";

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn dead_broker_of_a_pair() {
    let mut test = Deployment::new().pair();
    test.with_due_messages(|| test.set_broker_link(Refuse));
    test.traffic_delay_ms = Some(1_000);
    test.expect(UNREACHABLE);
    test.expect_explained_lateness();
    test.set_broker_link(Pass);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn frozen_broker_of_a_pair() {
    let mut test = Deployment::new().pair();
    test.with_due_messages(|| test.set_broker_link(Stall));
    test.traffic_delay_ms = Some(1_000);
    test.expect(UNREACHABLE);
    test.expect_explained_lateness();
    test.set_broker_link(Pass);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn dead_broker_during_an_upgrade() {
    let mut test = Deployment::new();
    test.settings[B].binary = releases::last_binary();
    let mut test = test.pair();
    test.with_due_messages(|| test.set_broker_link(Refuse));
    test.expect(UNREACHABLE);
    test.expect_explained_lateness();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn one_of_two_brokers_leaves_the_name_server() {
    let test = Deployment::new();
    let other = Model::start(Setup::default());
    test.broker.add_broker(&other);
    let mut test = test.pair();
    test.await_series("sum(rocketmq_timer_proxy_journal_owned) == 4");
    test.with_due_messages(|| {
        test.set_broker_link(Refuse);
        test.broker.leave_only_other_broker();
    });
    test.expect(UNREACHABLE);
    test.expect_explained_lateness();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn the_only_broker_leaves_the_name_server_while_nothing_is_due() {
    let mut test = Deployment::new().single();
    test.hold_everywhere(HOUR);
    test.set_broker_link(Refuse);
    test.expect(UNREACHABLE);
    test.broker.unregister();
    test.await_series(r#"rocketmq_timer_proxy_health_condition{code="no-broker"}"#);
    test.expect_alerts(&[]);
    test.expect_status(&["page broker-unreachable"]);
    assert!(test.prometheus().has("rocketmq_timer_proxy_health_ready == 1"));
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn broker_keeps_restarting() {
    const CAUSE: &str = r#"rocketmq_timer_proxy:cause{code="broker-unreachable"}"#;
    let mut test = Deployment::new();
    test.start(A);
    // The proxy's own timers would make each outage too long for the accelerated alert.
    test.monitor_with(&Files::shortened_by(2));
    for _ in 0..30 {
        if !test.prometheus().fired().is_empty() {
            break;
        }
        test.set_broker_link(Refuse);
        test.await_series(CAUSE);
        test.set_broker_link(Pass);
        test.await_series(&format!("absent({CAUSE})"));
    }
    assert_eq!(test.prometheus().fired(), ["TimerProxyUnstable page"]);
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn overloaded_broker() {
    let mut test = Deployment::new().single();
    test.with_due_messages(|| test.broker.inject(ALL_SENDS, Fault::Reject(BUSY)));
    test.expect("TimerProxyBrokerFailing page broker-failing");
    test.expect_explained_lateness();
    test.broker.heal();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn dead_name_server() {
    let mut test = Deployment::new().pair();
    test.hold_everywhere(HOUR);
    test.set_namesrv_link(Refuse);
    test.expect("TimerProxyNoNameServer ticket no-name-server");
    test.set_namesrv_link(Pass);
    test.expect_recovery();
}

/// Restarts a proxy with a journal on an empty directory after `fault`.
fn first_start(fault: impl FnOnce(&Deployment)) -> Deployment {
    let mut test = Deployment::new();
    test.start(A);
    fault(&test);
    test.enable_journal(A);
    test.settings[A].data_dir = test.path(A, "empty");
    test.respawn(A);
    test.monitor();
    test
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn first_start_without_a_name_server() {
    let mut test = first_start(|test| test.set_namesrv_link(Refuse));
    test.expect("TimerProxyNoNameServer page no-name-server");
    test.set_namesrv_link(Pass);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn first_start_without_a_broker() {
    let mut test = first_start(|test| test.broker.unregister());
    test.expect("TimerProxyNoBroker page no-broker");
    test.broker.register();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn different_delay_levels() {
    Deployment::new().expect_only_with_flag(
        "--delay-levels=1s 2s",
        "TimerProxyBrokerSettings ticket broker-settings",
    );
}

fn with_account() -> Deployment {
    let mut test = Deployment::with_setup(Setup { broker_acl: true, ..Setup::default() });
    let secret = test.path(A, "secret");
    fs::write(&secret, Account::Proxy.secret()).unwrap();
    for at in [A, B] {
        test.flag(at, format!("--access-key={}", Account::Proxy.key()));
        test.flag(at, format!("--secret-key-file={}", secret.display()));
    }
    test
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn changed_secret() {
    let mut test = with_account();
    [A, B].into_iter().for_each(|at| test.flag(at, "--acl=probe"));
    let mut test = test.pair();
    test.with_due_messages(|| test.broker.set_changed_secrets(&[Account::Proxy]));
    test.expect("TimerProxyAccountRejected page account-rejected");
    test.expect_explained_lateness();
    test.broker.set_changed_secrets(&[]);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn unknown_acl_setting() {
    let mut test = with_account();
    test.flag(A, "--acl=probe");
    test.broker.inject(&[CONFIG, RUNTIME_INFO], Fault::Reject(BUSY));
    let mut test = test.single();
    test.traffic_delay_ms = Some(HOUR);
    test.expect("TimerProxySendsRejected page sends-rejected");
    test.broker.heal();
    test.expect_recovery();
}

/// Returns its URL.
fn start_address_server(list: Arc<Mutex<String>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/rocketmq/nsaddr", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut socket in listener.incoming().map_while(Result::ok) {
            if BufReader::new(&socket).lines().map_while(Result::ok).any(|it| it.is_empty()) {
                drop(write!(socket, "HTTP/1.0 200 OK\r\n\r\n{}", list.lock().unwrap()));
            }
        }
    });
    url
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn address_server_lists_nothing() {
    let mut test = Deployment::new();
    let list = Arc::new(Mutex::new(test.settings[A].upstream.clone()));
    test.settings[A].upstream = start_address_server(Arc::clone(&list));
    let mut test = test.single();
    test.hold_everywhere(HOUR);
    let servers = std::mem::take(&mut *list.lock().unwrap());
    test.expect("TimerProxyNoNameServer ticket address-server");
    *list.lock().unwrap() = servers;
    test.expect_recovery();
}
