//! A multiplexed connection with one reader and one writer task. Responses are matched to requests
//! by opaque, the protocol's request id.
//!
//! It never reconnects or retries. When the connection closes, the outcome of in-flight requests is
//! unknown.

mod reader;
mod shared_state;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::WaitForCancellationFutureOwned;

use self::shared_state::{Link, Received};
use self::writer::Outgoing;
use super::UpstreamError;
use super::connect_options::Line;
use super::opaque::readdressed;
use crate::acl::{Account, Grant};
use crate::metrics::Metrics;
use crate::net::stream::Wire;
use crate::remoting::command::Command;
use crate::remoting::frame::Frame;
use crate::remoting::header::{FLAG_ONEWAY, Header};

/// Frames queued for the writer. The callers' own budgets bound their total size.
const QUEUE: usize = 1024;

/// An open connection; clones share it. Dropping the last handle closes it.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    link: Arc<Link>,
    outgoing: mpsc::Sender<Outgoing>,
    account: Option<Arc<Account>>,
}

/// A request, either decoded or as a raw frame.
#[derive(Debug, Clone)]
pub enum Request {
    /// A request built by the proxy.
    Command(Command),
    /// A relayed request, sent unchanged except for the opaque.
    Frame {
        /// The raw frame.
        frame: Frame,
        /// Its decoded header.
        header: Header,
    },
}

/// Whether a timeout without any received data closes the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Silence {
    /// Close it: the peer always responds to this request, so it must be dead.
    Ends,
    /// Keep it open: the peer may ignore the request, as 4.x name servers do for unknown codes.
    Allowed,
}

/// A response and the time its request was sent.
#[derive(Debug)]
pub struct Answer {
    /// The raw frame, which still has this connection's opaque.
    pub frame: Frame,
    /// The decoded header, with the request's original opaque restored.
    pub header: Header,
    /// When the request was written to the socket.
    pub written: Instant,
}

/// A pending request. Dropping it cancels the request if it has not been written yet.
#[derive(Debug)]
pub struct InFlight {
    shared: Arc<Inner>,
    opaque: i32,
    original: i32,
    started: Instant,
    within: Duration,
    silence: Silence,
    answer: oneshot::Receiver<Result<Received, UpstreamError>>,
}

// === impl Client ===

impl Client {
    /// Connects with the timeout `within`, and sets `TCP_NODELAY`. Late and unexpected responses
    /// are counted in `metrics`.
    pub async fn connect(
        address: &str,
        within: Duration,
        metrics: &Metrics,
    ) -> Result<Self, UpstreamError> {
        Self::connect_over(address, within, metrics, &Line::default()).await
    }

    /// Like [`Client::connect`], with TLS and credential options.
    pub(crate) async fn connect_over(
        address: &str,
        within: Duration,
        metrics: &Metrics,
        line: &Line,
    ) -> Result<Self, UpstreamError> {
        let failed = |why: String| UpstreamError::Connect { address: address.to_owned(), why };
        let connecting = async {
            let socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            match &line.tls {
                Some(tls) => tls.secure(address, socket).await,
                None => Ok(socket.into()),
            }
        };
        let wire = match timeout(within, connecting).await {
            Ok(Ok(wire)) => wire,
            Ok(Err(err)) => return Err(failed(err.to_string())),
            Err(_) => return Err(failed(format!("timed out after {within:?}"))),
        };
        let link = Arc::new(Link::new(address, metrics.upstream_late_answers.clone()));
        let (outgoing, queue) = mpsc::channel(QUEUE);
        match wire {
            Wire::Plain(socket) => Self::serve(socket.into_split(), &outgoing, queue, &link),
            Wire::Tls(stream) => Self::serve(split(stream.into_inner()), &outgoing, queue, &link),
        }
        let shared = Arc::new(Inner { link, outgoing, account: line.account.clone() });
        Ok(Self { shared })
    }

