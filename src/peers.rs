//! Discovers the other proxies and forwards requests to them.
//!
//! `--peers` may be a name with many addresses, this proxy's own among them. Response headers say
//! which process and which data directory responded.

mod addresses;
pub(crate) mod claims;
mod fan_out;
mod handover;
mod http;
mod introduction;
mod members;
mod missing;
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
mod table;
mod transport;
mod verifier;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::{BoxFuture, join_all};
use hyper::Method;
use rand::RngExt;
use tokio::time::Instant;

use self::addresses::Identity;
pub(crate) use self::addresses::LOAD_BALANCED_PROBLEM;
pub(crate) use self::fan_out::FanOut;
use self::handover::Handover;
use self::http::HttpTransport;
pub(crate) use self::members::Member;
use self::members::MembersFile;
pub(crate) use self::missing::Missing;
pub(crate) use self::network::PeerNetwork;
use self::resolution::Resolution;
pub(crate) use self::responses::{LOCAL, Responses};
use self::scope::ScopeSource;
pub(crate) use self::scope::{Extent, MissCheck, ScopeSnapshot};
pub(crate) use self::survey::PeerSurvey;
use self::sync_schedule::SyncSchedule;
pub(crate) use self::table::Candidate;
use self::table::{PeerTable, SharedTable};
pub(crate) use self::transport::Transport;
pub(crate) use self::verifier::PeerVerifier;
use crate::api::client::{Request, Response, WrongServer};
use crate::api::journal::JournalScope;
use crate::api::peers::{PeerRemoved, PeerState, RemovePeerQuery};
use crate::api::{header, path};
use crate::clock::since_boot;
use crate::disk::Disk;
use crate::util::log_limit::LogLimiter;
use crate::util::random::new_rng;
use crate::util::slowdown::RequestTimeout;

