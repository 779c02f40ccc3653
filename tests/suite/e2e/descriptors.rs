//! Under a low open file limit, the proxy serves as many clients as it promises and rejects the
//! rest. Its store and its admin port keep working.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::Frame;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::binary::{discover_broker, settings};
use super::harness::{namesrv_for, until};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{ScriptedPeer, ack_sends};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::tls::TestCa;
use crate::support::{TEST_TIMEOUT, bytes, variable};

const MAX_CLIENTS: u64 = 10_000;
/// Clients that act at the same time. One by one, thousands would outlast the idle timeouts.
const BATCH: usize = 100;
const FORMULA: &str = "2,240 + clients x (1 + 2 x brokers) + 10 x brokers + segments";
/// Far messages reach their slot file at a checkpoint, 15 s after the last.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(180);

/// [`FORMULA`] for one broker and 16 segments.
fn documented_limit(clients: u64) -> u64 {
    2_240 + clients * 3 + 10 + 16
}

/// How many clients the capacity guide promises for this limit.
fn documented_clients(limit: u64) -> u64 {
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guide/capacity.md");
    assert!(std::fs::read_to_string(guide).unwrap().contains(FORMULA), "the formula has changed");
    (limit.saturating_sub(documented_limit(0)) / 3).min(MAX_CLIENTS)
}

/// Raises this process's limit, since it has the other end of each connection. Returns the limit.
fn raise_own_limit() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    maximum.unwrap_or(u64::MAX)
}

/// Whether a request gets a response. `false` if the connection closes, `None` if nothing happens.
async fn responds(socket: &mut TcpStream, request: Command) -> Option<bool> {
    let exchange = async {
        let mut buffer = BytesMut::new();
        let mut is_open = socket.write_all(&request.encode()).await.is_ok();
        while is_open && Frame::take(&mut buffer).unwrap().is_none() {
            is_open = matches!(socket.read_buf(&mut buffer).await, Ok(1..));
        }
        is_open
    };
    timeout(TEST_TIMEOUT / 2, exchange).await.ok()
}

/// A route query for the name server port, and a plain send for the broker port.
fn requests() -> [Command; 2] {
    [Command::request(105, &[("topic", "Orders")], bytes("")), send_v2("Orders", 0, "", "plain")]
}

/// Connects to both ports, and returns the connections that are served. `None` if a port hangs.
async fn connect_client(ports: [SocketAddr; 2]) -> Option<Vec<TcpStream>> {
    let mut sockets = Vec::new();
    for (port, request) in ports.into_iter().zip(requests()) {
        let Ok(mut socket) = TcpStream::connect(port).await else { continue };
        if responds(&mut socket, request).await? {
            sockets.push(socket);
        }
    }
    Some(sockets)
}

/// A proxy with one broker, and its clients. The first is the producer of delayed messages.
struct Fixture {
    proxy: ProxyProcess,
    broker: ScriptedPeer,
    _namesrv: ScriptedPeer,
    /// The name server port and the broker port.
    ports: [SocketAddr; 2],
    producer: RawClient,
    producer_namesrv: RawClient,
    others: Vec<[TcpStream; 2]>,
    /// How often each near message has arrived.
    deliveries: Arc<Mutex<BTreeMap<Bytes, usize>>>,
    rounds: usize,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn start(limit: u64, change: impl FnOnce(&mut Settings, &Path)) -> Self {
        raise_own_limit();
        let deliveries: Arc<Mutex<BTreeMap<_, _>>> = Arc::default();
        let seen = Arc::clone(&deliveries);
        let broker = ScriptedPeer::start(move |request| {
            for body in request.bodies().into_iter().filter(|it| it.starts_with(b"near")) {
                *seen.lock().unwrap().entry(body).or_default() += 1;
            }
            ack_sends(request)
        })
        .await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let dir = tempfile::tempdir().unwrap();
        let mut settings = settings(&namesrv, dir.path());
        settings.open_files = Some(limit);
        change(&mut settings, dir.path());
        let proxy = ProxyProcess::start(settings);
        let (port, producer_namesrv) = discover_broker(&proxy).await;
        Self {
            ports: [proxy.namesrv.parse().unwrap(), port],
            producer: RawClient::connect(port).await,
            producer_namesrv,
            proxy,
            broker,
            _namesrv: namesrv,
            others: Vec::new(),
            deliveries,
            rounds: 0,
            _dir: dir,
        }
    }