    fn serve(
        (read, write): (
            impl AsyncRead + Send + Unpin + 'static,
            impl AsyncWrite + Send + Unpin + 'static,
        ),
        outgoing: &mpsc::Sender<Outgoing>,
        queue: mpsc::Receiver<Outgoing>,
        link: &Arc<Link>,
    ) {
        tokio::spawn(writer::run(write, queue, Arc::clone(link)));
        tokio::spawn(reader::run(read, outgoing.clone().downgrade(), Arc::clone(link)));
    }

    /// Sends a request with a new opaque and waits for the response. A response that arrives after
    /// this returns is dropped and counted. If nothing at all is received for `within`, the
    /// connection is closed, which detects half-open connections.
    pub async fn request(
        &self,
        request: Command,
        within: Duration,
    ) -> Result<Command, UpstreamError> {
        let request = Request::Command(request);
        let in_flight = self.start(request, within, Silence::Ends).await?;
        Ok(in_flight.answer().await?.into_command())
    }

    /// Like [`Client::request`], but a timeout leaves the connection open for its other users, and
    /// the oneway flag is cleared.
    pub(crate) async fn call(
        &self,
        mut request: Command,
        within: Duration,
    ) -> Result<Command, UpstreamError> {
        request.header.flag &= !FLAG_ONEWAY;
        let in_flight = self.start(Request::Command(request), within, Silence::Allowed).await?;
        Ok(in_flight.answer().await?.into_command())
    }

    /// Signs a request with this connection's account, given both an account and a grant.
    pub(crate) fn signed(&self, mut request: Command, grant: Option<Grant>) -> Command {
        if let (Some(account), Some(grant)) = (&self.shared.account, grant) {
            account.sign(&mut request, grant);
        }
        request
    }

    /// Queues a request. Requests are written in the order their futures are first polled. The
    /// timeout `within` starts now and includes the wait for queue capacity.
    pub async fn start(
        &self,
        request: Request,
        within: Duration,
        silence: Silence,
    ) -> Result<InFlight, UpstreamError> {
        let started = Instant::now();
        let original = request.header().opaque;
        let place = self.place(started, within, silence).await?;
        let (opaque, answer) = self.shared.link.register()?;
        let in_flight = InFlight {
            shared: Arc::clone(&self.shared),
            opaque,
            original,
            started,
            within,
            silence,
            answer,
        };
        // From here on, dropping `in_flight` removes its pending entry.
        let bytes = self.encoded(request, opaque)?;
        place.send(Outgoing { bytes, opaque: Some(opaque) });
        Ok(in_flight)
    }

    /// Sends a oneway request.
    pub async fn notify(&self, request: Request, within: Duration) -> Result<(), UpstreamError> {
        let place = self.place(Instant::now(), within, Silence::Allowed).await?;
        let bytes = self.encoded(request, self.shared.link.unused_opaque())?;
        place.send(Outgoing { bytes, opaque: None });
        Ok(())
    }

    /// Whether the connection is still open.
    pub fn is_open(&self) -> bool {
        !self.shared.link.ended.is_cancelled()
    }

    /// Resolves when the connection closes. The future does not keep it open.
    pub fn ended(&self) -> WaitForCancellationFutureOwned {
        self.shared.link.ended.clone().cancelled_owned()
    }

    /// Closes the connection for all its users as soon as the peer is silent. Requests still in
    /// flight then fail with [`UpstreamError::Closed`]; the peer may have executed them.
    pub(crate) fn retire(&self) {
        tokio::spawn(Arc::clone(&self.shared.link).end_when_silent());
    }

    /// When data was last received, or when the connection was opened.
    pub fn last_heard(&self) -> Instant {
        self.shared.link.last_heard()
    }

    /// The version code from the peer's latest response header, if any.
    pub fn release(&self) -> Option<i32> {
        self.shared.link.release()
    }

    /// Number of requests awaiting a response.
    pub fn pending(&self) -> usize {
        self.shared.link.pending()
    }

