//! Tracks relayed requests that have no response yet.
//!
//! A client retries these when its connection closes, which would create duplicates at the broker.
//! So a closing session waits for them, except for long polls, which are safe to repeat.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};

use crate::remoting::code::request;
use crate::remoting::header_peek::Numbers;
use crate::session::local_requests::relayed_half_cache::KeyHash;

/// The longest default client timeout: Java and Go wait 3 s, the ONS SDK 5 s.
const PATIENCE_MS: u64 = 5_000;
/// The limit per connection. Beyond it, the oldest requests are dropped from the list.
const MOST: usize = 4096;
/// The capacity retained while the list is empty.
const KEPT: usize = 32;

/// Requests in relay order. Times are milliseconds since the session started.
#[derive(Debug, Default)]
pub(super) struct Awaited(Mutex<VecDeque<Request>>);

#[derive(Debug, Clone, Copy)]
struct Request {
    opaque: i32,
    relayed_ms: u64,
    plain_half: Option<KeyHash>,
}

impl Awaited {
    /// Records a relayed client frame. `half_key` is its key if it is a half message.
    pub(super) fn asked(&self, numbers: Numbers, now_ms: u64, plain_half: Option<KeyHash>) {
        if !numbers.wants_answer() || request::LONG_POLLS.contains(&numbers.code) {
            return;
        }
        let mut requests = self.lock();
        forget_old(&mut requests, now_ms);
        if requests.len() == MOST {
            requests.pop_front();
        }
        requests.push_back(Request { opaque: numbers.opaque, relayed_ms: now_ms, plain_half });
    }

    /// Records a relayed broker frame. Returns the key if it responds to a relayed half message.
    pub(super) fn answered(&self, numbers: Numbers) -> Option<KeyHash> {
        if !numbers.is_answer() {
            return None;
        }
        let mut requests = self.lock();
        // Usually the first, since brokers respond to sends in order.
        let at = requests.iter().position(|request| request.opaque == numbers.opaque);
        let answered = at.and_then(|at| requests.remove(at));
        if requests.is_empty() {
            requests.shrink_to(KEPT);
        }
        answered?.plain_half
    }

    /// When the newest request times out; `None` if none is in flight.
    pub(super) fn until(&self, now_ms: u64) -> Option<u64> {
        let mut requests = self.lock();
        forget_old(&mut requests, now_ms);
        requests.back().map(|request| request.relayed_ms + PATIENCE_MS)
    }

    pub(super) fn forget(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Request>> {
        self.0.lock()
    }
}

fn forget_old(requests: &mut VecDeque<Request>, now_ms: u64) {
    while requests
        .front()
        .is_some_and(|oldest| now_ms.saturating_sub(oldest.relayed_ms) >= PATIENCE_MS)
    {
        requests.pop_front();
    }
}
