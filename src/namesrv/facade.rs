//! The listener that clients use as their name server.
//!
//! Accepts connections, reads frames and passes them to the `response` module. A connection's
//! requests run concurrently, and responses are written as they complete. Memory is allocated for
//! bytes received, not for a declared length, and a slow connection does not block the others.

mod acting_master;
mod client_routing;
mod response;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::join_all;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use self::client_routing::ClientRouting;
use self::client_routing::should_leave;
use self::response::{FacadeResponse, Responder};
use super::endpoints::Endpoints;
use super::routes::LastRoutes;
use crate::clock::Clock;
use crate::metrics::{Metrics, Why};
use crate::net::accept::accept;
use crate::net::connection_gate::ConnectionGate;
use crate::net::descriptor_budget::{ClientPort, DescriptorBudget};
use crate::net::handshake::Handshake;
use crate::net::reset::ClientStream;
use crate::net::stream::MaybeTlsStream;
use crate::remoting::frame::{Frame, PREFIX_LEN, Prefix, foreign_protocol};
use crate::remoting::header::Header;
use crate::shutdown::{Stage, Stopping};
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::util::budget::{Budget, BudgetPermit};
use crate::util::log_limit::LogLimiter;

/// The same idle timeout as a stock name server's.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// During shutdown, or while only a peer can serve sends: the idle time after which a client is
/// disconnected, and the maximum wait.
const SHUTDOWN_DISCONNECT: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
/// As above, when the proxy cannot serve routes. Shorter, because each failed query fails a send.
const FAILOVER_DISCONNECT: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(1));
/// Concurrent requests per connection. Further requests stay in the socket.
const MAX_IN_FLIGHT: usize = 64;
/// The time limit for receiving a large frame, which occupies part of the memory budget.
const LARGE_FRAME_TIMEOUT: Duration = Duration::from_secs(30);
/// Frames up to this size are not counted against the budget.
const MAX_SMALL_FRAME_BYTES: usize = 16 * 1024;
const MIN_READ_BYTES: usize = 4 * 1024;
/// The largest step in which a frame's buffer grows.
const MAX_READ_BYTES: usize = 256 * 1024;

/// The facade's dependencies.
#[derive(Clone)]
pub struct Parts {
    /// The real name servers.
    pub nameservers: NameServers,
    /// The broker table, which route responses update.
    pub cluster: Cluster,
    /// The proxy ports to advertise.
    pub endpoints: Endpoints,
    /// Cached routes, served while no name server responds.
    pub routes: LastRoutes,
    /// The memory budget for frames over 16 KiB.
    pub budget: Budget,
    /// Counts rejected connections.
    pub metrics: Metrics,
    /// The clock for log rate limiting.
    pub clock: Arc<dyn Clock>,
    /// The shutdown signal.
    pub stopping: Stopping,
}

/// A listener, and the routing for its clients.
pub type NameServerPort = (TcpListener, watch::Receiver<ClientRouting>);

/// Serves until shutdown reaches [`Stage::LameDuck`], then closes the listeners and waits for all
/// connections to close. A connection closes when its client goes idle, at [`Stage::Draining`] once
/// its in-flight requests have completed, or at [`Stage::Cut`] at the latest.
pub async fn run(
    ports: Vec<NameServerPort>,
    parts: Parts,
    handshake: Handshake,
    descriptors: DescriptorBudget,
) {
    let gate = ConnectionGate::new(
        ClientPort::NameServer,
        descriptors,
        &parts.metrics,
        Arc::clone(&parts.clock),
    );
    let log_limiter = LogLimiter::default();
    let facade =
        Arc::new(Facade { parts, log_limiter, gate, tasks: TaskTracker::new(), handshake });
    join_all(ports.into_iter().map(|port| facade.accept(port))).await;
    facade.tasks.close();
    facade.tasks.wait().await;
    facade.parts.routes.flush().await;
}

struct Facade {
    parts: Parts,
    log_limiter: LogLimiter,
    gate: ConnectionGate,
    tasks: TaskTracker,
    handshake: Handshake,
}

impl Facade {
    async fn accept(self: &Arc<Self>, (listener, routing): NameServerPort) {
        let responder = Arc::new(Responder { parts: self.parts.clone(), routing });
        let mut stopping = self.parts.stopping.clone();
        let failed = |err| {
            if let Some(unlogged) = self.may_log("accept") {
                tracing::error!(%err, unlogged, "cannot accept on the name server port");
            }
        };
        loop {
            let (socket, peer) = tokio::select! {
                biased;
                () = stopping.reached(Stage::LameDuck) => return,
                accepted = accept(&listener, failed) => accepted,
            };
            self.open(socket, peer, Arc::clone(&responder));
        }
    }