    /// The number of clients in the latest log line about the limit.
    fn promised(&self) -> u64 {
        let log = self.proxy.log();
        let (_, rest) = log.rsplit_once("the open file limit allows ").unwrap();
        rest.split(' ').next().unwrap().parse().unwrap()
    }

    fn clients(&self) -> u64 {
        1 + self.others.len() as u64
    }

    /// Tries to reach `total` clients, and keeps those that both ports serve. Gives up if a port
    /// neither serves nor rejects one.
    async fn connect(&mut self, total: u64) {
        let promised = self.promised();
        let mut tried = self.clients();
        while tried < total {
            // One at a time beyond the promise, so that none takes descriptors from an earlier one.
            let count = promised.min(total).saturating_sub(tried).clamp(1, BATCH as u64);
            for client in join_all((0..count).map(|_| connect_client(self.ports))).await {
                let Some(sockets) = client else { return };
                self.others.extend(<[_; 2]>::try_from(sockets));
            }
            tried += count;
            if count > 1 {
                self.send_delayed().await;
            }
        }
    }

    async fn hold(&mut self, properties: &str, body: String) {
        let response = self.producer.call(send_v2("Orders", 0, properties, body), 1).await;
        assert_eq!(response.header.code, 0, "{:?}", response.header.remark);
    }

    /// Holds a far message and a near one, and waits for the latter.
    async fn send_delayed(&mut self) {
        self.rounds += 1;
        let round = self.rounds;
        let seconds = 86_400 * (1 + round % 25);
        self.hold(&format!("TIMER_DELAY_SEC\u{1}{seconds}"), format!("far {round}")).await;
        self.hold("TIMER_DELAY_MS\u{1}100", format!("near {round}")).await;
        until("a delivery", || self.deliveries.lock().unwrap().len() == round).await;
        self.broker.clear_requests();
    }

    /// Asserts that each client still has both its connections. Also keeps them from timing out.
    async fn use_every_connection(&mut self) {
        let [query, _] = requests();
        self.producer_namesrv.call(query, 1).await;
        for start in (0..self.others.len()).step_by(BATCH) {
            let batch = self.others[start..].iter_mut().take(BATCH);
            let sockets = batch.flat_map(|sockets| sockets.iter_mut().zip(requests()));
            let results =
                join_all(sockets.map(|(socket, request)| responds(socket, request))).await;
            assert!(results.iter().all(|it| *it == Some(true)), "from client {start}: {results:?}");
            self.send_delayed().await;
        }
    }

    /// Sends delayed messages until the store has written more of them to slot files.
    async fn send_until_checkpoint(&mut self) {
        let slot_bytes = |fixture: &Self| -> u64 {
            let files = std::fs::read_dir(fixture.proxy.settings.data_dir.join("far")).unwrap();
            let slots = files.flatten().filter(|it| it.path().extension() == Some("slot".as_ref()));
            slots.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
        };
        let before = slot_bytes(self);
        let deadline = Instant::now() + CHECKPOINT_TIMEOUT;
        while slot_bytes(self) <= before {
            assert!(Instant::now() < deadline, "no far message reached a slot file");
            self.send_delayed().await;
        }
    }

    /// Asserts that nothing ran out of descriptors, and that no message is lost or repeated.
    async fn finish(mut self) {
        let log = self.proxy.log();
        assert!(!log.contains("Too many open files"));
        self.proxy.admin_get("/ready");
        self.others.clear();
        self.proxy.restart_gracefully();
        self.producer = RawClient::connect(discover_broker(&self.proxy).await.0).await;
        self.send_delayed().await;
        until("only far messages", || self.proxy.metric("store_pending") == self.rounds as u64)
            .await;
        assert!(self.deliveries.lock().unwrap().values().all(|count| *count == 1));
    }

