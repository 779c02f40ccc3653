//! Name server client with failover: one server is used while it responds, the others stand by.
//!
//! Idempotent reads (codes 105 and 106) go to the next server as soon as one fails or is slow.
//! Other requests fail over only on a connect error, because they may already have been executed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::UpstreamError;
use super::client::{Answer, Client, Request, Silence};
use super::connect_options::Line;
use super::pool::{Pool, PoolSettings};
use crate::metrics::Metrics;
use crate::remoting::code::request::{GET_BROKER_CLUSTER_INFO, GET_ROUTEINFO_BY_TOPIC};
use crate::remoting::command::Command;

/// Timeouts for name server requests.
#[derive(Debug, Clone)]
pub struct NameServerSettings {
    /// How long an idempotent read waits before it is also sent to the next server. The first
    /// response wins, so a slow server still works if it is the only one.
    pub next_after: Duration,
    /// Total timeout for idempotent reads and for writes to all servers. Keep it below the clients'
    /// 3 s timeout.
    pub read_within: Duration,
    /// Connect timeout per server for all other requests.
    pub connect_within: Duration,
    /// Response timeout for all other requests. A 4.x name server ignores unknown codes, so such a
    /// request stays pending this long.
    pub answer_within: Duration,
}

impl Default for NameServerSettings {
    fn default() -> Self {
        Self {
            next_after: Duration::from_millis(300),
            read_within: Duration::from_millis(2700),
            connect_within: Duration::from_millis(700),
            answer_within: Duration::from_secs(10),
        }
    }
}

/// A client for several name servers. Clones share the choice of the current server.
#[derive(Debug, Clone)]
pub struct NameServers {
    shared: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    servers: Vec<Server>,
    current: AtomicUsize,
    pool: Pool,
    settings: NameServerSettings,
    metrics: Metrics,
}

#[derive(Debug)]
struct Server {
    address: String,
    health: Mutex<Health>,
}

#[derive(Debug, Default)]
struct Health {
    /// The error, if the latest request failed.
    failure: Option<String>,
    /// When the server's state was last logged.
    logged: Option<Instant>,
    called_down: bool,
}

/// Minimum interval between log lines about one server. A suppressed state change is logged after a
/// later request, if it still applies.
const LINES_APART: Duration = Duration::from_secs(1);

type Tries = JoinSet<(usize, Result<Answer, UpstreamError>)>;

// === impl NameServers ===

impl NameServers {
    /// Creates a client for `addresses` (`host:port`). It connects on first use.
    pub fn new(addresses: &[String], settings: NameServerSettings, metrics: Metrics) -> Self {
        Self::over(addresses, settings, metrics, Line::default())
    }

    /// Like [`NameServers::new`], with TLS and credential options.
    pub(crate) fn over(
        addresses: &[String],
        settings: NameServerSettings,
        metrics: Metrics,
        line: Line,
    ) -> Self {
        let servers = addresses
            .iter()
            .map(|address| Server { address: address.clone(), health: Mutex::default() });
        let shared = Inner {
            servers: servers.collect(),
            current: AtomicUsize::new(0),
            pool: Pool::over(PoolSettings::name_servers(), metrics.clone(), line),
            settings,
            metrics,
        };
        Self { shared: Arc::new(shared) }
    }

