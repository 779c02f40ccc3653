//! Name server client with failover: one server is used while it responds, the others stand by.
//!
//! Idempotent reads (codes 105 and 106) go to the next server as soon as one fails or is slow.
//! Other requests fail over only on a connect error, because they may already have been executed.
//! The list can change while requests are in flight, so servers have ids instead of positions.

mod server;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

pub(super) use self::server::NameServer;
use super::UpstreamError;
use super::broker_list::{Addresses, cluster_request, parse_brokers};
use super::client::{Client, Request, Silence, UpstreamResponse};
use super::connect_options::ConnectOptions;
use super::identity::name_server_check::NameServerCheck;
use super::pool::{Pool, PoolSettings};
use crate::metrics::Metrics;
use crate::remoting::code::request::{
    GET_ALL_TOPIC_LIST_FROM_NAMESERVER, GET_BROKER_CLUSTER_INFO, GET_ROUTEINFO_BY_TOPIC,
};
use crate::remoting::command::Command;
use crate::remoting::route::BrokerId;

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
    servers: watch::Sender<Vec<Arc<NameServer>>>,
    /// The id of the server in use.
    current: AtomicUsize,
    next_id: AtomicUsize,
    /// Whether the list comes from an address server.
    is_discovered: bool,
    /// Why the list may be outdated.
    list_problem: Mutex<Option<String>>,
    pool: Pool,
    check: OnceLock<Arc<NameServerCheck>>,
    settings: NameServerSettings,
    metrics: Metrics,
}

impl NameServers {
    /// Creates a client for `addresses` (`host:port`). It connects on first use.
    /// Without `addresses`, the list comes from an address server.
    pub fn new(
        addresses: &[String],
        settings: NameServerSettings,
        metrics: Metrics,
        options: ConnectOptions,
    ) -> Self {
        let shared = Inner {
            servers: watch::Sender::default(),
            current: AtomicUsize::new(0),
            next_id: AtomicUsize::new(0),
            is_discovered: addresses.is_empty(),
            list_problem: Mutex::default(),
            pool: Pool::new(PoolSettings::name_servers(), metrics.clone(), options),
            check: OnceLock::new(),
            settings,
            metrics,
        };
        let this = Self { shared: Arc::new(shared) };
        this.set_addresses(addresses);
        this
    }

    pub(super) fn set_check(&self, check: Arc<NameServerCheck>) {
        self.shared.check.get_or_init(|| check);
    }

    /// Replaces the list, and returns whether it has changed. Servers that remain keep their state
    /// and their order, because some address servers shuffle their responses.
    pub(super) fn set_addresses(&self, addresses: &[String]) -> bool {
        let has_changed = self.shared.servers.send_if_modified(|servers| {
            let count_before = servers.len();
            servers.retain(|server| addresses.contains(&server.address));
            let count_kept = servers.len();
            for address in addresses {
                if servers[..count_kept].iter().all(|server| server.address != *address) {
                    let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
                    servers.push(Arc::new(NameServer::new(id, address.clone())));
                }
            }
            count_kept != count_before || count_kept != servers.len()
        });
        // Prune even if nothing changed: a request may have reconnected to a removed server.
        self.shared.pool.keep(&addresses.iter().map(String::as_str).collect());
        has_changed
    }

    pub(super) fn servers(&self) -> Vec<Arc<NameServer>> {
        self.shared.servers.borrow().clone()
    }

    pub(super) fn is_listed(&self, id: usize) -> bool {
        self.shared.servers.borrow().iter().any(|server| server.id == id)
    }

    /// Notifies of each later change of the list.
    pub(super) fn watch(&self) -> watch::Receiver<Vec<Arc<NameServer>>> {
        self.shared.servers.subscribe()
    }

