//! Asks the peers which journal queues they have, and tells a stopped peer from a silent one.

use std::io::ErrorKind;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::sync::ask;
use super::{Missing, Peers, SHORT_TIMEOUT};
use crate::api::client::Request;
use crate::api::journal::{JournalQueue, JournalScope, Journals};
use crate::api::path;
use crate::net::dns;
use crate::overrides::Overrides;

#[derive(Debug, Default)]
pub(crate) struct PeerSurvey {
    /// The peers' overrides, which include the roster.
    pub(crate) overrides: Vec<Overrides>,
    pub(crate) queues: Vec<JournalQueue>,
    /// The peers that gave no valid response, and may be running.
    pub(crate) silent: Vec<String>,
    /// The peers whose port is closed or has another server, or whose name does not exist.
    pub(crate) stopped: Vec<String>,
}

impl Peers {
    pub(crate) async fn survey(self: &Arc<Self>) -> PeerSurvey {
        let mut fan_out = self.fan_out();
        let (overrides, errors) = ask(&mut fan_out, Request::get(path::OVERRIDES)).await;
        let (journals, journal_errors) =
            ask::<Journals>(&mut fan_out, Request::get(path::JOURNAL)).await;
        let queues = journals.into_iter().flat_map(|it| it.journals).collect();
        let silent = errors.keys().chain(journal_errors.keys()).map(Missing::to_string).collect();
        let mut survey = PeerSurvey { overrides, queues, silent, stopped: Vec::new() };
        let mut unanswered = Vec::from_iter(fan_out.unanswered().clone());
        unanswered.retain(|peer| !self.is_replaced(peer, fan_out.scopes()));
        let states = join_all(unanswered.iter().map(|peer| self.is_stopped(peer))).await;
        for (peer, is_stopped) in unanswered.into_iter().zip(states) {
            let list = if is_stopped { &mut survey.stopped } else { &mut survey.silent };
            list.push(peer.to_string());
        }
        survey
    }

    /// Whether `peer` stands for the former directory of a proxy that has responded.
    fn is_replaced(&self, peer: &Missing, responses: &[JournalScope]) -> bool {
        let has_responded = |name: &String| responses.iter().any(|scope| scope.name == *name);
        let table = self.table();
        let members = table.members.all();
        let mut named = members.iter().filter(|(store, it)| it.is_at(store, peer)).peekable();
        named.peek().is_some() && named.all(|(_, it)| it.journal.iter().any(has_responded))
    }

    async fn is_stopped(&self, peer: &Missing) -> bool {
        if let Some(server) = self.table().wrong_server(peer) {
            return !server.may_be_peer();
        }
        match peer {
            Missing::Peer(address) => {
                let connected = timeout(SHORT_TIMEOUT.get(), TcpStream::connect(*address)).await;
                matches!(connected, Ok(Err(err)) if err.kind() == ErrorKind::ConnectionRefused)
            }
            Missing::Unresolved(name) => {
                let resolved = dns::resolve(name, dns::REFRESH_WAIT).await;
                resolved.is_err_and(|err| err.kind() == ErrorKind::NotFound)
            }
            _ => false,
        }
    }
}
