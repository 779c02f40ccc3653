//! Named sends need every owner's response, so they show what DNS and a partial cut do to a group.

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use super::sender::named;
use super::{NAME, Test};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::client::{Client, Transactions, brokers};
use crate::cluster::port_of;
use crate::dns::Dns;
use crate::fault::{BlackHole, FaultRelay};
use crate::journal::{A, B, Side, TOPIC, add_second_broker};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Setup};
use crate::wire::response::OK;
use crate::wire::{Packet, request};

const LOCALHOST: Ipv4Addr = Ipv4Addr::LOCALHOST;
const SECOND_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

impl Test {
    /// A pair that finds its peers at `peers.test`.
    fn with_peer_names(dns: &Dns) -> Self {
        let mut this = Self::new(Setup::default());
        for (side, other) in [(A, B), (B, A)] {
            let port = port_of(&this.group.members[other].endpoint.admin).unwrap();
            this.group.flags(side).push(format!("--peers=peers.test:{port}"));
            dns.install(&mut this.group.members[side].settings);
        }
        this
    }

    #[track_caller]
    fn confirm_at_once(&mut self, at: Side, count: usize) {
        for _ in 0..count {
            let response = self.send(at, &named(NAME, "replace", HOUR));
            assert_eq!(response.code, OK, "{response:?}");
        }
    }
}

#[test]
fn requests_are_confirmed_while_dns_is_slow_or_silent_and_cause_few_queries() {
    let dns = Dns::start();
    dns.zone().hosts.insert("peers.test", vec![LOCALHOST]);
    let mut test = Test::with_peer_names(&dns);
    [A, B].into_iter().for_each(|side| test.start(side));
    test.apply(B, "replace");
    test.apply(A, "replace");

    let (start, before) = (Instant::now(), dns.zone().queries);
    test.confirm_at_once(A, 50);
    let queries = dns.zone().queries - before;
    assert!(queries as u64 <= 2 * (start.elapsed().as_secs() + 2), "{queries} queries");

    dns.zone().delay = Duration::from_millis(600);
    test.confirm_at_once(A, 6);
    dns.zone().is_silent = true;
    let before = dns.zone().queries;
    poll_until(TIMEOUT, || "a query".into(), || (dns.zone().queries > before + 1).then_some(()));
    test.confirm_at_once(A, 6);

    // A new process has no last answer, but remembers where its peer was.
    test.group.stop(A);
    test.start(A);
    test.apply(A, "replace");
}

#[test]
fn a_broker_keeps_its_address_while_dns_fails_only_the_ipv4_queries() {
    let dns = Dns::start();
    dns.zone().hosts.insert("broker.test", vec![LOCALHOST]);
    let mut test = Test::new(Setup::default());
    test.broker.advertise(format!("broker.test:{}", test.broker.address().port()));
    dns.install(&mut test.group.members[A].settings);
    test.start(A);
    test.apply(A, "replace");

    dns.zone().fails_ipv4 = true;
    let before = dns.zone().queries;
    // Each new client needs a new connection to the broker, and that starts a lookup.
    let several_lookups = || {
        let route = brokers(&test.group.members[A].endpoint.namesrv, TOPIC);
        let master = route["broker-a"].master.as_ref().unwrap();
        let mut client = Client::connect(master, Transactions::default()).unwrap();
        client.call(Packet::new(request::CONFIG, &[]), TIMEOUT).expect("a relayed response");
        (dns.zone().queries > before + 8).then_some(())
    };
    poll_until(TIMEOUT, || "several lookups".into(), several_lookups);
}

#[test]
fn status_blames_dns_for_a_name_without_an_address() {
    let dns = Dns::start();
    let mut test = Test::with_peer_names(&dns);
    test.start(A);
    let status = || test.group.api(A, "GET", "status", "").body;
    poll_until(TIMEOUT, status, || status().contains("the name does not resolve").then_some(()));
}

#[test]
fn a_peer_with_two_addresses_counts_once() {
    let dns = Dns::start();
    dns.zone().hosts.insert("peers.test", vec![LOCALHOST, SECOND_ADDRESS]);
    let mut test = Test::with_peer_names(&dns);
    let aliases = [A, B].map(|side| {
        let admin = &test.group.members[side].endpoint.admin;
        FaultRelay::spawn_at(format!("{SECOND_ADDRESS}:{}", port_of(admin).unwrap()), admin)
    });
    [A, B].into_iter().for_each(|side| test.start(side));
    test.apply(B, "replace");
    test.apply(A, "replace");
    drop(aliases);
    test.confirm_at_once(A, 3);
}

