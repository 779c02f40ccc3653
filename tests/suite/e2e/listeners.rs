//! The proxy's per-broker listeners: VIP ports, and changes of the broker behind a port.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::remoting::command::Command;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::harness::{Proxy, START, TestClock, body_of, cluster_body, is_ours};
use crate::support::client::{RawClient, send_v2};
use crate::support::fault::{Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer, stores};
use crate::support::{bytes, soon};

#[tokio::test]
async fn every_broker_has_a_vip_port_of_its_own_for_plain_and_delayed_sends() {
    let clock = TestClock::new();
    // Dedicated IP addresses ensure that nothing else listens on port - 2. Only the second broker
    // has a VIP port.
    let first = ScriptedPeer::broker_alone([127, 77, 0, 1]).await;
    let second = ScriptedPeer::broker_alone([127, 77, 0, 2]).await;
    let mut beside = second.socket_address();
    beside.set_port(beside.port() - 2);
    let second_vip = ScriptedPeer::start_at(beside, stores).await;
    let brokers = [("broker-a", &first), ("broker-b", &second)];
    let addresses = brokers.map(|(_, peer)| peer.address());
    let cluster =
        cluster_body(&[("broker-a", 0, &addresses[0]), ("broker-b", 0, &addresses[1])], "");
    let names = ScriptedPeer::name_server("{}", &cluster).await;
    let mut proxy = Proxy::start(names.address(), clock.clone()).await;
    proxy.ready().await;
    let mut ports = BTreeSet::new();
    let due = START + 60_000;
    for (name, _) in brokers {
        let main = proxy.port_of(name, 0);
        let mut vip = main;
        vip.set_port(main.port() - 2);
        assert!(ports.insert(main.port()) && ports.insert(vip.port()), "{ports:?} overlap");
        for (opaque, address) in [(1, main), (2, vip)] {
            let mut client = RawClient::connect(address).await;
            let plain = send_v2("T", 0, "", format!("{name} plain {opaque}"));
            let answer = client.call(plain, opaque).await;
            assert_eq!((answer.header.code, is_ours(&answer)), (0, false));
            let delay = format!("TIMER_DELIVER_MS\u{1}{due}\u{2}");
            let delayed = send_v2("T", 0, &delay, format!("{name} delayed {opaque}"));
            let answer = client.call(delayed, opaque).await;
            assert!(is_ours(&answer), "{answer:?}");
            // The id contains the main port; clients subtract 2 themselves.
            let id = answer.header.ext.get("msgId").unwrap();
            let port = u32::from_str_radix(std::str::from_utf8(&id[8..16]).unwrap(), 16).unwrap();
            assert_eq!(port, u32::from(main.port()));
        }
    }
    clock.set(due);
    proxy.delivered(4).await;
    for (name, peer) in brokers {
        let bodies: BTreeSet<_> = peer.requests_of(310).iter().map(body_of).collect();
        let kinds = ["plain 1", "plain 2", "delayed 1", "delayed 2"];
        let mut expected: BTreeSet<_> = kinds.map(|kind| format!("{name} {kind}")).into();
        if name == "broker-b" {
            let plain = expected.take("broker-b plain 2").unwrap();
            let at_vip: Vec<_> = second_vip.requests_of(310).iter().map(body_of).collect();
            assert_eq!(at_vip, [plain]);
        }
        assert_eq!(bodies, expected);
    }
    proxy.stop().await;
}

