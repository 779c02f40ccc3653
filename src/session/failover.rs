//! Lets a client continue at a peer without waiting for a timeout.

use std::collections::HashSet;
use std::future::pending;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use socket2::SockRef;
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};

use super::frame_tracker::FrameTracker;
use crate::net::stream::MaybeTlsStream;
use crate::peers::Peers;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::header::Header;
use crate::remoting::header_peek::HeaderPeek;
use crate::shutdown::{Stage, Stopping};
use crate::sync::Mutex;

/// A Java client cannot decode this frame, so it closes the connection and fails its pending
/// requests. A reset does the same, but a load balancer may turn it into an ordinary close.
const EMPTY_FRAME: [u8; 4] = [0; 4];
/// One for each queue of a consumer. Further ones wait for the client's timeout.
const MAX_LONG_POLLS: usize = 4096;
/// Time for a consumer to send the polls that follow its last responses.
const NEXT_POLL_DELAY: Duration = Duration::from_millis(50);
/// Time for a load balancer to notice that this proxy is stopping.
const HEALTH_CHECK_DELAY: Duration = Duration::from_secs(5);
/// Clients send a heartbeat every 30 s.
const NEXT_HEARTBEAT: Duration = Duration::from_secs(35);

/// The state of one connection of a proxy that has peers.
pub(super) struct Failover {
    peers: Arc<Peers>,
    is_java: OnceLock<bool>,
    /// The opaques of the long polls in flight. `None` if the client has never sent one.
    long_polls: Mutex<Option<HashSet<i32>>>,
    /// Whether relaying has ended between two frames, so that further ones can be written.
    is_drained: AtomicBool,
}

impl Failover {
    pub(super) fn new(peers: Arc<Peers>) -> Self {
        Self {
            peers,
            is_java: OnceLock::new(),
            long_polls: Mutex::new(None),
            is_drained: false.into(),
        }
    }

    pub(super) fn record_language(&self, serialize: SerializeType, header: &[u8]) {
        let is_java = || Header::decode(serialize, header).is_ok_and(|it| it.language == "JAVA");
        self.is_java.get_or_init(is_java);
    }

    pub(super) fn on_request(&self, peek: HeaderPeek) {
        if peek.expects_response() && request::LONG_POLLS.contains(&peek.code) {
            let mut polls = self.long_polls.lock();
            let polls = polls.get_or_insert_default();
            if polls.len() < MAX_LONG_POLLS {
                polls.insert(peek.opaque);
            }
        }
    }

    pub(super) fn on_response(&self, peek: HeaderPeek) {
        if peek.is_response()
            && let Some(polls) = &mut *self.long_polls.lock()
        {
            polls.remove(&peek.opaque);
        }
    }

    pub(super) fn on_drained(&self) {
        self.is_drained.store(true, Ordering::Relaxed);
    }

    /// Ends the client's pending requests before the connection closes.
    pub(super) async fn end_requests(&self, client: &mut MaybeTlsStream) -> io::Result<()> {
        if !self.is_drained.load(Ordering::Relaxed) {
            return Ok(());
        }
        if self.is_java.get() == Some(&true) {
            let mut frames = self.reject_long_polls();
            if self.peers.shares_address() {
                frames.extend(EMPTY_FRAME);
            }
            return client.write_all(&frames).await;
        }
        if !self.is_consumer() {
            return Ok(());
        }
        timeout(NEXT_POLL_DELAY, self.collect_long_polls(client)).await.unwrap_or(Ok(()))?;
        // C++ clients up to 1.2.4 repeat a poll at once. They use a new connection for it only if
        // the close arrives in the same packet as the response.
        SockRef::from(client.socket()).set_tcp_cork(true)?;
        client.write_all(&self.reject_long_polls()).await?;
        client.shutdown().await
    }

    fn is_consumer(&self) -> bool {
        self.long_polls.lock().is_some()
    }

    /// Reads requests without relaying them.
    async fn collect_long_polls(&self, client: &mut MaybeTlsStream) -> io::Result<()> {
        let (mut tracker, mut buffer) = (FrameTracker::default(), Vec::with_capacity(4096));
        while client.split().0.read_buf(&mut buffer).await? > 0 {
            tracker.advance(&buffer, |peek, _| self.on_request(peek));
            buffer.clear();
        }
        Ok(())
    }

    fn reject_long_polls(&self) -> Vec<u8> {
        let mut frames = Vec::new();
        let mut poll = Command::request(0, &[], Bytes::new());
        // C++ clients read no other format.
        poll.serialize = SerializeType::Json;
        for opaque in self.long_polls.lock().take().unwrap_or_default() {
            poll.header.opaque = opaque;
            let remark = "the timer proxy closes this connection; repeat the request";
            frames.extend_from_slice(&poll.reply(response::SYSTEM_BUSY, Some(remark)).encode());
        }
        frames
    }

    /// Returns 5 s into the lame duck period, for a consumer behind a load balancer. Its route does
    /// not change, so it moves only when its connection closes.
    pub(super) async fn consumer_should_move(&self, mut stopping: Stopping) {
        if stopping.stage() == Stage::Running {
            stopping.reached(Stage::LameDuck).await;
            sleep(HEALTH_CHECK_DELAY).await;
            if self.is_consumer() && self.peers.shares_address() {
                return;
            }
        }
        pending().await
    }
}

/// Keeps a consumer registered at the broker until it has sent a heartbeat through a peer.
pub(super) async fn keep_registered(upstream: MaybeTlsStream, mut stopping: Stopping) {
    timeout(NEXT_HEARTBEAT, stopping.reached(Stage::Draining)).await.ok();
    drop(upstream);
}
