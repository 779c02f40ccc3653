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

use super::harness::{Proxy, TestClock, Witness, cluster_body, hold_all, is_ours, oneway, until};
use super::peers::answered;
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::ScriptedPeer;
use crate::support::tls::{Authority, Papers};

fn identity(papers: &Papers) -> Identity {
    Identity { cert: papers.cert.clone(), key: papers.key.clone() }
}

/// A send that is due at `due_ms`, with the due time in its body.
fn send_at(due_ms: i64) -> Command {
    let properties = format!("__STARTDELIVERTIME\u{1}{due_ms}\u{2}");
    send_v2("Orders", 0, &properties, format!("{due_ms}:"))
}

/// A proxy with custom TLS settings in front of a recording broker.
struct Scene {
    clock: TestClock,
    broker: Witness,
    _names: ScriptedPeer,
    proxy: Proxy,
    dir: TempDir,
}

impl Scene {
    /// Starts a proxy with a server certificate. Upstream connections are plaintext.
    async fn of_clients(change: impl FnOnce(&Authority, &mut Settings)) -> (Self, Authority) {
        let (dir, clock) = (tempfile::tempdir().unwrap(), TestClock::new());
        let authority = Authority::new(dir.path(), "ca");
        let broker = Witness::start(&clock).await;
        let cluster = cluster_body(&[("broker-a", 0, &broker.peer.address())], "");
        let names = ScriptedPeer::name_server("{}", &cluster).await;
        let data = std::sync::Arc::new(tempfile::tempdir().unwrap());
        let mut proxy = Proxy::start_set(data, vec![names.address()], clock.clone(), |settings| {
            settings.tls.own = Some(identity(&authority.papers("localhost")));
            change(&authority, settings);
        })
        .await;
        proxy.app.ready().await.unwrap();
        (Self { clock, broker, _names: names, proxy, dir }, authority)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn where_both_are_permitted_the_first_byte_tells() {
    let permissive = |_: &Authority, settings: &mut Settings| {
        settings.tls.clients = ClientTls::Permissive;
    };
    let (mut scene, authority) = Scene::of_clients(permissive).await;
    scene.proxy.learn_ports().await;
    let names = authority.encrypting(scene.proxy.app.namesrv, None).await;
    let mut client = RawClient::connect(names).await;
    let ask = || Command::request(106, &[], bytes::Bytes::new());
    let routes = client.call(ask(), 1).await;
    assert_eq!(routes.body, scene.proxy.names_client().await.call(ask(), 1).await.body);

    let port = authority.encrypting(scene.proxy.port_of("broker-a", 0), None).await;
    let due_ms = scene.clock.now() + 60_000;
    for address in [port, scene.proxy.port_of("broker-a", 0)] {
        let mut client = RawClient::connect(address).await;
        hold_all(&mut client, vec![send_at(due_ms); 50]).await;
        // Larger than one TLS record and than one socket read.
        let large = format!("0:{}", "7".repeat(300_000));
        let relayed = client.call(send_v2("Orders", 0, "", large.clone()), 7).await;
        assert!(!is_ours(&relayed) && relayed.header.code == 0, "{relayed:?}");
    }
    scene.clock.set(due_ms);
    scene.proxy.delivered(100).await;
    assert_eq!(scene.broker.bodies().len(), 102);
    scene.proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn where_it_is_required_nothing_of_a_plain_connection_counts() {
    let required = |_: &Authority, settings: &mut Settings| {
        settings.tls.clients = ClientTls::Required;
    };
    let (scene, authority) = Scene::of_clients(required).await;
    let names = authority.encrypting(scene.proxy.app.namesrv, None).await;
    let ask = Command::request(106, &[], bytes::Bytes::new());
    let routes = RawClient::connect(names).await.call(ask.clone(), 1).await;
    let brokers = rocketmq_timer_proxy::remoting::route::broker_addresses(&routes.body).unwrap();
    let port: std::net::SocketAddr = brokers.values().next().unwrap().parse().unwrap();

    for address in [port, scene.proxy.app.namesrv] {
        let mut client = RawClient::connect(address).await;
        let past = send_v2("Orders", 0, "", "0:");
        let ahead = send_at(scene.clock.now() + 60_000);
        let all = [ask.encode(), past.encode(), oneway(past).encode(), oneway(ahead).encode()];
        client.send_bytes(&all.concat()).await;
        assert!(client.next_frame().await.is_none(), "a plaintext request got a response");
    }
    let rejected = &scene.proxy.metrics.session_rejected;
    let why = "plain where TLS is required";
    until("two rejections", || rocketmq_timer_proxy::metrics::count(rejected, why) == 2).await;

    let mut client = RawClient::connect(authority.encrypting(port, None).await).await;
    hold_all(&mut client, vec![send_at(scene.clock.now() + 60_000)]).await;
    assert_eq!(scene.proxy.metrics.store_pending.get(), 1);
    assert_eq!(scene.broker.count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_admin_address_may_want_tls_of_operators_and_of_other_proxies() {
    let wants = |authority: &Authority, settings: &mut Settings| {
        settings.tls.own = Some(identity(&authority.papers("127.0.0.1")));
        settings.tls.admin = ClientTls::Required;
    };
    let (mut scene, authority) = Scene::of_clients(wants).await;
    scene.proxy.learn_ports().await;
    hold_all(&mut scene.proxy.client().await, vec![send_at(scene.clock.now() + 60_000)]).await;
    let admin = scene.proxy.app.admin.to_string();

    let mut plain = TcpStream::connect(&admin).await.unwrap();
    plain.write_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    // The connection may be reset, because the request was not read.
    drop(plain.read_to_end(&mut answer).await);
    assert!(answer.is_empty(), "{}", String::from_utf8_lossy(&answer));

    let ca = authority.file.clone();
    let command = ["status", "--admin", &admin, "--admin-ca"].map(str::to_owned);
    let status = move |ca: PathBuf| {
        process::Command::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"))
            .args(command)
            .arg(ca)
            .output()
    };
    let status = spawn_blocking(move || status(ca)).await.unwrap().unwrap();
    let says = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(says.starts_with("1 message waits"), "{status:?}");

    let asks = |authority: Option<PathBuf>| {
        let peers = vec![admin.clone()];
        move |_: &Authority, settings: &mut Settings| {
            settings.tls.own = None;
            (settings.tls.admin_ca, settings.peers) = (authority, peers);
        }
    };
    let (other, stranger) = Scene::of_clients(asks(Some(authority.file.clone()))).await;
    let all = answered(&other.proxy, "GET", "/api/v1/timers", "").await;
    assert_eq!(all["messages"][0]["proxy"], admin);
    for ca in [None, Some(stranger.file)] {
        let (other, _) = Scene::of_clients(asks(ca)).await;
        let (_, all) = other.proxy.json("/api/v1/timers").await;
        assert_eq!(all["unanswered"][0], admin, "{all}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_a_certificate_expires_is_measured() {
    let expired = |authority: &Authority, settings: &mut Settings| {
        settings.tls.clients = ClientTls::Permissive;
        settings.tls.own = Some(identity(&authority.expired_papers("localhost")));
    };
    let (scene, _) = Scene::of_clients(expired).await;
    let year_2000 = 946_684_800;
    until("the expiry metric", || scene.proxy.metrics.tls_expires_at.get() == year_2000).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_may_have_to_show_a_certificate() {
    let required = |authority: &Authority, settings: &mut Settings| {
        settings.tls.clients = ClientTls::Required;
        settings.tls.client_ca = Some(authority.file.clone());
    };
    let (scene, authority) = Scene::of_clients(required).await;
    let stranger = Authority::new(scene.dir.path(), "other").papers("stranger");
    let ask = Command::request(106, &[], bytes::Bytes::new());
    for papers in [None, Some(&stranger)] {
        let names = authority.encrypting(scene.proxy.app.namesrv, papers).await;
        let mut client = RawClient::connect(names).await;
        client.send_bytes(&ask.encode()).await;
        assert!(client.next_frame().await.is_none(), "{papers:?} was accepted");
    }
    let own = authority.papers("a-client");
    let names = authority.encrypting(scene.proxy.app.namesrv, Some(&own)).await;
    assert_eq!(RawClient::connect(names).await.call(ask, 1).await.header.code, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_are_spoken_to_if_somebody_vouches_for_them() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), TestClock::new());
    let (authority, other) =
        (Authority::new(dir.path(), "ca"), Authority::new(dir.path(), "other"));
    let broker = Witness::start(&clock).await;
    let (good, own) = (authority.papers("127.0.0.1"), authority.papers("proxy"));
    let to_broker = broker.peer.socket_address();
    let address = authority.decrypting(&good, true, to_broker).await.to_string();
    let cluster = cluster_body(&[("broker-a", 0, &address)], "");
    let names = ScriptedPeer::name_server("{}", &cluster).await;
    let start = async |papers: &Papers, mode: BrokerTls, name: Option<&str>| {
        let names = authority.decrypting(papers, true, names.socket_address()).await;
        let data = std::sync::Arc::new(tempfile::tempdir().unwrap());
        Proxy::start_set(data, vec![names.to_string()], clock.clone(), |settings| {
            settings.tls.brokers = mode;
            settings.tls.broker_ca = (mode == BrokerTls::On).then(|| authority.file.clone());
            settings.tls.broker_name = name.map(str::to_owned);
            settings.tls.to_brokers = Some(identity(&own));
        })
        .await
    };
    let ask = || Command::request(106, &[], bytes::Bytes::new());
    for (papers, name, is_known) in [
        (&good, None, true),
        (&authority.papers("localhost"), None, false),
        (&authority.papers("broker.example"), Some("broker.example"), true),
        (&authority.expired_papers("127.0.0.1"), None, false),
        (&other.papers("127.0.0.1"), None, false),
    ] {
        let mut proxy = start(papers, BrokerTls::On, name).await;
        proxy.app.ready().await.unwrap();
        let answer = proxy.names_client().await.call(ask(), 1).await;
        assert_eq!(answer.header.code == 0, is_known, "{papers:?}: {answer:?}");
    }

    // Without verification, any certificate works for both relaying and delivery.
    let mut proxy = start(&other.expired_papers("x"), BrokerTls::Unverified, None).await;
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
