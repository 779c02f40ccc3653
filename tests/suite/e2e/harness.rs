//! The end-to-end harness: a proxy with its own data directory, a manual clock, and a broker that
//! records when each message arrives.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::app::App;
use rocketmq_timer_proxy::clock::{Alarm, Clock, EpochMs, ManualClock, SystemClock};
use rocketmq_timer_proxy::config::{BrokerPorts, Settings};
use rocketmq_timer_proxy::metrics::{Metrics, count};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::client::RawClient;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::route::Routes;
use crate::support::settle::AdminServer;
use crate::support::{bytes, data_dir, with_timeout};

/// The initial wall time: a whole second, unrelated to the real clock.
pub(crate) const START: EpochMs = 1_800_000_000_000;
/// Below the number of outstanding responses at which a session stops reading.
const MAX_PIPELINED_SENDS: usize = 1_000;

// === Time ===

/// Wall time changes only when it is set. Monotonic time, used for retry backoff, is real.
#[derive(Clone)]
pub(crate) struct TestClock {
    wall: ManualClock,
    real: Arc<SystemClock>,
    gate: Arc<RecoveryGate>,
}

/// Blocks the store's recovery while it is closed.
#[derive(Default)]
struct RecoveryGate {
    closed: Mutex<bool>,
    opened: Condvar,
}

impl TestClock {
    pub(crate) fn new() -> Self {
        let gate = Arc::default();
        Self { wall: ManualClock::new(START), real: Arc::new(SystemClock::new()), gate }
    }

    pub(crate) fn set(&self, wall_ms: EpochMs) {
        self.wall.set_wall(wall_ms);
    }

    pub(crate) fn advance(&self, ms: EpochMs) {
        self.set(self.now() + ms);
    }

    pub(crate) fn now(&self) -> EpochMs {
        self.wall.wall_ms()
    }

    /// Blocks recovery until [`TestClock::unblock_recovery`] is called.
    pub(crate) fn block_recovery(&self) {
        *self.gate.closed.lock().unwrap() = true;
    }

    pub(crate) fn unblock_recovery(&self) {
        *self.gate.closed.lock().unwrap() = false;
        self.gate.opened.notify_all();
    }
}

impl Clock for TestClock {
    fn wall_ms(&self) -> EpochMs {
        self.now()
    }

    fn monotonic(&self) -> Duration {
        match std::thread::current().name() {
            // The writer thread first reads the clock to time its recovery.
            Some("store-writer") => {
                let closed = self.gate.closed.lock().unwrap();
                drop(self.gate.opened.wait_while(closed, |closed| *closed).unwrap());
            }
            // Freeze the watchdog so that waiting holds cannot time out on a busy machine.
            Some("store-watch") if *self.gate.closed.lock().unwrap() => return Duration::ZERO,
            _ => {}
        }
        self.real.monotonic()
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        self.wall.alarm()
    }
}

// === The proxy ===

pub(crate) struct Proxy {
    pub(crate) app: App,
    pub(crate) metrics: Metrics,
    ports: BTreeMap<(String, i64), SocketAddr>,
    /// Keeps the name server alive for route (105) and cluster info (106) requests.
    _namesrv: Option<ScriptedPeer>,
    dir: Arc<TempDir>,
}

impl Proxy {
    /// Starts a proxy in front of one broker, `broker-a`, and waits until it accepts holds.
    pub(crate) async fn for_broker(broker: &str, clock: impl Clock) -> Self {
        let cluster = cluster_body(&[("broker-a", 0, broker)], "");
        let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
        let mut proxy = Self::start(namesrv.address(), clock).await;
        proxy._namesrv = Some(namesrv);
        proxy.ready().await;
        proxy
    }

    /// Starts a proxy in a new directory, without waiting for recovery.
    pub(crate) async fn start(name_server: String, clock: impl Clock) -> Self {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        Self::start_in(dir, vec![name_server], clock).await
    }

    /// Like [`Proxy::start`], with a given directory and any number of name servers.
    pub(crate) async fn start_in(
        dir: Arc<TempDir>,
        name_servers: Vec<String>,
        clock: impl Clock,
    ) -> Self {
        Self::with_settings(dir, name_servers, clock, |_| ()).await
    }

    /// Like [`Proxy::start_in`], with modified [`Settings`].
    pub(crate) async fn with_settings(
        dir: Arc<TempDir>,
        name_servers: Vec<String>,
        clock: impl Clock,
        change: impl FnOnce(&mut Settings),
    ) -> Self {
        let mut settings = settings(&name_servers, dir.path().join("data"));
        change(&mut settings);
        data_dir::create_small(&settings.data_dir);
        data_dir::keep_for_test(&dir);
        let app = App::start(settings, Arc::new(clock)).await.unwrap();
        let metrics = app.metrics.clone();
        Self { app, metrics, ports: BTreeMap::new(), _namesrv: None, dir }
    }