#[test]
fn a_name_server_is_found_although_its_first_address_drops_packets() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let black_hole = runtime.block_on(async { BlackHole::new() });
    let port = port_of(&black_hole.address()).unwrap();
    let dns = Dns::start();
    dns.zone().hosts.insert("namesrv.test", vec![LOCALHOST, SECOND_ADDRESS]);
    let mut test = Test::new(Setup::default());
    let _second = FaultRelay::spawn_at(format!("{SECOND_ADDRESS}:{port}"), test.broker.namesrv());
    let settings = &mut test.group.members[A].settings;
    settings.upstream = format!("namesrv.test:{port}");
    dns.install(settings);
    test.start(A);
    test.apply(A, "replace");
}

/// A pair with two brokers. Only `a` reaches `broker-a` through the returned link.
fn pair_with_link() -> (Test, FaultRelay, impl Sized) {
    let mut test = Test::with_timed_journals(Setup::default());
    let other = add_second_broker(&test.broker);
    let (link, namesrv) = test.group.relay_broker(A, &test.broker);
    test.group.start_pair();
    (test, link, (other, namesrv))
}

#[test]
fn a_cancel_that_a_cut_has_interrupted_is_confirmed_after_the_takeover() {
    let (mut test, link, _servers) = pair_with_link();
    test.apply(A, "replace");
    let [old, new] = ["replace", "keep"].map(|mode| named("other", mode, HOUR));
    test.accept(A, &old);
    link.switch(None);
    test.sender.send(B, Kind::Batch, &[NAME, "other"].map(|name| named(name, "cancel", 0)));
    test.group.await_owner(B, A);
    // `a` learns of the takeover in its next synchronization with `b`.
    assert_eq!(test.confirm_eventually(B, Kind::Single, &[named(NAME, "cancel", 0)]).code, OK);
    let kept = if test.accept(B, &new).remark.contains("kept") { &old } else { &new };

    test.group.stop(A);
    test.group.start(A);
    let owns_other =
        || test.group.own_queues(A).iter().any(|it| it["role"] == "owner").then_some(());
    poll_until(TIMEOUT, || "the handback on broker-b".into(), owns_other);
    let last = test.apply(B, "replace");
    link.switch(Some(test.broker.address().to_string()));
    test.group.await_recovery();
    test.finish(&[kept, &last]);
}

#[test]
fn a_proxy_that_is_cut_off_from_one_broker_does_not_answer_from_its_stale_copies() {
    let (mut test, link, _servers) = pair_with_link();
    let first = test.apply(A, "replace");
    let pending = named("other", "replace", HOUR);
    test.accept(A, &pending);

    link.switch(None);
    test.group.await_owner(B, A);
    let path = format!("timers?topic={TOPIC}&name={NAME}");
    let reschedule = || test.group.api(B, "PATCH", &path, r#"{"due": "0s"}"#);
    let is_delivered = || {
        reschedule();
        test.delivered().contains(&first.key().to_owned()).then_some(())
    };
    poll_until(TIMEOUT, || reschedule().body, is_delivered);
    test.await_state(B, &first, "delivered");

    let second = named(NAME, "keep", HOUR);
    // `a` learns of the takeover in its next synchronization with `b`.
    let response = test.confirm_eventually(B, Kind::Single, std::slice::from_ref(&second));
    assert!(response.code == OK && !response.remark.contains("kept"), "{response:?}");
    assert_eq!(test.state(B, &second), "pending");
    test.accept(B, &named("other", "cancel", 0));
    let ready = || test.group.members[A].endpoint.readiness();
    let should_leave = || ready().filter(|it| it.json()["missing"][0] == "broker");
    poll_until(TIMEOUT, || format!("{:?}", ready()), should_leave);
    let status = || test.group.api(B, "GET", "status", "").json();
    poll_until(TIMEOUT, || status().to_string(), || (status()["pending"] == 1).then_some(()));
    // `a` leaves its copies out of the counts by topic when it has next counted its store.
    let topics = || test.group.api(B, "GET", "topics", "").json();
    let has_one = || (topics()["topics"][0]["pending"] == 1).then_some(());
    poll_until(TIMEOUT, || topics().to_string(), has_one);
    let exported = test.group.api(A, "GET", "export", "").body;
    assert!(!exported.contains(first.key()) && !exported.contains(pending.key()), "{exported}");

    link.switch(Some(test.broker.address().to_string()));
    test.group.await_recovery();
    test.finish(&[&first, &second]);
}
