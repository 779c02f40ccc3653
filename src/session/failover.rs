//! Lets a client continue at a peer without waiting for a timeout.

use std::collections::HashSet;
use std::future::pending;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::frame_tracker::FrameTracker;
use crate::net::stream::MaybeTlsStream;
use crate::peers::Peers;
use crate::remoting::code::{request, response};
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::header::Header;
use crate::remoting::header_peek::HeaderPeek;
use crate::shutdown::{Stage, Stopping};

/// A Java client cannot decode this frame, so it closes the connection and fails its pending
/// requests. A reset does the same, but a load balancer may turn it into an ordinary close.
const EMPTY_FRAME: [u8; 4] = [0; 4];
/// One for each queue of a consumer. Further ones wait for the client's timeout.
const MAX_LONG_POLLS: usize = 4096;
/// A close reads polls for at least this long. Other requests that arrive meanwhile are lost.
const MIN_POLL_WAIT: Duration = Duration::from_millis(50);
/// The longest wait for the poll that follows a response. A busy consumer can take over 100 ms.
const MAX_POLL_WAIT: Duration = Duration::from_millis(400);
/// Time for a load balancer to notice that this proxy is stopping.
const HEALTH_CHECK_DELAY: Duration = Duration::from_secs(5);
/// Clients send a heartbeat every 30 s.
const NEXT_HEARTBEAT: Duration = Duration::from_secs(35);

/// The state of one connection of a proxy that has peers.
pub(super) struct Failover {
    peers: Arc<Peers>,
    is_java: OnceLock<bool>,
    /// `None` if the client has never sent a long poll.
    long_polls: Mutex<Option<LongPolls>>,
    /// Whether relaying has ended between two frames, so that further ones can be written.
    is_drained: AtomicBool,
}

/// The long polls of a consumer.
#[derive(Default)]
struct LongPolls {
    /// The opaques of the polls without a response.
    in_flight: HashSet<i32>,
    /// A consumer polls again after each response. This many of those polls have not arrived.
    expected: usize,
    /// When to stop expecting them. Each response extends it. The poll of a queue that the consumer
    /// has given up never comes, so it is expected until the responses pause.
    expected_until: Option<Instant>,
}

