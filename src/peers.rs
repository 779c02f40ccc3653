//! Discovers the other proxies and forwards requests to them.
//!
//! `--peers` may be a name with many addresses, this proxy's own among them. Response headers say
//! which process and which data directory responded.

mod addresses;
pub(crate) mod claims;
mod fan_out;
mod handover;
mod introduction;
mod members;
mod moves;
mod network;
mod owners;
mod proof;
mod resolution;
mod responses;
mod scope;
mod standbys;
mod survey;
mod sync;
mod sync_schedule;
mod verifier;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use dashmap::DashMap;
use futures_util::future::{BoxFuture, join_all};
use hyper::Method;
use parking_lot::Mutex;
use rand::RngExt;
use tokio::time::{Instant, sleep};

pub(crate) use self::addresses::LOAD_BALANCED_PROBLEM;
use self::addresses::PeerAddresses;
pub(crate) use self::fan_out::FanOut;
use self::handover::Handover;
pub(crate) use self::members::{Member, PeerMembers};
pub(crate) use self::network::PeerNetwork;
#[cfg(test)]
pub(crate) use self::owners::Owners;
use self::resolution::Resolution;
pub(crate) use self::responses::{LOCAL, Responses};
use self::scope::ScopeSource;
pub(crate) use self::scope::{Extent, MissCheck, ScopeSnapshot};
pub(crate) use self::survey::PeerSurvey;
use self::sync_schedule::SyncSchedule;
pub(crate) use self::verifier::PeerVerifier;
use crate::api::client::{
    AdminClient, ClientError, ConnectionPool, Request, Response, WrongServer,
};
use crate::api::journal::JournalScope;
use crate::api::peers::{PeerRemoved, PeerState, PeerStates, RemovePeerQuery};
use crate::api::{header, path};
use crate::clock::since_boot;
use crate::disk::Disk;
use crate::util::log_limit::LogLimiter;
use crate::util::random::new_rng;
use crate::util::slowdown::RequestTimeout;

/// The timeout for requests that a peer handles within a second.
pub(crate) const SHORT_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_400);
/// While a request is in flight, the peer is pinged, to tell a slow request from a frozen process.
const PING_INTERVAL: Duration = Duration::from_millis(100);
const PING_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_100);
/// The ping timeout for a peer whose last request failed, or that may have left its address.
const SUSPECT_PING_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(400);

/// The current token for requests that the proxy makes on its own.
pub(crate) type TokenSource = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// Finds out whether the journal with this name has never had an entry.
type UnusedCheck = Box<dyn Fn(String) -> BoxFuture<'static, bool> + Send + Sync>;

/// What requests to the peers need to know about this proxy's journal.
pub(crate) struct PeerJournal {
    pub(crate) scope: ScopeSource,
    pub(crate) is_unused: UnusedCheck,
    /// Whether this proxy has `--standby-for` or `--standbys`.
    pub(crate) is_in_group: bool,
    /// Whether it has `--standbys`.
    pub(crate) has_standbys: bool,
}

pub(crate) struct Peers {
    /// The entries of `--peers`.
    names: Vec<String>,
    connections: ConnectionPool,
    /// The ids of this process and of its data directory.
    pub(crate) process: String,
    pub(crate) store: String,
    pub(crate) members: Arc<PeerMembers>,
    pub(crate) verifier: Arc<PeerVerifier>,
    addresses: PeerAddresses,
    /// The addresses whose last request has failed, and whether the wrong server responds there.
    suspects: DashMap<SocketAddr, Option<WrongServer>>,
    /// Why each peer gave no valid response in the last synchronization.
    failures: Mutex<BTreeMap<String, String>>,
    sync_schedule: SyncSchedule,
    token: TokenSource,
    journal: OnceLock<PeerJournal>,
    /// The journal scopes of the peers in the last poll.
    last_scopes: ArcSwap<Vec<JournalScope>>,
    handover: Handover,
    /// Separate, because a list can miss an owner that a lookup does not need.
    list_handover: Handover,
    /// Separate too, because only an import waits for a whole load.
    import_handover: Handover,
    /// What this proxy tells its peers. `None` early in its startup.
    pub(crate) own_state: ArcSwapOption<PeerState>,
    states: ArcSwap<PeerStates>,
    log: LogLimiter,
}