    /// The proxy's directory. Keep it to restart with the same data.
    pub(crate) fn dir(&self) -> Arc<TempDir> {
        Arc::clone(&self.dir)
    }

    /// Waits until the proxy has settled, and discovers the broker ports as a client would.
    pub(crate) async fn ready(&mut self) {
        self.ready_unsettled().await;
        self.settle().await;
    }

    /// For a test of the startup. It waits only until holds are accepted.
    pub(crate) async fn ready_unsettled(&mut self) {
        with_timeout("recovery", self.app.ready()).await.unwrap();
        self.discover_ports().await;
    }

    /// Waits until the proxy has no unfinished work, except for what a fault blocks.
    pub(crate) async fn settle(&self) {
        AdminServer { address: self.app.admin.to_string(), token: None }.settle().await;
    }

    pub(crate) async fn discover_ports(&mut self) {
        let mut client = self.namesrv_client().await;
        let response = client.call(Command::request(106, &[], bytes("")), 1).await;
        assert_eq!(response.header.code, 0, "{:?}", response.header.remark);
        let addresses = broker_addresses(&response.body).unwrap().into_iter();
        let port = |(broker, address): (_, String)| {
            let rocketmq_timer_proxy::remoting::route::BrokerId { name, id, .. } = broker;
            ((name, id), address.parse().unwrap())
        };
        self.ports = addresses.map(port).collect();
    }

    /// The proxy's listener address for this broker.
    pub(crate) fn port_of(&self, name: &str, id: i64) -> SocketAddr {
        self.ports[&(name.to_owned(), id)]
    }

    /// Connects a client to the proxy's port for `broker-a`.
    pub(crate) async fn client(&self) -> RawClient {
        RawClient::connect(self.port_of("broker-a", 0)).await
    }

    pub(crate) async fn namesrv_client(&self) -> RawClient {
        RawClient::connect(self.app.namesrv).await
    }

    /// Sends a GET request to the admin API. Returns the status and body.
    pub(crate) async fn get(&self, path: &str) -> (u16, String) {
        self.http("GET", path, "").await
    }

    /// Sends a request to the admin API. Returns the status and body.
    pub(crate) async fn http(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let address = self.app.admin.to_string();
        let response = crate::support::http::request(&address, method, path, &[], body).await;
        (response.status, response.body)
    }

    pub(crate) async fn json(&self, path: &str) -> (u16, Value) {
        self.http_json("GET", path, "").await
    }

    /// Like [`Proxy::http`], but parses the body as JSON.
    pub(crate) async fn http_json(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let (status, text) = self.http(method, path, body).await;
        let parsed = serde_json::from_str(&text);
        (status, parsed.unwrap_or_else(|_| panic!("{method} {path}: {text}")))
    }

    /// Waits until dispatch is idle, and asserts that exactly `total` messages were delivered. An
    /// extra message, whether delivered or waiting in dispatch, was released early.
    pub(crate) async fn delivered(&self, total: usize) {
        let total = u64::try_from(total).unwrap();
        let m = &self.metrics;
        let idle = || m.dispatch_overdue.get() == 0 && m.dispatch_in_flight.get() == 0;
        let what = format!("{total} messages delivered and none overdue");
        until(&what, || m.dispatch_delivered.get() >= total && idle()).await;
        assert_eq!(m.dispatch_delivered.get(), total);
    }

    /// Waits until `expected` messages are pending. The gauge drops when a completion is committed.
    pub(crate) async fn pending(&self, expected: i64) {
        let pending = &self.metrics.store_pending;
        until(&format!("{expected} pending"), || pending.get() == expected).await;
    }

    pub(crate) fn retries(&self, why: &'static str) -> u64 {
        count(&self.metrics.dispatch_retries, why)
    }

    pub(crate) fn held(&self) -> u64 {
        let kinds = &rocketmq_timer_proxy::metrics::why::HELD;
        kinds.iter().map(|kind| count(&self.metrics.intercept_held, kind)).sum()
    }

    /// Shuts down gracefully, and asserts that no session or in-flight delivery remains.
    pub(crate) async fn stop(self) {
        with_timeout("the proxy to stop", self.app.stop()).await;
        assert_eq!(self.metrics.session_open.get(), 0);
        assert_eq!(self.metrics.dispatch_in_flight.get(), 0);
    }
}

