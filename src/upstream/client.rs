//! A multiplexed connection with one reader and one writer task. Responses are matched to requests
//! by opaque, the protocol's request id.
//!
//! It never reconnects or retries. When the connection closes, the outcome of in-flight requests is
//! unknown.

mod reader;
mod shared_state;
mod writer;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::sync::{OnceCell, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::WaitForCancellationFutureOwned;

use self::shared_state::{ConnectionState, OutgoingFrame};
use super::UpstreamError;
use super::connect_options::ConnectOptions;
use super::opaque::readdressed;
use super::settings::broker_config::{BrokerConfig, unsigned_request};
use crate::acl::{Grant, ProxyAccount};
use crate::clock::EpochMs;
use crate::metrics::Metrics;
use crate::net::dns;
use crate::net::stream::MaybeTlsStream;
use crate::remoting::code::request::{CHECK_CLIENT_CONFIG, GET_BROKER_CONFIG};
use crate::remoting::code::response::SUCCESS;
use crate::remoting::command::Command;
use crate::remoting::frame::Frame;
use crate::remoting::header::{FLAG_ONEWAY, Header};
use crate::task::spawn_boxed;

/// Frames queued for the writer. The callers' own budgets bound their total size.
const WRITE_QUEUE_FRAMES: usize = 1024;

/// An open connection; clones share it. Dropping the last handle closes it.
#[derive(Debug, Clone)]
pub struct Client {
    shared: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    state: Arc<ConnectionState>,
    outgoing: mpsc::Sender<OutgoingFrame>,
    remote: SocketAddr,
    account: Option<Arc<ProxyAccount>>,
    broker_config: OnceLock<Arc<BrokerConfig>>,
    is_identified: AtomicBool,
    store_start: OnceCell<Option<EpochMs>>,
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
pub struct UpstreamResponse {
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
    original_opaque: i32,
    /// The request's code, if it is signed with the proxy's account.
    own_code: Option<i32>,
    started: Instant,
    timeout: Duration,
    silence: Silence,
    response: oneshot::Receiver<UpstreamResponse>,
}

// === impl Client ===

impl Client {
    /// Connects within `connect_timeout`, and sets `TCP_NODELAY`. Only the connections of a
    /// [`super::pool::Pool`] count late responses in the metrics.
    pub async fn connect(
        address: &str,
        connect_timeout: Duration,
        options: &ConnectOptions,
    ) -> Result<Self, UpstreamError> {
        Self::connect_at(address, address, connect_timeout, &Metrics::new(), options).await
    }

    /// Connects to `target`, which is `address` or one of the IP addresses of its host.
    pub(super) async fn connect_at(
        address: &str,
        target: &str,
        connect_timeout: Duration,
        metrics: &Metrics,
        options: &ConnectOptions,
    ) -> Result<Self, UpstreamError> {
        let failed = |why: String| UpstreamError::Connect { address: address.to_owned(), why };
        let connecting = async {
            let socket = dns::connect(target).await?;
            socket.set_nodelay(true)?;
            match &options.tls {
                Some(tls) => tls.handshake(address, socket).await,
                None => Ok(socket.into()),
            }
        };
        let transport = match timeout(connect_timeout, connecting).await {
            Ok(Ok(transport)) => transport,
            Ok(Err(err)) => return Err(failed(err.to_string())),
            Err(_) => return Err(failed(format!("timed out after {connect_timeout:?}"))),
        };
        let remote = transport.socket().peer_addr().map_err(|err| failed(err.to_string()))?;
        let state = Arc::new(ConnectionState::new(address, metrics.upstream_late_answers.clone()));
        let (outgoing, queue) = mpsc::channel(WRITE_QUEUE_FRAMES);
        match transport {
            MaybeTlsStream::Plain(socket) => {
                Self::spawn_tasks(socket.into_split(), &outgoing, queue, &state)
            }
            // Nothing has been read yet, so there is no read-ahead byte.
            MaybeTlsStream::Tls(stream, _) => {
                Self::spawn_tasks(split(*stream), &outgoing, queue, &state)
            }
        }
        let shared = Arc::new(Inner {
            state,
            outgoing,
            remote,
            account: options.account.clone(),
            broker_config: OnceLock::new(),
            is_identified: AtomicBool::new(false),
            store_start: OnceCell::new(),
        });
        Ok(Self { shared })
    }

    fn spawn_tasks(
        (read, write): (
            impl AsyncRead + Send + Unpin + 'static,
            impl AsyncWrite + Send + Unpin + 'static,
        ),
        outgoing: &mpsc::Sender<OutgoingFrame>,
        queue: mpsc::Receiver<OutgoingFrame>,
        state: &Arc<ConnectionState>,
    ) {
        let writer = writer::run(write, queue, Arc::clone(state)).map(|written| match written {
            Ok(()) => "no longer used".to_owned(),
            Err(err) => format!("cannot write: {err}"),
        });
        let reader = reader::run(read, outgoing.downgrade(), Arc::clone(state));
        spawn_boxed(Arc::clone(state).close_after(writer));
        spawn_boxed(Arc::clone(state).close_after(reader));
    }