    fn open(self: &Arc<Self>, socket: TcpStream, mut peer: SocketAddr, responder: Arc<Responder>) {
        let Some(permit) = self.gate.admit(peer) else { return };
        let facade = Arc::clone(self);
        self.tasks.spawn(async move {
            let served = facade.serve_connection(socket, &mut peer, &responder, permit.revoked());
            if let Err(ConnectionRejection { kind, why }) = served.await {
                facade.parts.metrics.session_rejected.get_or_create(&Why { why: kind }).inc();
                if let Some(unlogged) = facade.may_log(kind) {
                    tracing::warn!(%peer, kind, why, unlogged, "name server connection closed");
                }
            }
            drop(permit);
        });
    }

    /// Replaces `peer` with the client behind it.
    async fn serve_connection(
        &self,
        socket: TcpStream,
        peer: &mut SocketAddr,
        responder: &Arc<Responder>,
        revoked: CancellationToken,
    ) -> Result<(), ConnectionRejection> {
        let mut stopping = self.parts.stopping.clone();
        let handshake = tokio::select! {
            biased;
            handshake = self.handshake.run(socket, *peer) => handshake,
            () = stopping.reached(Stage::LameDuck) => return Ok(()),
            () = revoked.cancelled() => return Ok(()),
        };
        let stream;
        (stream, *peer) = match handshake {
            Ok(negotiated) => negotiated,
            Err(why) => {
                let rejected = |kind| Err(ConnectionRejection { kind, why: why.to_string() });
                return why.kind().map_or(Ok(()), rejected);
            }
        };
        let mut connection = Connection::new(stream, responder);
        let result = revoked.run_until_cancelled(connection.run(stopping)).await.unwrap_or(Ok(()));
        if connection.disconnect.is_some() || revoked.is_cancelled() {
            ClientStream::new(connection.socket).close().await;
        }
        result
    }

    fn may_log(&self, kind: &'static str) -> Option<u64> {
        self.log_limiter.may_log(kind, self.parts.clock.monotonic())
    }
}

/// Why a client's input caused its connection to be closed.
struct ConnectionRejection {
    /// A metric label: the detected protocol, or the kind of error.
    kind: &'static str,
    why: String,
}

/// The memory budget reserved for a large frame while it is being read.
struct FrameReservation {
    permit: BudgetPermit,
    deadline: Instant,
}

struct Connection<'a> {
    socket: MaybeTlsStream,
    responder: &'a Arc<Responder>,
    buffer: BytesMut,
    reservation: Option<FrameReservation>,
    /// No frame has been decoded yet, so invalid input may be another protocol.
    is_first_frame: bool,
    requests: JoinSet<FacadeResponse>,
    /// The time of the last read or write.
    last_active: Instant,
    /// The idle timeout and the deadline of a scheduled disconnect. A client only tries its next
    /// name server address after its connection has closed.
    disconnect: Option<(Duration, Instant)>,
}

impl<'a> Connection<'a> {
    fn new(socket: MaybeTlsStream, responder: &'a Arc<Responder>) -> Self {
        Self {
            socket,
            responder,
            buffer: BytesMut::new(),
            reservation: None,
            is_first_frame: true,
            requests: JoinSet::new(),
            last_active: Instant::now(),
            disconnect: None,
        }
    }

