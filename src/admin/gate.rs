//! Passes the users' requests for messages through the request gate.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::http::header::RETRY_AFTER;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;

use super::client_address::ClientAddress;
use crate::api::header;
use crate::api::problem::Problem;
use crate::net::descriptor_budget::DescriptorBudget;
use crate::overload::{Busy, GatePermit, RequestGate};

const RETRY_AFTER_SECONDS: &str = "1";

/// A waiting request keeps its connection, and peers and probes use the same port. So only a part of
/// the port's connections may wait.
pub(crate) struct AdminGate {
    gate: Arc<RequestGate>,
    descriptors: DescriptorBudget,
    waiting: AtomicUsize,
}

/// Counts a request as waiting until it is dropped.
struct WaitGuard<'a>(&'a AtomicUsize);

impl AdminGate {
    pub(crate) fn new(gate: Arc<RequestGate>, descriptors: DescriptorBudget) -> Arc<Self> {
        Arc::new(Self { gate, descriptors, waiting: AtomicUsize::new(0) })
    }

    /// `None` if the request needs no permit. A peer's request was already admitted by that peer.
    pub(super) async fn enter(
        &self,
        is_gated: bool,
        request: &Parts,
    ) -> Result<Option<GatePermit>, Busy> {
        if !is_gated || request.headers.contains_key(header::PEER) {
            return Ok(None);
        }
        if let Some(permit) = self.gate.try_enter(1) {
            return Ok(Some(permit));
        }
        let (topic, client) = (topic_of(request), client_of(request));
        let Some(_waiting) = self.start_waiting(&topic) else {
            return Err(self.gate.reject_at_once(&topic, &client));
        };
        self.gate.wait(topic, client).await.map(Some)
    }

    /// Any request may wait in half of the connections. A further quarter is for quiet topics.
    fn start_waiting(&self, topic: &[u8]) -> Option<WaitGuard<'_>> {
        let connections = self.descriptors.admin_connections();
        let limit = if self.gate.is_quiet(topic) { connections * 3 / 4 } else { connections / 2 };
        let others = self.waiting.fetch_add(1, Ordering::Relaxed);
        let guard = WaitGuard(&self.waiting);
        (others < limit).then_some(guard)
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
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
    use crate::net::descriptor_budget::Shares;

    #[tokio::test(start_paused = true)]
    async fn a_flood_leaves_connections_for_other_topics_and_for_peers() {
        let descriptors = DescriptorBudget::default();
        descriptors.set_shares(Shares { admin_connections: 100, ..Shares::default() });
        let gate = AdminGate::new(RequestGate::new(Metrics::new().gate), descriptors);
        gate.gate.mark_overloaded(b"flood", "10.0.0.1", Busy::Overloaded, 100);
        let fill = |topic: &[u8]| Vec::from_iter(std::iter::from_fn(|| gate.start_waiting(topic)));
        let (flood, other) = (fill(b"flood"), fill(b"other"));
        assert_eq!([flood.len(), other.len()], [50, 25]);
        drop((flood, other));
        assert_eq!(fill(b"flood").len(), 50);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_gate_rejects_only_the_gated_requests_of_users() {
        let gate = RequestGate::new(Metrics::new().gate);
        let mut stalled = Vec::new();
        for _ in 0..100 {
            stalled.extend(std::iter::from_fn(|| gate.try_enter(1)));
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        let gate = AdminGate::new(gate, DescriptorBudget::default());
        let request = || Request::delete("/v1/timers?name=1&topic=%25RETRY%25shop");
        let [user, peer] = [request(), request().header(header::PEER, header::PEER_VERSION)]
            .map(|request| request.body(()).unwrap().into_parts().0);
        assert_eq!(topic_of(&user), "%RETRY%shop");

        assert!(matches!(gate.enter(false, &user).await, Ok(None)));
        assert!(matches!(gate.enter(true, &peer).await, Ok(None)));
        // The allowance is used up first.
        let response = loop {
            match gate.enter(true, &user).await {
                Ok(permit) => stalled.push(permit.unwrap()),
                Err(busy) => break rejection(busy),
            }
            assert!(stalled.len() < 10_000);
        };
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[RETRY_AFTER], "1");

        drop(stalled);
        assert!(matches!(gate.enter(true, &user).await, Ok(Some(_))));
    }
}