    /// The current addresses.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.shared.servers.borrow().iter().map(|server| server.address.clone()).collect()
    }

    /// Whether the list comes from an address server.
    pub(crate) fn is_discovered(&self) -> bool {
        self.shared.is_discovered
    }

    /// Why the address server's list is missing or may be outdated.
    pub(crate) fn list_problem(&self) -> Option<String> {
        self.shared.list_problem.lock().clone()
    }

    pub(super) fn set_list_problem(&self, problem: Option<String>) {
        *self.shared.list_problem.lock() = problem;
    }

    /// Sends a request to the current name server, failing over to the others if necessary.
    pub async fn request(&self, request: Command) -> Result<Command, UpstreamError> {
        let response = self.ask(Request::Command(request)).await?;
        Ok(response.into_command())
    }

    /// Like [`NameServers::request`], but also accepts and returns raw frames.
    pub async fn ask(&self, request: Request) -> Result<UpstreamResponse, UpstreamError> {
        match request.header().code {
            GET_ROUTEINFO_BY_TOPIC | GET_BROKER_CLUSTER_INFO => Ok(self.read(request).await?.1),
            _ => self.send_once(request).await,
        }
    }

    /// Requests a topic's route.
    pub(crate) async fn route(&self, topic: &[u8]) -> Result<Command, UpstreamError> {
        self.request(route_request(topic)).await
    }

    /// Like [`NameServers::route`], but a proxy responds with its own ports for all brokers. It
    /// would alternate the brokers over its group for a Java client.
    pub(crate) async fn route_via_one_proxy(&self, topic: &[u8]) -> Result<Command, UpstreamError> {
        let mut request = route_request(topic);
        request.header.language = Bytes::from_static(b"OTHER");
        self.request(request).await
    }

    /// All topics that a name server lists, if one responds.
    pub(crate) async fn topics(&self) -> Option<Vec<String>> {
        #[derive(serde::Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct TopicList {
            topic_list: Vec<String>,
        }
        let request = Command::request(GET_ALL_TOPIC_LIST_FROM_NAMESERVER, &[], Bytes::new());
        let response = self.request(request).await.ok()?;
        Some(serde_json::from_slice::<TopicList>(&response.body).ok()?.topic_list)
    }

    /// Sends a oneway request to the current name server.
    pub async fn notify(&self, request: Request) -> Result<(), UpstreamError> {
        let (_, client) = self.connect_any().await?;
        let time_limit = self.shared.settings.answer_within;
        client.notify(request, time_limit).await
    }

    /// Sends a oneway request to every name server, for writes that clients broadcast. An
    /// unreachable server is marked as failed and does not affect the others.
    pub async fn notify_all(&self, request: &Request) {
        let settings = &self.shared.settings;
        let notify = |server: Arc<NameServer>| async move {
            let sent = async {
                let client = self.connect(&server.address, settings.connect_within).await?;
                client.notify(request.clone(), settings.answer_within).await
            };
            if let Err(err) = sent.await {
                server.record_result(Some(&err));
            }
        };
        join_all(self.servers().into_iter().map(notify)).await;
    }

    /// Sends a request to every name server, for writes that clients broadcast. Returns the results
    /// in the configured order.
    pub async fn ask_all(
        &self,
        request: &Request,
    ) -> Vec<(String, Result<UpstreamResponse, UpstreamError>)> {
        let deadline = Instant::now() + self.shared.settings.read_within;
        let ask = |server: Arc<NameServer>| async move {
            let outcome = self.attempt(&server, request, deadline, Silence::Allowed).await;
            server.record_result(outcome.as_ref().err());
            (server.address.clone(), outcome)
        };
        join_all(self.servers().into_iter().map(ask)).await
    }

    /// Lists all name servers with their current errors, for remarks and logs.
    pub fn describe(&self) -> String {
        let servers = self.servers();
        if servers.is_empty() {
            return self.list_problem().unwrap_or_default();
        }
        servers.iter().map(|server| server.describe()).collect::<Vec<_>>().join(", ")
    }

    /// Runs an idempotent read as staggered, concurrent attempts. Returns the first name server to
    /// respond, and its response.
    pub(super) async fn read(
        &self,
        request: Request,
    ) -> Result<(Arc<NameServer>, UpstreamResponse), UpstreamError> {
        let settings = &self.shared.settings;
        let deadline = Instant::now() + settings.read_within;
        let order = self.starting_at_current();
        let mut waiting = order.iter().cloned();
        let (request, mut attempts) = (&request, FuturesUnordered::new());
        let (mut failed, mut last_error) = (Vec::new(), None);
        loop {
            if let Some(server) = waiting.next()
                && Instant::now() < deadline
            {
                attempts.push(async move {
                    let outcome = self.attempt(&server, request, deadline, Silence::Ends).await;
                    (server, outcome)
                });
            }
            let outcome = tokio::select! {
                outcome = attempts.next() => outcome,
                () = sleep(settings.next_after), if waiting.len() > 0 => continue,
            };
            match outcome {
                Some((server, Ok(response))) => {
                    // Only servers tried earlier count as timed out. Later ones had less time.
                    let earlier = order.iter().take_while(|tried| tried.id != server.id);
                    for silent in earlier.filter(|tried| !failed.contains(&tried.id)) {
                        silent.set_failure(Some("request timed out".to_owned()));
                    }
                    self.use_server(&server);
                    return Ok((server, response));
                }
                Some((server, Err(err))) => {
                    server.record_result(Some(&err));
                    failed.push(server.id);
                    last_error = Some(err);
                }
                None => return Err(last_error.unwrap_or_else(|| self.no_server_error())),
            }
        }
    }

    /// The brokers that one name server lists. Does not change the current server.
    pub(super) async fn brokers_at(&self, address: &str) -> Option<Addresses> {
        let time_limit = self.shared.settings.read_within;
        let client = self.connect(address, time_limit).await.ok()?;
        let in_flight = client.start(cluster_request(), time_limit, Silence::Ends).await.ok()?;
        parse_brokers(in_flight.answer().await.ok()?).ok()
    }

    /// Every release of the proxy rejects this request, which changes nothing at a name server.
    pub(crate) async fn is_proxy(&self) -> Result<bool, UpstreamError> {
        let none = BrokerId { cluster: "0".to_owned(), name: "0".to_owned(), id: 0 };
        let (_, client) = self.connect_any().await?;
        let query = super::identity::registration::query(&none, "0");
        let response = client.call(query, self.shared.settings.answer_within).await;
        Ok(response.is_ok_and(|it| it.remark().starts_with("rocketmq-timer-proxy")))
    }

    /// Sends a non-idempotent request once, to the first reachable server.
    async fn send_once(&self, request: Request) -> Result<UpstreamResponse, UpstreamError> {
        let (server, client) = self.connect_any().await?;
        let time_limit = self.shared.settings.answer_within;
        let in_flight = client.start(request, time_limit, Silence::Allowed).await?;
        let response = in_flight.answer().await?;
        server.record_result(None);
        Ok(response)
    }

    async fn connect(&self, address: &str, time_limit: Duration) -> Result<Client, UpstreamError> {
        let deadline = Instant::now() + time_limit;
        let client =
            timeout_at(deadline, self.shared.pool.client(address)).await.map_err(|_| {
                let why = format!("timed out after {time_limit:?}");
                UpstreamError::Connect { address: address.to_owned(), why }
            })??;
        if let Some(check) = self.shared.check.get() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            check.verify(address, &client, remaining).await?;
        }
        Ok(client)
    }

    async fn connect_any(&self) -> Result<(Arc<NameServer>, Client), UpstreamError> {
        let mut last_error = self.no_server_error();
        for server in self.starting_at_current() {
            let time_limit = self.shared.settings.connect_within;
            match self.connect(&server.address, time_limit).await {
                Ok(client) => {
                    self.use_server(&server);
                    return Ok((server, client));
                }
                Err(err) => {
                    server.record_result(Some(&err));
                    last_error = err;
                }
            }
        }
        Err(last_error)
    }

    async fn attempt(
        &self,
        server: &NameServer,
        request: &Request,
        deadline: Instant,
        silence: Silence,
    ) -> Result<UpstreamResponse, UpstreamError> {
        let client = self.connect(&server.address, deadline - Instant::now()).await?;
        client.start(request.clone(), deadline - Instant::now(), silence).await?.answer().await
    }

    fn starting_at_current(&self) -> Vec<Arc<NameServer>> {
        let mut servers = self.servers();
        let current = self.shared.current.load(Ordering::Relaxed);
        let position = servers.iter().position(|server| server.id == current);
        servers.rotate_left(position.unwrap_or(0));
        servers
    }

    fn no_server_error(&self) -> UpstreamError {
        let why = "the list is empty".to_owned();
        UpstreamError::Connect { address: "a name server".to_owned(), why }
    }

    /// Makes a working server the current one. Leaving a removed server is not a failover.
    fn use_server(&self, server: &NameServer) {
        server.record_result(None);
        if !self.is_listed(server.id) {
            return;
        }
        let before = self.shared.current.swap(server.id, Ordering::Relaxed);
        if before != server.id && self.is_listed(before) {
            self.shared.metrics.upstream_failovers.inc();
        }
    }
}

fn route_request(topic: &[u8]) -> Command {
    let topic = String::from_utf8_lossy(topic);
    Command::request(GET_ROUTEINFO_BY_TOPIC, &[("topic", &topic)], Bytes::new())
}