    /// Returns `Ok` on a disconnect or shutdown. Requests still in flight are abandoned.
    async fn run(&mut self, mut stopping: Stopping) -> Result<(), ConnectionRejection> {
        // Avoids waiting for delayed ACKs. A failure only affects latency.
        drop(self.socket.socket().set_nodelay(true));
        let mut stopping_soon = stopping.clone();
        let mut routing = self.responder.routing.clone();
        let budget = &self.responder.parts.budget;
        let mut stage = Stage::Running;
        loop {
            let draining = stage == Stage::Draining;
            if !draining {
                self.spawn_requests()?;
            }
            let busy = !self.requests.is_empty();
            if draining && !busy {
                return Ok(());
            }
            let reading = !draining && self.requests.len() < MAX_IN_FLIGHT;
            let next = if stage == Stage::Running { Stage::LameDuck } else { Stage::Draining };
            let close_at = self.close_at();
            tokio::select! {
                () = stopping.reached(Stage::Cut) => return Ok(()),
                () = stopping_soon.reached(next), if !draining => {
                    stage = next;
                    self.schedule_disconnect(SHUTDOWN_DISCONNECT);
                }
                true = should_leave(&mut routing), if self.disconnect.is_none() => {
                    self.schedule_disconnect(SHUTDOWN_DISCONNECT);
                }
                Some(done) = self.requests.join_next(), if busy => {
                    let FacadeResponse { frame, should_disconnect } = done.unwrap_or_default();
                    if should_disconnect {
                        self.schedule_disconnect(FAILOVER_DISCONNECT);
                    }
                    if !self.write(&frame, &mut stopping).await {
                        return Ok(());
                    }
                    self.last_active = Instant::now();
                }
                read = read(&mut self.socket, &mut self.buffer, &mut self.reservation, budget),
                    if reading =>
                {
                    match read {
                        Ok(1..) => self.last_active = Instant::now(),
                        Ok(0) | Err(_) => return Ok(()),
                    }
                }
                () = sleep_until(close_at), if !busy => return Ok(()),
            }
        }
    }

    /// Disconnects the client after its current run of requests, so that it fails over.
    fn schedule_disconnect(&mut self, (idle, max_wait): (Duration, Duration)) {
        self.disconnect.get_or_insert_with(|| (idle, Instant::now() + max_wait));
    }

    /// When to close the connection, provided that no request is in flight.
    fn close_at(&self) -> Instant {
        match self.disconnect {
            Some((idle, deadline)) => deadline.min(self.last_active + idle),
            None => self.last_active + IDLE_TIMEOUT,
        }
    }

    /// Returns `false` if the client has disconnected or stopped reading, or shutdown timed out.
    async fn write(&mut self, response: &[u8], stopping: &mut Stopping) -> bool {
        tokio::select! {
            written = timeout(IDLE_TIMEOUT, self.socket.write_all(response)) => matches!(written, Ok(Ok(()))),
            () = stopping.reached(Stage::Cut) => false,
        }
    }

    /// Spawns a task for each complete frame, up to [`MAX_IN_FLIGHT`].
    fn spawn_requests(&mut self) -> Result<(), ConnectionRejection> {
        while self.requests.len() < MAX_IN_FLIGHT {
            let taken = Frame::take(&mut self.buffer);
            let Some(frame) = taken.map_err(|err| self.rejection(&err.to_string()))? else {
                break;
            };
            let header = Header::decode_shared(frame.serialize(), &frame.shared_header())
                .map_err(|err| self.rejection(&err.to_string()))?;
            self.is_first_frame = false;
            let responder = Arc::clone(self.responder);
            let permit = self.reservation.take().map(|reservation| reservation.permit);
            self.requests.spawn(async move {
                let response = responder.respond(frame, header).await;
                drop(permit);
                response
            });
        }
        if self.buffer.is_empty() {
            // Release the buffer, so that idle connections use no memory.
            self.buffer = BytesMut::new();
        }
        Ok(())
    }

    fn rejection(&self, why: &str) -> ConnectionRejection {
        let protocol = foreign_protocol(&self.buffer).filter(|_| self.is_first_frame);
        ConnectionRejection { kind: protocol.unwrap_or("not a frame"), why: why.to_owned() }
    }
}

/// Reads the available bytes. A large frame first reserves memory budget; its buffer then grows as
/// data arrives, until its deadline. Cancel safe.
async fn read(
    socket: &mut MaybeTlsStream,
    buffer: &mut BytesMut,
    reservation: &mut Option<FrameReservation>,
    budget: &Budget,
) -> io::Result<usize> {
    let partial = Prefix::parse(buffer).ok().flatten();
    let frame_len = partial.map_or(PREFIX_LEN, |prefix| prefix.frame_len());
    if frame_len > MAX_SMALL_FRAME_BYTES && reservation.is_none() {
        let permit = budget.take(frame_len).await;
        *reservation =
            Some(FrameReservation { permit, deadline: Instant::now() + LARGE_FRAME_TIMEOUT });
    }
    loop {
        match reservation {
            Some(reservation) => timeout_at(reservation.deadline, socket.readable()).await?,
            None => socket.readable().await,
        }
        let missing = frame_len.saturating_sub(buffer.len());
        buffer.reserve(missing.clamp(MIN_READ_BYTES, MAX_READ_BYTES));
        if let Some(read) = socket.read_now(buffer).await {
            return read;
        }
    }
}
