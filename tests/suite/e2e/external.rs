//! Clients behind NAT or a load balancer: the second name server port, and the PROXY protocol.

use std::net::SocketAddr;
use std::path::Path;

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::binary::{discover_broker, settings};
use super::harness::{is_from_proxy, namesrv_for, until};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::ScriptedPeer;
use crate::support::ports::ReservedPorts;
use crate::support::process::ProxyProcess;
use crate::support::{bytes, with_timeout};

const BALANCER: [u8; 4] = [127, 0, 0, 9];

/// The address that a name server port gives a C++ client for the only broker. With
/// `--route-to-peer`, that of a recent Java client would depend on the store ids.
async fn route_at(name_server: &str) -> String {
    let mut client = RawClient::connect(name_server).await;
    let mut request = Command::request(105, &[("topic", "T")], bytes(""));
    request.header.language = "CPP".into();
    let response = client.call(request, 1).await;
    broker_addresses(&response.body).unwrap().pop_first().unwrap().1
}

/// The range of broker ports has one pair, so the broker's port is its last.
struct Node {
    proxy: ProxyProcess,
    external: String,
    broker_port: u16,
    _ports: ReservedPorts,
}

impl Node {
    /// `nat` is the external host and its ports.
    fn start(namesrv: &ScriptedPeer, dir: &Path, nat: Option<[&str; 2]>, more: &[&str]) -> Self {
        let ports = ReservedPorts::new(7);
        let (external, broker_port) = (ports.address(), ports.first + 3);
        let local = format!("{}-{}", ports.first + 4, ports.first + 6);
        let mut flags = more.to_vec();
        if let Some([host, range]) = nat {
            flags.extend(["--external-listen", &external, "--external-advertise", host]);
            flags.extend(["--external-broker-ports", range, "--external-local-ports", &local]);
        }
        std::fs::create_dir_all(dir).unwrap();
        let mut settings = settings(namesrv, dir).flags(&flags);
        settings.broker_ports = format!("{}-{broker_port}", ports.first + 1);
        Self { proxy: ProxyProcess::start(settings), external, broker_port, _ports: ports }
    }