/// The timeout for requests that a peer handles within a second.
pub(crate) const SHORT_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_400);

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
    /// This proxy's `--admin`.
    admin: SocketAddr,
    transport: Box<dyn Transport>,
    /// The ids of this process and of its data directory.
    pub(crate) process: String,
    pub(crate) store: String,
    table: SharedTable,
    members_file: MembersFile,
    pub(crate) verifier: Arc<PeerVerifier>,
    sync_schedule: SyncSchedule,
    token: TokenSource,
    journal: OnceLock<PeerJournal>,
    handover: Handover,
    /// Separate, because a list can miss an owner that a lookup does not need.
    list_handover: Handover,
    /// Separate too, because only an import waits for a whole load.
    import_handover: Handover,
    /// What this proxy tells its peers. `None` early in its startup.
    pub(crate) own_state: ArcSwapOption<PeerState>,
    log: LogLimiter,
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
        let (members_file, members) = MembersFile::open(disk, data_dir)?;
        let table = SharedTable::default();
        table.update(|table| table.members = members);
        let verifier = PeerVerifier::new(network, process.clone(), table.clone());
        Ok(Self {
            names,
            admin,
            transport: Box::new(HttpTransport::new(Arc::clone(&verifier), table.clone())),
            process,
            store: format!("{store:x}"),
            table,
            members_file,
            verifier,
            sync_schedule: SyncSchedule::new(),
            token,
            journal: OnceLock::new(),
            handover: Handover::default(),
            list_handover: Handover::default(),
            import_handover: Handover::default(),
            own_state: ArcSwapOption::empty(),
            log: LogLimiter::default(),
        })
    }

    /// Peers at these addresses, which `transport` reaches. There is no data directory.
    #[cfg(test)]
    pub(crate) fn with_transport(
        addresses: &[SocketAddr],
        transport: impl Transport + 'static,
    ) -> Arc<Self> {
        let names = addresses.iter().map(SocketAddr::to_string).collect();
        let (admin, dir) = (([127, 0, 0, 1], 0).into(), Path::new("/nonexistent"));
        let (disk, network) = Default::default();
        let peers = Self::new(names, admin, &disk, dir, 0, network, Box::new(|| None)).unwrap();
        Arc::new(Self { transport: Box::new(transport), ..peers })
    }

    /// What is known of the peers at the moment. Do not keep it during a request to them.
    pub(crate) fn table(&self) -> Arc<PeerTable> {
        self.table.get()
    }

    /// Does nothing if this process has left the group.
    pub(crate) fn add_member(&self, store: &str, process: &str, member: Member) {
        self.table.update(|table| table.members.insert(store, process, member));
    }

    /// Removes the peers with this address, store id or name, and returns them.
    pub(crate) fn remove_member(&self, name: &str, leaving_process: Option<String>) -> Vec<Member> {
        self.table.update(|table| table.members.remove(name, leaving_process))
    }

    pub(crate) fn member(&self, store: &str) -> Option<Member> {
        self.table().members.all().get(store).cloned()
    }

    pub(crate) async fn save_members(&self) -> std::io::Result<()> {
        self.members_file.save(|| self.table.get().members.clone()).await
    }

    pub(crate) fn is_enabled(&self) -> bool {
        !self.names.is_empty()
    }

    /// The number of other proxies that have responded before.
    pub(crate) fn count(&self) -> usize {
        if self.is_enabled() { self.table().members.all().len() } else { 0 }
    }

    /// Returns the id of the process that has responded. A gateway's error page has none.
    fn record_responder(
        &self,
        address: SocketAddr,
        response: &Response,
        sent_at: Instant,
    ) -> Option<String> {
        let process = response.header(header::PROCESS)?;
        let is_own = process == self.process;
        let responder = if is_own { Identity::own(address, self.admin) } else { Identity::Peer };
        self.table.update(|table| {
            table.addresses.record(address, &process, responder, sent_at);
            table.addresses.set_store(address, response.header(header::STORE));
        });
        Some(process)
    }

    fn has_one_responsive_peer(&self) -> bool {
        let table = self.table();
        table.members.all().len() == 1 && table.suspects.is_empty()
    }

    /// Whether this proxy or a known peer has the store with this hexadecimal id.
    pub(crate) fn is_store_in_group(&self, store: &str) -> bool {
        self.store == store || (self.is_enabled() && self.table().members.all().contains_key(store))
    }

    /// Whether a known peer has the data directory with this id.
    pub(crate) fn has_store(&self, store: u64) -> bool {
        self.table().members.all().contains_key(&format!("{store:x}"))
    }

    /// Whether a known peer has the journal with this name.
    pub(crate) fn has_peer_named(&self, journal: &str) -> bool {
        self.is_enabled()
            && self.table().members.all().values().any(|it| it.journal.as_deref() == Some(journal))
    }

    /// Whether the peer that has the journal with this name has responded to the last request.
    pub(crate) fn has_responsive_peer_named(&self, journal: &str) -> bool {
        let table = self.table();
        let is_responsive =
            |it: &Member| it.journal.as_deref() == Some(journal) && !table.is_suspect(it.address);
        self.is_enabled() && table.members.all().values().any(is_responsive)
    }

    /// The journals of the unreachable peers that have no message with code 0 at the moment.
    async fn unused_journals(&self) -> BTreeSet<String> {
        let Some(journal) = self.journal.get() else { return BTreeSet::new() };
        let table = self.table();
        let silent = table.members.all().values().filter(|it| table.is_suspect(it.address));
        let names: Vec<_> = silent.filter_map(|it| it.journal.clone()).collect();
        drop(table);
        let checks = names
            .into_iter()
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
        scope::has_owner(&self.table().last_scopes, journal, queue)
    }

    pub(crate) fn set_last_scopes(&self, scopes: Vec<JournalScope>) {
        self.table.update(|table| table.last_scopes = scopes);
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

    /// Where the peer with this store id has last responded.
    pub(crate) fn address_of(&self, store: &str) -> Option<SocketAddr> {
        self.table().members.all().get(store).map(|member| member.address)
    }

    /// Whether `--peers` may lead to another proxy. In a group of one, it leads only to this one.
    pub(crate) async fn may_have_others(&self) -> bool {
        if !self.is_enabled() {
            return false;
        }
        let (candidates, resolution) = self.candidates().await;
        let table = self.table();
        let has_had_peers = table.members.has_ever_had_peers();
        let balanced = table.addresses.load_balanced(&resolution, has_had_peers, Instant::now());
        !candidates.is_empty() || !resolution.unresolved.is_empty() || !balanced.is_empty()
    }

    /// The addresses to try, and the resolution of `--peers` that they come from.
    async fn candidates(&self) -> (Vec<Candidate>, Resolution) {
        let mut resolution = Resolution::of(&self.names, Duration::ZERO).await;
        let (table, now) = (self.table(), Instant::now());
        // The members that were found through a name stand in for it.
        let members = table.members.all();
        resolution.unresolved.retain(|name, _| members.values().all(|it| it.name != *name));
        if !table.suspects.is_empty() {
            let known = table.peer_addresses(&resolution, now);
            self.table.update(|it| it.suspects.retain(|address, _| known.contains_key(address)));
        }
        (table.candidates(&resolution, now), resolution)
    }

    /// Why the requests of this process are refused, if it runs an unsupported release.
    pub(crate) fn refusal_of(&self, caller: &str) -> Option<WrongServer> {
        let caller = Some(caller.parse().ok()?);
        let table = self.table();
        let mut servers = table.suspects.values().flatten().copied();
        servers.find(|it| matches!(it, WrongServer::Outdated { process, .. } if *process == caller))
    }

    /// `None` if the peer does not respond.
    async fn send(&self, peer: &Candidate, request: &Request, limit: Duration) -> Option<Response> {
        let address = peer.address;
        // Until then, an outdated proxy of another cluster cannot be told from a peer.
        let knows_cluster = self.verifier.knows_own_cluster();
        match self.transport.send(peer, request, limit).await {
            Ok(response) => {
                if self.table.update(|table| table.suspects.remove(&address)).is_some() {
                    tracing::info!(%address, "peer is reachable again");
                }
                Some(response)
            }
            Err(err) => {
                // A refused peer is still needed when it stops, or is too slow to name its release.
                if let Some(store) = err.outdated_store().filter(|_| knows_cluster) {
                    let member = Member { address, name: peer.name.clone(), journal: None };
                    self.table.update(|table| table.members.insert_if_unknown(store, member));
                }
                let server = err.wrong_server();
                if self.table.update(|table| table.suspects.insert(address, server)).is_none()
                    && let Some(unlogged) = self.log.may_log("peer", since_boot())
                {
                    tracing::warn!(%address, cause = %err, unlogged, "peer is unreachable");
                }
                None
            }
        }
    }
}
