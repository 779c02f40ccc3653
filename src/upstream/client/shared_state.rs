//! State shared by a connection's reader, writer and callers: the pending requests and the close
//! reason.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Silence;
use crate::remoting::frame::Frame;
use crate::remoting::header::Header;
use crate::upstream::UpstreamError;

/// How long a retired connection may be silent. A replaced master that still responds gets to
/// finish its requests, which avoids duplicates; a frozen one has been silent for longer already.
const RETIRED_SILENCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Link {
    address: String,
    table: Mutex<Requests>,
    /// Counts responses that no caller waits for.
    strays: Counter,
    /// Triggered when the connection closes.
    pub(super) ended: CancellationToken,
}

/// A response as decoded by the reader.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) frame: Frame,
    pub(super) header: Header,
    pub(super) written: Instant,
}

/// Locked briefly, and never across an await.
#[derive(Debug)]
struct Requests {
    waiting: HashMap<i32, Outstanding>,
    next: i32,
    heard: Instant,
    /// The version code from the peer's latest response.
    release: Option<i32>,
    end: Option<String>,
}

#[derive(Debug)]
struct Outstanding {
    answer: oneshot::Sender<Result<Received, UpstreamError>>,
    written: Option<Instant>,
}

// === impl ConnectionState ===

impl Link {
    pub(super) fn new(address: &str, strays: Counter) -> Self {
        Self {
            address: address.to_owned(),
            table: Mutex::new(Requests {
                waiting: HashMap::new(),
                next: 0,
                heard: Instant::now(),
                release: None,
                end: None,
            }),
            strays,
            ended: CancellationToken::new(),
        }
    }

    /// Allocates an opaque and a channel for its response.
    pub(super) fn register(
        &self,
    ) -> Result<(i32, oneshot::Receiver<Result<Received, UpstreamError>>), UpstreamError> {
        let (sender, receiver) = oneshot::channel();
        let mut table = self.lock();
        if let Some(why) = &table.end {
            return Err(self.error(why));
        }
        let opaque = table.fresh();
        let waiting = Outstanding { answer: sender, written: None };
        table.waiting.insert(opaque, waiting);
        Ok((opaque, receiver))
    }

    /// Allocates an opaque for a oneway request.
    pub(super) fn unused_opaque(&self) -> i32 {
        self.lock().fresh()
    }

    /// Removes a request whose caller has stopped waiting.
    pub(super) fn forget(&self, opaque: i32) {
        self.lock().waiting.remove(&opaque);
    }

    /// Keeps the items that have no opaque or whose caller is still waiting.
    pub(super) fn retain_wanted<T>(
        &self,
        items: &mut Vec<T>,
        opaque_of: impl Fn(&T) -> Option<i32>,
    ) {
        let table = self.lock();
        items.retain(|item| opaque_of(item).is_none_or(|o| table.waiting.contains_key(&o)));
    }

    /// Records that these requests were written to the socket.
    pub(super) fn written(&self, opaques: impl Iterator<Item = i32>) {
        let now = Instant::now();
        let mut table = self.lock();
        for opaque in opaques {
            // The entry is missing if the response has already arrived.
            if let Some(waiting) = table.waiting.get_mut(&opaque) {
                waiting.written = Some(now);
            }
        }
    }

    pub(super) fn heard(&self) {
        self.lock().heard = Instant::now();
    }

    /// Passes responses to their callers, and counts those without one.
    pub(super) fn deliver(&self, answers: &mut Vec<(Frame, Header)>) {
        let now = Instant::now();
        let mut deliveries = Vec::with_capacity(answers.len());
        let mut table = self.lock();
        for (frame, header) in answers.drain(..) {
            table.release = Some(header.version);
            let Some(waiting) = table.waiting.remove(&header.opaque) else {
                self.strays.inc();
                continue;
            };
            let written = waiting.written.unwrap_or(now);
            let received = Received { frame, header, written };
            deliveries.push((waiting.answer, received));
        }
        drop(table);
        for (answer, received) in deliveries {
            if answer.send(Ok(received)).is_err() {
                // The caller stopped waiting after the lock was released.
                self.strays.inc();
            }
        }
    }

    /// Closes the connection and fails all pending requests. Only the first reason is kept.
    pub(super) fn end(&self, why: &str) {
        let mut table = self.lock();
        if table.end.is_some() {
            return;
        }
        table.end = Some(why.to_owned());
        let waiting = std::mem::take(&mut table.waiting);
        drop(table);
        self.ended.cancel();
        for waiting in waiting.into_values() {
            // The caller may have stopped waiting.
            drop(waiting.answer.send(Err(self.error(why))));
        }
    }

    /// Closes the connection once nothing has been received for [`RETIRED_IDLE_TIMEOUT`].
    pub(super) async fn end_when_silent(self: Arc<Self>) {
        while self.last_heard().elapsed() < RETIRED_SILENCE {
            if timeout_at(self.last_heard() + RETIRED_SILENCE, self.ended.cancelled()).await.is_ok()
            {
                return;
            }
        }
        self.end("the broker was replaced and does not respond");
    }

    /// Builds a timeout error. If `silence` requires it, closes a connection that has received
    /// nothing since `silent_since`.
    pub(super) fn timed_out(
        &self,
        quiet_since: Instant,
        within: Duration,
        silence: Silence,
    ) -> UpstreamError {
        if silence == Silence::Ends && self.last_heard() <= quiet_since {
            self.end(&format!("nothing received for {within:?}"));
        }
        UpstreamError::Timeout { address: self.address.clone(), after: within }
    }

    pub(super) fn last_heard(&self) -> Instant {
        self.lock().heard
    }

    pub(super) fn release(&self) -> Option<i32> {
        self.lock().release
    }

    pub(super) fn pending(&self) -> usize {
        self.lock().waiting.len()
    }

    /// Number of pending requests that were started before this one.
    pub(super) fn before(&self, opaque: i32) -> usize {
        self.lock().waiting.keys().filter(|other| opaque.wrapping_sub(**other) > 0).count()
    }

    pub(super) fn closed_error(&self) -> UpstreamError {
        let table = self.lock();
        let why = table.end.as_deref().unwrap_or("no longer used");
        self.error(why)
    }

    pub(super) fn error(&self, why: &str) -> UpstreamError {
        UpstreamError::Closed { address: self.address.clone(), why: why.to_owned() }
    }

    fn lock(&self) -> MutexGuard<'_, Requests> {
        self.table.lock()
    }
}

// === impl PendingRequests ===

impl Requests {
    fn fresh(&mut self) -> i32 {
        loop {
            let opaque = self.next;
            self.next = self.next.wrapping_add(1);
            if !self.waiting.contains_key(&opaque) {
                return opaque;
            }
        }
    }
}
