//! Discovers the other proxies and forwards requests to them.
//!
//! `--peers` may be a name with many addresses, this proxy's own among them. Response headers say
//! which process and which data directory responded.

mod addresses;
mod compat;
mod fan_out;
mod handover;
mod introduction;
mod members;
mod owners;
mod resolver;
mod responses;
mod scope;
mod survey;
mod sync;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dashmap::DashSet;
use hyper::Method;
use rand::Rng;
use tokio::time::{Instant, sleep};

pub(crate) use self::addresses::LOAD_BALANCED_PROBLEM;
use self::addresses::PeerAddresses;
pub(crate) use self::fan_out::FanOut;
use self::handover::Handover;
pub(crate) use self::members::PeerMembers;
use self::resolver::{Resolution, Resolver};
pub(crate) use self::responses::Responses;
use self::scope::ScopeSource;
pub(crate) use self::scope::{Extent, MissCheck, ScopeSnapshot};
pub(crate) use self::survey::PeerSurvey;
#[cfg(test)]
pub(crate) use self::{members::Member, owners::Owners};
use crate::api::client::{AdminClient, ConnectionPool, Request, Response};
use crate::api::journal::JournalScope;
use crate::api::peers::PeerState;
use crate::api::peers::{PeerRemoved, RemovePeerQuery};
use crate::api::{header, path};
use crate::clock::{Clock, SystemClock};
use crate::disk::Disk;
use crate::net::tls::UpstreamConnector;
use crate::sync::Mutex;
use crate::util::log_limit::LogLimiter;
use crate::util::random::new_rng;
use crate::util::slowdown::RequestTimeout;
use arc_swap::{ArcSwap, ArcSwapOption};

/// The timeout for requests that a peer handles within a second.
pub(crate) const SHORT_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_400);
/// While a request is in flight, the peer is pinged, to tell a slow request from a frozen process.
const PING_INTERVAL: Duration = Duration::from_millis(100);
const PING_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_100);
/// The ping timeout for a peer whose last request failed.
const SUSPECT_PING_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(400);

/// The current token for requests that the proxy makes on its own.
pub(crate) type TokenSource = Box<dyn Fn() -> Option<String> + Send + Sync>;

pub(crate) struct Peers {
    /// The entries of `--peers`.
    names: Vec<String>,
    resolver: Resolver,
    connections: ConnectionPool,
    /// The ids of this process and of its data directory.
    pub(crate) process: String,
    pub(crate) store: String,
    pub(crate) members: PeerMembers,
    addresses: PeerAddresses,
    suspects: DashSet<SocketAddr>,
    /// Why each peer gave no valid response in the last synchronization.
    failures: Mutex<BTreeMap<String, String>>,
    tls: Option<Arc<UpstreamConnector>>,
    token: TokenSource,
    /// The source of the journal scope, and whether this proxy has `--standby-for`.
    journal: OnceLock<(ScopeSource, bool)>,
    /// The journal scopes of the peers in the last round.
    last_scopes: ArcSwap<Vec<JournalScope>>,
    handover: Handover,
    /// What this proxy tells its peers.
    pub(crate) own_state: ArcSwap<PeerState>,
    serving_peer: ArcSwapOption<PeerState>,
    log: LogLimiter,
    clock: SystemClock,
}

/// An address that a peer may have.
struct Candidate {
    client: AdminClient,
    /// False for a remembered address, which may belong to another host by now.
    is_configured: bool,
}

impl Peers {
    pub(crate) fn new(
        names: Vec<String>,
        admin: SocketAddr,
        disk: &Disk,
        data_dir: &Path,
        store: u64,
        tls: Option<Arc<UpstreamConnector>>,
        token: TokenSource,
    ) -> std::io::Result<Self> {
        let process = new_rng().random::<u64>().to_string();
        Ok(Self {
            resolver: Resolver::new(&names),
            connections: ConnectionPool::default(),
            names,
            addresses: PeerAddresses::new(admin, process.clone()),
            process,
            store: format!("{store:x}"),
            members: PeerMembers::read(disk, data_dir)?,
            suspects: DashSet::new(),
            failures: Mutex::default(),
            tls,
            token,
            journal: OnceLock::new(),
            last_scopes: ArcSwap::default(),
            handover: Handover::default(),
            own_state: ArcSwap::default(),
            serving_peer: ArcSwapOption::empty(),
            log: LogLimiter::default(),
            clock: SystemClock::new(),
        })
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.names.is_empty()
    }

    /// The number of other proxies that have responded before.
    pub(crate) fn count(&self) -> usize {
        if self.is_enabled() { self.members.count() } else { 0 }
    }

    /// Returns the id of the process that has responded. A gateway's error page has none.
    fn record_responder(
        &self,
        address: SocketAddr,
        response: &Response,
        sent_at: Instant,
    ) -> Option<String> {
        let process = response.header(header::PROCESS)?;
        self.addresses.record(address, &process, sent_at);
        Some(process)
    }

    fn has_one_responsive_peer(&self) -> bool {
        self.members.count() == 1 && self.suspects.is_empty()
    }

    /// Whether this proxy or a known peer has the store with this hexadecimal id.
    pub(crate) fn is_store_in_group(&self, store: &str) -> bool {
        self.store == store || (self.is_enabled() && self.members.all().contains_key(store))
    }

