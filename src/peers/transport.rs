//! What carries the requests of a fan-out: HTTP, or the network of the journal's simulation.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::table::Candidate;
use crate::api::client::{ClientError, Request, Response};

pub(crate) trait Transport: Send + Sync {
    /// Fails if the peer has not responded within `limit`.
    fn send<'a>(
        &'a self,
        peer: &'a Candidate,
        request: &'a Request,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Response, ClientError>>;

    /// How long it takes to find out that a silent peer is still silent.
    fn time_to_detect_silence(&self) -> Duration {
        Duration::ZERO
    }

    /// Closes the connections that have been idle for too long.
    fn close_expired(&self) {}
}
