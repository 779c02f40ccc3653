//! Sends a request to a peer over HTTP, and gives up early on a peer that is frozen.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;

use super::table::{Candidate, SharedTable};
use super::transport::Transport;
use super::verifier::PeerVerifier;
use crate::api::client::{ClientError, ConnectionPool, Request, Response, WrongServer};
use crate::api::{header, path};
use crate::util::slowdown::RequestTimeout;

/// While a request is in flight, the peer is pinged, to tell a slow request from a frozen process.
const PING_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const PING_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_100);
/// The ping timeout for a peer whose last request failed, or that may have left its address.
pub(super) const SUSPECT_PING_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(400);

pub(super) struct HttpTransport {
    connections: ConnectionPool,
    verifier: Arc<PeerVerifier>,
    table: SharedTable,
}

impl HttpTransport {
    pub(super) fn new(verifier: Arc<PeerVerifier>, table: SharedTable) -> Self {
        Self { connections: ConnectionPool::default(), verifier, table }
    }

    async fn send_while_alive(
        &self,
        peer: &Candidate,
        request: &Request,
        limit: Duration,
    ) -> Result<Response, ClientError> {
        let client = &self.verifier.client(peer.address, &peer.name);
        // For a remembered address, only a new connection shows who has it now.
        let send = async |request: &Request, limit| match peer.is_configured {
            true => self.connections.send(client, request, limit).await,
            false => client.send(request, limit).await,
        };
        let ping = async |limit| send(&Request::get(path::LIVE), limit).await;
        let is_suspect = self.table.get().is_suspect(peer.address);
        let mut ping_timeout =
            if is_suspect { SUSPECT_PING_TIMEOUT.get() } else { PING_TIMEOUT.get() };
        if !peer.is_configured {
            // The address may belong to a proxy of another group on the same cluster by now.
            let store = match ping(ping_timeout).await {
                Ok(live) => live.header(header::STORE),
                Err(err) => Some(err.outdated_store().ok_or(err)?),
            };
            if !store.is_some_and(|store| self.table.get().members.all().contains_key(&store)) {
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

impl Transport for HttpTransport {
    fn send<'a>(
        &'a self,
        peer: &'a Candidate,
        request: &'a Request,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Response, ClientError>> {
        Box::pin(self.send_while_alive(peer, request, limit))
    }

    fn time_to_detect_silence(&self) -> Duration {
        PING_INTERVAL + SUSPECT_PING_TIMEOUT.get()
    }

    fn close_expired(&self) {
        self.connections.close_expired();
    }
}
