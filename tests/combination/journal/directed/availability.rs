//! A group confirms requests without a proxy that owns nothing, and its clients find a healthy one.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::{Duration, Instant};

use rocketmq_timer_proxy::config::times::stamp;
use rustix::process::Signal;

use super::Test;
use crate::accounts::Account;
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::client::{Client, Transactions, broker_address_for};
use crate::fault::FaultRelay;
use crate::journal::producer::By;
use crate::journal::{A, B, Member, Side, TOPIC, Timeouts};
use crate::ports::ReservedPorts;
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, Setup};
use crate::wire::response::OK;
use crate::wire::{Packet, request, text};

const C: Side = 2;

impl Test {
    fn route_for_go(&self, at: Side) -> Option<String> {
        broker_address_for("GO", &self.group.members[at].endpoint.namesrv, TOPIC)
    }

    fn route_for_cpp(&self, at: Side) -> Option<String> {
        broker_address_for("CPP", &self.group.members[at].endpoint.namesrv, TOPIC)
    }

    /// A proxy's route may still name its peer just after it has become ready.
    fn address_of(&self, side: Side) -> Option<String> {
        let address = || self.group.members[side].endpoint.broker_address(TOPIC, None);
        Some(poll_until(TIMEOUT, || "a route".into(), address))
    }
}

#[test]
fn a_standby_claims_at_once_after_a_graceful_stop() {
    // The takeover timeout exceeds that of the test.
    let mut test = Test::pair();
    let held = test.hold();
    test.group.stop(A);
    test.group.await_owner(B, A);
    assert_eq!(test.producer.cancel(B, By::Id, held), "never");
}

#[test]
fn a_standby_claims_at_once_during_the_backfill_after_a_handback() {
    let mut test = Test::with_default_lease();
    test.group.has_small_segments = false;
    test.group.start_pair();
    let held = test.hold();
    test.producer.body = Some(vec![7; 1_500_000]);
    test.hold_unjournaled();
    test.group.crash(A);
    test.broker.heal();
    test.group.await_owner(B, A);

    // The unjournaled message needs a backfill, which the broker's disk usage pauses.
    test.broker.configure(|it| it.disk_usage = 0.87);
    // The takeover timeout exceeds that of the test.
    test.group.set_flag(A, "--journal-lease", "60s");
    test.group.start(A);
    test.group.await_problem(A, A, "--journal-max-disk");
    test.group.stop(A);
    test.group.await_owner(B, A);
    test.expect_complete_cancel(held);

    test.broker.configure(|it| it.disk_usage = 0.5);
    test.group.start(A);
    test.group.await_recovery();
    test.group.await_journal(B, A, |it| it["copies"] == 1);
    assert_eq!(test.state(A, held), "cancelled");
}

/// Repeats a request at b during `event`. It must be complete, unless the machine is so busy that
/// the proxy's wait for the handover has ended.
fn assert_complete_during(test: &mut Test, (method, path): (&str, &str), event: fn(&mut Test)) {
    const HANDOVER_WAIT: Duration = Duration::from_millis(2_600);
    let (endpoint, started) = (test.group.members[B].endpoint.clone(), Instant::now());
    std::thread::scope(|scope| {
        let (_running, finished) = channel::<()>();
        scope.spawn(move || {
            while finished.try_recv() == Err(TryRecvError::Empty) {
                let response = endpoint.api(method, path, "");
                let is_partial =
                    ["unanswered", "problems"].iter().any(|it| response.json()[it][0].is_string());
                let is_complete = response.status == 200 && !is_partial;
                assert!(is_complete || started.elapsed() >= HANDOVER_WAIT, "{response:?}");
            }
        });
        event(test);
    });
}

#[test]
fn lists_and_range_previews_are_complete_while_a_peer_restarts() {
    for method in ["GET", "DELETE"] {
        let mut test = Test::timed_pair();
        test.send(B, OK);
        // A preview with matches would have status 409.
        let to = if method == "GET" { "3h" } else { "1s" };
        let path = format!("timers?topic={TOPIC}&to={to}");
        test.group.stop(A);
        test.group.await_owner(B, A);
        assert_complete_during(&mut test, (method, &path), |test| {
            test.group.start(A);
            test.group.await_recovery();
        });
    }
}

