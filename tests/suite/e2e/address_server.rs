//! `--namesrv` with the URL of an HTTP address server.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;

use super::harness::{Proxy, TestClock, cluster_body, hold_all, namesrv_for, until};
use super::timer_api::order;
use crate::support::http::Request;
use crate::support::peer::{Act, Reply, ScriptedPeer};

pub(crate) struct AddressServer {
    pub(crate) url: String,
    /// The whole response. If it is empty, the server stays silent.
    response: Arc<Mutex<String>>,
    /// The header lines of all requests.
    received: Arc<Mutex<Vec<String>>>,
    _task: AbortOnDropHandle<()>,
}

impl AddressServer {
    pub(crate) async fn start(list: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let response = Arc::<Mutex<String>>::default();
        let received = Arc::<Mutex<Vec<String>>>::default();
        let task = tokio::spawn(serve(listener, Arc::clone(&response), Arc::clone(&received)));
        let url = format!("http://localhost:{port}/rocketmq/nsaddr?nofix=1");
        let server = Self { url, response, received, _task: AbortOnDropHandle::new(task) };
        server.list(list);
        server
    }

    pub(crate) fn list(&self, body: &str) {
        self.respond("200 OK", body);
    }

    fn respond(&self, status: &str, body: &str) {
        *self.response.lock().unwrap() = format!("HTTP/1.0 {status}\r\n\r\n{body}");
    }

    fn requests(&self) -> usize {
        self.received.lock().unwrap().iter().filter(|line| line.starts_with("GET ")).count()
    }
}

async fn serve(listener: TcpListener, response: Arc<Mutex<String>>, log: Arc<Mutex<Vec<String>>>) {
    let mut silent = Vec::new();
    while let Ok((mut socket, _)) = listener.accept().await {
        let mut lines = BufReader::new(&mut socket).lines();
        while let Some(line) = lines.next_line().await.ok().flatten().filter(|it| !it.is_empty()) {
            log.lock().unwrap().push(line);
        }
        let response = response.lock().unwrap().clone();
        drop(socket.write_all(response.as_bytes()).await);
        silent.extend(response.is_empty().then_some(socket));
    }
}

/// A broker, and a name server that lists it as `broker-a`.
async fn cluster() -> (ScriptedPeer, ScriptedPeer) {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    (broker, namesrv)
}

/// Waits until the response to `GET path` satisfies `done`.
pub(super) async fn until_json(proxy: &Proxy, path: &str, done: impl Fn(&Value) -> bool) -> Value {
    Request::get(path).poll(&proxy.app.admin.to_string(), |it| done(&it.json())).await.json()
}

async fn until_warning(proxy: &Proxy, text: &str) -> Value {
    until_json(proxy, "/api/v1/status", |it| it["warnings"].to_string().contains(text)).await
}