    /// Sends a request with a new opaque and waits for the response. A response that arrives after
    /// this returns is dropped and counted. If nothing at all is received for `timeout`, the
    /// connection is closed, which detects half-open connections.
    pub async fn request(
        &self,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, UpstreamError> {
        let request = Request::Command(request);
        let in_flight = self.start(request, timeout, Silence::Ends).await?;
        Ok(in_flight.answer().await?.into_command())
    }

    /// Like [`Client::request`], but a timeout leaves the connection open for its other users, and
    /// the oneway flag is cleared.
    pub(crate) async fn call(
        &self,
        mut request: Command,
        timeout: Duration,
    ) -> Result<Command, UpstreamError> {
        request.header.flag &= !FLAG_ONEWAY;
        let in_flight = self.start(Request::Command(request), timeout, Silence::Allowed).await?;
        Ok(in_flight.answer().await?.into_command())
    }

    /// Signs a request with this connection's account, given both an account and a grant.
    pub(crate) fn sign(&self, mut request: Command, grant: Option<Grant>) -> Command {
        if let (Some(account), Some(grant)) = (&self.shared.account, grant) {
            account.sign(&mut request, grant);
        }
        request
    }

    /// Queues a request. Requests are written in the order their futures are first polled. The
    /// `timeout` starts now and includes the wait for queue capacity.
    pub async fn start(
        &self,
        request: Request,
        timeout: Duration,
        silence: Silence,
    ) -> Result<InFlight, UpstreamError> {
        let started = Instant::now();
        let original_opaque = request.header().opaque;
        let account = self.shared.account.as_ref().filter(|it| it.is_sender_of(request.header()));
        let own_code = account.map(|_| request.header().code);
        let permit = self.reserve(started, timeout, silence).await?;
        let (opaque, response) = self.shared.state.register()?;
        let in_flight = InFlight {
            shared: Arc::clone(&self.shared),
            opaque,
            original_opaque,
            own_code,
            started,
            timeout,
            silence,
            response,
        };
        // From here on, dropping `in_flight` removes its pending entry.
        let bytes = self.encode_frame(request, opaque)?;
        permit.send(OutgoingFrame { bytes, opaque: Some(opaque) });
        Ok(in_flight)
    }

    /// Sends a oneway request.
    pub async fn notify(&self, request: Request, timeout: Duration) -> Result<(), UpstreamError> {
        let permit = self.reserve(Instant::now(), timeout, Silence::Allowed).await?;
        let bytes = self.encode_frame(request, self.shared.state.unused_opaque())?;
        permit.send(OutgoingFrame { bytes, opaque: None });
        Ok(())
    }

    /// Whether the connection is still open.
    pub fn is_open(&self) -> bool {
        !self.shared.state.closed.is_cancelled()
    }

    /// Resolves when the connection closes. The future does not keep it open.
    pub fn ended(&self) -> WaitForCancellationFutureOwned {
        self.shared.state.closed.clone().cancelled_owned()
    }

    /// Closes the connection for all its users as soon as the peer is silent. Requests still in
    /// flight then fail with [`UpstreamError::Closed`]; the peer may have executed them.
    pub(crate) fn retire(&self) {
        spawn_boxed(Arc::clone(&self.shared.state).close_when_idle());
    }

    /// When data was last received, or when the connection was opened.
    pub fn last_heard(&self) -> Instant {
        self.shared.state.last_received()
    }

    /// The version code from the peer's latest response header, if any.
    pub fn release(&self) -> Option<i32> {
        self.shared.state.version()
    }

    /// The broker's configuration, read once per connection. Use it for settings that change only
    /// with a restart, which closes the connection. If the broker denies access, only its version
    /// is known.
    pub(crate) async fn broker_config(
        &self,
        timeout: Duration,
    ) -> Result<Arc<BrokerConfig>, UpstreamError> {
        if let Some(config) = self.shared.broker_config.get() {
            return Ok(Arc::clone(config));
        }
        let response = self.request(self.config_request(), timeout).await?;
        let Some(config) = BrokerConfig::from_response(&response) else {
            // Assume no capabilities. This is not cached, so the next call asks again.
            return Ok(Arc::default());
        };
        Ok(Arc::clone(self.shared.broker_config.get_or_init(|| Arc::new(config))))
    }

    /// Asks the broker for its configuration now. `None` if it is busy, for example.
    /// A timeout leaves the connection open, because only the admin threads may be occupied.
    pub(crate) async fn read_broker_config(
        &self,
        timeout: Duration,
    ) -> Result<Option<BrokerConfig>, UpstreamError> {
        Ok(BrokerConfig::from_response(&self.call(self.config_request(), timeout).await?))
    }

    fn config_request(&self) -> Command {
        self.sign(unsigned_request(GET_BROKER_CONFIG), Some(Grant::for_broker_config()))
    }

    /// Whether the broker responds to a request that does not need its admin threads. Requests about
    /// a hung consumer can occupy them all, while it serves its clients as usual.
    pub(super) async fn ping(&self, timeout: Duration) -> bool {
        self.call(self.ping_request(), timeout).await.is_ok()
    }

    pub(super) fn ping_request(&self) -> Command {
        let request = Command { body: "{}".into(), ..unsigned_request(CHECK_CLIENT_CONFIG) };
        self.sign(request, Some(Grant::for_broker_config()))
    }

    pub(super) fn has_denied_config(&self) -> bool {
        self.shared.broker_config.get().is_some_and(|config| config.denial().is_some())
    }

    pub(super) fn remote(&self) -> SocketAddr {
        self.shared.remote
    }

    /// Unique among the connections that still have a handle.
    pub(super) fn id(&self) -> usize {
        Arc::as_ptr(&self.shared).addr()
    }

    /// Whether the name server on this connection has passed its check.
    pub(super) fn is_identified(&self) -> bool {
        self.shared.is_identified.load(Ordering::Relaxed)
    }

    pub(super) fn set_identified(&self) {
        self.shared.is_identified.store(true, Ordering::Relaxed);
    }

    /// Caches an upper bound on the creation time of the broker's store, for this connection.
    pub(super) fn store_start(&self) -> &OnceCell<Option<EpochMs>> {
        &self.shared.store_start
    }

    /// Number of requests awaiting a response.
    pub fn pending(&self) -> usize {
        self.shared.state.pending()
    }

    async fn reserve(
        &self,
        started: Instant,
        timeout: Duration,
        silence: Silence,
    ) -> Result<mpsc::Permit<'_, OutgoingFrame>, UpstreamError> {
        // This cannot overtake other senders: freed capacity goes to existing waiters first.
        if let Ok(permit) = self.shared.outgoing.try_reserve() {
            return Ok(permit);
        }
        match timeout_at(started + timeout, self.shared.outgoing.reserve()).await {
            Ok(Ok(permit)) => Ok(permit),
            Ok(Err(_)) => Err(self.shared.state.closed_error()),
            Err(_) => Err(self.shared.state.on_timeout(started, timeout, silence)),
        }
    }

