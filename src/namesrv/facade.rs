//! The port where clients find "their" name server.
//!
//! Started by the composition root. Accepts connections, reads frames within their limits, and lets
//! [`answer`] say what comes back; several requests of one connection are under way at once and
//! answered as they come. Never allocates what a peer only announces, and never waits for one
//! connection on behalf of another.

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

/// A connection that is silent for so long is closed, as a stock name server does it.
const IDLE: Duration = Duration::from_secs(120);
/// The same for a client that is to go elsewhere since the proxy stops, and how long it may go on asking.
const STOPPING: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
/// The same where there is nothing to answer it with: each question costs it a send.
const IN_VAIN: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// Requests of one connection that may wait for their answers; further ones wait in the socket.
const IN_FLIGHT: usize = 64;
/// A large frame has to be whole within this time, since it holds a part of the budget.
const STALLED: Duration = Duration::from_secs(30);
/// Frames up to this size are not counted against the budget.
const SMALL: usize = 16 * 1024;
/// Room for one read.
const READ: usize = 4 * 1024;
/// Largest step in which the buffer of a large frame grows.
const GROW: usize = 256 * 1024;

/// What the facade works with.
#[derive(Clone)]
pub struct Parts {
    /// Whom to ask.
    pub nameservers: NameServers,
    /// Learns from route answers.
    pub cluster: Cluster,
    /// Which ports to name.
    pub endpoints: Endpoints,
    /// What to say while no name server answers.
    pub routes: LastRoutes,
    /// For frames over 16 KiB.
    pub budget: Budget,
    /// Rejected connections.
    pub metrics: Metrics,
    /// Paces the log.
    pub clock: Arc<dyn Clock>,
    /// When to stop.
    pub stopping: Stopping,
    /// Connections at once; further ones are closed as they come.
    pub max_connections: usize,
}

/// Serves until stopping reaches [`Stage::LameDuck`], then closes the port and returns once every
/// connection has ended: each at the next pause of its client, or at [`Stage::Draining`] with what it
/// has accepted answered; at [`Stage::Cut`] in any case.
pub async fn serve(listener: TcpListener, parts: Parts) {
    serve_with(listener, parts, None).await;
}

/// The same, with clients let in by `doorman`.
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
                tracing::error!(%err, unlogged, "cannot accept on the name-server port");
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
                tracing::error!(%peer, unlogged, "refused: too many name-server connections");
            }
            return;
        };
        let facade = Arc::clone(self);
        self.tasks.spawn(async move {
            if let Err(Rejected { kind, why }) = facade.serve_one(socket, stopping).await {
                facade.metrics.session_rejected.get_or_create(&Why { why: kind }).inc();
                if let Some(unlogged) = facade.may_log(kind) {
                    tracing::warn!(%peer, kind, why, unlogged, "name-server connection closed");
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

/// Why a connection was closed for what it sent.
struct Rejected {
    /// From a fixed set: the protocol it looks like, or what was wrong.
    kind: &'static str,
    why: String,
}

/// The share of the budget that a large frame under way has.
struct Share {
    spent: Spent,
    whole_by: Instant,
}

struct Connection<'a> {
    socket: Wire,
    facade: &'a Arc<Facade>,
    buffer: BytesMut,
    /// For the large frame that is being read.
    spent: Option<Share>,
    /// No frame has been complete yet: what is wrong may be another protocol.
    fresh: bool,
    requests: JoinSet<Answered>,
    /// When something last came or went.
    busy_at: Instant,
    /// After which pause the client is sent away, and by when, if it is to take the next address of its list: it does
    /// so when its connection has ended, and not before.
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

    /// Ends with `Ok` when the peer or the process ends it. Requests under way are given up then.
    async fn run(&mut self, mut stopping: Stopping) -> Result<(), Rejected> {
        // Without it answers wait for the peer's delayed acknowledgement; nothing else depends on it.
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

    /// The client is to go elsewhere, once it has asked what it is about to ask.
    fn leave(&mut self, (pause, within): (Duration, Duration)) {
        self.leaves.get_or_insert_with(|| (pause, Instant::now() + within));
    }

    /// When the connection ends, if nothing is under way then.
    fn ends_at(&self) -> Instant {
        match self.leaves {
            Some((pause, by)) => by.min(self.busy_at + pause),
            None => self.busy_at + IDLE,
        }
    }

    /// Whether the peer took it: one that is gone, or that has stopped reading, does not.
    async fn write(&mut self, answer: &[u8], stopping: &mut Stopping) -> bool {
        tokio::select! {
            written = timeout(IDLE, self.socket.write_all(answer)) => matches!(written, Ok(Ok(()))),
            () = stopping.reached(Stage::Cut) => false,
        }
    }

    /// Starts what is complete, up to the limit.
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
            // A connection that is silent holds no memory.
            self.buffer = BytesMut::new();
        }
        Ok(())
    }

    fn rejected(&self, why: &str) -> Rejected {
        let guess = foreign_protocol(&self.buffer).filter(|_| self.fresh);
        Rejected { kind: guess.unwrap_or("not a frame"), why: why.to_owned() }
    }
}

/// Reads what there is. The rest of a large frame waits for the budget before it takes memory, and
/// takes it only as it comes, up to its deadline. Nothing is lost when this is dropped before it
/// returns.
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
