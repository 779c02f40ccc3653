//! Tracks relayed requests that have no response yet.
//!
//! A client retries these when its connection closes, which would create duplicates at the broker.
//! So a closing session waits for them, except for long polls, which are safe to repeat.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::remoting::code::request;
use crate::remoting::header_peek::HeaderPeek;
use crate::session::commit::relayed_half_cache::KeyHash;

/// The longest default client timeout: Java and Go wait 3 s, the ONS SDK 5 s.
const CLIENT_TIMEOUT_MS: u64 = 5_000;
/// The limit per connection. Beyond it, the oldest requests are dropped from the list.
const MAX_TRACKED_REQUESTS: usize = 4096;
/// The capacity retained while the list is empty.
const IDLE_CAPACITY: usize = 32;

/// Requests in relay order. Times are milliseconds since the session started.
#[derive(Debug, Default)]
pub(super) struct InFlightRequests(Mutex<VecDeque<InFlightRequest>>);

#[derive(Debug, Clone, Copy)]
struct InFlightRequest {
    opaque: i32,
    relayed_ms: u64,
    half_key: Option<KeyHash>,
}

impl InFlightRequests {
    /// Records a relayed client frame. `half_key` is its key if it is a half message.
    pub(super) fn on_request(&self, peek: HeaderPeek, now_ms: u64, half_key: Option<KeyHash>) {
        if !peek.expects_response() || request::LONG_POLLS.contains(&peek.code) {
            return;
        }
        let mut requests = self.0.lock();
        remove_expired(&mut requests, now_ms);
        if requests.len() == MAX_TRACKED_REQUESTS {
            requests.pop_front();
        }
        requests.push_back(InFlightRequest { opaque: peek.opaque, relayed_ms: now_ms, half_key });
    }

    /// Records a relayed broker frame. Returns the key if it responds to a relayed half message.
    pub(super) fn on_response(&self, peek: HeaderPeek) -> Option<KeyHash> {
        if !peek.is_response() {
            return None;
        }
        let mut requests = self.0.lock();
        // Usually the first, since brokers respond to sends in order.
        let at = requests.iter().position(|request| request.opaque == peek.opaque);
        let completed = at.and_then(|at| requests.remove(at));
        if requests.is_empty() {
            requests.shrink_to(IDLE_CAPACITY);
        }
        completed?.half_key
    }

    /// When the newest request times out; `None` if none is in flight.
    pub(super) fn last_deadline(&self, now_ms: u64) -> Option<u64> {
        let mut requests = self.0.lock();
        remove_expired(&mut requests, now_ms);
        requests.back().map(|request| request.relayed_ms + CLIENT_TIMEOUT_MS)
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

fn remove_expired(requests: &mut VecDeque<InFlightRequest>, now_ms: u64) {
    let age_ms = |it: &InFlightRequest| now_ms.saturating_sub(it.relayed_ms);
    while requests.pop_front_if(|oldest| age_ms(oldest) >= CLIENT_TIMEOUT_MS).is_some() {}
}