    fn encode_frame(&self, request: Request, opaque: i32) -> Result<Bytes, UpstreamError> {
        let bytes = request.encode(opaque);
        if bytes.is_empty() {
            let why = "the request exceeds the frame size limit; restore the larger --max-frame that \
                 was set when the message was held";
            return Err(self.shared.state.error(why));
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
    pub async fn answer(self) -> Result<UpstreamResponse, UpstreamError> {
        let max_wait = self.timeout;
        self.answer_in_turn(max_wait).await
    }

    /// Like `InFlight::answer`, but any data from the peer restarts the timeout, up to `max_wait`
    /// in total. A responsive peer has this request queued, and a retry would execute it twice.
    pub async fn answer_in_turn(
        self,
        max_wait: Duration,
    ) -> Result<UpstreamResponse, UpstreamError> {
        self.wait(max_wait, 0).await
    }

    /// Like [`InFlight::answer_in_turn`], but `max_wait` also restarts while earlier requests get
    /// responses, because the peer's queue is advancing.
    pub(crate) async fn response_in_order(
        self,
        max_wait: Duration,
    ) -> Result<UpstreamResponse, UpstreamError> {
        let ahead = self.shared.state.pending_before(self.opaque);
        self.wait(max_wait, ahead).await
    }

    /// `ahead` is the number of earlier requests that are still pending.
    async fn wait(
        mut self,
        mut max_wait: Duration,
        mut ahead: usize,
    ) -> Result<UpstreamResponse, UpstreamError> {
        let state = Arc::clone(&self.shared.state);
        let (mut wait_limit, extension) = (self.timeout, max_wait);
        let mut response = loop {
            match timeout_at(self.started + wait_limit, &mut self.response).await {
                Ok(Ok(response)) => break response,
                Ok(Err(_)) => return Err(state.closed_error()),
                Err(_) => {}
            }
            let last_received = state.last_received().saturating_duration_since(self.started);
            if last_received + self.timeout > max_wait && ahead > 0 {
                let still_ahead = state.pending_before(self.opaque);
                if still_ahead < ahead {
                    max_wait = wait_limit + if still_ahead > 0 { extension } else { self.timeout };
                }
                ahead = still_ahead;
            }
            let extended = (last_received + self.timeout).min(max_wait);
            if extended <= wait_limit {
                let silent_since = self.started + wait_limit.saturating_sub(self.timeout);
                return Err(state.on_timeout(silent_since, wait_limit, self.silence));
            }
            wait_limit = extended;
        };
        response.header.opaque = self.original_opaque;
        if response.header.code != SUCCESS
            && let (Some(account), Some(code)) = (&self.shared.account, self.own_code)
        {
            account.explain_denial(code, &mut response.header);
        }
        Ok(response)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.shared.state.forget(self.opaque);
    }
}

// === impl UpstreamResponse ===

impl UpstreamResponse {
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