/// An address that a peer may have.
#[derive(Clone)]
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
        network: PeerNetwork,
        token: TokenSource,
    ) -> std::io::Result<Self> {
        let process = new_rng().random::<u64>().to_string();
        let members = Arc::new(PeerMembers::read(disk, data_dir)?);
        Ok(Self {
            verifier: PeerVerifier::new(network, process.clone(), Some(Arc::clone(&members))),
            connections: ConnectionPool::default(),
            names,
            addresses: PeerAddresses::new(admin, process.clone()),
            process,
            store: format!("{store:x}"),
            members,
            suspects: DashMap::new(),
            failures: Mutex::default(),
            sync_schedule: SyncSchedule::new(),
            token,
            journal: OnceLock::new(),
            last_scopes: ArcSwap::default(),
            handover: Handover::default(),
            list_handover: Handover::default(),
            import_handover: Handover::default(),
            own_state: ArcSwapOption::empty(),
            states: ArcSwap::default(),
            log: LogLimiter::default(),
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
        self.addresses.set_store(address, response.header(header::STORE));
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

    /// Whether a known peer has the journal with this name.
    pub(crate) fn has_peer_named(&self, journal: &str) -> bool {
        self.is_enabled()
            && self.members.all().values().any(|it| it.journal.as_deref() == Some(journal))
    }

    /// Whether the peer that has the journal with this name has responded to the last request.
    pub(crate) fn has_responsive_peer_named(&self, journal: &str) -> bool {
        let is_responsive =
            |it: &Member| it.journal.as_deref() == Some(journal) && !self.is_suspect(it.address);
        self.is_enabled() && self.members.all().values().any(is_responsive)
    }

    /// The journals of the unreachable peers that have no message with code 0 at the moment.
    async fn unused_journals(&self) -> BTreeSet<String> {
        let Some(journal) = self.journal.get() else { return BTreeSet::new() };
        if self.suspects.is_empty() {
            return BTreeSet::new();
        }
        let silent = self.members.all().into_values().filter(|it| self.is_suspect(it.address));
        let checks = silent
            .filter_map(|it| it.journal)
            .map(|name| async move { (journal.is_unused)(name.clone()).await.then_some(name) });
        let checks: Vec<_> = checks.collect();
        join_all(checks).await.into_iter().flatten().collect()
    }

    pub(crate) fn set_journal(&self, journal: PeerJournal) {
        self.journal.get_or_init(|| journal);
    }

    pub(crate) fn has_journal(&self) -> bool {
        self.journal.get().is_some()
    }

    fn is_in_group(&self) -> bool {
        self.journal.get().is_some_and(|it| it.is_in_group)
    }

    /// `None` without a journal.
    pub(crate) fn journal_scope(&self) -> Option<JournalScope> {
        self.scope_snapshot(Extent::AllMessages).as_ref().map(ScopeSnapshot::finish)
    }

    /// `None` without a journal.
    pub(crate) fn scope_snapshot(&self, extent: Extent) -> Option<ScopeSnapshot> {
        (self.journal.get()?.scope)(extent)
    }

    /// Whether a peer has reported in the last poll that it owns this queue. `None` if its report
    /// does not tell.
    pub(crate) fn is_owned_by_peer(&self, journal: &str, queue: u64) -> Option<bool> {
        scope::has_owner(&self.last_scopes.load(), journal, queue)
    }

    pub(crate) fn set_last_scopes(&self, scopes: Vec<JournalScope>) {
        self.last_scopes.store(Arc::new(scopes));
    }

    /// For a standby without peers: why a message that it does not find may still be pending.
    fn owned_elsewhere(&self) -> Option<String> {
        if self.is_enabled() {
            return None;
        }
        let followed = self.journal_scope()?.followed;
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
    async fn candidates(&self) -> (Vec<Candidate>, Resolution) {
        let mut resolution = Resolution::of(&self.names, Duration::ZERO).await;
        let members = self.members.all();
        // The members that were found through a name stand in for it.
        resolution.unresolved.retain(|name, _| members.values().all(|it| it.name != *name));
        let mut all = BTreeMap::new();
        let mut add = |address, name: &str, is_configured| {
            let client = self.verifier.client(address, name);
            all.insert(address, Candidate { client, is_configured });
        };
        members.values().for_each(|member| add(member.address, &member.name, false));
        let configured = self.addresses.in_used_families(&resolution);
        configured.for_each(|(address, name)| add(*address, name, true));
        all.retain(|address, _| self.addresses.is_peer(*address));
        if !self.suspects.is_empty() {
            self.suspects.retain(|address, _| all.contains_key(address));
        }
        let is_alias = |address: SocketAddr| {
            let member = self.addresses.store(address).and_then(|store| members.get(&store));
            let main = member.filter(|it| it.address != address && !self.is_suspect(it.address));
            let main = main.and_then(|member| all.get(&member.address));
            main.is_some_and(|it| it.is_configured || self.is_suspect(address))
        };
        let mut candidates: Vec<_> =
            all.values().filter(|it| !is_alias(it.client.address)).cloned().collect();
        // A peer is remembered at the first address at which it responds.
        candidates.sort_by_key(|it| !it.is_configured);
        (candidates, resolution)
    }

    fn is_suspect(&self, address: SocketAddr) -> bool {
        self.suspects.contains_key(&address)
    }

    /// Why the server at `peer`, an entry of `unanswered`, has not got the last request.
    fn wrong_server(&self, peer: &str) -> Option<WrongServer> {
        *self.suspects.get(&peer.parse().ok()?)?
    }

    /// Why the requests of this process are refused, if it runs an unsupported release.
    pub(crate) fn refusal_of(&self, caller: &str) -> Option<WrongServer> {
        let caller = Some(caller.parse().ok()?);
        let mut servers = self.suspects.iter().filter_map(|it| *it.value());
        servers.find(|it| matches!(it, WrongServer::Outdated { process, .. } if *process == caller))
    }

    /// `None` if the peer does not respond.
    async fn send(&self, peer: &Candidate, request: &Request, limit: Duration) -> Option<Response> {
        let address = peer.client.address;
        // Until then, an outdated proxy of another cluster cannot be told from a peer.
        let knows_cluster = self.verifier.knows_own_cluster();
        match self.send_while_alive(peer, request, limit).await {
            Ok(response) => {
                if self.suspects.remove(&address).is_some() {
                    tracing::info!(%address, "peer is reachable again");
                }
                Some(response)
            }
            Err(err) => {
                // A refused peer is still needed when it stops, or is too slow to name its release.
                if let Some(store) = err.outdated_store().filter(|_| knows_cluster) {
                    let member = Member { address, name: peer.client.name.clone(), journal: None };
                    self.members.insert_if_unknown(store, member);
                }
                if self.suspects.insert(address, err.wrong_server()).is_none()
                    && let Some(unlogged) = self.log.may_log("peer", since_boot())
                {
                    tracing::warn!(%address, cause = %err, unlogged, "peer is unreachable");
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
    ) -> Result<Response, ClientError> {
        let client = &peer.client;
        // For a remembered address, only a new connection shows who has it now.
        let send = async |request: &Request, limit| match peer.is_configured {
            true => self.connections.send(client, request, limit).await,
            false => client.send(request, limit).await,
        };
        let ping = async |limit| send(&Request::get(path::LIVE), limit).await;
        let is_suspect = self.is_suspect(client.address);
        let mut ping_timeout =
            if is_suspect { SUSPECT_PING_TIMEOUT.get() } else { PING_TIMEOUT.get() };
        if !peer.is_configured {
            // The address may belong to a proxy of another group on the same cluster by now.
            let store = match ping(ping_timeout).await {
                Ok(live) => live.header(header::STORE),
                Err(err) => Some(err.outdated_store().ok_or(err)?),
            };
            if !store.is_some_and(|store| self.members.all().contains_key(&store)) {
                return Err(ClientError::NoEffect(WrongServer::OtherStore.into()));
            }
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
            response = send(request, limit) => response,
            err = watchdog => Err(err),
        }
    }
}
