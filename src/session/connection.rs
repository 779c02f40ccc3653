//! The connection state that both relay directions share, and the reasons for closing.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::SessionShared;
use super::broker_port::BrokerPort;
use super::consumer::Consumer;
use super::context::RequestContext;
use super::failover::Failover;
use super::frame_tracker::RawHeader;
use super::in_flight::InFlightRequests;
use super::producer_clock::ProducerClock;
use super::response_queue::ResponseQueue;
use super::throttle::Throttle;
use crate::admission::Admission;
use crate::net::local_address::is_same_host;
use crate::overload::MAX_CHANGE_WAIT;
use crate::remoting::code::{request, response};
use crate::remoting::header::Header;
use crate::remoting::header_peek::HeaderPeek;
use crate::remoting::{message_id, scan};
use crate::session::commit::relayed_half_cache::{ConnectionToken, KeyHash};
use crate::shutdown::Stage;

/// Closes a session that is idle in both directions. A live broker closes it after 120 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);
/// Time for in-flight requests after one side closes, so that the session ends promptly.
pub(super) const CLOSE_GRACE: Duration = Duration::from_millis(500);

/// The state that both directions share.
pub(super) struct Session {
    pub(super) shared: Arc<SessionShared>,
    pub(super) port: Arc<BrokerPort>,
    /// Address of the client, as text.
    pub(super) client: String,
    pub(super) responses: Arc<ResponseQueue>,
    pub(super) context: Arc<RequestContext>,
    token: ConnectionToken,
    pub(super) in_flight: InFlightRequests,
    pub(super) failover: Option<Box<Failover>>,
    pub(super) consumer: Option<Box<Consumer>>,
    halt: CancellationToken,
    opened_at: Instant,
    last_read_ms: AtomicU64,
}

/// Why a session closed.
#[derive(Debug)]
pub(super) enum CloseReason {
    /// The client closed (`None`) or its connection failed.
    Client(Option<io::Error>),
    /// The broker closed (`None`) or its connection failed.
    Broker(Option<io::Error>),
    /// The broker closed an idle VIP connection. The client stays connected.
    VipUpstreamClosed,
    /// There is no broker, or it cannot be reached.
    BrokerDown,
    /// The client sent invalid data. The metric label is the detected protocol or kind of error.
    Rejected { label: &'static str, detail: String },
    /// The client has stopped in the middle of a frame that is being buffered.
    Stalled,
    /// Graceful shutdown: every accepted request has its response.
    Drained,
    /// Graceful shutdown: a load balancer takes the consumer to a peer.
    ConsumerMoved,
    /// The shutdown timeout expired.
    ShutdownTimeout,
    /// The broker's address changed.
    BrokerMoved,
    /// Neither side sent data for [`IDLE_TIMEOUT`].
    Idle,
    /// The proxy needs the file descriptors.
    Shed,
}

impl Session {
    pub(super) fn new(
        shared: Arc<SessionShared>,
        port: Arc<BrokerPort>,
        peer: SocketAddr,
        local: SocketAddr,
        accepted_at: Duration,
    ) -> Self {
        let (client, responses) = (peer.to_string(), ResponseQueue::new());
        let admission = shared.admission(port.broker.clone(), client.clone());
        let is_local = is_same_host(peer.ip(), local.ip());
        let admission = Arc::new(Admission { is_local, ..admission });
        let masters = shared.parts.brokers.master_count();
        let context = Arc::new(RequestContext {
            shared: Arc::clone(&shared),
            port: Arc::clone(&port),
            host: port.host.unwrap_or(local.ip()),
            client_ip: peer.ip().to_canonical().to_string().into(),
            actors: Default::default(),
            responses: Arc::clone(&responses),
            admission,
            sequencer: Default::default(),
            fence: shared.fence_token(),
            producer_clock: Mutex::new(ProducerClock::new(accepted_at)),
            throttle: Throttle::new(masters),
        });
        Self {
            failover: shared.parts.requests.failover().map(Box::new),
            consumer: Consumer::new(&shared.parts.consumers, peer, local),
            shared,
            port,
            client,
            responses,
            context,
            token: ConnectionToken::default(),
            in_flight: InFlightRequests::default(),
            halt: CancellationToken::new(),
            opened_at: Instant::now(),
            last_read_ms: AtomicU64::new(0),
        }
    }

