//! What carries the requests of a fan-out: HTTP, or the network of the journal's simulation.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::handover::MAX_WAIT;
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

    /// For how long a request is repeated across a handover. Its client must wait longer.
    fn handover_limit(&self) -> Duration {
        MAX_WAIT
    }

    /// Closes the connections that have been idle for too long.
    fn close_expired(&self) {}
}