fn settings(namesrv: &[String], data_dir: PathBuf) -> Settings {
    let mut settings = Settings::new(&namesrv.join(";")).unwrap().without_journal();
    settings.listen.set_port(0);
    settings.admin.set_port(0);
    settings.broker_ports = BrokerPorts::Any;
    settings.data_dir = data_dir;
    // The scripted brokers expect single sends, not batches.
    settings.storm_batches = false;
    settings.min_free = 0;
    settings.history = Duration::from_secs(60);
    settings.scrub_rate = 0;
    // The tests step only the proxy's clock.
    settings.trusts_clock = true;
    settings
}

/// A GET_BROKER_CLUSTER_INFO (106) response body. Broker ids are enclosed in `quote`.
pub(crate) fn cluster_body(brokers: &[(&str, i64, &str)], quote: &str) -> String {
    Routes::new(brokers).with_id_quote(quote).cluster_body()
}

/// Starts a name server that routes every topic to all of these brokers. The first broker has eight
/// queues and the others have four.
pub(crate) async fn namesrv_for(brokers: &[(&str, i64, &str)]) -> ScriptedPeer {
    let mut routes = Routes::new(brokers);
    if let Some((first, ..)) = brokers.first() {
        routes = routes.with_queues(first, 8, 6);
    }
    routes.serve().await
}

/// Polls until `done` returns true, because metrics have no change notification.
pub(crate) async fn until(what: &str, mut done: impl FnMut() -> bool) {
    with_timeout(what, async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

// === Messages ===

/// Sends all messages and asserts that each one is held.
pub(crate) async fn hold_all(client: &mut RawClient, sends: Vec<Command>) {
    for chunk in sends.chunks(MAX_PIPELINED_SENDS) {
        let mut wire = Vec::new();
        for (opaque, send) in (0..).zip(chunk) {
            let mut send = send.clone();
            send.header.opaque = opaque;
            wire.extend_from_slice(&send.encode());
        }
        client.send_bytes(&wire).await;
        for (opaque, _) in (0..).zip(chunk) {
            let response = client.response(opaque).await;
            assert_eq!(response.header.code, 0, "{:?}", response.header.remark);
            assert!(is_from_proxy(&response), "relayed instead of held: {response:?}");
        }
    }
}

/// Whether the proxy generated this send response, as shown by offset bit 62 in the message id.
pub(crate) fn is_from_proxy(response: &Command) -> bool {
    let id = response.header.ext.get("msgId").map_or(&[][..], |id| id);
    let offset = id.get(16..).and_then(|text| std::str::from_utf8(text).ok());
    let offset = offset.and_then(|text| u64::from_str_radix(text, 16).ok());
    offset.is_some_and(|offset| offset >> 62 == 1)
}

/// Marks a send as one-way.
pub(crate) fn oneway(mut send: Command) -> Command {
    send.header.flag = 2;
    send
}

pub(crate) fn body_of(seen: &ReceivedRequest) -> String {
    String::from_utf8(seen.request.body.to_vec()).unwrap()
}

/// A broker that records the body and arrival wall time of each send. Bodies must have the form
/// `<due time>:<anything>`.
pub(crate) struct RecordingBroker {
    pub(crate) peer: ScriptedPeer,
    arrivals: Arc<Mutex<Vec<(String, EpochMs)>>>,
}

impl RecordingBroker {
    pub(crate) async fn start(clock: &TestClock) -> Self {
        let seen: Arc<Mutex<Vec<_>>> = Arc::default();
        let (clock, log) = (clock.clone(), Arc::clone(&seen));
        let peer = ScriptedPeer::start(move |seen| {
            if !matches!(seen.code(), 10 | 310) {
                return Act::Reply(Reply::code(0));
            }
            log.lock().unwrap().push((body_of(seen), clock.now()));
            Act::Reply(Reply::stored(0, 0))
        })
        .await;
        Self { peer, arrivals: seen }
    }

    /// Returns the bodies in arrival order, and asserts that none arrived early.
    pub(crate) fn bodies(&self) -> Vec<String> {
        let seen = self.arrivals.lock().unwrap();
        for (body, at) in &*seen {
            assert!(due_of(body) <= *at, "{body} arrived early, at {at}");
        }
        seen.iter().map(|(body, _)| body.clone()).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.arrivals.lock().unwrap().len()
    }
}

/// Parses the due time at the start of a body.
pub(crate) fn due_of(body: &str) -> EpochMs {
    body.split(':').next().unwrap().parse().unwrap()
}

/// Creates an empty data directory with the given format version and segment size.
pub(crate) fn create_data_dir(dir: &Path, format: u32, segment_bytes: u64) {
    std::fs::create_dir_all(dir).unwrap();
    let contents = format!(
        r#"{{"format":{format},"store":"000000000000002a","segment_bytes":{segment_bytes}}}"#
    );
    std::fs::write(dir.join("FORMAT"), contents).unwrap();
}