    /// Resets the idle timer after a read from either side.
    pub(super) fn record_activity(&self) {
        self.last_read_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    /// Called at the first frame, because a health check only connects.
    pub(super) fn record_client(&self) {
        self.context.admission.state.has_clients.store(true, Ordering::Relaxed);
    }

    /// Tracks a client frame that is relayed unchanged.
    pub(super) fn track_relayed(&self, peek: Option<HeaderPeek>, header: &[u8]) {
        if let Some(peek) = peek {
            let is_send = request::SENDS.contains(&peek.code);
            let has_traffic = &self.context.admission.state.has_traffic;
            if (is_send || peek.code == request::PULL_MESSAGE)
                && !has_traffic.load(Ordering::Relaxed)
            {
                has_traffic.store(true, Ordering::Relaxed);
            }
            let is_half = is_send && scan::may_be_half(header);
            let key = if is_half { scan::unique_key(header) } else { None };
            let key = key.map(|key| self.shared.parts.requests.commits.relayed_halves.hash(key));
            self.track_request(peek, key);
        }
    }

    /// Caches the broker's response to a relayed half message, so its commit can be relayed too.
    pub(super) fn cache_relayed_half(&self, key: KeyHash, head: RawHeader<'_>) {
        let requests = &self.shared.parts.requests;
        let Ok(header) = Header::decode(head.serialize, head.bytes) else { return };
        let id = header.ext.get("msgId").and_then(|id| std::str::from_utf8(id).ok());
        if header.code == response::SUCCESS
            && let Some(offset) = id.and_then(message_id::offset)
        {
            requests.commits.relayed_halves.insert(
                &self.port.broker.name,
                offset,
                key,
                &self.token,
            );
        }
    }

    /// Tracks a request until the broker responds.
    pub(super) fn track_request(&self, peek: HeaderPeek, half_key: Option<KeyHash>) {
        let read_ms = self.last_read_ms.load(Ordering::Relaxed);
        self.in_flight.on_request(peek, read_ms, half_key);
        if peek.code != request::HEART_BEAT {
            let read_at = self.opened_at + Duration::from_millis(read_ms);
            self.context.throttle.on_other_traffic(read_at);
        }
        self.failover.iter().for_each(|it| it.on_request(peek));
    }

    /// How much longer to wait for the broker's responses; `None` if none is expected.
    pub(super) fn remaining_wait(&self) -> Option<Duration> {
        let now = self.now_ms();
        self.in_flight.last_deadline(now).map(|deadline| Duration::from_millis(deadline - now))
    }

    /// Asks the inbound direction to stop reading from the client.
    pub(super) fn halt(&self) {
        self.halt.cancel();
    }

    pub(super) fn is_halted(&self) -> bool {
        self.halt.is_cancelled()
    }

    /// Waits until [`Session::halt`] is called.
    pub(super) async fn halted(&self) {
        self.halt.cancelled().await;
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.opened_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn idle_timeout(&self) {
        loop {
            let last = Duration::from_millis(self.last_read_ms.load(Ordering::Relaxed));
            let deadline = self.opened_at + last + IDLE_TIMEOUT;
            if Instant::now() >= deadline {
                return;
            }
            sleep_until(deadline).await;
        }
    }

    /// Waits for a broker address change, the idle timeout, a revoked permit or shutdown.
    pub(super) async fn interrupted(
        &self,
        mut target: watch::Receiver<Option<String>>,
        address: &str,
        revoked: &CancellationToken,
    ) -> CloseReason {
        let mut stopping = self.shared.parts.stopping.clone();
        let should_move =
            self.failover.as_ref().map(|it| Box::pin(it.consumer_should_move(stopping.clone())));
        let has_moved = |now: &Option<String>| now.as_deref() != Some(address);
        tokio::select! {
            Some(()) = OptionFuture::from(should_move) => CloseReason::ConsumerMoved,
            // It fails if the endpoint table is dropped.
            Ok(()) = target.wait_for(has_moved).map_ok(drop) => CloseReason::BrokerMoved,
            () = self.idle_timeout() => CloseReason::Idle,
            () = revoked.cancelled() => CloseReason::Shed,
            () = stopping.reached(Stage::Draining) => CloseReason::Drained,
        }
    }

    /// Waits until [`CLOSE_GRACE`] after a halt, and longer if requests wait at the request gate.
    /// Never returns during shutdown, which has its own timeout.
    pub(super) async fn grace_expired(&self) {
        self.halted().await;
        if self.is_shutting_down() {
            return pending().await;
        }
        let had_waiting = self.context.throttle.has_waiting();
        sleep(CLOSE_GRACE).await;
        if had_waiting || self.context.throttle.has_waiting() {
            sleep(MAX_CHANGE_WAIT.get()).await;
        }
    }

    pub(super) fn is_shutting_down(&self) -> bool {
        matches!(self.shared.parts.stopping.stage(), Stage::Draining | Stage::Cut)
    }
}
