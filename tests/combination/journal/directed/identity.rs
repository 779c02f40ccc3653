//! An address leads to another cluster's server with the same names, or to another program.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::process::Command;
use std::sync::mpsc::channel;

use super::Test;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::client::{Client, Transactions, broker_address};
use crate::dns::Dns;
use crate::fault::FaultRelay;
use crate::http::Request;
use crate::journal::producer::By;
use crate::journal::{A, B, GROUP, TOPIC};
use crate::model::Model;
use crate::releases;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, Kind, Setup};
use crate::wire::request::CONFIG;
use crate::wire::response::OK;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const OTHER_CLUSTER: &str = "a proxy of another cluster";

fn other_cluster() -> Model {
    let other = Model::start(Setup::default());
    other.create_topic(TOPIC);
    other.configure(|it| it.name_server = Some("staging:9876"));
    other
}

/// A request for the configuration or the topics, or a ping.
fn is_identity_check(line: &str) -> bool {
    [26, 21, 46].iter().any(|code| line.contains(&format!("broker: {code} ")))
}

impl Test {
    /// A broker that identifies itself as a stock one does.
    fn with_fingerprint() -> Self {
        let this = Self::timed();
        this.broker.configure(|it| it.name_server = Some("production:9876"));
        this
    }

    /// Holds a message that is due soon, and lets `reuse` give an address to `other`. The proxy must
    /// report `problem`, and `other` must get neither a message nor a client.
    fn assert_unused(&mut self, other: &Model, problem: &str, reuse: impl FnOnce(&mut Self)) {
        let index = self.producer.send(A, Kind::Single, 3_000);
        assert_eq!(self.producer.messages[index].response.code, OK);
        let port = broker_address(&self.group.members[A].endpoint.namesrv, TOPIC).unwrap();
        reuse(self);
        let is_decided = || {
            assert!(other.commit_log().is_empty(), "{:?}", other.trace());
            self.group.logs().contains(problem).then_some(())
        };
        poll_until(TIMEOUT, || format!("{problem:?} in the log"), is_decided);
        drop(Client::producer(&port, GROUP, Transactions::default()));
        assert!(
            other.trace().iter().all(|(_, line)| is_identity_check(line)),
            "{:?}",
            other.trace()
        );
    }

    fn await_delivery(&self) {
        let has_arrived = || (self.deliveries(0) == 1).then_some(());
        poll_until(TIMEOUT, || "the delivery".into(), has_arrived);
    }
}

#[test]
fn another_clusters_broker_gets_nothing_at_the_address_of_a_killed_one() {
    for is_fingerprinted in [true, false] {
        let mut test = if is_fingerprinted { Test::with_fingerprint() } else { Test::timed() };
        let (other, pod) = (other_cluster(), FaultRelay::spawn(test.broker.address()));
        test.broker.advertise(pod.address());
        test.start_owner();
        test.assert_unused(&other, "list no broker at this address", |test| {
            test.broker.unregister();
            pod.switch(Some(other.address().to_string()));
        });
        pod.switch(Some(test.broker.address().to_string()));
        test.broker.register();
        test.await_delivery();
    }
}

#[test]
fn a_stale_listing_does_not_cover_another_clusters_broker_even_after_a_restart() {
    let mut test = Test::with_fingerprint();
    let (other, pod) = (other_cluster(), FaultRelay::spawn(test.broker.address()));
    test.broker.advertise(pod.address());
    test.start_owner();
    let file = test.group.data_dir(A).join("brokers.json");
    let is_saved = || std::fs::read_to_string(&file).ok().filter(|it| it.contains("production"));
    poll_until(TIMEOUT, || "the saved fingerprint".into(), is_saved);
    test.assert_unused(&other, "registers with the name server staging:9876", |test| {
        test.group.crash(A);
        pod.switch(Some(other.address().to_string()));
        test.group.start(A);
    });
    pod.switch(Some(test.broker.address().to_string()));
    test.await_delivery();
}

