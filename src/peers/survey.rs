//! Asks the peers which journal queues and saved files they have, and tells a stopped peer from a
//! silent one.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use futures_util::future::join_all;
use serde::Deserialize;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use super::file_replication::ROUND_TIMEOUT;
use super::resolver::DNS_TIMEOUT;
use super::sync::read_overrides;
use super::{FanOut, Peers, SHORT_TIMEOUT};
use crate::api::client::{Request, Response};
use crate::api::journal::{JournalQueue, JournalScope, Journals};
use crate::api::transfer::FileCheck;
use crate::api::{header, path};
use crate::dispatch::overrides::Overrides;

#[derive(Debug, Default)]
pub(crate) struct PeerSurvey {
    /// They have the roster.
    pub(crate) overrides: Vec<Overrides>,
    pub(crate) queues: Vec<JournalQueue>,
    /// By the name of each peer with a journal.
    pub(crate) file_checks: BTreeMap<String, FileCheck>,
    /// The peers that gave no valid response, and may be running.
    pub(crate) silent: Vec<String>,
    /// The peers whose port is closed, or whose name does not resolve.
    pub(crate) stopped: Vec<String>,
}

impl Peers {
    pub(crate) async fn survey(self: &Arc<Self>) -> PeerSurvey {
        let mut fan_out = self.fan_out();
        let (overrides, errors) = read_overrides(&mut fan_out).await;
        let silent = errors.into_keys().collect();
        let mut survey = PeerSurvey { overrides, silent, ..PeerSurvey::default() };
        let mut names = BTreeMap::new();
        for (peer, response) in fan_out.send(|_| Request::get(path::JOURNAL)).await {
            match response.json::<Journals>() {
                Ok(body) => {
                    survey.queues.extend(body.journals);
                    let scope = response.header(header::JOURNAL);
                    let scope = scope.and_then(|it| serde_json::from_str::<JournalScope>(&it).ok());
                    names.extend(scope.map(|scope| (peer, scope.name)));
                }
                // Release 89519ed has no journal.
                Err(problem) if problem.is_not_found() => {}
                Err(_) => survey.silent.push(peer),
            }
        }
        survey.file_checks = check_files(&mut fan_out, names).await;
        let mut unanswered = Vec::from_iter(fan_out.unanswered().clone());
        unanswered.retain(|peer| !self.is_replaced(peer, fan_out.scopes()));
        let states = join_all(unanswered.iter().map(|peer| is_stopped(peer))).await;
        for (peer, is_stopped) in unanswered.into_iter().zip(states) {
            let list = if is_stopped { &mut survey.stopped } else { &mut survey.silent };
            list.push(peer);
        }
        survey
    }

    /// Whether `peer` stands for the former directory of a proxy that has responded.
    fn is_replaced(&self, peer: &str, responses: &[JournalScope]) -> bool {
        let has_responded = |name: &String| responses.iter().any(|scope| scope.name == *name);
        let members = self.members.all();
        let mut named = members.iter().filter(|(store, it)| it.is_at(store, peer)).peekable();
        named.peek().is_some() && named.all(|(_, it)| it.journal.iter().any(has_responded))
    }
}

/// Makes the peers copy their saved files now. `names` has those to report on, by address.
async fn check_files(
    fan_out: &mut FanOut,
    names: BTreeMap<String, String>,
) -> BTreeMap<String, FileCheck> {
    fan_out.set_timeout(2 * ROUND_TIMEOUT);
    let responses = fan_out.send(|_| Request::get(path::PEER_FILES)).await;
    let with_problem = |problem| FileCheck { problem, new: false };
    let mut checks = BTreeMap::new();
    let mut earlier_releases = Vec::new();
    for (peer, response) in responses.into_iter().filter(|(peer, _)| names.contains_key(peer)) {
        match response.json::<FileCheck>() {
            Ok(check) => drop(checks.insert(peer, check)),
            Err(problem) if problem.is_not_found() => earlier_releases.push(peer),
            Err(problem) => drop(checks.insert(peer, with_problem(Some(problem.to_string())))),
        }
    }
    if !earlier_releases.is_empty() {
        for (peer, status) in fan_out.send(|_| Request::get(path::STATUS)).await {
            if earlier_releases.contains(&peer) {
                checks.insert(peer, with_problem(set_aside_warning(&status)));
            }
        }
    }
    names.into_iter().filter_map(|(peer, name)| Some((name, checks.remove(&peer)?))).collect()
}

/// Release 0cd96f6 makes no copies, and tells of its files only in the status.
fn set_aside_warning(status: &Response) -> Option<String> {
    #[derive(Deserialize)]
    struct Status {
        #[serde(default)]
        warnings: Vec<String>,
    }
    match status.json::<Status>() {
        Ok(Status { warnings }) => {
            let has_files = warnings.iter().any(|it| it.contains("journal/set-aside has messages"));
            has_files.then(|| "its release does not copy journal/set-aside/".to_owned())
        }
        Err(problem) => Some(problem.to_string()),
    }
}

/// `peer` is an address, or an entry of `--peers` that did not resolve.
async fn is_stopped(peer: &str) -> bool {
    let Ok(address) = peer.parse::<std::net::SocketAddr>() else {
        return matches!(timeout(DNS_TIMEOUT, lookup_host(peer)).await, Ok(Err(_)));
    };
    let connected = timeout(SHORT_TIMEOUT.get(), TcpStream::connect(address)).await;
    matches!(connected, Ok(Err(err)) if err.kind() == ErrorKind::ConnectionRefused)
}
