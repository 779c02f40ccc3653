//! The crash test harness: a mock name server and broker, the proxy as a child process, and the
//! ledger in which the broker and the clients record events.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicI64, AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rocketmq_timer_proxy::clock::Clock;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use tempfile::TempDir;

use tokio::sync::watch;
use tokio::time::{Instant, interval};

use crate::ledger::{Ledger, SendOutcome};
use crate::load::{Endpoint, Load};
use crate::message_generator::TOPICS;
use crate::support::TEST_TIMEOUT;
use crate::support::client::RawClient;
use crate::support::http::request;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::route::Routes;

/// Set by soak runs.
const KILLS_VAR: &str = "ROCKETMQ_TIMER_PROXY_TEST_KILLS";
/// Small, so that the load fills many segments and kills hit every stage of their lifecycle.
const SEGMENT_BYTES: u64 = 256 << 10;
/// Long, so that it expires only if a shutdown hangs, and not if the disk is slow.
const GRACE_PERIOD: &str = "100s";
/// The broker delays one in this many responses.
const SLOW_RESPONSE_ONE_IN: u32 = 5;
const MAX_RESPONSE_DELAY_MS: u64 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct Harness {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) proxy: ProxyProcess,
    pub(crate) broker: ScriptedPeer,
    pub(crate) name_server: ScriptedPeer,
    pub(crate) rng: StdRng,
    endpoint: watch::Sender<Endpoint>,
    dir: TempDir,
}

/// The number of kills: from the environment, or else the default.
pub(crate) fn kill_count(default: usize) -> usize {
    env_number(KILLS_VAR).and_then(|kills| usize::try_from(kills).ok()).unwrap_or(default)
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|err| panic!("{name}={text}: {err}")))
}

/// A loopback address that no other test uses, so that the ports of a killed proxy are still free
/// when it restarts.
pub(crate) fn unique_loopback_ip() -> Ipv4Addr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, high, low, NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Settings for a proxy with its own loopback address and all its files in `dir`.
pub(crate) fn settings(upstream: String, dir: &Path) -> Settings {
    let mut settings = Settings::new(crate::BINARY, upstream, dir);
    let ip = unique_loopback_ip();
    settings.listen = format!("{ip}:0");
    settings.admin = format!("{ip}:0");
    settings
}

impl Harness {
    /// Starts the mocks and a proxy with small segments.
    pub(crate) async fn start(seed: u64, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir(&data).unwrap();
        let format =
            format!(r#"{{"format":2,"store":"{seed:016x}","segment_bytes":{SEGMENT_BYTES}}}"#);
        std::fs::write(data.join("FORMAT"), format).unwrap();
        let ledger = Arc::new(Ledger::new(seed));
        let broker = ScriptedPeer::start(broker_script(&ledger)).await;
        let namesrv = name_server(&broker.address()).await;
        let flags = [&["--grace", GRACE_PERIOD], flags].concat();
        let settings = settings(namesrv.address(), dir.path()).flags(&flags);
        let mut harness = Self {
            ledger,
            proxy: ProxyProcess::start(settings),
            broker,
            name_server: namesrv,
            rng: StdRng::seed_from_u64(seed),
            endpoint: watch::Sender::default(),
            dir,
        };
        harness.publish_endpoint().await;
        harness
    }

    pub(crate) fn start_load(&self) -> Load {
        Load::start(&self.ledger, &self.endpoint.subscribe())
    }

    pub(crate) async fn random_pause(&mut self, ms: std::ops::Range<u64>) {
        let pause = Duration::from_millis(self.rng.random_range(ms));
        tokio::time::sleep(pause).await;
    }

    /// Waits until the load has got this many messages held and relayed since the test began.
    pub(crate) async fn await_accepted(&self, held: usize, relayed: usize) {
        let count = |outcome| self.ledger.count(outcome);
        let is_enough =
            async || count(SendOutcome::Held) >= held && count(SendOutcome::Relayed) >= relayed;
        poll_until("enough accepted messages", is_enough).await;
    }

    /// Keeps the held messages pending, also across restarts.
    pub(crate) fn pause_deliveries(&self) {
        TOPICS.iter().for_each(|topic| self.proxy.pause(topic));
    }

    pub(crate) fn resume_deliveries(&self, topics: &[&str]) {
        topics.iter().for_each(|topic| self.proxy.resume(topic));
    }

    /// Waits until the ledger's clock has advanced this far.
    pub(crate) async fn await_elapsed(&self, ms: i64) {
        let until_ms = self.ledger.clock.wall_ms() + ms;
        poll_until("the clock", async || self.ledger.clock.wall_ms() > until_ms).await;
    }

    // === Process lifecycle ===

    pub(crate) fn kill(&mut self) {
        let endpoint = *self.endpoint.borrow();
        self.ledger.record_kill(endpoint.address.map(|_| endpoint.run));
        self.endpoint.send_modify(|endpoint| endpoint.address = None);
        self.proxy.kill();
        // The ledger keeps its own record of the broker's requests.
        self.broker.clear_requests();
    }

    /// Restarts the proxy on the same ports and directory. Clients reconnect once it is ready.
    pub(crate) async fn restart(&mut self) {
        self.proxy.start_again();
        self.publish_endpoint().await;
    }

    /// Starts the proxy and kills it before, or shortly after, it becomes ready.
    pub(crate) async fn start_and_kill(&mut self) {
        self.proxy.spawn();
        self.random_pause(0..150).await;
        self.kill();
    }

    /// Sends SIGTERM and asserts that the proxy exits with code 0, within its grace period.
    pub(crate) fn stop(&mut self) {
        self.endpoint.send_modify(|endpoint| endpoint.address = None);
        self.proxy.stop();
        let log = self.proxy.log();
        assert!(!log.contains("grace period expired"), "{log}");
        self.broker.clear_requests();
    }

    /// Tells the clients where to connect.
    pub(crate) async fn publish_endpoint(&mut self) {
        let address = broker_endpoint(&self.proxy.namesrv).await;
        self.endpoint.send_modify(|endpoint| {
            *endpoint = Endpoint { run: endpoint.run + 1, address: Some(address) }
        });
    }

    // === Inspection ===

    pub(crate) fn data_dir(&self) -> &Path {
        &self.proxy.settings.data_dir
    }

    pub(crate) fn log_dir(&self) -> PathBuf {
        self.data_dir().join("timerlog")
    }

    pub(crate) fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// The response of `/api/v1/stats`.
    pub(crate) async fn stats(&self) -> serde_json::Value {
        let (status, body) = get(&self.proxy.admin, "/api/v1/stats").await;
        assert_eq!(status, 200, "{body}");
        body
    }

    /// Waits until the broker has confirmed every held message.
    pub(crate) async fn await_all_delivered(&self) {
        poll_until("nothing to be pending", async || {
            let stats = self.stats().await;
            assert_eq!(stats["parked"], 0, "{stats}");
            stats["pending"] == 0
        })
        .await;
    }

    /// Waits until only the open segment, the spare and at most four recyclable segments remain.
    pub(crate) async fn await_segments_freed(&self) {
        let dir = self.log_dir();
        poll_until("completed segments to be removed", async || {
            let mut names = file_names(&dir);
            names.retain(|name| !name.starts_with("first-"));
            let full = names.iter().filter(|name| name.ends_with(".idx")).count();
            full <= 4 && names.len() == 2 + 2 * full
        })
        .await;
    }

    pub(crate) fn assert_no_errors_logged(&self) {
        let log = self.proxy.log();
        let errors: Vec<_> = log
            .lines()
            .filter(|line| line.contains("ERROR") || line.contains("panicked"))
            .collect();
        assert!(errors.is_empty(), "{errors:#?}");
    }
}

/// The sorted file names of a directory.
pub(crate) fn file_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    let mut names: Vec<_> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort_unstable();
    names
}

