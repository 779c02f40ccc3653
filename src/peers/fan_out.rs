//! Executes a request locally and at every peer, concurrently.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Peers;
use super::members::Member;
use super::responses::{LOCAL, Responses};
use crate::api::changes::{HasResults, Results};
use crate::api::client::{Request, Response, unexpected};
use crate::api::problem::Problem;
use crate::api::{Merge, Merged, header};

/// The peers' part in serving one request, which may take several rounds.
pub(crate) struct FanOut {
    /// `None`: only this proxy responds.
    peers: Option<Arc<Peers>>,
    token: Option<String>,
    timeout: Duration,
    /// Later rounds do not wait for these again.
    unanswered: BTreeSet<String>,
}

impl FanOut {
    pub(crate) fn new(peers: &Arc<Peers>, token: Option<String>, timeout: Duration) -> Self {
        Self {
            peers: peers.is_enabled().then(|| Arc::clone(peers)),
            token,
            timeout,
            unanswered: BTreeSet::new(),
        }
    }

    pub(crate) fn local_only(self) -> Self {
        Self { peers: None, ..self }
    }

    pub(crate) fn has_peers(&self) -> bool {
        self.peers.is_some()
    }

    pub(crate) async fn gather<T: Merge>(
        &mut self,
        request: &Request,
        local: impl Future<Output = Result<T, Problem>>,
    ) -> Responses<T> {
        self.gather_each(|_| request.clone(), local).await
    }

    /// `request` gets the address of a peer.
    pub(crate) async fn gather_each<T: Merge>(
        &mut self,
        request: impl Fn(&str) -> Request,
        local: impl Future<Output = Result<T, Problem>>,
    ) -> Responses<T> {
        let (local, remote) = tokio::join!(local, self.send(request));
        let mut all = Responses::new(self.unanswered.iter().cloned().collect(), self.has_peers());
        all.push(LOCAL.to_owned(), local);
        for (address, response) in remote {
            all.push(
                address,
                response.bytes().and_then(|body| T::decode(body).map_err(unexpected)),
            );
        }
        all
    }

    /// Executes a cancel or reschedule. A message in transit can be missed by both its owners, so
    /// the request is repeated once if a transferred message has no result.
    pub(crate) async fn change<T: HasResults, F: Future<Output = Result<T, Problem>>>(
        &mut self,
        request: &Request,
        local: impl Fn() -> F,
    ) -> Result<Merged<T>, Problem> {
        let mut merged = self.gather(request, local()).await.merge()?;
        merged.body.results().for_each(Results::match_transfers);
        let is_missing = merged.body.results().any(|results| !results.transferred.is_empty());
        if is_missing
            && let Some(peers) = self.peers.clone()
            && !merged.is_partial()
            && let Ok(mut retry) = self.gather(request, local()).await.merge()
            && !retry.is_partial()
        {
            for (first, second) in merged.body.results().zip(retry.body.results()) {
                first.add_retry(std::mem::take(second));
                first.settle_departed(|store| peers.members.has_left(store));
            }
        }
        Ok(merged)
    }

    /// One response per peer, with its address.
    pub(crate) async fn send(
        &mut self,
        request: impl Fn(&str) -> Request,
    ) -> Vec<(String, Response)> {
        let Some(peers) = &self.peers else { return Vec::new() };
        let (mut candidates, unresolved) = peers.candidates().await;
        candidates.retain(|peer| !self.unanswered.contains(&peer.client.address.to_string()));
        self.unanswered.extend(unresolved);
        let authorized =
            |address: String| request(&address).forwarded().token(self.token.as_deref());
        let requests: Vec<_> =
            candidates.iter().map(|peer| authorized(peer.client.address.to_string())).collect();
        let sent = candidates
            .iter()
            .zip(&requests)
            .map(|(peer, request)| peers.send(peer, request, self.timeout));
        let sent = join_all(sent).await;

        let (mut responses, mut processes) = (Vec::new(), HashSet::new());
        let (mut stores, mut legacy) = (HashSet::new(), HashSet::new());
        for (peer, response) in candidates.into_iter().zip(sent) {
            let (address, name) = (peer.client.address, peer.client.name);
            let Some(response) = response else {
                self.unanswered.extend(peer.is_configured.then(|| address.to_string()));
                continue;
            };
            let process = response.header(header::PROCESS).unwrap_or_else(|| address.to_string());
            if process == peers.process {
                peers.own_addresses.insert(address);
            } else if processes.insert(process.clone()) {
                match response.header(header::STORE) {
                    Some(store) if stores.insert(store.clone()) => {
                        peers.members.insert(&store, &process, Member { address, name });
                    }
                    // Release 89519ed has no store id, and is known only by its address.
                    _ => drop(legacy.insert(address)),
                }
                responses.push((address.to_string(), response));
            }
        }
        for (store, Member { address, .. }) in peers.members.all() {
            if !stores.contains(&store) && !legacy.contains(&address) {
                let address = address.to_string();
                let is_replaced = responses.iter().any(|(other, _)| *other == address);
                self.unanswered.insert(if is_replaced {
                    format!("{address} (former store {store})")
                } else {
                    address
                });
            }
        }
        responses
    }

    pub(crate) fn unanswered(&self) -> &BTreeSet<String> {
        &self.unanswered
    }
}
