//! A connection pool with one client per address, lazy connects, keepalive and reconnects.
//!
//! It never retries requests and does not cache failures: every call that finds no open connection
//! triggers a connect.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::UpstreamError;
use super::client::Client;
use super::connect_options::ConnectOptions;
use crate::metrics::Metrics;
use crate::net::dns;
use crate::remoting::route::BrokerId;
use crate::task::spawn_boxed;
use crate::util::backoff::Backoff;
use crate::util::random::new_rng;
use crate::util::single_flight::SingleFlight;

/// Timeouts and intervals of a pool.
#[derive(Debug, Clone)]
pub struct PoolSettings {
    /// The connect timeout.
    pub connect_within: Duration,
    /// Idle time before a keepalive request (code 46). Brokers close idle connections after 120 s,
    /// and firewalls often sooner. `None` disables keepalive, for peers that ignore the request.
    pub keep_alive_after: Option<Duration>,
    /// The keepalive timeout, after which the connection is closed.
    pub keep_alive_within: Duration,
    /// Initial and maximum backoff between background reconnects.
    pub pauses: (Duration, Duration),
}

impl PoolSettings {
    /// The defaults for brokers.
    pub fn brokers() -> Self {
        Self {
            connect_within: Duration::from_secs(3),
            keep_alive_after: Some(Duration::from_secs(30)),
            keep_alive_within: Duration::from_secs(10),
            pauses: (Duration::from_millis(100), Duration::from_secs(5)),
        }
    }

    /// The defaults for name servers. No keepalive: they ignore code 46 and are polled often.
    pub fn name_servers() -> Self {
        Self { keep_alive_after: None, ..Self::brokers() }
    }
}

/// Identifies the server on each new connection, before anything else is sent.
pub(crate) trait ServerCheck: std::fmt::Debug + Send + Sync {
    fn verify<'a>(
        &'a self,
        address: &'a str,
        client: &'a Client,
        purpose: Purpose,
    ) -> BoxFuture<'a, Result<(), UpstreamError>>;
}

/// What a connection is opened for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Pooled,
    Dedicated,
}

/// Clients by address; clones share them. Dropping the last clone closes them.
#[derive(Debug, Clone)]
pub struct Pool {
    shared: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    entries: Mutex<HashMap<String, PoolEntry>>,
    /// The running checks of [`Pool::identify`], by address.
    checks: SingleFlight<String, Result<SocketAddr, UpstreamError>>,
    dialer: Arc<Dialer>,
}

/// Opens all connections of a pool.
#[derive(Debug)]
struct Dialer {
    settings: PoolSettings,
    metrics: Metrics,
    options: ConnectOptions,
    /// Without one, any server is accepted.
    check: OnceLock<Box<dyn ServerCheck>>,
}

impl Dialer {
    /// If the check rejects the server, the other IP addresses of its host are tried.
    async fn connect(&self, address: &str, purpose: Purpose) -> Result<Client, UpstreamError> {
        let first = self.open(address, address).await?;
        let Some(check) = self.check.get() else { return Ok(first) };
        let Err(rejection) = check.verify(address, &first, purpose).await else { return Ok(first) };
        dns::rotate(address);
        for other in dns::resolve(address, Duration::ZERO).await.unwrap_or_default() {
            if other != first.remote()
                && let Ok(client) = self.open(address, &other.to_string()).await
                && check.verify(address, &client, purpose).await.is_ok()
            {
                return Ok(client);
            }
        }
        Err(rejection)
    }

    async fn open(&self, address: &str, target: &str) -> Result<Client, UpstreamError> {
        let Self { settings, metrics, options, .. } = self;
        Client::connect_at(address, target, settings.connect_within, metrics, options).await
    }
}

/// The connection to one address. Dropping the entry stops its task.
#[derive(Debug)]
struct PoolEntry {
    state: watch::Receiver<ConnectState>,
    connect_now: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

/// The result of the latest connect attempt; `None` until the first has finished.
type ConnectState = Option<Result<Client, UpstreamError>>;

// === impl Pool ===

impl Pool {
    /// Creates an empty pool. Using it requires a tokio runtime.
    pub fn new(settings: PoolSettings, metrics: Metrics, options: ConnectOptions) -> Self {
        let dialer = Arc::new(Dialer { settings, metrics, options, check: OnceLock::new() });
        let (entries, checks) = Default::default();
        Self { shared: Arc::new(Inner { entries, checks, dialer }) }
    }

    /// From now on, uses only the connections that pass `check`.
    pub(crate) fn set_check(&self, check: impl ServerCheck + 'static) {
        self.shared.dialer.check.get_or_init(|| Box::new(check));
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.shared.dialer.metrics
    }

    /// Returns the client for `address`, connecting if necessary. Concurrent callers share one
    /// connect attempt.
    pub async fn client(&self, address: &str) -> Result<Client, UpstreamError> {
        let (mut state, connect_now) = self.entry(address);
        if let Some(client) = open_client(&state.borrow_and_update()) {
            return Ok(client);
        }
        connect_now.notify_one();
        let last = state.changed().await.ok().and_then(|()| state.borrow().clone());
        last.unwrap_or_else(|| {
            Err(UpstreamError::Connect {
                address: address.to_owned(),
                why: "this broker is no longer in the cluster".to_owned(),
            })
        })
    }

    /// Opens a dedicated, unpooled connection. It closes when its last handle is dropped.
    pub async fn own(&self, address: &str) -> Result<Client, UpstreamError> {
        self.shared.dialer.connect(address, Purpose::Dedicated).await
    }