#[test]
fn a_survivor_gives_final_results_before_and_after_its_peer_is_removed() {
    let mut test = Test::pair_with_short_timeouts();
    let held = [(); 2].map(|()| test.hold());
    test.group.process(A).signal(Signal::STOP);
    test.group.await_owner(B, A);
    test.expect_not_found(B);

    let removal = test.group.api(B, "DELETE", "peers?address=a", "");
    assert_eq!((removal.status, removal.json()["unanswered"].as_array()), (200, None));
    assert_eq!(test.producer.cancel(B, By::Id, held[0]), "never");
    test.expect_not_found(B);

    test.group.lose(A);
    test.group.stop(B);
    test.group.remove_flag(B, "--peers");
    test.group.remove_flag(B, "--standby-for");
    test.group.start(B);
    assert_eq!(test.producer.cancel(B, By::Id, held[1]), "never");
    test.expect_not_found(B);
}

#[test]
fn a_lone_proxy_accepts_the_introduction_of_a_second() {
    let mut test = Test::new(Setup::default());
    // As a group of one sets it for `a`.
    let peers = format!("--peers={}", test.group.members[A].endpoint.admin);
    test.group.flags(A).extend([peers.clone(), "--standby-for=a".into()]);
    test.group.flags(B).extend([peers, "--standby-for=a,b".into()]);
    test.group.start(A);
    test.group.await_owner(A, A);
    test.expect_not_found(A);
    test.group.start(B);
    test.group.await_owner(B, B);
    let at_b = test.send(B, OK);
    assert_eq!(test.producer.cancel(A, By::Id, at_b), "never");
}

#[test]
fn a_takeover_without_a_slave_leaves_other_keys_decided() {
    let mut test = Test::timed_pair();
    test.hold();
    test.broker.configure(|it| it.stored_code = 11);
    test.group.stop(A);
    test.group.await_owner(B, A);
    test.expect_not_found(B);
}

#[test]
fn a_third_proxy_needs_no_restart_of_the_others() {
    let mut test = Test::new(Setup::default());
    test.group.members.push(Member::new(C, &test.broker.namesrv(), test.group.lease));
    test.group.set_timeouts(Timeouts::Long);
    test.producer = test.group.producer();
    let [a, b, c] = [A, B, C].map(|side| test.group.members[side].endpoint.admin.clone());
    // Only `a` knows of `c`, and before it has ever run.
    for (side, peers, names) in
        [(A, format!("{b},{c}"), "a,b,c"), (B, a.clone(), "a,b"), (C, format!("{a},{b}"), "a,b,c")]
    {
        test.group
            .flags(side)
            .extend([format!("--peers={peers}"), format!("--standby-for={names}")]);
    }
    test.group.start_both();
    let held = test.hold();
    assert_eq!(test.producer.cancel(A, By::Id, held), "never");

    test.group.start(C);
    test.group.await_recovery();
    let at_c = test.send(C, OK);
    assert_eq!(test.producer.cancel(B, By::Id, at_c), "never");
}

