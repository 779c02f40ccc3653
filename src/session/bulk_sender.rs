//! Recognizes a bulk sender: a connection with a deep pipeline for one topic, and no other traffic.
//!
//! Such a sender writes as fast as it is read, so reading ahead would only get its requests rejected.
//! Its connection is throttled instead, which delays nobody else.

use std::net::SocketAddr;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::response_queue::MAX_PENDING_RESPONSES;
use crate::sync::Mutex;
use crate::util::slowdown::RequestTimeout;

/// A pipeline is deep if this many of its requests have no response yet.
pub(super) const MIN_DEPTH: usize = MAX_PENDING_RESPONSES / 2;
/// A connection is not throttled for this long after it has carried other traffic.
const SHARED_PERIOD: RequestTimeout = RequestTimeout::from_secs(10);
/// A port can have another bulk sender this long after the last request of the previous one.
const SLOT_PERIOD: RequestTimeout = RequestTimeout::from_secs(1);

/// What a connection has carried recently.
pub(super) struct ConnectionTraffic {
    client: SocketAddr,
    /// The hash of the topic of the last request that had to wait.
    topic: Option<u64>,
    shared_until: Option<Instant>,
}

/// The bulk sender of a broker's port. Deep pipelines on several connections are treated as a flood.
#[derive(Debug, Default)]
pub(super) struct BulkSenderSlot(Mutex<Option<(SocketAddr, Instant)>>);

impl ConnectionTraffic {
    pub(super) fn new(client: SocketAddr) -> Self {
        Self { client, topic: None, shared_until: None }
    }

    /// Records a request that throttling would delay.
    pub(super) fn record_other(&mut self, now: Instant) {
        self.shared_until = Some(now + SHARED_PERIOD.get());
    }

    /// Records a request that has to wait, behind `depth` others of this connection. Returns whether
    /// the connection is a bulk sender.
    pub(super) fn record_waiting(
        &mut self,
        topic: &[u8],
        depth: usize,
        slot: &BulkSenderSlot,
        now: Instant,
    ) -> bool {
        let topic = xxh3_64(topic);
        if self.topic.replace(topic).is_some_and(|previous| previous != topic) {
            self.record_other(now);
        }
        let is_shared = self.shared_until.is_some_and(|until| now < until);
        depth >= MIN_DEPTH && !is_shared && slot.claim(self.client, now)
    }
}

impl BulkSenderSlot {
    fn claim(&self, client: SocketAddr, now: Instant) -> bool {
        let mut slot = self.0.lock();
        if slot.is_some_and(|(owner, until)| owner != client && now < until) {
            return false;
        }
        *slot = Some((client, now + SLOT_PERIOD.get()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(port: u16) -> ConnectionTraffic {
        ConnectionTraffic::new(([10, 0, 0, 1], port).into())
    }

    #[test]
    fn only_a_deep_pipeline_without_other_traffic_is_a_bulk_sender() {
        let (slot, mut traffic, mut now) = (Default::default(), connection(1), Instant::now());
        assert!(!traffic.record_waiting(b"a", MIN_DEPTH - 1, &slot, now));
        assert!(traffic.record_waiting(b"a", MIN_DEPTH, &slot, now));
        assert!(!traffic.record_waiting(b"b", MIN_DEPTH, &slot, now));
        assert!(!traffic.record_waiting(b"b", MIN_DEPTH, &slot, now));
        now += SHARED_PERIOD.get();
        assert!(traffic.record_waiting(b"b", MIN_DEPTH, &slot, now));
        traffic.record_other(now);
        assert!(!traffic.record_waiting(b"b", MIN_DEPTH, &slot, now));
    }

    #[test]
    fn a_port_has_one_bulk_sender_at_a_time() {
        let (slot, start) = (Default::default(), Instant::now());
        let is_bulk = |port, now| connection(port).record_waiting(b"a", MIN_DEPTH, &slot, now);
        assert_eq!([1, 2, 1].map(|port| is_bulk(port, start)), [true, false, true]);
        assert_eq!([2, 1].map(|port| is_bulk(port, start + SLOT_PERIOD.get())), [true, false]);
    }
}