    async fn place(
        &self,
        started: Instant,
        within: Duration,
        silence: Silence,
    ) -> Result<mpsc::Permit<'_, Outgoing>, UpstreamError> {
        // This cannot overtake other senders: freed capacity goes to existing waiters first.
        if let Ok(place) = self.shared.outgoing.try_reserve() {
            return Ok(place);
        }
        match timeout_at(started + within, self.shared.outgoing.reserve()).await {
            Ok(Ok(place)) => Ok(place),
            Ok(Err(_)) => Err(self.shared.link.closed_error()),
            Err(_) => Err(self.shared.link.timed_out(started, within, silence)),
        }
    }

    fn encoded(&self, request: Request, opaque: i32) -> Result<Bytes, UpstreamError> {
        let bytes = request.encode(opaque);
        if bytes.is_empty() {
            let why = "the request exceeds the frame size limit; restore the larger --max-frame that \
                 was set when the message was held";
            return Err(self.shared.link.error(why));
        }
        Ok(bytes)
    }
}

// === impl Request ===

impl Request {
    /// The header.
    pub fn header(&self) -> &Header {
        match self {
            Self::Command(command) => &command.header,
            Self::Frame { header, .. } => header,
        }
    }

    /// Encodes the frame with a new opaque. The result is empty if the frame is too large.
    fn encode(self, opaque: i32) -> Bytes {
        let mut command = match self {
            Self::Command(command) => command,
            Self::Frame { frame, header } => {
                if let Some(bytes) = readdressed(&frame, opaque, None) {
                    return bytes;
                }
                Command { serialize: frame.serialize(), header, body: frame.body() }
            }
        };
        command.header.opaque = opaque;
        command.encode()
    }
}

// === impl InFlight ===

impl InFlight {
    /// Waits for the response until the timeout given to [`Client::start`] expires.
    pub async fn answer(self) -> Result<Answer, UpstreamError> {
        let most = self.within;
        self.answer_in_turn(most).await
    }

    /// Like [`InFlight::answer`], but any data from the peer restarts the timeout, up to `max_wait`
    /// in total. A responsive peer has this request queued, and a retry would execute it twice.
    pub async fn answer_in_turn(self, most: Duration) -> Result<Answer, UpstreamError> {
        self.wait(most, 0).await
    }

    /// Like [`InFlight::answer_in_turn`], but `max_wait` also restarts while earlier requests get
    /// responses, because the peer's queue is advancing.
    pub(crate) async fn answer_in_line(self, most: Duration) -> Result<Answer, UpstreamError> {
        let before = self.shared.link.before(self.opaque);
        self.wait(most, before).await
    }

    /// `ahead` is the number of earlier requests that are still pending.
    async fn wait(
        mut self,
        mut most: Duration,
        mut before: usize,
    ) -> Result<Answer, UpstreamError> {
        let link = Arc::clone(&self.shared.link);
        let (mut patience, longest) = (self.within, most);
        let received = loop {
            match timeout_at(self.started + patience, &mut self.answer).await {
                Ok(Ok(received)) => break received?,
                Ok(Err(_)) => return Err(link.closed_error()),
                Err(_) => {}
            }
            let heard = link.last_heard().saturating_duration_since(self.started);
            if heard + self.within > most && before > 0 {
                let still = link.before(self.opaque);
                if still < before {
                    most = patience + if still > 0 { longest } else { self.within };
                }
                before = still;
            }
            let longer = (heard + self.within).min(most);
            if longer <= patience {
                let quiet_since = self.started + patience.saturating_sub(self.within);
                return Err(link.timed_out(quiet_since, patience, self.silence));
            }
            patience = longer;
        };
        let Received { frame, mut header, written } = received;
        header.opaque = self.original;
        Ok(Answer { frame, header, written })
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.shared.link.forget(self.opaque);
    }
}

// === impl UpstreamResponse ===

impl Answer {
    /// Converts the response into a command.
    pub fn into_command(self) -> Command {
        Command { serialize: self.frame.serialize(), body: self.frame.body(), header: self.header }
    }

    /// Encodes the response with the request's original opaque, optionally replacing the body.
    /// Returns `None` if the frame is too large.
    pub fn to_bytes(&self, body: Option<&[u8]>) -> Option<Bytes> {
        readdressed(&self.frame, self.header.opaque, body)
    }
}
