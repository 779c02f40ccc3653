//! Decides whether the proxy on a new connection belongs to this proxy's cluster.
//!
//! Names prove nothing, because default installations share them. Two proxies belong together if
//! their name servers list a common broker address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::network::PeerNetwork;
use super::table::SharedTable;
use crate::api::client::{AdminClient, ProxyCheck, Response, WrongServer};
use crate::api::header;

/// A proxy reports only the smallest hashes, so two similar lists still have some in common.
const MAX_HASHES: usize = 32;
const MAX_REMEMBERED: usize = 1_000;

pub(crate) struct PeerVerifier {
    network: PeerNetwork,
    pub(crate) own_process: String,
    table: SharedTable,
}

impl PeerVerifier {
    pub(crate) fn new(network: PeerNetwork, own_process: String, table: SharedTable) -> Arc<Self> {
        Arc::new(Self { network, own_process, table })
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

    pub(super) fn knows_own_cluster(&self) -> bool {
        !self.network.brokers.last_listed().is_empty()
    }

    pub(super) fn add_unverified(&self, store: &str, process: &str) {
        self.table.update(|table| {
            if table.unverified.len() < MAX_REMEMBERED {
                table.unverified.insert(store.to_owned(), process.to_owned());
            }
        });
    }

    fn own_hashes(&self) -> BTreeSet<String> {
        let hash = |address: &String| format!("{:016x}", xxh3_64(address.as_bytes()));
        self.network.brokers.last_listed().iter().map(hash).collect()
    }

    fn remember(&self, process: String) {
        self.table.update(|table| {
            table.unverified.retain(|_, it| *it != process);
            table.verified.push_back(process);
            if table.verified.len() > MAX_REMEMBERED {
                table.verified.pop_front();
            }
        });
    }

    fn is_verified_member(&self, store: &str) -> bool {
        let table = self.table.get();
        table.members.all().contains_key(store) && !table.unverified.contains_key(store)
    }
}

impl ProxyCheck for PeerVerifier {
    fn verify(&self, live: &Response) -> Result<(), WrongServer> {
        let header = |name| live.header(name).ok_or(WrongServer::UnknownCluster);
        let process = header(header::PROCESS)?;
        if process == self.own_process || self.table.get().verified.contains(&process) {
            return Ok(());
        }
        let (ours, theirs) = (self.own_hashes(), header(header::BROKERS)?);
        if ours.is_empty() || theirs.is_empty() {
            let is_member = self.is_verified_member(&header(header::STORE)?);
            return is_member.then_some(()).ok_or(WrongServer::UnknownCluster);
        }
        // A mismatch is not remembered: the next poll corrects a list that is outdated.
        if !theirs.split(',').any(|hash| ours.contains(hash)) {
            return Err(WrongServer::OtherCluster);
        }
        self.remember(process);
        Ok(())
    }
}
