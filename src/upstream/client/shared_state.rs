//! State shared by a connection's reader, writer and callers: the pending requests and the close
//! reason.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::{Silence, UpstreamResponse};
use crate::remoting::frame::Frame;
use crate::remoting::header::Header;
use crate::upstream::UpstreamError;

/// How long a retired connection may be silent. A replaced master that still responds gets to
/// finish its requests, which avoids duplicates; a frozen one has been silent for longer already.
const RETIRED_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct ConnectionState {
    address: String,
    table: Mutex<PendingRequests>,
    /// Counts responses that no caller waits for.
    unmatched: Counter,
    /// Triggered when the connection closes.
    pub(super) closed: CancellationToken,
}

/// Locked briefly, and never across an await.
#[derive(Debug)]
struct PendingRequests {
    waiting: HashMap<i32, PendingRequest>,
    next_opaque: i32,
    last_received: Instant,
    /// The version code from the peer's latest response.
    version: Option<i32>,
    close_reason: Option<String>,
}

#[derive(Debug)]
struct PendingRequest {
    reply: oneshot::Sender<UpstreamResponse>,
    written: Option<Instant>,
}

/// A frame to write.
#[derive(Debug)]
pub(super) struct OutgoingFrame {
    pub(super) bytes: Bytes,
    /// The key in the pending table; `None` if no response is expected.
    pub(super) opaque: Option<i32>,
}

// === impl ConnectionState ===

impl ConnectionState {
    pub(super) fn new(address: &str, unmatched: Counter) -> Self {
        Self {
            address: address.to_owned(),
            table: Mutex::new(PendingRequests {
                waiting: HashMap::new(),
                next_opaque: 0,
                last_received: Instant::now(),
                version: None,
                close_reason: None,
            }),
            unmatched,
            closed: CancellationToken::new(),
        }
    }

    /// Allocates an opaque and a channel for its response.
    pub(super) fn register(
        &self,
    ) -> Result<(i32, oneshot::Receiver<UpstreamResponse>), UpstreamError> {
        let (sender, receiver) = oneshot::channel();
        let mut table = self.table.lock();
        if let Some(why) = &table.close_reason {
            return Err(self.error(why));
        }
        let opaque = table.allocate_opaque();
        let waiting = PendingRequest { reply: sender, written: None };
        table.waiting.insert(opaque, waiting);
        Ok((opaque, receiver))
    }

    /// Allocates an opaque for a oneway request.
    pub(super) fn unused_opaque(&self) -> i32 {
        self.table.lock().allocate_opaque()
    }

    /// Removes a request whose caller has stopped waiting.
    pub(super) fn forget(&self, opaque: i32) {
        self.table.lock().waiting.remove(&opaque);
    }

    /// Keeps the frames that have no opaque or whose caller is still waiting.
    pub(super) fn retain_pending(&self, frames: &mut Vec<OutgoingFrame>) {
        let table = self.table.lock();
        frames.retain(|frame| frame.opaque.is_none_or(|o| table.waiting.contains_key(&o)));
    }

    /// Records that these requests were written to the socket.
    pub(super) fn mark_written(&self, opaques: impl Iterator<Item = i32>) {
        let now = Instant::now();
        let mut table = self.table.lock();
        for opaque in opaques {
            // The entry is missing if the response has already arrived.
            if let Some(waiting) = table.waiting.get_mut(&opaque) {
                waiting.written = Some(now);
            }
        }
    }

    pub(super) fn mark_received(&self) {
        self.table.lock().last_received = Instant::now();
    }

    /// Passes responses to their callers, and counts those without one.
    pub(super) fn deliver(&self, responses: &mut Vec<(Frame, Header)>) {
        let now = Instant::now();
        let mut deliveries = Vec::with_capacity(responses.len());
        let mut table = self.table.lock();
        for (frame, header) in responses.drain(..) {
            table.version = Some(header.version);
            let Some(waiting) = table.waiting.remove(&header.opaque) else {
                self.unmatched.inc();
                continue;
            };
            let written = waiting.written.unwrap_or(now);
            deliveries.push((waiting.reply, UpstreamResponse { frame, header, written }));
        }
        drop(table);
        for (reply, received) in deliveries {
            if reply.send(received).is_err() {
                // The caller stopped waiting after the lock was released.
                self.unmatched.inc();
            }
        }
    }

    /// Closes the connection and fails all pending requests. Only the first reason is kept.
    pub(super) fn close(&self, why: &str) {
        let mut table = self.table.lock();
        table.close_reason.get_or_insert_with(|| why.to_owned());
        let waiting = std::mem::take(&mut table.waiting);
        drop(table);
        self.closed.cancel();
        // This wakes the callers, which must find the connection closed.
        drop(waiting);
    }

    /// Runs the reader or the writer while the connection is open. Its result is the close reason.
    pub(super) async fn close_after(self: Arc<Self>, task: impl Future<Output = String>) {
        tokio::select! {
            biased;
            () = self.closed.cancelled() => {}
            why = task => self.close(&why),
        }
    }

    /// Closes the connection once nothing has been received for [`RETIRED_IDLE_TIMEOUT`].
    pub(super) async fn close_when_idle(self: Arc<Self>) {
        while self.last_received().elapsed() < RETIRED_IDLE_TIMEOUT {
            if timeout_at(self.last_received() + RETIRED_IDLE_TIMEOUT, self.closed.cancelled())
                .await
                .is_ok()
            {
                return;
            }
        }
        self.close("the broker was replaced and does not respond");
    }

    /// Builds a timeout error. If `silence` requires it, closes a connection that has received
    /// nothing since `silent_since`.
    pub(super) fn on_timeout(
        &self,
        silent_since: Instant,
        timeout: Duration,
        silence: Silence,
    ) -> UpstreamError {
        if silence == Silence::Ends && self.last_received() <= silent_since {
            self.close(&format!("nothing received for {timeout:?}"));
        }
        UpstreamError::Timeout { address: self.address.clone(), after: timeout }
    }

    pub(super) fn last_received(&self) -> Instant {
        self.table.lock().last_received
    }

    pub(super) fn version(&self) -> Option<i32> {
        self.table.lock().version
    }

    pub(super) fn pending(&self) -> usize {
        self.table.lock().waiting.len()
    }

    /// Number of pending requests that were started before this one.
    pub(super) fn pending_before(&self, opaque: i32) -> usize {
        self.table.lock().waiting.keys().filter(|other| opaque.wrapping_sub(**other) > 0).count()
    }

    pub(super) fn closed_error(&self) -> UpstreamError {
        let table = self.table.lock();
        let why = table.close_reason.as_deref().unwrap_or("no longer used");
        self.error(why)
    }

    pub(super) fn error(&self, why: &str) -> UpstreamError {
        UpstreamError::Closed { address: self.address.clone(), why: why.to_owned() }
    }
}

// === impl PendingRequests ===

impl PendingRequests {
    fn allocate_opaque(&mut self) -> i32 {
        loop {
            let opaque = self.next_opaque;
            self.next_opaque = self.next_opaque.wrapping_add(1);
            if !self.waiting.contains_key(&opaque) {
                return opaque;
            }
        }
    }
}
