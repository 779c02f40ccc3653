//! The listener that clients use as their name server.
//!
//! Accepts connections, reads frames and passes them to the `response` module. A connection's
//! requests run concurrently, and responses are written as they complete. Memory is allocated for
//! bytes received, not for a declared length, and a slow connection does not block the others.

mod acting_master;
mod replicas;
mod response;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::task::TaskTracker;

use self::response::{Answered, Answering};
use super::endpoints::Endpoints;
use super::routes::LastRoutes;
use crate::clock::Clock;
use crate::metrics::{Metrics, Why};
use crate::net::accept::accept;
use crate::net::reset::Client;
use crate::net::stream::Wire;
use crate::net::tls::Doorman;
use crate::remoting::frame::{Frame, PREFIX_LEN, Prefix, foreign_protocol};
use crate::remoting::header::Header;
use crate::shutdown::{Stage, Stopping};
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::util::budget::{Budget, Spent};
use crate::util::log_limit::Quiet;

/// The same idle timeout as a stock name server's.
const IDLE: Duration = Duration::from_secs(120);
/// During shutdown: the idle time after which a client is disconnected, and the maximum wait.
const STOPPING: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
/// As above, when the proxy cannot serve routes. Shorter, because each failed query fails a send.
const IN_VAIN: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// Concurrent requests per connection. Further requests stay in the socket.
const IN_FLIGHT: usize = 64;
/// The time limit for receiving a large frame, which occupies part of the memory budget.
const STALLED: Duration = Duration::from_secs(30);
/// Frames up to this size are not counted against the budget.
const SMALL: usize = 16 * 1024;
const READ: usize = 4 * 1024;
/// The largest step in which a frame's buffer grows.
const GROW: usize = 256 * 1024;

/// The facade's dependencies and limits.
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
    /// The connection limit. Further connections are closed immediately.
    pub max_connections: usize,
}

/// Serves until shutdown reaches [`Stage::LameDuck`], then closes the listener and waits for all
/// connections to close. A connection closes when its client goes idle, at [`Stage::Draining`] once
/// its in-flight requests have completed, or at [`Stage::Cut`] at the latest.
pub async fn serve(listener: TcpListener, parts: Parts) {
    serve_with(listener, parts, None).await;
}

/// Like [`serve`], with optional TLS for clients.
pub(crate) async fn serve_with(listener: TcpListener, parts: Parts, doorman: Option<Arc<Doorman>>) {
    let facade = Arc::new(Facade {
        answering: Answering {
            nameservers: parts.nameservers,
            cluster: parts.cluster,
            endpoints: parts.endpoints,
            routes: parts.routes,
        },
        budget: parts.budget,
        metrics: parts.metrics,
        clock: parts.clock,
        quiet: Quiet::default(),
        connections: Arc::new(Semaphore::new(parts.max_connections)),
        tasks: TaskTracker::new(),
        doorman,
    });
    facade.accept(listener, parts.stopping).await;
    facade.tasks.close();
    facade.tasks.wait().await;
    facade.answering.routes.flush().await;
}

struct Facade {
    answering: Answering,
    budget: Budget,
    metrics: Metrics,
    clock: Arc<dyn Clock>,
    quiet: Quiet,
    connections: Arc<Semaphore>,
    tasks: TaskTracker,
    doorman: Option<Arc<Doorman>>,
}

impl Facade {
    async fn accept(self: &Arc<Self>, listener: TcpListener, mut stopping: Stopping) {
        let connections_stop = stopping.clone();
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
            self.open(socket, peer, connections_stop.clone());
        }
    }

    fn open(self: &Arc<Self>, socket: TcpStream, peer: SocketAddr, stopping: Stopping) {
        let Ok(place) = Arc::clone(&self.connections).try_acquire_owned() else {
            if let Some(unlogged) = self.may_log("full") {
                tracing::error!(%peer, unlogged, "client rejected: too many name server connections");
            }
            return;
        };
        let facade = Arc::clone(self);
        self.tasks.spawn(async move {
            if let Err(Rejected { kind, why }) = facade.serve_one(socket, stopping).await {
                facade.metrics.session_rejected.get_or_create(&Why { why: kind }).inc();
                if let Some(unlogged) = facade.may_log(kind) {
                    tracing::warn!(%peer, kind, why, unlogged, "name server connection closed");
                }
            }
            drop(place);
        });
    }

    async fn serve_one(
        self: &Arc<Self>,
        socket: TcpStream,
        mut stopping: Stopping,
    ) -> Result<(), Rejected> {
        let wire = match &self.doorman {
            None => socket.into(),
            Some(doorman) => {
                let welcomed = tokio::select! {
                    biased;
                    () = stopping.reached(Stage::LameDuck) => return Ok(()),
                    welcomed = doorman.welcome(socket) => welcomed,
                };
                match welcomed {
                    Ok(wire) => wire,
                    Err(why) => {
                        let rejected = |kind| Err(Rejected { kind, why: why.to_string() });
                        return why.kind().map_or(Ok(()), rejected);
                    }
                }
            }
        };
        let mut connection = Connection::new(wire, self);
        let ended = connection.run(stopping).await;
        if connection.leaves.is_some() {
            Client::new(connection.socket).end().await;
        }
        ended
    }

    fn may_log(&self, kind: &'static str) -> Option<u64> {
        self.quiet.may_log(kind, self.clock.monotonic())
    }
}

/// Why a client's input caused its connection to be closed.
struct Rejected {
    /// A metric label: the detected protocol, or the kind of error.
    kind: &'static str,
    why: String,
}

/// The memory budget reserved for a large frame while it is being read.
struct Share {
    spent: Spent,
    whole_by: Instant,
}