    /// The configured addresses.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.shared.servers.iter().map(|server| server.address.as_str())
    }

    /// Sends a request to the current name server, failing over to the others if necessary.
    pub async fn request(&self, request: Command) -> Result<Command, UpstreamError> {
        let answer = self.ask(Request::Command(request)).await?;
        Ok(answer.into_command())
    }

    /// Like [`NameServers::request`], but also accepts and returns raw frames.
    pub async fn ask(&self, request: Request) -> Result<Answer, UpstreamError> {
        match request.header().code {
            GET_ROUTEINFO_BY_TOPIC | GET_BROKER_CLUSTER_INFO => Ok(self.read(request).await?.1),
            _ => self.once(request).await,
        }
    }

    /// Requests a topic's route.
    pub(crate) async fn route(&self, topic: &[u8]) -> Result<Command, UpstreamError> {
        let topic = String::from_utf8_lossy(topic);
        let ask = Command::request(GET_ROUTEINFO_BY_TOPIC, &[("topic", &topic)], Bytes::new());
        self.request(ask).await
    }

    /// Sends a oneway request to the current name server.
    pub async fn notify(&self, request: Request) -> Result<(), UpstreamError> {
        let (_, client) = self.connected().await?;
        let within = self.shared.settings.answer_within;
        client.notify(request, within).await
    }

    /// Sends a oneway request to every name server, for writes that clients broadcast. An
    /// unreachable server is marked as failed and does not affect the others.
    pub async fn notify_all(&self, request: &Request) {
        let settings = self.shared.settings.clone();
        let mut sending = JoinSet::new();
        for index in 0..self.shared.servers.len() {
            let (request, address) = (request.clone(), self.address(index));
            let pool = self.shared.pool.clone();
            let (connect_within, within) = (settings.connect_within, settings.answer_within);
            sending.spawn(async move {
                let sent = async {
                    let client = connect(&pool, &address, connect_within).await?;
                    client.notify(request, within).await
                };
                (index, sent.await)
            });
        }
        for (index, sent) in sending.join_all().await {
            if let Err(err) = sent {
                self.note(index, Some(&err));
            }
        }
    }

    /// Sends a request to every name server, for writes that clients broadcast. Returns the results
    /// in the configured order.
    pub async fn ask_all(&self, request: &Request) -> Vec<(String, Result<Answer, UpstreamError>)> {
        let mut tries = Tries::new();
        let deadline = Instant::now() + self.shared.settings.read_within;
        for index in 0..self.shared.servers.len() {
            let request = request.clone();
            self.spawn_try(&mut tries, index, request, deadline, Silence::Allowed);
        }
        let mut outcomes = tries.join_all().await;
        outcomes.sort_by_key(|(index, _)| *index);
        outcomes
            .into_iter()
            .map(|(index, outcome)| {
                self.note(index, outcome.as_ref().err());
                (self.address(index), outcome)
            })
            .collect()
    }

    /// Lists all name servers with their current errors, for remarks and logs.
    pub fn describe(&self) -> String {
        let servers = self.shared.servers.iter().map(|server| {
            let health = server.health();
            match &health.failure {
                Some(failure) => format!("{} ({failure})", server.address),
                None => server.address.clone(),
            }
        });
        servers.collect::<Vec<_>>().join(", ")
    }

    /// Runs an idempotent read as staggered, concurrent attempts. Returns the index of the first
    /// name server to respond, and its response.
    pub(super) async fn read(&self, request: Request) -> Result<(usize, Answer), UpstreamError> {
        let settings = &self.shared.settings;
        let deadline = Instant::now() + settings.read_within;
        let order = self.starting_at_current();
        let mut waiting = order.iter().copied();
        let mut tries = Tries::new();
        let (mut failed, mut last_error) = (Vec::new(), None);
        if let Some(index) = waiting.next() {
            self.spawn_try(&mut tries, index, request.clone(), deadline, Silence::Ends);
        }
        loop {
            let outcome = tokio::select! {
                outcome = tries.join_next() => outcome,
                () = sleep(settings.next_after), if waiting.len() > 0 => {
                    if let Some(index) = waiting.next() {
                        self.spawn_try(&mut tries, index, request.clone(), deadline, Silence::Ends);
                    }
                    continue;
                }
            };
            match outcome {
                Some(Ok((index, Ok(answer)))) => {
                    // Only servers tried earlier count as timed out. Later ones had less time.
                    let earlier = order.iter().take_while(|asked| **asked != index);
                    for silent in earlier.filter(|asked| !failed.contains(*asked)) {
                        self.note_silent(*silent);
                    }
                    self.use_server(index);
                    return Ok((index, answer));
                }
                Some(Ok((index, Err(err)))) => {
                    self.note(index, Some(&err));
                    failed.push(index);
                    last_error = Some(err);
                }
                // Attempts never panic and are never aborted.
                Some(Err(_)) => {}
                None => return Err(last_error.unwrap_or_else(|| self.nobody())),
            }
            if Instant::now() < deadline
                && let Some(index) = waiting.next()
            {
                self.spawn_try(&mut tries, index, request.clone(), deadline, Silence::Ends);
            }
        }
    }

    /// Runs an idempotent read on one name server, without changing the current server.
    pub(super) async fn read_from(
        &self,
        index: usize,
        request: Request,
    ) -> Result<Answer, UpstreamError> {
        let within = self.shared.settings.read_within;
        let client = connect(&self.shared.pool, &self.address(index), within).await?;
        client.start(request, within, Silence::Ends).await?.answer().await
    }

    /// Sends a non-idempotent request once, to the first reachable server.
    async fn once(&self, request: Request) -> Result<Answer, UpstreamError> {
        let (index, client) = self.connected().await?;
        let within = self.shared.settings.answer_within;
        let in_flight = client.start(request, within, Silence::Allowed).await?;
        let answer = in_flight.answer().await?;
        self.note(index, None);
        Ok(answer)
    }

    async fn connected(&self) -> Result<(usize, Client), UpstreamError> {
        let mut last_error = self.nobody();
        for index in self.starting_at_current() {
            let within = self.shared.settings.connect_within;
            match connect(&self.shared.pool, &self.address(index), within).await {
                Ok(client) => {
                    self.use_server(index);
                    return Ok((index, client));
                }
                Err(err) => {
                    self.note(index, Some(&err));
                    last_error = err;
                }
            }
        }
        Err(last_error)
    }

    fn spawn_try(
        &self,
        tries: &mut Tries,
        index: usize,
        request: Request,
        deadline: Instant,
        silence: Silence,
    ) {
        let (pool, address) = (self.shared.pool.clone(), self.address(index));
        tries.spawn(async move {
            let within = deadline.saturating_duration_since(Instant::now());
            let outcome = async {
                let client = connect(&pool, &address, within).await?;
                let left = deadline.saturating_duration_since(Instant::now());
                let in_flight = client.start(request, left, silence).await?;
                in_flight.answer().await
            };
            (index, outcome.await)
        });
    }

    fn starting_at_current(&self) -> Vec<usize> {
        let count = self.shared.servers.len();
        let current = self.shared.current.load(Ordering::Relaxed);
        (0..count).map(|step| (current + step) % count).collect()
    }

    fn address(&self, index: usize) -> String {
        let server = self.shared.servers.get(index);
        server.map_or_else(String::new, |server| server.address.clone())
    }

    fn nobody(&self) -> UpstreamError {
        UpstreamError::Connect { address: self.describe(), why: "no name server".to_owned() }
    }

    /// Makes a working server the current one.
    fn use_server(&self, index: usize) {
        let before = self.shared.current.swap(index, Ordering::Relaxed);
        if before != index {
            self.shared.metrics.upstream_failovers.inc();
        }
        self.note(index, None);
    }

    fn note_silent(&self, index: usize) {
        if let Some(server) = self.shared.servers.get(index) {
            server.failed("request timed out");
        }
    }

    fn note(&self, index: usize, failure: Option<&UpstreamError>) {
        if let Some(server) = self.shared.servers.get(index) {
            match failure {
                Some(err) => server.failed(&err.to_string()),
                None => server.answered(),
            }
        }
    }
}

// === impl NameServer ===

impl Server {
    fn failed(&self, why: &str) {
        let mut health = self.health();
        health.failure = Some(why.to_owned());
        if health.may_call(true) {
            tracing::warn!(name_server = self.address, why, "name server is down");
        }
    }

    fn answered(&self) {
        let mut health = self.health();
        health.failure = None;
        if health.may_call(false) {
            tracing::info!(name_server = self.address, "name server recovered");
        }
    }

    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock()
    }
}

impl Health {
    /// Whether to log this state. Only changes are logged, at a limited rate.
    fn may_call(&mut self, down: bool) -> bool {
        let now = Instant::now();
        let may = self.called_down != down
            && self.logged.is_none_or(|at| now.saturating_duration_since(at) >= LINES_APART);
        if may {
            self.logged = Some(now);
            self.called_down = down;
        }
        may
    }
}

async fn connect(pool: &Pool, address: &str, within: Duration) -> Result<Client, UpstreamError> {
    timeout(within, pool.client(address)).await.unwrap_or_else(|_| {
        Err(UpstreamError::Connect {
            address: address.to_owned(),
            why: format!("timed out after {within:?}"),
        })
    })
}