/// Polls a condition that has no notification. Panics on timeout.
pub(crate) async fn poll_until(what: &str, mut done: impl AsyncFnMut() -> bool) {
    let mut ticker = interval(POLL_INTERVAL);
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        ticker.tick().await;
        if done().await {
            return;
        }
        assert!(Instant::now() < deadline, "timed out after {TEST_TIMEOUT:?} waiting for {what}");
    }
}

/// Queries the proxy for the broker address that it advertises to clients.
pub(crate) async fn broker_endpoint(namesrv: &str) -> SocketAddr {
    let response = query_cluster_info(namesrv).await;
    assert_eq!(response.header.code, 0, "{:?}", response.header.remark);
    let brokers = broker_addresses(&response.body).unwrap();
    brokers.values().next().expect("a broker").parse().unwrap()
}

pub(crate) async fn query_cluster_info(namesrv: &str) -> Command {
    RawClient::connect(namesrv).await.call(Command::request(106, &[], Bytes::new()), 1).await
}

/// Sends an HTTP GET and returns the status and JSON body.
pub(crate) async fn get(address: &str, path: &str) -> (u16, serde_json::Value) {
    let response = request(address, "GET", path, &[], "").await;
    (response.status, response.json())
}

/// A name server that knows one broker.
pub(crate) async fn name_server(broker: &str) -> ScriptedPeer {
    Routes::single(broker).serve().await
}

/// A broker that accepts every send, records it in the ledger, and sometimes responds slowly.
pub(crate) fn broker_script(
    ledger: &Arc<Ledger>,
) -> impl Fn(&ReceivedRequest) -> Act + Send + Sync + 'static {
    let ledger = Arc::clone(ledger);
    let stored = AtomicI64::new(0);
    let rng = Mutex::new(StdRng::seed_from_u64(ledger.seed));
    move |seen| {
        if !matches!(seen.code(), 10 | 310 | 320) {
            return Act::Reply(Reply::code(0));
        }
        let mut rng = rng.lock().unwrap();
        let late = rng.random_ratio(1, SLOW_RESPONSE_ONE_IN);
        let late_ms = if late { rng.random_range(1..=MAX_RESPONSE_DELAY_MS) } else { 0 };
        ledger.record_arrival(seen, late_ms.cast_signed());
        let queue = ["e", "queueId"].map(|key| seen.ext(key));
        let queue = queue.iter().find_map(|queue| queue.parse().ok()).unwrap_or(0);
        let reply = Reply::stored(queue, stored.fetch_add(1, Ordering::Relaxed));
        match late_ms {
            0 => Act::Reply(reply),
            late => Act::Later(Duration::from_millis(late), reply),
        }
    }
}
