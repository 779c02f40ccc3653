//! Sessions between raw clients and a scripted broker, with injected network faults.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rocketmq_timer_proxy::app::fixture::Fixture;
use rocketmq_timer_proxy::clock::SystemClock;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::namesrv::endpoints::Lease;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::BrokerId;
use rocketmq_timer_proxy::session::{BrokerEndpoint, SessionShared, listener};
use rocketmq_timer_proxy::shutdown::{Stage, Stop, stop};
use rocketmq_timer_proxy::upstream::cluster::Cluster;
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::nameservers::NameServers;
use rocketmq_timer_proxy::upstream::pool::{Pool, PoolSettings};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::e2e::harness::{self, TestClock};
use crate::support::client::{RawClient, send_v1, send_v2};
use crate::support::fault::{BlackHole, Fault, FaultRelay};
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::{bytes, data_dir, with_timeout};

const DELAYED: &str = "UNIQ_KEY\u{1}U1\u{2}DELAY\u{1}3";
const PULL: i32 = 11;

/// One broker port, so that only the sessions connect to the broker.
struct Proxy {
    address: SocketAddr,
    stop: Stop,
    shared: Arc<SessionShared>,
    metrics: Metrics,
    _target: watch::Sender<Option<String>>,
}

impl Proxy {
    async fn start(broker: String) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (target, target_rx) = watch::channel(Some(broker));
        let (stop, stopping) = stop();
        let metrics = Metrics::new();
        let fixture = Fixture::open(
            data_dir::temporary(),
            Arc::new(SystemClock::new()),
            stopping,
            NameServers::new(&[], Default::default(), metrics.clone(), ConnectOptions::default()),
            Cluster::fixed(Default::default()),
            Pool::new(PoolSettings::brokers(), metrics.clone(), ConnectOptions::default()),
        );
        let shared = fixture.unwrap().sessions().unwrap();
        let endpoint = BrokerEndpoint {
            broker: BrokerId { cluster: "DefaultCluster".into(), name: "broker-a".into(), id: 0 },
            host: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            port: 20_000,
            vip: false,
            lease: Lease::default(),
            target: target_rx,
        };
        listener::spawn(listener, endpoint, Arc::clone(&shared));
        Self { address, stop, shared, metrics, _target: target }
    }

    async fn client(&self) -> RawClient {
        RawClient::connect(self.address).await
    }

    /// Drains the proxy, and checks that no session leaks.
    async fn shut_down(self) {
        self.stop.enter(Stage::Draining);
        with_timeout("the sessions to end", self.shared.ended()).await;
        assert_eq!(self.metrics.session_open.get(), 0);
    }
}

fn test_request(code: i32) -> Command {
    Command::request(code, &[("topic", "T")], bytes("question"))
}

#[tokio::test]
async fn delayed_sends_of_both_codes_are_held_and_plain_ones_reach_the_broker() {
    let broker = ScriptedPeer::broker().await;
    let proxy = harness::Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    // The address of the broker's port at the proxy, and the timer's id with bit 62 set.
    let id_prefix = format!("7F000001{:08X}4", proxy.port_of("broker-a", 0).port());
    for (opaque, send) in [(1, send_v1("T", 2, DELAYED, "1")), (2, send_v2("T", 3, DELAYED, "2"))] {
        let response = client.call(send, opaque).await;
        assert_eq!(response.header.code, 0);
        let id = response.header.ext.get("msgId").unwrap();
        assert!(id.starts_with(id_prefix.as_bytes()) && id.len() == 32, "{id:?}");
        let queue = response.header.ext.get("queueId").unwrap();
        assert_eq!(queue.as_ref(), (opaque + 1).to_string().as_bytes());
    }
    let mut plain = send_v2("T", 1, "KEYS\u{1}k", "3");
    plain.header.opaque = 3;
    let sent = plain.encode();
    let response = client.call(plain, 3).await;
    assert_eq!(response.header.ext.get("queueOffset").unwrap(), "0");
    let mut received = broker.requests();
    received.retain(|it| ["1", "2", "3"].iter().any(|body| it.request.body == body));
    assert_eq!(Vec::from_iter(received.iter().map(|it| it.frame.bytes())), [&sent]);
    proxy.stop().await;
}

#[tokio::test]
async fn clients_with_equal_opaques_get_their_own_responses() {
    let broker = ScriptedPeer::start(|_| Act::Never).await;
    let proxy = Proxy::start(broker.address()).await;
    let mut clients = [proxy.client().await, proxy.client().await];
    for (n, client) in clients.iter_mut().enumerate() {
        let body = Bytes::from(n.to_string());
        client.send(send_v2("T", 0, "", body), 0).await;
    }
    let mut requests = broker.until_requests(310, 2).await;
    requests.reverse();
    for received in &requests {
        broker.respond(received, &Reply::body(received.request.body.clone()));
    }
    for (n, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.response(0).await.body, n.to_string());
    }
    assert_ne!(requests[0].connection, requests[1].connection);
    proxy.shut_down().await;
}