    fn internal_route(&self) -> String {
        format!("127.0.0.1:{}", self.broker_port)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_name_server_port_gives_its_own_addresses() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    for (host, expected) in [("nat.example", "nat.example:31002"), ("fd00::7", "[fd00::7]:31002")] {
        let node = Node::start(&namesrv, dir.path(), Some([host, "31000-31002"]), &[]);
        assert_eq!(route_at(&node.external).await, expected);
        assert_eq!(route_at(&node.proxy.namesrv).await, node.internal_route());
        let mut client = RawClient::connect(&node.external).await;
        let cluster = client.call(Command::request(106, &[], bytes("")), 1).await;
        assert_eq!(broker_addresses(&cluster.body).unwrap().pop_first().unwrap().1, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn external_routes_name_only_a_peer_that_external_clients_can_reach() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    for (peer_nat, expected) in
        [(Some(["b.example", "32000-32002"]), "b.example:32002"), (None, "a.example:31002")]
    {
        let dir = tempfile::tempdir().unwrap();
        let nobody = ["--peers", "127.0.0.1:1"];
        let peer = Node::start(&namesrv, &dir.path().join("b"), peer_nat, &nobody);
        let flags = ["--peers", &peer.proxy.admin, "--route-to-peer"];
        let nat = Some(["a.example", "31000-31002"]);
        let node = Node::start(&namesrv, &dir.path().join("a"), nat, &flags);
        with_timeout("a route to the peer", async {
            while route_at(&node.proxy.namesrv).await != peer.internal_route() {}
        })
        .await;
        assert_eq!(route_at(&node.external).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_external_port_relays_no_admin_request() {
    // The writes, the configuration, the topic list, and a code of a later release.
    const CODES: [i32; 10] = [100, 102, 205, 216, 217, 318, 327, 319, 206, 9_999];
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&namesrv, dir.path(), Some(["nat.example", "31000-31002"]), &[]);
    let request = |code| Command::request(code, &[("topic", "Doomed")], bytes(""));
    let relayed = || namesrv.requests().iter().filter(|it| it.ext("topic") == "Doomed").count();
    let mut external = RawClient::connect(&node.external).await;
    for code in CODES {
        let mut one_way = request(code);
        one_way.header.flag |= 2;
        external.send(one_way, 1).await;
        let response = external.call(request(code), 2).await;
        assert_eq!(response.header.code, 16, "{code}: {response:?}");
    }
    assert_eq!(relayed(), 0);
    let mut internal = RawClient::connect(&node.proxy.namesrv).await;
    internal.send(request(216), 1).await;
    until("the internal request", || relayed() == 1).await;
}

fn header_for(client: &str) -> Vec<u8> {
    format!("PROXY TCP4 {client} 192.0.2.1 4711 9877\r\n").into_bytes()
}

async fn through_balancer(address: SocketAddr, client: &str) -> RawClient {
    let mut connection = RawClient::connect_from(BALANCER, address).await;
    connection.send_bytes(&header_for(client)).await;
    connection
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_whitelist_applies_to_the_client_behind_a_listed_balancer() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let rules = "globalWhiteRemoteAddresses:\n- 192.0.2.7\n- 127.0.0.9\n";
    std::fs::write(dir.path().join("plain_acl.yml"), rules).unwrap();
    let acl_dir = dir.path().to_str().unwrap();
    let flags = ["--proxy-protocol-from", "127.0.0.8/30", "--acl", "file", "--acl-dir", acl_dir];
    let proxy = ProxyProcess::start(settings(&namesrv, dir.path()).flags(&flags));
    let (port, _) = discover_broker(&proxy).await;

    let mut name_server = through_balancer(proxy.namesrv.parse().unwrap(), "192.0.2.7").await;
    assert_eq!(name_server.call(Command::request(106, &[], bytes("")), 1).await.header.code, 0);
    let send = || send_v2("T", 0, "TIMER_DELAY_SEC\u{1}600\u{2}UNIQ_KEY\u{1}AC11\u{2}", "body");
    let mut allowed = through_balancer(port, "192.0.2.7").await;
    assert!(is_from_proxy(&allowed.call(send(), 1).await));
    assert!(proxy.admin_get("/api/v1/timers?topic=T&key=AC11").contains("192.0.2.7:4711"));
    let cancel = || send_v2("T", 0, "TIMER_DEL_UNIQKEY\u{1}AC11\u{2}", "cancel");
    let denied = through_balancer(port, "192.0.2.8").await.call(cancel(), 1).await;
    assert!(format!("{:?}", denied.header.remark).contains("AclException"), "{denied:?}");

    let mut without_header = RawClient::connect_from(BALANCER, port).await;
    without_header.send(cancel(), 1).await;
    without_header.expect_closed().await;
    let mut unlisted = RawClient::connect(port).await;
    unlisted.send_bytes(&[header_for("192.0.2.7"), cancel().encode().into()].concat()).await;
    unlisted.expect_closed().await;
    for why in ["no PROXY header", "a PROXY protocol header"] {
        let series = format!("session_rejected_total{{why=\"{why}\"}}");
        until(why, || proxy.metric(&series) == 1).await;
    }
    assert!(proxy.admin_get("/api/v1/status").contains(r#""code":"proxy-protocol""#));
    assert_eq!(proxy.metric("store_pending"), 1);
    assert_eq!(allowed.call(cancel(), 2).await.header.code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_has_the_client_behind_a_listed_balancer() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--proxy-protocol-from", "127.0.0.1"];
    let proxy = ProxyProcess::start(settings(&namesrv, dir.path()).flags(&flags));
    let request = b"DELETE /api/v1/timers?topic=T&key=k HTTP/1.0\r\nHost: localhost\r\n\r\n";
    for header in [header_for("192.0.2.7"), Vec::new()] {
        let mut socket = TcpStream::connect(&proxy.admin).await.unwrap();
        socket.write_all(&[&header[..], request].concat()).await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.0 404"), "{response}");
    }
    let clients = || {
        let log: Value = serde_json::from_str(&proxy.admin_get("/api/v1/changes")).unwrap();
        let clients = log["changes"].as_array().unwrap().iter().map(|it| it["client"].as_str());
        clients.map(|it| it.unwrap().to_owned()).collect::<std::collections::BTreeSet<_>>()
    };
    until("both entries", || clients().len() == 2).await;
    assert_eq!(Vec::from_iter(clients()), ["127.0.0.1", "192.0.2.7"]);
}
