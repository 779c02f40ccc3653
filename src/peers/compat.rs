//! Works with peers of earlier releases. Those of 0.1.0 have no store id, so a transferred message
//! names its new owner only by address.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::StatusCode;
use tokio::time::timeout;

use super::{PeerMembers, PeerNetwork, Peers};
use crate::api::changes::HasResults;
use crate::api::client::{AdminClient, Request, Response};
use crate::api::header;
use crate::api::journal::JournalScope;
use crate::api::problem::Problem;
use crate::net::dns;
use crate::upstream::broker_list::list_brokers;
use crate::upstream::client::Client;
use crate::util::slowdown::RequestTimeout;

/// Shorter than the shortest ping, which must not fail because of the peer's name server.
const OLDER_PEER_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(300);
/// Longer than the interval between synchronizations.
const OLDER_PEER_MEMORY: Duration = Duration::from_secs(10);

impl Peers {
    /// An older peer would log each round as an operator's request.
    pub(crate) fn have_cancel_rounds(&self) -> bool {
        self.older_peer_at.lock().is_none_or(|at| at.elapsed() > OLDER_PEER_MEMORY)
    }
}

/// Releases up to 0.3.0 do not report their brokers, so their first name server is asked.
/// `None` if that fails.
pub(super) async fn brokers_of_older_peer(
    peer: &AdminClient,
    own: &PeerNetwork,
) -> Option<BTreeSet<String>> {
    let limit = OLDER_PEER_TIMEOUT.get();
    let ask = async {
        let request = Request::get("/api/v1/stats").max_response_bytes(1 << 20);
        let stats = peer.clone().with_check(None).send(&request, limit).await.ok()?;
        let stats: serde_json::Value = stats.json().ok()?;
        let mut names = stats["config"]["namesrv"].as_str()?.split([';', ',']);
        if names.clone().any(|name| own.namesrv.iter().any(|it| it == name)) {
            return Some(own.brokers.last_listed());
        }
        let name = names.next()?;
        let address = dns::resolve(name, Duration::ZERO).await.ok()?.pop()?;
        // A loopback address means the peer's machine.
        if address.ip().is_loopback() && !peer.address.ip().is_loopback() {
            return None;
        }
        let client = Client::connect_with(name, limit, &own.namesrv_options).await;
        Some(list_brokers(&client.ok()?, limit).await.ok()?.into_values().collect())
    };
    timeout(limit, ask).await.ok().flatten().filter(|it| !it.is_empty())
}

/// Release 0.2.0 (format 4) waits for an address that it has never reached, unless an owner lists
/// it.
pub(super) fn add_represented(scope: &mut JournalScope, members: &PeerMembers) {
    let is_replaced = |name: &String| *name != scope.name && scope.owned.contains(name);
    if scope.owned.iter().any(is_replaced) {
        let replaced = members.all().into_values().filter(|it| it.journal.iter().any(is_replaced));
        scope.represented = replaced.map(|member| member.address.to_string()).collect();
    }
}

/// The new owners in `response` whose names resolve to one of the `legacy` peers.
pub(super) async fn legacy_owners(
    legacy: &HashSet<SocketAddr>,
    response: &mut impl HasResults,
) -> HashSet<String> {
    let mut names = HashSet::new();
    for results in response.results() {
        let without_store = results.transferred.iter().filter(|it| it.store().is_none());
        names.extend(without_store.map(|it| it.to.clone()));
    }
    let check = |name: String| async move {
        let addresses = dns::resolve(&name, dns::REFRESH_WAIT).await.ok()?;
        addresses.iter().any(|address| legacy.contains(address)).then_some(name)
    };
    join_all(names.into_iter().map(check)).await.into_iter().flatten().collect()
}

/// This proxy has parsed the request, so a peer that cannot is older.
pub(super) fn is_from_earlier_release(problem: &Problem) -> bool {
    let is_unknown = |text| problem.detail.contains(text);
    problem.status() == StatusCode::BAD_REQUEST
        && ["unknown field", "unknown variant"].into_iter().any(is_unknown)
}

/// The peer processes that lack the introduction endpoint, by address. They would log each attempt.
pub(super) type OutdatedPeers = HashMap<String, Option<String>>;

pub(super) fn update_outdated(outdated: &mut OutdatedPeers, responses: &[(String, Response)]) {
    for (address, response) in responses {
        let process = response.header(header::PROCESS);
        if response.0.status() == StatusCode::NOT_FOUND {
            outdated.insert(address.clone(), process);
        } else if outdated.get(address) != Some(&process) {
            outdated.remove(address);
        }
    }
}