    /// More clients than promised connect, and then more operators than the admin port takes.
    async fn overload(mut self, clients: u64) {
        self.connect(clients).await;
        let mut idle = Vec::new();
        for number in 0..300 {
            let connecting = timeout(TEST_TIMEOUT / 2, TcpStream::connect(&self.proxy.admin));
            let Ok(Ok(mut socket)) = connecting.await else { break };
            let start: &[u8] = [&b""[..], b"GET /li", b"GET /live HTTP/1.1\r\n\r\n"][number % 3];
            socket.write_all(start).await.unwrap();
            idle.push(socket);
        }
        self.send_until_checkpoint().await;
        assert_eq!(self.clients(), self.promised());
        assert!(self.clients() >= documented_clients(self.proxy.settings.open_files.unwrap()));
        assert_eq!(self.proxy.metric("session_max_clients"), self.clients());
        let over_limit =
            |why| self.proxy.metric(&format!("session_over_limit_total{{why=\"{why}\"}}"));
        let excess = clients - self.clients();
        assert_eq!(["namesrv", "broker", "shed"].map(over_limit), [excess, excess, 0]);
        assert!(over_limit("admin") > 0);
        let lines = self.proxy.log().matches("client rejected: too many connections").count();
        assert!((2..excess as usize).contains(&lines), "{lines} log lines");
        self.use_every_connection().await;
        self.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_clients_are_rejected_and_the_store_keeps_working() {
    Fixture::start(4_096, |_, _| ()).await.overload(1_355).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_start_together_leave_descriptors_for_broker_connections() {
    let fixture = Fixture::start(768, |_, _| ()).await;
    let promised = fixture.promised();
    let mut sockets = Vec::new();
    for (port, request) in fixture.ports.into_iter().zip(requests()) {
        // The producer has one connection to each port.
        let mut served = 1;
        for _ in 0..4 * promised {
            let Ok(mut socket) = TcpStream::connect(port).await else { continue };
            served += u64::from(responds(&mut socket, request.clone()).await.unwrap());
            sockets.push(socket);
        }
        assert_eq!(served, promised, "request code {}", request.header.code);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_admin_port_with_tls_shares_a_small_limit() {
    let with_tls = |settings: &mut Settings, dir: &Path| {
        let files = TestCa::new(dir, "ca").issue("localhost");
        let [cert, key] = [files.cert, files.key].map(|path| path.display().to_string());
        let flags = ["--admin-tls", "permissive", "--tls-cert", &cert, "--tls-key", &key];
        settings.flags = flags.map(str::to_owned).into();
    };
    Fixture::start(768, with_tls).await.overload(200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_growing_timerlog_takes_descriptors_from_the_newest_clients() {
    let small_segments = |settings: &mut Settings, _: &Path| {
        let format = r#"{"format":2,"store":"000000000000002a","segment_bytes":262144}"#;
        std::fs::create_dir(&settings.data_dir).unwrap();
        std::fs::write(settings.data_dir.join("FORMAT"), format).unwrap();
    };
    let mut fixture = Fixture::start(768, small_segments).await;
    let promised = fixture.promised();
    // One by one, so that the proxy accepts them in this order.
    for total in 2..=promised {
        fixture.connect(total).await;
    }
    assert_eq!(fixture.clients(), promised);
    for _ in 0..100 {
        fixture.hold("TIMER_DELAY_SEC\u{1}240", "x".repeat(200_000)).await;
    }
    until("a smaller promise", || fixture.promised() <= promised - 96 / 3).await;
    let newest = &mut fixture.others.last_mut().unwrap()[1];
    let read = timeout(TEST_TIMEOUT, newest.read(&mut [0])).await.unwrap();
    assert!(!matches!(read, Ok(1..)), "the newest client is still connected");
    assert!(fixture.proxy.metric("session_over_limit_total{why=\"shed\"}") > 0);
    fixture.others.truncate(fixture.promised() as usize - 1);
    fixture.use_every_connection().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; run tests/run.sh soak clients"]
async fn holds_the_documented_number_of_clients() {
    let limit = raise_own_limit().min(documented_limit(MAX_CLIENTS));
    let clients = documented_clients(limit);
    let mut fixture = Fixture::start(limit, |_, _| ()).await;
    let pid = fixture.proxy.pid();
    let memory = |field: &str| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        status.lines().find_map(|line| line.strip_prefix(field)).unwrap().trim().to_owned()
    };
    let memory_before = memory("VmRSS:");
    fixture.connect(clients).await;
    assert_eq!(fixture.clients(), clients);
    let connected = Instant::now();
    while connected.elapsed() < Duration::from_secs(variable("SECONDS").unwrap_or(180)) {
        fixture.use_every_connection().await;
        fixture.send_until_checkpoint().await;
    }
    fixture.use_every_connection().await;
    println!(
        "held {clients} of at most {MAX_CLIENTS} clients for {:.0?} under ulimit -n {limit}, with \
         {} open descriptors and {} delayed messages; resident memory: {memory_before} before, {} \
         after, {} at the peak",
        connected.elapsed(),
        std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count(),
        2 * fixture.rounds,
        memory("VmRSS:"),
        memory("VmHWM:"),
    );
    fixture.finish().await;
}
