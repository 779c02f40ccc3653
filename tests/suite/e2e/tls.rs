//! TLS and certificate verification for client, admin and upstream connections.

use std::path::PathBuf;
use std::process;

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::config::tls::{BrokerTls, ClientTls, Identity};
use rocketmq_timer_proxy::remoting::command::Command;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;

use super::harness::{
    Proxy, RecordingBroker, TestClock, cluster_body, hold_all, is_from_proxy, oneway, until,
};
use super::peers::call_all_peers;
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::ScriptedPeer;
use crate::support::tls::{CertFiles, TestCa};

fn identity(certificate: &CertFiles) -> Identity {
    Identity { cert: certificate.cert.clone(), key: certificate.key.clone() }
}

/// A send that is due at `due_ms`, with the due time in its body.
fn send_at(due_ms: i64) -> Command {
    let properties = format!("__STARTDELIVERTIME\u{1}{due_ms}\u{2}");
    send_v2("Orders", 0, &properties, format!("{due_ms}:"))
}

/// A proxy with custom TLS settings in front of a recording broker.
struct TlsFixture {
    clock: TestClock,
    broker: RecordingBroker,
    namesrv: ScriptedPeer,
    proxy: Proxy,
    dir: TempDir,
}

impl TlsFixture {
    /// Starts a proxy with a server certificate. Upstream connections are plaintext.
    async fn start(change: impl FnOnce(&TestCa, &mut Settings)) -> (Self, TestCa) {
        let (dir, clock) = (tempfile::tempdir().unwrap(), TestClock::new());
        let authority = TestCa::new(dir.path(), "ca");
        let broker = RecordingBroker::start(&clock).await;
        let cluster = cluster_body(&[("broker-a", 0, &broker.peer.address())], "");
        let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
        let data = std::sync::Arc::new(tempfile::tempdir().unwrap());
        let mut proxy =
            Proxy::with_settings(data, vec![namesrv.address()], clock.clone(), |settings| {
                settings.tls.own = Some(identity(&authority.issue("localhost")));
                change(&authority, settings);
            })
            .await;
        proxy.app.ready().await.unwrap();
        (Self { clock, broker, namesrv, proxy, dir }, authority)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permissive_mode_accepts_both_tls_and_plaintext() {
    let permissive = |_: &TestCa, settings: &mut Settings| {
        settings.tls.clients = ClientTls::Permissive;
    };
    let (mut fixture, authority) = TlsFixture::start(permissive).await;
    fixture.proxy.discover_ports().await;
    let namesrv = authority.encrypting_tunnel(fixture.proxy.app.namesrv, None).await;
    let mut client = RawClient::connect(namesrv).await;
    let request = || Command::request(106, &[], bytes::Bytes::new());
    let routes = client.call(request(), 1).await;
    assert_eq!(routes.body, fixture.proxy.namesrv_client().await.call(request(), 1).await.body);

    let port = authority.encrypting_tunnel(fixture.proxy.port_of("broker-a", 0), None).await;
    let due_ms = fixture.clock.now() + 60_000;
    for address in [port, fixture.proxy.port_of("broker-a", 0)] {
        let mut client = RawClient::connect(address).await;
        hold_all(&mut client, vec![send_at(due_ms); 50]).await;
        // Larger than one TLS record and than one socket read.
        let large = format!("0:{}", "7".repeat(300_000));
        let relayed = client.call(send_v2("Orders", 0, "", large.clone()), 7).await;
        assert!(!is_from_proxy(&relayed) && relayed.header.code == 0, "{relayed:?}");
    }
    fixture.clock.set(due_ms);
    fixture.proxy.delivered(100).await;
    assert_eq!(fixture.broker.bodies().len(), 102);
    fixture.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn required_mode_rejects_plaintext_connections() {
    let required = |_: &TestCa, settings: &mut Settings| {
        settings.tls.clients = ClientTls::Required;
    };
    let (fixture, authority) = TlsFixture::start(required).await;
    let namesrv = authority.encrypting_tunnel(fixture.proxy.app.namesrv, None).await;
    let request = Command::request(106, &[], bytes::Bytes::new());
    let routes = RawClient::connect(namesrv).await.call(request.clone(), 1).await;
    let brokers = rocketmq_timer_proxy::remoting::route::broker_addresses(&routes.body).unwrap();
    let port: std::net::SocketAddr = brokers.values().next().unwrap().parse().unwrap();

    for address in [port, fixture.proxy.app.namesrv] {
        let mut client = RawClient::connect(address).await;
        let past = send_v2("Orders", 0, "", "0:");
        let future = send_at(fixture.clock.now() + 60_000);
        let all = [request.encode(), past.encode(), oneway(past).encode(), oneway(future).encode()];
        client.send_bytes(&all.concat()).await;
        assert!(client.next_frame().await.is_none(), "a plaintext request got a response");
    }
    let rejected = &fixture.proxy.metrics.session_rejected;
    let why = "plain where TLS is required";
    until("two rejections", || rocketmq_timer_proxy::metrics::count(rejected, why) == 2).await;

    let mut client = RawClient::connect(authority.encrypting_tunnel(port, None).await).await;
    hold_all(&mut client, vec![send_at(fixture.clock.now() + 60_000)]).await;
    assert_eq!(fixture.proxy.metrics.store_pending.get(), 1);
    assert_eq!(fixture.broker.count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn admin_port_can_require_tls_from_operators_and_peers() {
    let required = |authority: &TestCa, settings: &mut Settings| {
        settings.tls.own = Some(identity(&authority.issue("127.0.0.1")));
        settings.tls.admin = ClientTls::Required;
    };
    let (mut fixture, authority) = TlsFixture::start(required).await;
    fixture.proxy.discover_ports().await;
    hold_all(&mut fixture.proxy.client().await, vec![send_at(fixture.clock.now() + 60_000)]).await;
    let admin = fixture.proxy.app.admin.to_string();

    let mut plain = TcpStream::connect(&admin).await.unwrap();
    plain.write_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let mut response = Vec::new();
    // The connection may be reset, because the request was not read.
    drop(plain.read_to_end(&mut response).await);
    assert!(response.is_empty(), "{}", String::from_utf8_lossy(&response));

    let ca = authority.file.clone();
    let command = ["status", "--admin", &admin, "--admin-ca"].map(str::to_owned);
    let status =
        move |ca: PathBuf| process::Command::new(crate::BINARY).args(command).arg(ca).output();
    let status = spawn_blocking(move || status(ca)).await.unwrap().unwrap();
    let stdout = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(stdout.starts_with("1 message is pending"), "{status:?}");

    let as_peer = |authority: Option<PathBuf>| {
        let (peers, namesrv) = (vec![admin.clone()], fixture.namesrv.address());
        move |_: &TestCa, settings: &mut Settings| {
            settings.tls.own = None;
            settings.namesrv = vec![namesrv];
            (settings.tls.admin_ca, settings.peers) = (authority, peers);
        }
    };
    let (other, untrusted) = TlsFixture::start(as_peer(Some(authority.file.clone()))).await;
    let all = call_all_peers(&other.proxy, "GET", "/api/v1/timers", "").await;
    assert_eq!(all["messages"][0]["proxy"], admin);
    for ca in [None, Some(untrusted.file)] {
        let (other, _) = TlsFixture::start(as_peer(ca)).await;
        let (_, all) = other.proxy.json("/api/v1/timers").await;
        assert_eq!(all["unanswered"][0], admin, "{all}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_certificate_expiry_as_a_metric() {
    let expired = |authority: &TestCa, settings: &mut Settings| {
        settings.tls.clients = ClientTls::Permissive;
        settings.tls.own = Some(identity(&authority.issue_expired("localhost")));
    };
    let (fixture, _) = TlsFixture::start(expired).await;
    let year_2000 = 946_684_800;
    until("the expiry metric", || fixture.proxy.metrics.tls_expires_at.get() == year_2000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_ca_requires_a_trusted_client_certificate() {
    let required = |authority: &TestCa, settings: &mut Settings| {
        settings.tls.clients = ClientTls::Required;
        settings.tls.client_ca = Some(authority.file.clone());
    };
    let (fixture, authority) = TlsFixture::start(required).await;
    let untrusted = TestCa::new(fixture.dir.path(), "other").issue("stranger");
    let request = Command::request(106, &[], bytes::Bytes::new());
    for certificate in [None, Some(&untrusted)] {
        let namesrv = authority.encrypting_tunnel(fixture.proxy.app.namesrv, certificate).await;
        let mut client = RawClient::connect(namesrv).await;
        client.send_bytes(&request.encode()).await;
        assert!(client.next_frame().await.is_none(), "{certificate:?} was accepted");
    }
    let client_cert = authority.issue("a-client");
    let namesrv = authority.encrypting_tunnel(fixture.proxy.app.namesrv, Some(&client_cert)).await;
    assert_eq!(RawClient::connect(namesrv).await.call(request, 1).await.header.code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verifies_upstream_certificates_unless_disabled() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), TestClock::new());
    let (authority, other) = (TestCa::new(dir.path(), "ca"), TestCa::new(dir.path(), "other"));
    let broker = RecordingBroker::start(&clock).await;
    let (good, client_cert) = (authority.issue("127.0.0.1"), authority.issue("proxy"));
    let to_broker = broker.peer.socket_address();
    let address = authority.decrypting_tunnel(&good, true, to_broker).await.to_string();
    let cluster = cluster_body(&[("broker-a", 0, &address)], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let start = async |certificate: &CertFiles, mode: BrokerTls, name: Option<&str>| {
        let namesrv =
            authority.decrypting_tunnel(certificate, true, namesrv.socket_address()).await;
        let data = std::sync::Arc::new(tempfile::tempdir().unwrap());
        Proxy::with_settings(data, vec![namesrv.to_string()], clock.clone(), |settings| {
            settings.tls.brokers = mode;
            settings.tls.broker_ca = (mode == BrokerTls::On).then(|| authority.file.clone());
            settings.tls.broker_name = name.map(str::to_owned);
            settings.tls.to_brokers = Some(identity(&client_cert));
        })
        .await
    };
    let request = || Command::request(106, &[], bytes::Bytes::new());
    for (certificate, name, is_trusted) in [
        (&good, None, true),
        (&authority.issue("localhost"), None, false),
        (&authority.issue("broker.example"), Some("broker.example"), true),
        (&authority.issue_expired("127.0.0.1"), None, false),
        (&other.issue("127.0.0.1"), None, false),
    ] {
        let mut proxy = start(certificate, BrokerTls::On, name).await;
        proxy.app.ready().await.unwrap();
        let response = proxy.namesrv_client().await.call(request(), 1).await;
        assert_eq!(response.header.code == 0, is_trusted, "{certificate:?}: {response:?}");
    }

    // Without verification, any certificate works for both relaying and delivery.
    let mut proxy = start(&other.issue_expired("x"), BrokerTls::Unverified, None).await;
    proxy.ready().await;
    let mut client = proxy.client().await;
    let due_ms = clock.now() + 60_000;
    hold_all(&mut client, vec![send_at(due_ms); 20]).await;
    let relayed = client.call(send_v2("Orders", 0, "", "0:"), 7).await;
    assert_eq!(relayed.header.code, 0, "{relayed:?}");
    clock.set(due_ms);
    proxy.delivered(20).await;
    assert_eq!(broker.bodies().len(), 21);
    proxy.stop().await;
}
