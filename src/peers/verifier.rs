//! Decides whether the proxy on a new connection belongs to this proxy's cluster.
//!
//! Names prove nothing, because default installations share them. Two proxies belong together if
//! their name servers list a common broker address.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::PeerMembers;
use super::compat::brokers_of_older_peer;
use super::network::PeerNetwork;
use crate::api::client::{AdminClient, ProxyCheck, Response, WrongServer};
use crate::api::header;

/// A proxy reports only the smallest hashes, so two similar lists still have some in common.
const MAX_HASHES: usize = 32;
const MAX_VERDICTS: usize = 1_000;

pub(crate) struct PeerVerifier {
    network: PeerNetwork,
    pub(crate) own_process: String,
    members: Option<Arc<PeerMembers>>,
    /// Whether each of the latest processes belongs to this cluster. That holds while it runs.
    verdicts: Mutex<VecDeque<(String, bool)>>,
    /// The process of each store that is a member only because it has introduced itself.
    unverified: Mutex<BTreeMap<String, String>>,
}

impl PeerVerifier {
    pub(crate) fn new(
        network: PeerNetwork,
        own_process: String,
        members: Option<Arc<PeerMembers>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            network,
            own_process,
            members,
            verdicts: Mutex::default(),
            unverified: Mutex::default(),
        })
    }

    /// A client that sends requests only to a proxy of this cluster.
    pub(crate) fn client(self: &Arc<Self>, address: SocketAddr, name: &str) -> AdminClient {
        let client = AdminClient::new(address, name, self.network.tls.clone());
        client.with_check(Some(Arc::clone(self) as _))
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.network.tls.is_some()
    }

    /// The value of [`header::BROKERS`].
    pub(crate) fn own_brokers(&self) -> String {
        Vec::from_iter(self.own_hashes().into_iter().take(MAX_HASHES)).join(",")
    }

    /// Whether this process is of an earlier release and of another cluster. It does not check whom
    /// it sends requests to.
    pub(crate) fn is_foreign(&self, process: &str) -> bool {
        self.verdict(process) == Some(false)
    }

    pub(super) fn add_unverified(&self, store: &str, process: &str) {
        let mut unverified = self.unverified.lock();
        if unverified.len() < MAX_VERDICTS {
            unverified.insert(store.to_owned(), process.to_owned());
        }
    }

    fn own_hashes(&self) -> BTreeSet<String> {
        let hash = |address: &String| format!("{:016x}", xxh3_64(address.as_bytes()));
        self.network.brokers.last_listed().iter().map(hash).collect()
    }

    fn verdict(&self, process: &str) -> Option<bool> {
        self.verdicts.lock().iter().rfind(|(it, _)| it == process).map(|(_, is_ours)| *is_ours)
    }

    fn remember(&self, process: Option<String>, is_ours: bool) {
        for (store, _) in
            self.unverified.lock().extract_if(.., |_, it| Some(&*it) == process.as_ref())
        {
            if let Some(members) = self.members.as_ref().filter(|_| !is_ours) {
                members.remove(&store, process.clone());
            }
        }
        let mut verdicts = self.verdicts.lock();
        verdicts.extend(process.map(|process| (process, is_ours)));
        if verdicts.len() > MAX_VERDICTS {
            verdicts.pop_front();
        }
    }

    async fn check(&self, client: &AdminClient, live: &Response) -> Result<(), WrongServer> {
        let process = live.header(header::PROCESS);
        match process.as_ref().map(|it| (*it == self.own_process, self.verdict(it))) {
            Some((true, _) | (_, Some(true))) => return Ok(()),
            Some((_, Some(false))) => return Err(WrongServer::OtherCluster),
            _ => {}
        }
        let (ours, theirs) = (self.own_hashes(), live.header(header::BROKERS));
        let mut members = self.members.as_ref().map(|it| it.all()).unwrap_or_default();
        members.retain(|store, _| !self.unverified.lock().contains_key(store));
        let is_member = live.header(header::STORE).is_some_and(|it| members.contains_key(&it));
        if ours.is_empty() || theirs.as_deref() == Some("") {
            return is_member.then_some(()).ok_or(WrongServer::UnknownCluster);
        }
        let is_ours = match theirs {
            Some(theirs) if theirs.split(',').any(|hash| ours.contains(hash)) => true,
            // This is not remembered: the next poll corrects a list that is outdated.
            Some(_) => return Err(WrongServer::OtherCluster),
            None => match brokers_of_older_peer(client, &self.network).await {
                Some(theirs) => !theirs.is_disjoint(&self.network.brokers.last_listed()),
                // A proxy on a new disk must still be able to join during a rolling upgrade.
                None if is_member || members.is_empty() => true,
                None => return Err(WrongServer::OtherCluster),
            },
        };
        self.remember(process, is_ours);
        is_ours.then_some(()).ok_or(WrongServer::OtherCluster)
    }
}

impl ProxyCheck for PeerVerifier {
    fn verify<'a>(
        &'a self,
        client: &'a AdminClient,
        live: &'a Response,
    ) -> BoxFuture<'a, Result<(), WrongServer>> {
        self.check(client, live).boxed()
    }
}
