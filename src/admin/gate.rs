//! Passes the users' requests for messages through the request gate.

use std::sync::Arc;

use axum::http::header::RETRY_AFTER;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use super::listener::ClientAddress;
use crate::api::header;
use crate::api::problem::Problem;
use crate::overload::{Busy, GatePermit, RequestGate};

const RETRY_AFTER_SECONDS: &str = "1";

/// `None` if the request needs no permit. That of a peer has been admitted there.
pub(super) async fn enter(
    gate: &Arc<RequestGate>,
    is_gated: bool,
    request: &Parts,
) -> Result<Option<GatePermit>, Busy> {
    if !is_gated || request.headers.contains_key(header::PEER) {
        return Ok(None);
    }
    gate.enter(|| (topic_of(request), client_of(request))).await.map(Some)
}

pub(super) fn rejection(busy: Busy) -> Response {
    ([(RETRY_AFTER, RETRY_AFTER_SECONDS)], Problem::unavailable(busy)).into_response()
}

fn topic_of(request: &Parts) -> Bytes {
    let query = request.uri.query().unwrap_or_default();
    let topic = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "topic");
    topic.map_or_else(Bytes::new, |(_, topic)| topic.into_owned().into())
}

fn client_of(request: &Parts) -> Arc<str> {
    match request.extensions.get() {
        Some(ClientAddress(address)) => address.ip().to_canonical().to_string().into(),
        None => Arc::default(),
    }
}