#[tokio::test]
async fn a_role_switch_cuts_the_masters_clients_and_no_others() {
    let old = ScriptedPeer::broker().await;
    let new = ScriptedPeer::broker().await;
    let other = ScriptedPeer::broker().await;
    let [old_at, new_at, other_at] = [&old, &new, &other].map(ScriptedPeer::address);
    let before = cluster_body(
        &[("broker-a", 0, &old_at), ("broker-a", 1, &new_at), ("broker-b", 0, &other_at)],
        "",
    );
    let names = ScriptedPeer::name_server("{}", &before).await;
    let mut proxy = Proxy::start(names.address(), TestClock::new()).await;
    proxy.ready().await;
    let mut client = proxy.client().await;
    let mut bystander = RawClient::connect(proxy.port_of("broker-b", 0)).await;
    let ask = |body: &str| Command::request(34, &[], bytes(body));
    client.call(ask("to the old"), 1).await;
    bystander.call(ask("before"), 1).await;

    // Promote the slave. The proxy must detect this without a client request.
    let after = cluster_body(&[("broker-a", 0, &new_at), ("broker-b", 0, &other_at)], "");
    let told: Arc<Mutex<Option<Instant>>> = Arc::default();
    let note = Arc::clone(&told);
    names.script(move |_| {
        note.lock().unwrap().get_or_insert_with(Instant::now);
        Act::Reply(Reply::body(after.clone()))
    });
    client.reset().await;
    let since = told.lock().unwrap().unwrap().elapsed();
    assert!(since < Duration::from_secs(1), "reset {since:?} after the route change");
    old.until("the upstream connection to close", |log| log.open == 0).await;

    bystander.call(ask("after"), 2).await;
    // The same port leads to the new master.
    proxy.client().await.call(ask("to the new"), 1).await;
    let heard =
        |peer: &ScriptedPeer| -> Vec<_> { peer.requests_of(34).iter().map(body_of).collect() };
    assert_eq!(heard(&old), ["to the old"]);
    assert_eq!(heard(&new), ["to the new"]);
    assert_eq!(heard(&other), ["before", "after"]);
    let heartbeats = other.requests_of(34);
    assert_eq!(heartbeats[0].connection, heartbeats[1].connection);
    drop(bystander);
    proxy.stop().await;
}

/// The old pod's host is gone and sends nothing, not even a FIN or RST.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_moved_takes_its_clients_along_though_the_old_one_is_mute() {
    let olds = [ScriptedPeer::broker().await, ScriptedPeer::broker().await];
    let relays =
        [FaultRelay::start(olds[0].address()).await, FaultRelay::start(olds[1].address()).await];
    let news = [
        ScriptedPeer::broker_alone([127, 77, 0, 3]).await,
        ScriptedPeer::broker_alone([127, 77, 0, 4]).await,
    ];
    let body =
        |at: [String; 2]| cluster_body(&[("broker-a", 0, &at[0]), ("broker-a", 1, &at[1])], "");
    let before = body(relays.each_ref().map(FaultRelay::address));
    let after = body(news.each_ref().map(ScriptedPeer::address));
    let names = ScriptedPeer::name_server("{}", &before).await;
    let mut proxy = Proxy::start(names.address(), TestClock::new()).await;
    proxy.ready().await;
    let [master, slave] = [0, 1].map(|id| proxy.port_of("broker-a", id));
    let vip = SocketAddr::new(master.ip(), master.port() - 2);
    let mut clients = Vec::new();
    let long_poll = || Command::request(11, &[("topic", "T")], bytes(""));
    for address in [master, vip, slave] {
        let mut client = RawClient::connect(address).await;
        client.call(Command::request(34, &[], bytes("before")), 1).await;
        clients.push(client);
    }
    let mut stuck = TcpStream::connect(master).await.unwrap();
    // Wait for a response to make sure that this connection goes to the old pod.
    stuck.write_all(&Command::request(34, &[], bytes("")).encode()).await.unwrap();
    stuck.read_u8().await.unwrap();
    for relay in &relays {
        relay.set(Fault::Stall).await;
    }
    for client in &mut clients {
        client.send(long_poll(), 2).await;
    }
    // Fill the socket buffers so that the upstream write blocks, most likely mid-frame.
    let large = send_v2("T", 0, "", vec![b'x'; 1 << 20]).encode();
    let stuck = tokio::spawn(async move { while stuck.write_all(&large).await.is_ok() {} });

    names.script(move |_| Act::Reply(Reply::body(after.clone())));
    let told = Instant::now();
    proxy.names_client().await.call(Command::request(106, &[], bytes("")), 1).await;
    for client in &mut clients {
        client.reset().await;
    }
    soon("the blocked connection to close", stuck).await.unwrap();
    let took = told.elapsed();
    assert!(took < Duration::from_secs(1), "{took:?}");

    for (address, body) in [(master, "master"), (vip, "vip"), (slave, "slave")] {
        let mut client = RawClient::connect(address).await;
        client.call(Command::request(34, &[], bytes(body)), 3).await;
    }
    let heard: [Vec<_>; 2] =
        news.each_ref().map(|new| new.requests_of(34).iter().map(body_of).collect());
    assert_eq!(heard, [vec!["master".to_owned(), "vip".into()], vec!["slave".into()]]);
    proxy.stop().await;
}