#[tokio::test]
async fn long_poll_does_not_block_later_requests() {
    let broker = ScriptedPeer::start(|received| match received.code() {
        PULL => Act::Never,
        _ => Act::Reply(Reply::code(0)),
    })
    .await;
    let proxy = harness::Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    client.send(test_request(PULL), 1).await;
    let poll = broker.until_requests(PULL, 1).await.remove(0);
    for opaque in 2..100 {
        client.call(test_request(34), opaque).await;
        let held = client.call(send_v2("T", 0, DELAYED, "x"), -opaque).await;
        assert_eq!(held.header.code, 0);
    }
    broker.respond(&poll, &Reply::code(19));
    assert_eq!(client.response(1).await.header.code, 19);
    proxy.stop().await;
}

/// A client with requests in flight sees an upstream fault immediately.
#[tokio::test]
async fn upstream_fault_affects_only_its_own_client() {
    let acts: [fn() -> Act; 6] = [
        || Act::Close,
        || Act::Reset,
        || Act::HalfThenClose(Reply::body(vec![7; 100_000])),
        || Act::HalfThenReset(Reply::body(vec![7; 100_000])),
        || Act::Twice(Reply::code(0)),
        || Act::UnknownOpaqueFirst(Reply::code(0)),
    ];
    for (n, act) in acts.into_iter().enumerate() {
        let broker = ScriptedPeer::start(move |received| match received.code() {
            34 => Act::Reply(Reply::code(0)),
            99 => act(),
            _ => Act::Never,
        })
        .await;
        let proxy = Proxy::start(broker.address()).await;
        let mut other = proxy.client().await;
        other.call(test_request(34), 1).await;
        let mut client = proxy.client().await;
        for opaque in 0..50 {
            client.send(test_request(PULL), opaque).await;
        }
        client.send(test_request(99), 50).await;
        if n < 4 {
            // The client is disconnected whether the fault is before or inside a response.
            client.expect_reset().await;
        } else if n == 4 {
            client.response(50).await;
            client.response(50).await;
        } else {
            client.response(50 + 1_000_000_007).await;
            client.response(50).await;
        }
        assert_eq!(other.call(test_request(34), 2).await.header.code, 0);
        drop((client, other));
        broker.until("all upstream connections to close", |log| log.open == 0).await;
        proxy.shut_down().await;
    }
}

#[tokio::test]
async fn ignored_broker_requests_do_not_affect_the_session() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::start(broker.address()).await;
    let mut client = proxy.client().await;
    client.call(test_request(34), 1).await;
    let connection = broker.requests()[0].connection;
    for code in [39, 40, 220, 221, 307, 309, 326] {
        let mut request = test_request(code);
        request.header.opaque = 2;
        broker.push(connection, &request);
    }
    assert_eq!(client.call(test_request(34), 2).await.header.code, 0);
    let pushed: Vec<i32> = client.pushed.iter().map(|request| request.header.code).collect();
    assert_eq!(pushed, [39, 40, 220, 221, 307, 309, 326]);
    proxy.shut_down().await;
}

#[tokio::test]
async fn network_fault_resets_client_and_service_resumes() {
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    let proxy = Proxy::start(relay.address()).await;
    for fault in
        [Fault::Refuse, Fault::ResetAfterRequest(0), Fault::CloseAfter(0), Fault::ResetAfter(0)]
    {
        let mut client = RawClient::connect_when_open(proxy.address).await;
        client.call(test_request(34), 1).await;
        relay.set(fault).await;
        client.expect_reset().await;
        if fault == Fault::Refuse {
            // Even delayed sends are impossible, since a direct client could not connect either.
            RawClient::expect_refused(proxy.address).await;
        }
        relay.set(Fault::Pass).await;
    }
    let mut client = RawClient::connect_when_open(proxy.address).await;
    client.call(test_request(34), 2).await;
    drop(client);
    proxy.shut_down().await;
}

#[tokio::test(start_paused = true)]
async fn broker_connect_times_out_after_three_seconds() {
    let black_hole = BlackHole::new();
    let proxy = Proxy::start(black_hole.address()).await;
    let started = tokio::time::Instant::now();
    let mut client = proxy.client().await;
    client.expect_reset().await;
    assert_eq!(started.elapsed().as_secs(), 3);
}

#[tokio::test]
async fn idle_timeout_closes_both_sides_of_a_dead_connection() {
    let broker = ScriptedPeer::broker().await;
    let relay = FaultRelay::start(broker.address()).await;
    let proxy = Proxy::start(relay.address()).await;
    let mut client = proxy.client().await;
    let before = tokio::time::Instant::now();
    client.call(test_request(34), 1).await;
    relay.set(Fault::BlackHole).await;
    tokio::time::pause();
    let started = tokio::time::Instant::now();
    let result = client.socket.read(&mut [0]).await;
    assert_eq!(result.unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert!(before.elapsed() >= Duration::from_secs(120));
    assert!(started.elapsed() <= Duration::from_secs(151));
    tokio::time::resume();
    broker.until("the upstream connection to close", |log| log.open == 0).await;
}