#[test]
fn a_proxy_below_its_minimum_of_free_space_sends_its_clients_away() {
    let mut test = Test::new(Setup::default());
    test.group.members[A].settings.min_free = "1TiB".into();
    test.group.configure_pair();
    // The pair cannot settle, because `a` has no room for copies.
    test.group.start(A);
    test.group.start(B);
    let mut connection = TcpStream::connect(&test.group.members[A].endpoint.namesrv).unwrap();
    // An idle connection would last for two minutes.
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let read = connection.read(&mut [0]).map_err(|err| err.kind());
    assert!(matches!(read, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "{read:?}");
    // C++ and Python clients connect to the same name server again.
    let of_b = test.address_of(B);
    let routes = || [test.route_for_cpp(A), test.route_for_go(A), test.route_for_go(B)];
    let name_b = || routes().iter().all(|it| *it == of_b).then_some(());
    poll_until(TIMEOUT, || format!("{:?}", routes()), name_b);
}

#[test]
fn all_proxies_give_a_go_client_the_same_serving_proxy() {
    for flag in ["--route-to-peer=false", "--route-to-peer"] {
        let mut test = Test::timed();
        [A, B].into_iter().for_each(|side| test.group.flags(side).push(flag.into()));
        test.group.start_pair();
        let common = || test.route_for_go(A).filter(|it| test.route_for_go(B).as_ref() == Some(it));
        let route = poll_until(TIMEOUT, || "a common route".into(), common);
        let is_of_a = test.address_of(A) == Some(route);
        let (named, other) = if is_of_a { (A, B) } else { (B, A) };
        test.group.crash(named);
        let own =
            || test.route_for_go(other).filter(|it| Some(it) == test.address_of(other).as_ref());
        poll_until(TIMEOUT, || "the survivor's route".into(), own);
    }
}

#[test]
fn a_group_lists_a_consumer_that_has_moved_once() {
    let list = |test: &Test| {
        let mut client =
            Client::connect(&test.address_of(A).unwrap(), Transactions::default()).unwrap();
        let request = Packet::new(request::CONSUMER_LIST, &[("consumerGroup", "shop")]);
        text(&client.call(request, TIMEOUT).unwrap().body)
    };
    assert_eq!(list(&Test::pair()), r#"{"consumerIdList":["a@1","b@2"]}"#);
    assert_eq!(list(&Test::single()), r#"{"consumerIdList":["a@1","b@2","a@1"]}"#);
}

#[test]
fn a_group_gets_its_first_account_one_proxy_at_a_time() {
    let mut test = Test::timed_pair();
    for side in [A, B] {
        test.send(side, OK);
        test.group.stop(side);
        test.group.await_owner(1 - side, side);
        test.group.use_account(side, Account::Proxy);
        test.group.start(side);
        test.group.await_recovery();
        test.send(side, OK);
    }
    // Only encrypted entries remain for a proxy that has no peer to ask.
    for side in [A, B] {
        let is_encrypted = |body: &[u8]| body.get(14..18).is_some_and(|id| id != [0; 4]);
        let topic = ["RTP_JOURNAL_a", "RTP_JOURNAL_b"][side];
        let first = || test.broker.read_topic(topic).into_iter().find(|it| is_encrypted(&it.body));
        let since = stamp(poll_until(TIMEOUT, || "an encrypted entry".into(), first).stored_ms);
        test.group.await_journal(side, side, |it| it["compacted"].as_str() >= Some(&since));
    }
    test.group.lose(A);
    test.group.lose(B);
    test.group.start_both();
    test.group.await_recovery();
    assert_eq!(test.pending(A), 4);
    test.finish();
}

#[test]
fn routes_name_a_peer_while_it_serves() {
    let mut test = Test::timed();
    test.group.flags(A).push("--route-to-peer".into());
    test.group.start_pair();
    let of_b = test.address_of(B);
    poll_until(
        TIMEOUT,
        || "the route to b".into(),
        || (test.route_for_cpp(A) == of_b).then_some(()),
    );
    test.group.crash(B);
    poll_until(
        TIMEOUT,
        || "the route to a".into(),
        || (test.route_for_cpp(A) != of_b).then_some(()),
    );
    test.hold();
}

#[test]
fn the_first_route_of_a_starting_proxy_names_its_peer() {
    let mut test = Test::timed();
    test.group.flags(A).push("--route-to-peer".into());
    test.group.start_pair();
    // Its peers learn a little later that a proxy is ready.
    let names_b = || (test.route_for_cpp(A) == test.address_of(B)).then_some(());
    poll_until(TIMEOUT, || "the route to b".into(), names_b);
    test.group.stop(A);
    test.group.await_owner(B, A);
    let (namesrv, of_b) = (test.group.members[A].endpoint.namesrv.clone(), test.address_of(B));
    let first = std::thread::spawn(move || {
        poll_until(TIMEOUT, || "a route".into(), || broker_address_for("CPP", &namesrv, TOPIC))
    });
    test.group.start(A);
    assert_eq!(first.join().ok(), of_b);
}

#[test]
fn a_proxy_is_not_ready_while_only_its_peer_has_a_name_server() {
    let mut test = Test::timed();
    let links = [A, B].map(|side| {
        let link = FaultRelay::spawn(test.broker.namesrv());
        test.group.members[side].settings.upstream = link.address();
        link
    });
    test.group.start_pair();
    let ready = || test.group.members[A].endpoint.readiness();
    let await_status = |status| {
        poll_until(
            2 * TIMEOUT,
            || format!("status {status}"),
            || ready().filter(|it| it.status == status),
        );
    };
    await_status(200);
    links[A].switch(None);
    await_status(503);
    links[B].switch(None);
    await_status(200);
}

#[test]
fn a_crash_does_not_block_the_change_to_an_account() {
    let mut test = Test::timed_pair();
    let message = test.hold();
    test.group.stop(A);
    test.group.await_owner(B, A);
    test.group.crash(B);
    test.group.use_account(A, Account::Proxy);
    test.group.start(A);
    test.group.await_owner(A, A);
    test.group.await_owner(A, B);
    test.deliver(A, message);
    test.group.start(B);
    test.group.await_recovery();
}

fn write_request(client: &mut TcpStream, code: i32, language: &str) {
    let fields = r#""extFields":{"consumerGroup":"shop"},"flag":0"#;
    let header = format!(
        r#"{{"code":{code},{fields},"language":"{language}","opaque":{code},"version":407}}"#
    );
    let lengths = [4, 0].map(|it| (u32::try_from(header.len()).unwrap() + it).to_be_bytes());
    client.write_all(&[lengths.as_flattened(), header.as_bytes()].concat()).unwrap();
}

fn read_frame(client: &mut TcpStream) -> Option<String> {
    let mut length = [0; 4];
    client.read_exact(&mut length).ok()?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    client.read_exact(&mut frame).unwrap();
    Some(String::from_utf8_lossy(&frame).into_owned())
}

#[test]
fn a_stop_ends_the_pending_requests_of_consumers() {
    const LITE_PULL: i32 = 361;
    for is_balanced in [false, true] {
        let (mut test, ports) = (Test::new(Setup::default()), ReservedPorts::new(3));
        if is_balanced {
            let member = &mut test.group.members[B];
            member.settings.listen = member.settings.listen.replace("127.0.0.1", "127.0.0.2");
            member.endpoint.namesrv = member.settings.listen.clone();
            for side in [A, B] {
                let map = format!("--broker-map=broker-a:0={}", ports.first + 2);
                test.group.flags(side).extend([map, "--advertise=127.0.0.1".into()]);
            }
            // The consumers must move long before it ends.
            test.group.flags(A).push("--lame-duck=1h".into());
        }
        test.group.start_pair();
        test.broker.inject(&[LITE_PULL], Fault::DropRequest);
        let clients = ["JAVA", "GO"].map(|language| {
            let mut client = TcpStream::connect(test.address_of(A).unwrap()).unwrap();
            client.set_read_timeout(Some(TIMEOUT)).unwrap();
            write_request(&mut client, request::CONSUMER_LIST, language);
            read_frame(&mut client).unwrap();
            write_request(&mut client, LITE_PULL, language);
            (client, language)
        });
        poll_until(
            TIMEOUT,
            || "both pulls".into(),
            || (test.broker.fault_hits().len() == 2).then_some(()),
        );
        test.group.process(A).signal(Signal::TERM);
        for (mut client, language) in clients {
            let response = read_frame(&mut client).unwrap();
            assert!(
                response.contains(r#""code":2,"#) && response.contains(r#""opaque":361"#),
                "{response}"
            );
            if language == "JAVA" {
                assert_eq!(read_frame(&mut client), is_balanced.then(String::new));
            } else {
                // An ordinary close follows the response, not a later reset.
                assert_eq!(client.read(&mut [0]).unwrap(), 0);
            }
        }
    }
}