#[test]
fn a_new_registration_of_a_name_does_not_cover_its_former_address() {
    let (old_ip, new_ip) = (Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 0, 2));
    // The record is either removed, or outdated in a cache.
    for (has_record, problem) in [(false, "lookup address"), (true, "registers as staging.test")] {
        let (mut test, dns) = (Test::with_fingerprint(), Dns::start());
        let (other, pod) = (other_cluster(), FaultRelay::spawn(test.broker.address()));
        let port = pod.port();
        other.configure(|it| it.own_address = has_record.then_some(("staging.test", port)));
        test.broker.configure(|it| it.own_address = Some(("broker.test", port)));
        test.broker.advertise(format!("broker.test:{port}"));
        dns.zone().hosts.insert("broker.test", vec![old_ip]);
        dns.install(&mut test.group.members[A].settings);
        test.start_owner();
        test.assert_unused(&other, problem, |test| {
            test.broker.unregister();
            dns.zone().hosts.retain(|_, _| has_record);
            pod.switch(Some(other.address().to_string()));
            let is_unlisted =
                || test.group.logs().contains("journal is not available").then_some(());
            poll_until(TIMEOUT, || "a failed connection".into(), is_unlisted);
            test.broker.register();
        });
        let _moved = FaultRelay::spawn_at(format!("{new_ip}:{port}"), test.broker.address());
        dns.zone().hosts.insert("broker.test", vec![new_ip]);
        test.await_delivery();
        assert!(other.commit_log().is_empty());
    }
}

#[test]
fn a_slow_stranger_gets_no_client() {
    let mut test = Test::with_fingerprint();
    let (other, pod) = (other_cluster(), FaultRelay::spawn(test.broker.address()));
    other.inject(&[CONFIG], Fault::Slow(1_200));
    test.broker.advertise(pod.address());
    test.start_owner();
    test.assert_unused(&other, "registers with the name server staging:9876", |_| {
        pod.switch(Some(other.address().to_string()));
    });
}

#[test]
fn every_client_reaches_a_broker_whose_name_also_leads_to_a_stranger() {
    let (mut test, dns, other) = (Test::with_fingerprint(), Dns::start(), other_cluster());
    let first = FaultRelay::spawn(test.broker.address());
    let port = first.port();
    let second = FaultRelay::spawn_at(format!("127.0.0.2:{port}"), test.broker.address());
    test.broker.advertise(format!("broker.test:{port}"));
    dns.zone().hosts.insert("broker.test", vec![Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 0, 2)]);
    dns.install(&mut test.group.members[A].settings);
    test.start_owner();
    let port = broker_address(&test.group.members[A].endpoint.namesrv, TOPIC).unwrap();
    for (ours, theirs) in [(&first, &second), (&second, &first)].repeat(3) {
        ours.switch(Some(test.broker.address().to_string()));
        theirs.switch(Some(other.address().to_string()));
        assert!(Client::producer(&port, GROUP, Transactions::default()).is_some());
    }
    let trace = other.trace();
    assert!(trace.iter().all(|(_, line)| is_identity_check(line)), "{trace:?}");
}

#[test]
fn a_broker_that_only_the_second_name_server_lists_gets_clients() {
    let (mut test, second) = (Test::timed(), Model::start(Setup::default()));
    let pod = FaultRelay::spawn(test.broker.address());
    test.broker.advertise(pod.address());
    second.advertise(pod.address());
    test.group.members[A].settings.upstream =
        format!("{};{}", test.broker.namesrv(), second.namesrv());
    test.start_owner();
    let port = broker_address(&test.group.members[A].endpoint.namesrv, TOPIC).unwrap();
    test.broker.unregister();
    pod.switch(Some(test.broker.address().to_string()));
    assert!(Client::producer(&port, GROUP, Transactions::default()).is_some());
}