    /// Like [`Pool::own`], for requests with a client's credentials. The proxy's account has not
    /// been used on it, because a broker may trust a name that has once passed on a connection.
    pub(crate) async fn connect_for_client(&self, address: &str) -> Result<Client, UpstreamError> {
        let verified = self.identify(address).await?;
        self.shared.dialer.open(address, &verified.to_string()).await
    }

    /// Returns the IP address at which `address` reaches one of our brokers. It is for a client's
    /// connection, which must carry only the client's requests. Concurrent callers share one check.
    pub(crate) async fn identify(&self, address: &str) -> Result<SocketAddr, UpstreamError> {
        let start = || {
            let (dialer, to) = (Arc::clone(&self.shared.dialer), address.to_owned());
            async move { Ok(dialer.connect(&to, Purpose::Dedicated).await?.remote()) }.boxed()
        };
        self.shared.checks.join_or_start(address.to_owned(), start).await
    }

    /// Drops the connections to all other addresses. They are reopened only on demand.
    pub fn keep(&self, addresses: &BTreeSet<&str>) {
        self.shared.entries.lock().retain(|address, _| addresses.contains(address.as_str()));
    }

    /// Forgets addresses as they leave `cluster` or lose the master role, and fails the requests
    /// that wait for a silent broker there. Returns when the sender of `cluster` is gone or when
    /// this was the last clone of the pool.
    pub async fn follow(self, mut cluster: watch::Receiver<BTreeMap<BrokerId, String>>) {
        let shared = Arc::downgrade(&self.shared);
        drop(self);
        let mut previous = cluster.borrow().clone();
        while cluster.changed().await.is_ok() {
            let Some(shared) = shared.upgrade() else {
                return;
            };
            let table = cluster.borrow_and_update().clone();
            let listed: BTreeSet<_> = table.values().map(String::as_str).collect();
            let demoted = &masters(&previous) - &masters(&table);
            Self { shared }.retire_all_but(&(&listed - &demoted));
            previous = table;
        }
    }

    fn retire_all_but(&self, addresses: &BTreeSet<&str>) {
        self.shared.entries.lock().retain(|address, entry| {
            let keep = addresses.contains(address.as_str());
            if !keep && let Some(client) = open_client(&entry.state.borrow()) {
                client.retire();
            }
            keep
        });
    }

    fn entry(&self, address: &str) -> (watch::Receiver<ConnectState>, Arc<Notify>) {
        let mut entries = self.shared.entries.lock();
        if let Some(entry) = entries.get(address) {
            return (entry.state.clone(), Arc::clone(&entry.connect_now));
        }
        let (sender, state) = watch::channel(None);
        let connect_now = Arc::new(Notify::new());
        let connector = Connector {
            address: address.to_owned(),
            dialer: Arc::clone(&self.shared.dialer),
            state: sender,
            connect_now: Arc::clone(&connect_now),
        };
        let _task = AbortOnDropHandle::new(spawn_boxed(connector.run()));
        let handles = (state.clone(), Arc::clone(&connect_now));
        entries.insert(address.to_owned(), PoolEntry { state, connect_now, _task });
        handles
    }
}

fn masters(table: &BTreeMap<BrokerId, String>) -> BTreeSet<&str> {
    table.iter().filter(|(broker, _)| broker.id == 0).map(|(_, address)| address.as_str()).collect()
}

fn open_client(state: &ConnectState) -> Option<Client> {
    state.as_ref()?.as_ref().ok().filter(|client| client.is_open()).cloned()
}

// === Connector ===

/// The task that opens, keeps alive and reopens one pooled connection.
struct Connector {
    address: String,
    dialer: Arc<Dialer>,
    state: watch::Sender<ConnectState>,
    connect_now: Arc<Notify>,
}

impl Connector {
    async fn run(self) {
        let (first, max) = self.dialer.settings.pauses;
        let mut backoff = Backoff::new(first, max);
        loop {
            let outcome = self.dialer.connect(&self.address, Purpose::Pooled).await;
            self.log(outcome.as_ref().err());
            let client = outcome.as_ref().ok().cloned();
            self.state.send_replace(Some(outcome));
            if let Some(client) = client {
                let since = Instant::now();
                self.keep_alive(&client).await;
                drop(client);
                // The server may be frozen, and still accept connections.
                dns::rotate(&self.address);
                if since.elapsed() >= max {
                    // The connection was stable, so reconnect immediately.
                    backoff.reset();
                    continue;
                }
            }
            // Jitter keeps many proxies from reconnecting to a broker at the same moment.
            let jittered = backoff.next().mul_f64(new_rng().random_range(0.75..1.25));
            tokio::select! {
                () = sleep(jittered) => {}
                () = self.connect_now.notified() => {}
            }
        }
    }

    /// Sends keepalive requests until the connection closes.
    async fn keep_alive(&self, client: &Client) {
        let ended = client.ended();
        tokio::pin!(ended);
        let Some(after) = self.dialer.settings.keep_alive_after else {
            return ended.await;
        };
        loop {
            tokio::select! {
                () = &mut ended => return,
                () = sleep_until(client.last_heard() + after) => {}
            }
            if client.last_heard().elapsed() < after {
                continue;
            }
            // Any response proves liveness. On a timeout, the client closes itself.
            let limit = self.dialer.settings.keep_alive_within;
            if let Err(err) = client.request(client.ping_request(), limit).await {
                tracing::debug!(%err, "keepalive failed");
            }
        }
    }

    /// Logs a change from the published state.
    fn log(&self, failure: Option<&UpstreamError>) {
        let had_failed = matches!(*self.state.borrow(), Some(Err(_)));
        match failure {
            Some(err) if !had_failed => tracing::warn!(%err, "upstream server is unreachable"),
            None if had_failed => {
                tracing::info!(address = self.address, "upstream server is reachable again")
            }
            _ => {}
        }
    }
}
