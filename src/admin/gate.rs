//! Passes the users' requests for messages through the request gate.

use std::future::pending;
use std::sync::Arc;

use axum::http::header::RETRY_AFTER;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use super::listener::{ClientAddress, RequestConnection};
use crate::api::header;
use crate::api::problem::Problem;
use crate::overload::{Busy, GatePermit, RequestGate};

const RETRY_AFTER_SECONDS: &str = "1";

/// `None` if the request needs no permit. A peer's request was already admitted by that peer.
pub(super) async fn enter(
    gate: &Arc<RequestGate>,
    is_gated: bool,
    request: &Parts,
) -> Result<Option<GatePermit>, Busy> {
    if !is_gated || request.headers.contains_key(header::PEER) {
        return Ok(None);
    }
    if let Some(permit) = gate.try_enter(1) {
        return Ok(Some(permit));
    }
    let (topic, client) = (topic_of(request), client_of(request));
    let Some(connection) = request.extensions.get::<RequestConnection>() else {
        return gate.wait(topic, client, pending()).await.map(Some);
    };
    let result = gate.wait(topic, client, connection.displaced_from_gate()).await;
    connection.leave_gate();
    result.map(Some)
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::http::{Request, StatusCode};

    use super::*;
    use crate::metrics::Metrics;

    #[tokio::test(start_paused = true)]
    async fn a_full_gate_rejects_only_the_gated_requests_of_users() {
        let gate = RequestGate::new(Metrics::new().gate);
        let mut stalled = Vec::new();
        for _ in 0..100 {
            stalled.extend(std::iter::from_fn(|| gate.try_enter(1)));
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        let request = || Request::delete("/v1/timers?name=1&topic=%25RETRY%25shop");
        let [user, peer] = [request(), request().header(header::PEER, "1")]
            .map(|request| request.body(()).unwrap().into_parts().0);
        assert_eq!(topic_of(&user), "%RETRY%shop");

        assert!(matches!(enter(&gate, false, &user).await, Ok(None)));
        assert!(matches!(enter(&gate, true, &peer).await, Ok(None)));
        // The topic's reserve is used up first.
        let response = loop {
            match enter(&gate, true, &user).await {
                Ok(permit) => stalled.push(permit.unwrap()),
                Err(busy) => break rejection(busy),
            }
            assert!(stalled.len() < 10_000);
        };
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[RETRY_AFTER], "1");

        drop(stalled);
        assert!(matches!(enter(&gate, true, &user).await, Ok(Some(_))));
    }
}