#[test]
fn a_restarted_name_server_does_not_keep_clients_from_a_running_broker() {
    for is_fingerprinted in [true, false] {
        let mut test = if is_fingerprinted { Test::with_fingerprint() } else { Test::timed() };
        test.start_owner();
        test.hold();
        let port = broker_address(&test.group.members[A].endpoint.namesrv, TOPIC).unwrap();
        test.broker.unregister();
        assert!(Client::producer(&port, GROUP, Transactions::default()).is_some());
    }
}

#[test]
fn another_clusters_name_server_is_not_believed_at_the_address_of_ours() {
    let mut test = Test::with_fingerprint();
    let (other, pod) = (other_cluster(), FaultRelay::spawn(test.broker.namesrv()));
    test.group.members[A].settings.upstream = pod.address();
    test.start_owner();
    test.assert_unused(&other, "the name server of another cluster", |test| {
        pod.switch(Some(other.namesrv()));
        broker_address(&test.group.members[A].endpoint.namesrv, TOPIC);
    });
    test.await_delivery();
}

#[test]
fn proxies_of_two_clusters_do_not_become_peers() {
    for production_binary in [None, Some(releases::last_binary())] {
        let (mut test, staging) = (Test::new(Setup::default()), other_cluster());
        let production = &mut test.group.members[A];
        if let Some(binary) = production_binary {
            production.settings.binary = binary;
        }
        let peers = format!("--peers={}", production.endpoint.admin);
        test.group.members[B].settings.upstream = staging.namesrv();
        for side in [A, B] {
            test.group.flags(side).push(peers.clone());
            test.group.start(side);
            test.group.await_owner(side, side);
        }
        let message = test.hold();
        test.group.api(B, "PUT", "pauses?topic=Orders", r#"{"reason": "staging"}"#);
        assert_ne!(test.producer.cancel(B, By::UniqueKey, message), "never");
        assert!(!test.group.api(A, "GET", "topics", "").body.contains("staging"));
        assert_eq!(test.state(A, message), "pending");
        test.await_status(B, OTHER_CLUSTER);
        assert!(
            test.group.check_report(B).contains(OTHER_CLUSTER),
            "{}",
            test.group.check_report(B)
        );
        assert!(!test.status(A).contains(&test.group.members[B].endpoint.admin));
    }
}

#[test]
fn a_web_server_gets_no_token() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for mut stream in server.incoming().flatten() {
            let mut request = [0; 8_192];
            let length = stream.read(&mut request).unwrap_or(0);
            if sender.send(String::from_utf8_lossy(&request[..length]).into_owned()).is_err() {
                return;
            }
            drop(stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello"));
        }
    });
    let mut test = Test::new(Setup::default());
    let [tokens, token] = ["tokens", "token"].map(|it| test.group.members[A].settings.dir.join(it));
    std::fs::write(&tokens, format!("operator full {TOKEN}\n")).unwrap();
    std::fs::write(&token, TOKEN).unwrap();
    let flags = [format!("--peers={address}"), format!("--admin-token-file={}", tokens.display())];
    test.group.flags(A).extend(flags);
    test.group.start(A);
    let cancel = Request::api("DELETE", "timers/unknown").token(TOKEN);
    cancel.blocking_send(&test.group.members[A].endpoint.admin).unwrap();
    let mut command = Command::new(&test.group.members[A].settings.binary);
    command.args(["status", "--admin", &address.to_string(), "--token-file"]).arg(token);
    assert!(!command.output().unwrap().status.success());
    let report = test.group.check_report(A);

    let requests: Vec<_> = requests.try_iter().collect();
    assert!(!requests.is_empty() && !requests.concat().contains(TOKEN), "{requests:#?}");
    assert!(report.contains("is not a timer proxy"), "{report}");
}

#[test]
fn check_reports_a_proxy_in_the_place_of_a_name_server() {
    let mut test = Test::single();
    test.group.members[B].settings.upstream = test.group.members[A].endpoint.namesrv.clone();
    assert!(
        test.group.check_report(B).contains("it is a timer proxy"),
        "{}",
        test.group.check_report(B)
    );
    assert!(!test.group.check_report(A).contains("it is a timer proxy"));
}
