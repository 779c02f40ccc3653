//! Carries the requests of the real fan-out over the simulated network.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::network::Sockets;
use super::requests::{Change, Proxy};
use super::selections::Preview;
use crate::api::client::{ClientError, Request, Response};
use crate::api::header;
use crate::api::problem::Problem;
use crate::journal::tests::simulation::workload::Application;
use crate::peers::{Candidate, Extent, FanOut, Member, PeerJournal, Peers, Transport};

/// The port of the first machine. The others follow.
const FIRST_PORT: u16 = 9_000;

/// The body of a request between proxies.
#[derive(Serialize, Deserialize)]
pub(super) enum PeerRequest {
    Change(Change),
    Preview { key: String },
    Confirm(Preview),
}

impl PeerRequest {
    pub(super) fn encode(&self) -> Request {
        Request::new(Method::POST, "/").json(self)
    }
}

struct PeerLink {
    machine: usize,
    sockets: Sockets,
}

impl Transport for PeerLink {
    fn send<'a>(
        &'a self,
        peer: &'a Candidate,
        request: &'a Request,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Response, ClientError>> {
        let (to, request) = ((peer.address.port() - FIRST_PORT).into(), request.json_body());
        let response = self.sockets.call((Some(self.machine), to), |peer| peer.respond(request));
        Box::pin(async move {
            let response = timeout(limit, response).await;
            let response = response.map_err(|err| ClientError::NoResponse(err.into()))?;
            response.map_err(|err| ClientError::NoResponse(err.into()))
        })
    }
}

fn address_of(machine: usize) -> SocketAddr {
    ([10, 0, 0, 1], FIRST_PORT + u16::try_from(machine).unwrap()).into()
}

fn store_of(machine: usize) -> String {
    format!("store-{machine}")
}

/// The peers of a process that remembers the whole group. The journal has peers of its own, which
/// send nothing: the simulation gives it the results of their background requests.
fn connect(app: &Application, sockets: Sockets) -> Arc<Peers> {
    let (names, machine) = (app.store.disk.shared.names, app.store.disk.machine);
    let others: Vec<_> = (0..names.len()).filter(|other| *other != machine).collect();
    let addresses: Vec<_> = others.iter().copied().map(address_of).collect();
    let peers = Peers::with_transport(&addresses, PeerLink { machine, sockets });
    for (other, address) in others.into_iter().zip(addresses) {
        let journal = Some(names[other].to_owned());
        let member = Member { address, name: address.to_string(), journal };
        peers.add_member(&store_of(other), "", member);
    }
    let journal = Arc::downgrade(&app.journal);
    peers.set_journal(PeerJournal {
        scope: Box::new(move |extent| Some(journal.upgrade()?.scope(extent))),
        is_unused: Box::new(|_| ready(false).boxed()),
        is_in_group: true,
        has_standbys: false,
    });
    peers
}

fn encode(result: Result<impl Serialize, Problem>) -> (StatusCode, Vec<u8>) {
    match result {
        Ok(body) => (StatusCode::OK, serde_json::to_vec(&body).unwrap()),
        Err(problem) => (problem.status(), serde_json::to_vec(&problem).unwrap()),
    }
}

impl Proxy {
    pub(super) fn peers(&self) -> &Arc<Peers> {
        self.app.peers.get_or_init(|| connect(&self.app, self.sockets.clone()))
    }

    pub(super) fn fan_out(&self, extent: Extent) -> FanOut {
        FanOut::new(self.peers(), None, self.sockets.limits().peer).for_messages(extent)
    }

    /// Runs this proxy's part, and adds the headers of the admin server.
    async fn respond(self, request: PeerRequest) -> Response {
        let extent = match request {
            PeerRequest::Change(_) => Extent::Names,
            PeerRequest::Preview { .. } | PeerRequest::Confirm(_) => Extent::AllMessages,
        };
        let scope = self.app.journal.scope(extent);
        let (status, body) = match request {
            PeerRequest::Change(change) => encode(self.change_for_peer(&change).await),
            PeerRequest::Preview { key } => encode(self.preview_here(&key).await),
            PeerRequest::Confirm(preview) => encode(self.confirm_for_peer(&preview).await),
        };
        let response = hyper::Response::builder()
            .status(status)
            .header(header::PROCESS, &self.peers().process)
            .header(header::STORE, store_of(self.app.store.disk.machine))
            .header(header::JOURNAL, serde_json::to_string(&scope.finish()).unwrap());
        Response(response.body(body.into()).unwrap())
    }
}