    /// Whether a known peer has the data directory with this id.
    pub(crate) fn has_store(&self, store: u64) -> bool {
        self.members.all().contains_key(&format!("{store:x}"))
    }

    pub(crate) fn set_journal(&self, scope: ScopeSource, is_standby: bool) {
        self.journal.get_or_init(|| (scope, is_standby));
    }

    pub(crate) fn has_journal(&self) -> bool {
        self.journal.get().is_some()
    }

    fn is_standby(&self) -> bool {
        self.journal.get().is_some_and(|(_, is_standby)| *is_standby)
    }

    /// `None` without a journal.
    pub(crate) fn journal_scope(&self) -> Option<JournalScope> {
        self.scope_snapshot(Extent::AllMessages).map(ScopeSnapshot::finish)
    }

    /// `None` without a journal.
    pub(crate) fn scope_snapshot(&self, extent: Extent) -> Option<ScopeSnapshot> {
        let (scope, _) = self.journal.get()?;
        let mut snapshot: ScopeSnapshot = scope(extent)?;
        compat::add_represented(&mut snapshot.scope, &self.members);
        Some(snapshot)
    }

    /// For a standby without peers: why a message that it does not find may still be pending.
    fn owned_elsewhere(&self) -> Option<String> {
        let followed = self.journal_scope().filter(|_| !self.is_enabled())?.followed;
        let names = followed.into_iter().reduce(|all, name| format!("{all} or {name}"))?;
        Some(format!(
            "not found here, but {names} may hold it: send the request there, or set --peers"
        ))
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    pub(crate) fn own_token(&self) -> Option<String> {
        (self.token)()
    }

    pub(crate) fn client(&self, address: SocketAddr, name: &str) -> AdminClient {
        AdminClient { address, name: name.to_owned(), tls: self.tls.clone() }
    }

    /// Starts a fan-out that authenticates with the proxy's own token.
    pub(crate) fn fan_out(self: &Arc<Self>) -> FanOut {
        FanOut::new(self, self.own_token(), SHORT_TIMEOUT.get())
    }

    /// Tells the peers that this proxy is shutting down empty, so that they stop expecting it.
    pub(crate) async fn leave(self: &Arc<Self>) {
        let query =
            RemovePeerQuery { address: self.store.clone(), process: Some(self.process.clone()) };
        let request = Request::new(Method::DELETE, path::PEERS).query(&query);
        self.fan_out().gather(&request, async { Ok(PeerRemoved::default()) }).await;
    }

    /// The addresses to try, and the resolution of `--peers` that they come from.
    async fn candidates(&self) -> (Vec<Candidate>, Arc<Resolution>) {
        let resolution = self.resolver.resolve(&self.names).await;
        let mut all = BTreeMap::new();
        let mut add = |address, name: &str, is_configured| {
            all.insert(address, Candidate { client: self.client(address, name), is_configured });
        };
        self.members.all().values().for_each(|member| add(member.address, &member.name, false));
        resolution.addresses.iter().for_each(|(address, name)| add(*address, name, true));
        all.retain(|address, _| self.addresses.is_peer(*address));
        if !self.suspects.is_empty() {
            self.suspects.retain(|address| all.contains_key(address));
        }
        let mut candidates = Vec::from_iter(all.into_values());
        // A peer is remembered at the first address at which it responds.
        candidates.sort_by_key(|it| !it.is_configured);
        (candidates, resolution)
    }

    /// `None` if the peer does not respond.
    async fn send(&self, peer: &Candidate, request: &Request, limit: Duration) -> Option<Response> {
        let address = peer.client.address;
        match self.send_while_alive(peer, request, limit).await {
            Ok(response) => {
                if self.suspects.remove(&address).is_some() {
                    tracing::info!(%address, "peer is reachable again");
                }
                Some(response)
            }
            Err(err) => {
                if self.suspects.insert(address)
                    && let Some(unlogged) = self.log.may_log("peer", self.clock.monotonic())
                {
                    tracing::warn!(%address, cause = format!("{err:#}"), unlogged, "peer is unreachable");
                }
                None
            }
        }
    }

    async fn send_while_alive(
        &self,
        peer: &Candidate,
        request: &Request,
        limit: Duration,
    ) -> anyhow::Result<Response> {
        let client = &peer.client;
        // For a remembered address, only a new connection shows who has it now.
        let send = async |request: &Request, limit| match peer.is_configured {
            true => self.connections.send(client, request, limit).await,
            false => client.send(request, limit).await,
        };
        let ping = async |limit| send(&Request::get(path::LIVE), limit).await;
        let is_suspect = self.suspects.contains(&client.address);
        let mut ping_timeout =
            if is_suspect { SUSPECT_PING_TIMEOUT.get() } else { PING_TIMEOUT.get() };
        if !peer.is_configured {
            // Another host may have taken over the address, and must not get the token or request.
            let store = ping(ping_timeout).await?.header(header::STORE);
            let is_member = store.is_some_and(|store| self.members.all().contains_key(&store));
            anyhow::ensure!(is_member, "another server has the peer's address now");
        }
        let watchdog = async {
            loop {
                sleep(PING_INTERVAL).await;
                match ping(ping_timeout).await {
                    Ok(_) => ping_timeout = PING_TIMEOUT.get(),
                    Err(err) => break err,
                }
            }
        };
        tokio::select! {
            biased;
            response = send(request, limit) => Ok(response?),
            err = watchdog => Err(err.into()),
        }
    }
}