/// Returns stdout with stderr, and whether the command succeeded.
pub(super) async fn run(args: &[&str]) -> (String, bool) {
    let mut command = Command::new(crate::BINARY);
    command.args(args);
    let output = spawn_blocking(move || command.output()).await.unwrap().unwrap();
    (String::from_utf8([output.stdout, output.stderr].concat()).unwrap(), output.status.success())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_the_list_and_restarts_while_the_server_is_down() {
    let (broker, first) = cluster().await;
    let second = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let server = AddressServer::start(&format!("\u{feff}{} ;\r\n", first.address())).await;
    let clock = TestClock::new();
    let mut proxy = Proxy::start(server.url.clone(), clock.clone()).await;
    proxy.ready().await;
    hold_all(&mut proxy.client().await, vec![order(1, "close", 1_000)]).await;
    let received = server.received.lock().unwrap().clone();
    assert_eq!(received[0], "GET /rocketmq/nsaddr?nofix=1 HTTP/1.1");
    assert!(received[1].starts_with("host: localhost:"), "{received:?}");

    server.list(&format!("{};{}", proxy.app.namesrv, second.address()));
    let expected = json!([second.address()]);
    until_json(&proxy, "/api/v1/status", |it| it["nameServers"] == expected).await;
    second.until_requests(106, 1).await;
    second.until_own_requests(219, 1).await;
    first.until("the removed server to be disconnected", |log| log.open == 0).await;
    assert_eq!(proxy.metrics.upstream_failovers.get(), 0);
    let (status, _) = run(&["status", "--admin", &proxy.app.admin.to_string()]).await;
    assert!(status.contains(&format!("name servers: {}\n", second.address())), "{status}");

    let dir = proxy.dir();
    let url = server.url.clone();
    proxy.stop().await;
    drop(server);
    let mut proxy = Proxy::start_in(dir, vec![url], clock.clone()).await;
    proxy.ready().await;
    assert_eq!(until_warning(&proxy, "cannot connect").await["nameServers"], expected);
    until_json(&proxy, "/ready", |it| it["ready"] == true).await;
    clock.advance(1_000);
    proxy.delivered(1).await;

    // The saved list says nothing about another URL.
    let dir = proxy.dir();
    proxy.stop().await;
    let other = AddressServer::start("").await;
    let mut proxy = Proxy::start_in(dir, vec![other.url.clone()], clock).await;
    proxy.app.ready().await.unwrap();
    until_warning(&proxy, "No name server is known").await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn is_not_ready_without_a_list_and_keeps_the_last_valid_one() {
    let (_broker, namesrv) = cluster().await;
    let server = AddressServer::start("").await;
    let mut proxy = Proxy::start(server.url.clone(), TestClock::new()).await;
    proxy.app.ready().await.unwrap();
    let (status, ready) = proxy.json("/ready").await;
    assert_eq!((status, &ready["missing"]), (503, &json!(["nameServer"])));
    let warning = ready["warnings"][0].as_str().unwrap();
    assert!(warning.contains(&server.url) && warning.contains("the list is empty"), "{warning}");

    server.list(&namesrv.address());
    until_json(&proxy, "/ready", |it| it["ready"] == true).await;
    for (status, body, cause) in [
        ("200 OK", "<html>Maintenance</html>", "HTML"),
        ("200 OK", &proxy.app.namesrv.to_string(), "lists only this proxy"),
        ("503 Unavailable", "127.0.0.1:1", "status 503"),
        ("200 OK", &" ".repeat(70_000), "more than 65536 bytes"),
    ] {
        server.respond(status, body);
        let status = until_warning(&proxy, cause).await;
        assert_eq!(status["nameServers"], json!([namesrv.address()]));
        assert_eq!(proxy.get("/ready").await.0, 200);
    }
    server.list(&namesrv.address());
    until_json(&proxy, "/api/v1/status", |it| it["warnings"].is_null()).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_name_server_stays_until_the_brokers_have_moved() {
    let (broker, old) = cluster().await;
    let new = namesrv_for(&[]).await;
    let server = AddressServer::start(&old.address()).await;
    let mut proxy = Proxy::start(server.url.clone(), TestClock::new()).await;
    proxy.ready().await;
    server.list(&new.address());
    let both = json!(BTreeSet::from([old.address(), new.address()]));
    until_json(&proxy, "/api/v1/status", |it| it["nameServers"] == both).await;

    let body = cluster_body(&[("broker-a", 0, &broker.address())], "");
    new.script(move |_| Act::Reply(Reply::body(body.clone())));
    until_json(&proxy, "/api/v1/status", |it| it["nameServers"] == json!([new.address()])).await;
    proxy.stop().await;
}

/// Both clusters have the same names, and for a while the list has the name servers of both.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_that_moves_to_another_cluster_stops_deliveries() {
    let (own_broker, own) = cluster().await;
    let (other_broker, other) = cluster().await;
    let server = AddressServer::start(&format!("{};{}", own.address(), other.address())).await;
    let clock = TestClock::new();
    let mut proxy = Proxy::start(server.url.clone(), clock.clone()).await;
    proxy.ready().await;
    hold_all(&mut proxy.client().await, vec![order(1, "close", 1_000)]).await;
    other.until_requests(106, 2).await;

    server.list(&other.address());
    until_json(&proxy, "/ready", |it| it["missing"] == json!(["ownCluster"])).await;
    clock.advance(1_000);
    until_json(&proxy, "/api/v1/status", |it| it["causes"][0]["broker"] == "broker-a").await;
    let requests = server.requests();
    server.list(&own.address());
    until("the next request", || server.requests() > requests).await;
    proxy.delivered(1).await;
    assert_eq!([own_broker, other_broker].map(|it| it.requests_of(310).len()), [1, 0]);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_audit_and_send_take_the_url() {
    let (_broker, namesrv) = cluster().await;
    let server = AddressServer::start(&namesrv.address()).await;
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().to_str().unwrap();
    let ports = ["--listen=127.0.0.1:0", "--admin=127.0.0.1:0", "--broker-ports=0"];
    let flags = [
        "check",
        "--namesrv",
        &server.url,
        "--data-dir",
        data_dir,
        "--min-free=0B",
        "--journal=false",
    ];
    let check = [&flags[..], &ports].concat();
    let (output, _) = run(&check).await;
    let address = namesrv.address();
    assert!(output.contains(&format!("ok    address server {}: {address}\n", server.url)));
    assert!(output.contains(&format!("ok    name server {address}: 1 broker")), "{output}");

    run(&["audit", "Audited", "--namesrv", &server.url]).await;
    assert!(namesrv.requests_of(105).iter().any(|it| it.ext("topic") == "Audited"));

    let mut proxy = Proxy::start(address, TestClock::new()).await;
    proxy.ready().await;
    server.list(&proxy.app.namesrv.to_string());
    let due = "--delay=2027-02-01T00:00:00Z";
    let (output, _) = run(&["send", "--topic=Orders", due, "--namesrv", &server.url]).await;
    assert!(output.starts_with("held until"), "{output}");
    proxy.stop().await;

    server.respond("302 Found\r\nLocation: /elsewhere", "");
    let (output, succeeded) = run(&check).await;
    assert!(output.contains("redirects to \"/elsewhere\"") && !succeeded, "{output}");
    server.response.lock().unwrap().clear();
    let (output, succeeded) = run(&check).await;
    assert!(output.contains("timed out after 3s") && !succeeded, "{output}");
}