struct Connection<'a> {
    socket: Wire,
    facade: &'a Arc<Facade>,
    buffer: BytesMut,
    spent: Option<Share>,
    /// No frame has been decoded yet, so invalid input may be another protocol.
    fresh: bool,
    requests: JoinSet<Answered>,
    /// The time of the last read or write.
    busy_at: Instant,
    /// The idle timeout and the deadline of a scheduled disconnect. A client only tries its next
    /// name server address after its connection has closed.
    leaves: Option<(Duration, Instant)>,
}

impl<'a> Connection<'a> {
    fn new(socket: Wire, facade: &'a Arc<Facade>) -> Self {
        Self {
            socket,
            facade,
            buffer: BytesMut::new(),
            spent: None,
            fresh: true,
            requests: JoinSet::new(),
            busy_at: Instant::now(),
            leaves: None,
        }
    }

    /// Returns `Ok` on a disconnect or shutdown. Requests still in flight are abandoned.
    async fn run(&mut self, mut stopping: Stopping) -> Result<(), Rejected> {
        // Avoids waiting for delayed ACKs. A failure only affects latency.
        drop(self.socket.socket().set_nodelay(true));
        let mut stopping_soon = stopping.clone();
        let mut stage = Stage::Running;
        loop {
            let draining = stage == Stage::Draining;
            if !draining {
                self.take_requests()?;
            }
            let busy = !self.requests.is_empty();
            if draining && !busy {
                return Ok(());
            }
            let reading = !draining && self.requests.len() < IN_FLIGHT;
            let next = if stage == Stage::Running { Stage::LameDuck } else { Stage::Draining };
            let ends_at = self.ends_at();
            tokio::select! {
                () = stopping.reached(Stage::Cut) => return Ok(()),
                () = stopping_soon.reached(next), if !draining => {
                    stage = next;
                    self.leave(STOPPING);
                }
                Some(done) = self.requests.join_next(), if busy => {
                    let Answered { frame, elsewhere } = done.unwrap_or_default();
                    if elsewhere {
                        self.leave(IN_VAIN);
                    }
                    if !self.write(&frame.unwrap_or_default(), &mut stopping).await {
                        return Ok(());
                    }
                    self.busy_at = Instant::now();
                }
                read = read(&mut self.socket, &mut self.buffer, &mut self.spent, &self.facade.budget),
                    if reading =>
                {
                    match read {
                        Ok(1..) => self.busy_at = Instant::now(),
                        Ok(0) | Err(_) => return Ok(()),
                    }
                }
                () = sleep_until(ends_at), if !busy => return Ok(()),
            }
        }
    }

    /// Disconnects the client after its current run of requests, so that it fails over.
    fn leave(&mut self, (pause, within): (Duration, Duration)) {
        self.leaves.get_or_insert_with(|| (pause, Instant::now() + within));
    }

    /// When to close the connection, provided that no request is in flight.
    fn ends_at(&self) -> Instant {
        match self.leaves {
            Some((pause, by)) => by.min(self.busy_at + pause),
            None => self.busy_at + IDLE,
        }
    }

    /// Returns `false` if the client has disconnected or stopped reading, or shutdown timed out.
    async fn write(&mut self, answer: &[u8], stopping: &mut Stopping) -> bool {
        tokio::select! {
            written = timeout(IDLE, self.socket.write_all(answer)) => matches!(written, Ok(Ok(()))),
            () = stopping.reached(Stage::Cut) => false,
        }
    }

    /// Spawns a task for each complete frame, up to [`MAX_IN_FLIGHT`].
    fn take_requests(&mut self) -> Result<(), Rejected> {
        while self.requests.len() < IN_FLIGHT {
            let taken = Frame::take(&mut self.buffer);
            let Some(frame) = taken.map_err(|err| self.rejected(&err.to_string()))? else {
                break;
            };
            let header = Header::decode_shared(frame.serialize(), &frame.shared_header())
                .map_err(|err| self.rejected(&err.to_string()))?;
            self.fresh = false;
            let facade = Arc::clone(self.facade);
            let spent = self.spent.take().map(|share| share.spent);
            self.requests.spawn(async move {
                let answer = facade.answering.answer(frame, header).await;
                drop(spent);
                answer
            });
        }
        if self.buffer.is_empty() {
            // Release the buffer, so that idle connections use no memory.
            self.buffer = BytesMut::new();
        }
        Ok(())
    }

    fn rejected(&self, why: &str) -> Rejected {
        let guess = foreign_protocol(&self.buffer).filter(|_| self.fresh);
        Rejected { kind: guess.unwrap_or("not a frame"), why: why.to_owned() }
    }
}

/// Reads the available bytes. A large frame first reserves memory budget; its buffer then grows as
/// data arrives, until its deadline. Cancel safe.
async fn read(
    socket: &mut Wire,
    buffer: &mut BytesMut,
    share: &mut Option<Share>,
    budget: &Budget,
) -> io::Result<usize> {
    let begun = Prefix::parse(buffer).ok().flatten();
    let frame_len = begun.map_or(PREFIX_LEN, |prefix| prefix.frame_len());
    if frame_len > SMALL && share.is_none() {
        let spent = budget.take(frame_len).await;
        *share = Some(Share { spent, whole_by: Instant::now() + STALLED });
    }
    loop {
        match share {
            Some(share) => timeout_at(share.whole_by, socket.readable()).await?,
            None => socket.readable().await,
        }
        let missing = frame_len.saturating_sub(buffer.len());
        buffer.reserve(missing.clamp(READ, GROW));
        if let Some(read) = socket.read_now(buffer).await {
            return read;
        }
    }
}
