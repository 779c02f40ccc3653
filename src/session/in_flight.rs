//! Requests that were relayed and have no answer yet.
//!
//! The client sends again what the end of its connection leaves unanswered, and the broker would have
//! it twice. So the end waits for these, but not for long polls, which are answered when a message
//! comes and lose nothing.

use std::collections::VecDeque;

use parking_lot::{Mutex, MutexGuard};

use crate::remoting::code::request;
use crate::remoting::header_peek::Numbers;
use crate::session::local_requests::relayed_half_cache::KeyHash;

/// After this a client has given up on an answer: Java and Go after 3 s, the ONS SDK after 5 s.
const PATIENCE_MS: u64 = 5_000;
/// Requests remembered for each client. Beyond that the oldest are forgotten.
const MOST: usize = 4096;
/// Room that is kept while there are none.
const KEPT: usize = 32;

/// See the module. Times are milliseconds since the session began.
#[derive(Debug, Default)]
pub(super) struct Awaited(Mutex<VecDeque<Request>>);

#[derive(Debug, Clone, Copy)]
struct Request {
    opaque: i32,
    relayed_ms: u64,
    plain_half: Option<KeyHash>,
}

impl Awaited {
    /// A frame of the client is relayed; `plain_half` is its key if it is a half message.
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

    /// A frame of the broker is relayed. Returns the key if it responds to a relayed half message.
    pub(super) fn answered(&self, numbers: Numbers) -> Option<KeyHash> {
        if !numbers.is_answer() {
            return None;
        }
        let mut requests = self.lock();
        // Mostly the first: brokers answer sends in their order.
        let at = requests.iter().position(|request| request.opaque == numbers.opaque);
        let answered = at.and_then(|at| requests.remove(at));
        if requests.is_empty() {
            requests.shrink_to(KEPT);
        }
        answered?.plain_half
    }

    /// When the last answer that is still to come is given up; `None` if there is none.
    pub(super) fn until(&self, now_ms: u64) -> Option<u64> {
        let mut requests = self.lock();
        forget_old(&mut requests, now_ms);
        requests.back().map(|request| request.relayed_ms + PATIENCE_MS)
    }

    /// None of them is waited for any more.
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