impl LongPolls {
    fn deadline(&self) -> Option<Instant> {
        self.expected_until.filter(|_| self.expected > 0)
    }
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
            polls.expected = polls.expected.saturating_sub(1);
            if polls.in_flight.len() < MAX_LONG_POLLS {
                polls.in_flight.insert(peek.opaque);
            }
        }
    }

    pub(super) fn on_response(&self, peek: HeaderPeek) {
        if peek.is_response()
            && let Some(polls) = &mut *self.long_polls.lock()
            && polls.in_flight.remove(&peek.opaque)
        {
            let now = Instant::now();
            polls.expected = if polls.deadline() > Some(now) { polls.expected + 1 } else { 1 };
            polls.expected_until = Some(now + MAX_POLL_WAIT);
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
        timeout(MAX_POLL_WAIT, self.collect_long_polls(client)).await.unwrap_or(Ok(()))?;
        // C++ clients up to 1.2.4 repeat a poll at once. They use a new connection for it only if
        // the close arrives in the same packet as the response.
        SockRef::from(client.socket()).set_tcp_cork(true)?;
        client.write_all(&self.reject_long_polls()).await?;
        client.shutdown().await
    }

    fn is_consumer(&self) -> bool {
        self.long_polls.lock().is_some()
    }

    /// Reads requests without relaying them, until a poll has followed each recent response.
    async fn collect_long_polls(&self, client: &mut MaybeTlsStream) -> io::Result<()> {
        let (mut tracker, mut buffer) = (FrameTracker::default(), Vec::with_capacity(4096));
        let min_deadline = Instant::now() + MIN_POLL_WAIT;
        loop {
            let expected_until = self.long_polls.lock().as_ref().and_then(LongPolls::deadline);
            let deadline = expected_until.map_or(min_deadline, |it| it.max(min_deadline));
            match timeout_at(deadline, client.split().0.read_buf(&mut buffer)).await {
                Ok(Ok(1..)) => tracker.advance(&buffer, |peek, _| self.on_request(peek)),
                Ok(Ok(0)) | Err(_) => return Ok(()),
                Ok(Err(err)) => return Err(err),
            };
            buffer.clear();
        }
    }

    fn reject_long_polls(&self) -> Vec<u8> {
        let mut frames = Vec::new();
        let mut poll = Command::request(0, &[], Bytes::new());
        // C++ clients read no other format.
        poll.serialize = SerializeType::Json;
        for opaque in self.long_polls.lock().take().unwrap_or_default().in_flight {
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

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::disk::Disk;
    use crate::peers::PeerNetwork;

    fn failover() -> Failover {
        let network = PeerNetwork::default();
        let (admin, dir) = (([127, 0, 0, 1], 0).into(), tempfile::tempdir().unwrap());
        let scope = Box::new(|| None);
        let peers = Peers::new(vec![], admin, &Disk::default(), dir.path(), 1, network, scope);
        Failover::new(peers.unwrap().into())
    }

    fn poll(opaque: i32) -> Command {
        let mut poll = Command::request(request::PULL_MESSAGE, &[], Bytes::new());
        poll.header.opaque = opaque;
        poll
    }

    fn relay_poll(failover: &Failover, opaque: i32) {
        FrameTracker::default()
            .advance(&poll(opaque).encode(), |peek, _| failover.on_request(peek));
    }

    fn relay_response(failover: &Failover, opaque: i32) {
        let response = poll(opaque).reply(response::SUCCESS, None).encode();
        FrameTracker::default().advance(&response, |peek, _| failover.on_response(peek));
    }

    fn complete(failover: &Failover, opaque: i32) {
        relay_poll(failover, opaque);
        relay_response(failover, opaque);
    }

    /// Returns how long the end of the requests takes, and the number of rejected polls.
    async fn close(failover: &Failover, next_poll_after: Duration) -> (Duration, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut server = listener.accept().await.unwrap().0.into();
        failover.on_drained();
        let start = Instant::now();
        let next_poll = async {
            sleep(next_poll_after).await;
            client.write_all(&poll(-1).encode()).await.unwrap();
            pending().await
        };
        tokio::select! {
            result = failover.end_requests(&mut server) => result.unwrap(),
            () = next_poll => {}
        }
        let (elapsed, mut frames, mut rejected) = (start.elapsed(), Vec::new(), 0);
        client.read_to_end(&mut frames).await.unwrap();
        FrameTracker::default().advance(&frames, |_, _| rejected += 1);
        (elapsed, rejected)
    }

    #[tokio::test(start_paused = true)]
    async fn a_close_waits_for_the_poll_that_follows_a_recent_response() {
        let busy = failover();
        complete(&busy, 1);
        assert_eq!(close(&busy, Duration::from_millis(200)).await.1, 1);

        // This consumer has given its queue up.
        let rebalanced = failover();
        complete(&rebalanced, 1);
        sleep(MAX_POLL_WAIT).await;
        assert_eq!(close(&rebalanced, Duration::MAX).await, (MIN_POLL_WAIT, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_close_waits_for_a_consumer_that_is_always_one_poll_behind() {
        let lagging = failover();
        [0, 1].into_iter().for_each(|opaque| relay_poll(&lagging, opaque));
        relay_response(&lagging, 0);
        for opaque in 1..10 {
            sleep(Duration::from_millis(100)).await;
            relay_response(&lagging, opaque);
            relay_poll(&lagging, opaque + 1);
        }
        assert_eq!(close(&lagging, Duration::from_millis(100)).await.1, 2);
    }
}
