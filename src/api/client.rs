//! The HTTP client for the admin API and address servers. Each request has its own connection,
//! unless it is sent through a [`ConnectionPool`].
//!
//! A token is sent only after the server has responded to `/live` as a proxy, on that connection.
//! A proxy of an unsupported release is refused at that point.

mod pool;
mod write_tracker;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::pool::ConnectionPool;
use self::write_tracker::{WriteProgress, WriteTracker};
use super::journal::JournalScope;
use super::problem::Problem;
use super::release::{OLDEST_SUPPORTED, Release, StatsVersion, upgrade_remedy};
use super::status::Live;
use super::{header, path};
use crate::net::stream::MaybeTlsStream;
use crate::net::tls::UpstreamConnector;
use crate::task::spawn_boxed;

const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// Far more than a proxy sends, so that most other servers are recognized by their response.
const MAX_LIVE_BYTES: usize = 4 << 20;

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) method: Method,
    /// The path and the query.
    target: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
    max_response_bytes: usize,
}

impl Request {
    pub(crate) fn new(method: Method, target: &str) -> Self {
        Self {
            method,
            target: target.to_owned(),
            headers: Vec::new(),
            body: Bytes::new(),
            max_response_bytes: MAX_RESPONSE_BYTES,
        }
    }

    pub(crate) fn get(path: &str) -> Self {
        Self::new(Method::GET, path)
    }

    /// The path and the query.
    pub(crate) fn target(&self) -> &str {
        &self.target
    }

    /// Replaces the path, and removes the query.
    pub(crate) fn with_path(self, path: &str) -> Self {
        Self { target: path.to_owned(), ..self }
    }

    /// Replaces the query. The API's query types are flat, so they always encode.
    pub(crate) fn query(mut self, query: &impl Serialize) -> Self {
        self.target.truncate(self.target.find('?').unwrap_or(self.target.len()));
        let query = serde_urlencoded::to_string(query).unwrap_or_default();
        if !query.is_empty() {
            self.target = format!("{}?{query}", self.target);
        }
        self
    }

    pub(crate) fn body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    pub(crate) fn json(self, body: &impl Serialize) -> Self {
        self.body(serde_json::to_vec(body).unwrap_or_default())
    }

    #[cfg(test)]
    pub(crate) fn json_body<T: DeserializeOwned>(&self) -> T {
        serde_json::from_slice(&self.body).unwrap()
    }

    pub(crate) fn header(mut self, name: &'static str, value: Option<impl ToString>) -> Self {
        self.headers.extend(value.map(|value| (name, value.to_string())));
        self
    }

    pub(crate) fn max_response_bytes(self, max_response_bytes: usize) -> Self {
        Self { max_response_bytes, ..self }
    }

    pub(crate) fn token(self, token: Option<&str>) -> Self {
        self.header("authorization", token.map(|token| format!("Bearer {token}")))
    }

    /// Marks the request as forwarded, so that the receiver does not forward it again.
    pub(crate) fn forwarded(self) -> Self {
        self.header(header::PEER, Some(header::PEER_VERSION))
    }
}

pub(crate) struct Response(pub(crate) hyper::Response<Bytes>);

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<String> {
        Some(self.0.headers().get(name)?.to_str().ok()?.to_owned())
    }

    /// `None` if the responder has no journal, or if the header is unreadable.
    pub(crate) fn journal_scope(&self) -> Option<JournalScope> {
        serde_json::from_str(&self.header(header::JOURNAL)?).ok()
    }

    /// The body of a successful response.
    pub(crate) fn bytes(&self) -> Result<&Bytes, Problem> {
        let (status, body) = (self.0.status(), self.0.body());
        if status.is_success() {
            return Ok(body);
        }
        // An error without a problem body is not from a proxy, so its status is not passed on.
        Err(serde_json::from_slice(body).unwrap_or_else(|_| {
            unexpected(format!("status {status}: {}", body[..body.len().min(100)].escape_ascii()))
        }))
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        serde_json::from_slice(self.bytes()?).map_err(unexpected)
    }

    /// Like [`Self::json`], for a forwarded request, which another release may not understand.
    pub(crate) fn peer_json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        self.json().map_err(|mut problem| {
            if problem.status() == StatusCode::BAD_REQUEST
                && let Some(remedy) = upgrade_remedy(self.header(header::RELEASE).as_deref())
            {
                problem.detail = format!("{problem}; {remedy}");
            }
            problem
        })
    }
}

pub(crate) fn unexpected(cause: impl std::fmt::Display) -> Problem {
    Problem::new(StatusCode::BAD_GATEWAY, format!("unexpected response: {cause}"))
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// The request has had no effect.
    #[error("{0:#}")]
    NoEffect(anyhow::Error),
    /// The request may have been executed, or may still be.
    #[error("{0:#}")]
    NoResponse(anyhow::Error),
}

#[derive(Clone)]
pub(crate) struct AdminClient {
    pub(crate) address: SocketAddr,
    /// The `HOST:PORT` that the server's certificate is verified against.
    pub(crate) name: String,
    tls: Option<Arc<UpstreamConnector>>,
    /// Runs on each new connection. `None`: any proxy is accepted.
    check: Option<Arc<dyn ProxyCheck>>,
}

/// The server is not the one that a request is meant for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WrongServer {
    #[error("the server at this address is not a timer proxy's --admin port")]
    NotAProxy,
    #[error("it is a proxy of another cluster: its name servers list other brokers")]
    OtherCluster,
    #[error("its cluster is unknown until the name servers of both proxies list a broker")]
    UnknownCluster,
    #[error("the proxy there has another data directory now")]
    OtherStore,
    #[error("it runs release {release}; upgrade it to {OLDEST_SUPPORTED} or later")]
    Outdated {
        release: Release,
        /// The id by which its own requests are recognized.
        process: Option<u64>,
        /// The id of its data directory.
        store: Option<u64>,
    },
}

impl WrongServer {
    /// Whether it may still be a running proxy of the group, and so may have messages.
    pub(crate) fn may_be_peer(self) -> bool {
        match self {
            Self::UnknownCluster | Self::Outdated { .. } => true,
            Self::NotAProxy | Self::OtherCluster | Self::OtherStore => false,
        }
    }
}

impl ClientError {
    /// The store id of a proxy that was refused for its release, if it has named one.
    pub(crate) fn outdated_store(&self) -> Option<String> {
        let WrongServer::Outdated { store, .. } = self.wrong_server()? else { return None };
        Some(format!("{:x}", store?))
    }

    pub(crate) fn wrong_server(&self) -> Option<WrongServer> {
        let (Self::NoEffect(err) | Self::NoResponse(err)) = self;
        err.downcast_ref().copied()
    }
}

/// Decides whether a proxy may get requests.
pub(crate) trait ProxyCheck: Send + Sync {
    /// `live` is the proxy's response to `/live`.
    fn verify(&self, live: &Response) -> Result<(), WrongServer>;
}

/// An HTTP connection, which is closed on drop.
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    written: Arc<WriteProgress>,
    /// Drives the connection. Its errors surface through the request.
    _task: AbortOnDropHandle<hyper::Result<()>>,
}

/// The timeout of an outgoing request, which all its steps share.
#[derive(Clone, Copy)]
struct TimeLimit {
    at: Instant,
    timeout: Duration,
}

impl TimeLimit {
    fn after(timeout: Duration) -> Self {
        Self { at: Instant::now() + timeout, timeout }
    }

    async fn run<T>(self, step: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        let timed_out = |_| anyhow!("timed out after {:?}", self.timeout);
        timeout_at(self.at, step).await.map_err(timed_out).flatten()
    }
}

impl AdminClient {
    pub(crate) fn new(
        address: SocketAddr,
        name: &str,
        tls: Option<Arc<UpstreamConnector>>,
    ) -> Self {
        Self { address, name: name.to_owned(), tls, check: None }
    }

    pub(crate) fn with_check(self, check: Option<Arc<dyn ProxyCheck>>) -> Self {
        Self { check, ..self }
    }

    pub(crate) async fn send(
        &self,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, ClientError> {
        let (response, _) = self.connect_and_send(request, TimeLimit::after(timeout)).await?;
        Ok(response)
    }

    async fn connect_and_send(
        &self,
        request: &Request,
        time_limit: TimeLimit,
    ) -> Result<(Response, Connection), ClientError> {
        let mut connection = time_limit.run(self.connect()).await.map_err(ClientError::NoEffect)?;
        if self.check.is_some() || request.headers.iter().any(|(name, _)| *name == AUTHORIZATION) {
            let live = time_limit.run(self.identify(&mut connection)).await;
            let live = live.map_err(ClientError::NoEffect)?;
            if request.target == path::LIVE {
                return Ok((live, connection));
            }
            let prepared = time_limit.run(self.prepare_next_request(&mut connection)).await;
            prepared.map_err(ClientError::NoEffect)?;
        }
        let mut is_cut_off = false;
        let exchange = async {
            let sent = connection.sender.send_request(self.encode(request)?).await;
            let response = match sent {
                Ok(response) => read_body(response, request.max_response_bytes).await,
                Err(err) => Err(err.into()),
            };
            is_cut_off = connection.written.is_cut_off(request.body.len());
            response
        };
        match time_limit.run(exchange).await {
            Ok(response) => Ok((response, connection)),
            Err(err) if is_cut_off => Err(ClientError::NoEffect(
                err.context("the server closed the connection before it had the whole request"),
            )),
            Err(err) => Err(ClientError::NoResponse(err)),
        }
    }

    /// Returns the response to `/live`.
    async fn identify(&self, connection: &mut Connection) -> anyhow::Result<Response> {
        let live = connection.sender.send_request(self.encode(&Request::get(path::LIVE))?).await?;
        // A gateway responds like this while its proxy is down.
        let is_gateway_error = live.status().is_server_error();
        let live = read_body(live, MAX_LIVE_BYTES).await?;
        if serde_json::from_slice::<Live>(live.0.body()).is_err() {
            ensure!(!is_gateway_error, "{} has status {}", path::LIVE, live.0.status());
            bail!(WrongServer::NotAProxy);
        }
        let verdict = self.check.as_ref().map_or(Ok(()), |check| check.verify(&live));
        // The release of another group's proxy does not matter.
        if let Err(server) = verdict
            && !server.may_be_peer()
        {
            bail!(server);
        }
        let release = self.release_of(&live, connection).await?;
        if release < OLDEST_SUPPORTED {
            let id = |name, radix| u64::from_str_radix(&live.header(name)?, radix).ok();
            let (process, store) = (id(header::PROCESS, 10), id(header::STORE, 16));
            bail!(WrongServer::Outdated { release, process, store });
        }
        verdict?;
        Ok(live)
    }

    async fn release_of(
        &self,
        live: &Response,
        connection: &mut Connection,
    ) -> anyhow::Result<Release> {
        let version = match live.header(header::RELEASE) {
            Some(version) => version,
            None => {
                self.prepare_next_request(connection).await?;
                let request = self.encode(&Request::get(path::STATS))?;
                let stats = connection.sender.send_request(request).await?;
                let stats = read_body(stats, MAX_LIVE_BYTES).await?.json::<StatsVersion>();
                stats.with_context(|| format!("{} does not name its release", path::STATS))?.version
            }
        };
        Release::parse(&version).context("the name of its release is invalid")
    }

    async fn prepare_next_request(&self, connection: &mut Connection) -> anyhow::Result<()> {
        if connection.sender.ready().await.is_err() {
            // A reverse proxy may close the connection after each response.
            *connection = self.connect().await?;
        }
        connection.written.reset();
        Ok(())
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        let socket = TcpStream::connect(self.address).await?;
        socket.set_nodelay(true)?;
        let stream = match &self.tls {
            Some(tls) => tls.handshake(&self.name, socket).await?,
            None => MaybeTlsStream::from(socket),
        };
        let written = Arc::default();
        let stream = WriteTracker { stream: stream.into_stream(), progress: Arc::clone(&written) };
        let (sender, task) = handshake(TokioIo::new(stream)).await?;
        Ok(Connection { sender, written, _task: AbortOnDropHandle::new(spawn_boxed(task)) })
    }

    fn encode(&self, request: &Request) -> anyhow::Result<hyper::Request<Full<Bytes>>> {
        let mut builder = hyper::Request::builder().method(&request.method).uri(&request.target);
        if request.headers.iter().all(|(name, _)| *name != HOST) {
            builder = builder.header(HOST, self.address.to_string());
        }
        for (name, value) in &request.headers {
            builder = builder.header(*name, value);
        }
        Ok(builder.body(Full::new(request.body.clone()))?)
    }
}

async fn read_body(response: hyper::Response<Incoming>, limit: usize) -> anyhow::Result<Response> {
    let (parts, body) = response.into_parts();
    let body = Limited::new(body, limit).collect().await;
    let body = body.map_err(|err| match err.is::<LengthLimitError>() {
        true => anyhow!("the response has more than {limit} bytes"),
        false => anyhow!("cannot read the response: {err}"),
    })?;
    Ok(Response(hyper::Response::from_parts(parts, body.to_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::release::CURRENT;

    #[test]
    fn a_rejection_by_a_peer_of_another_release_says_which_proxy_to_upgrade() {
        let detail = |status, release: Option<&str>| {
            let mut response = hyper::Response::builder().status(status);
            if let Some(release) = release {
                response = response.header(header::RELEASE, release);
            }
            let body = serde_json::to_vec(&Problem::new(status, "rejected")).unwrap();
            Response(response.body(body.into()).unwrap()).peer_json::<()>().unwrap_err().detail
        };
        let invalid = StatusCode::BAD_REQUEST;
        for older in [None, Some("0.5.9")] {
            assert!(detail(invalid, older).ends_with("upgrade that proxy"), "{older:?}");
        }
        assert!(detail(invalid, Some("99.0.0")).ends_with("upgrade the other proxies"));
        assert_eq!(detail(invalid, Some(CURRENT)), "rejected");
        assert_eq!(detail(StatusCode::NOT_FOUND, None), "rejected");
    }

    #[test]
    fn query_values_are_encoded() {
        let query = [("topic", Some("%a/b&c")), ("key", Some("x y+")), ("tag", None)];
        assert_eq!(Request::get("/p?old").query(&query).target, "/p?topic=%25a%2Fb%26c&key=x+y%2B");
    }

    #[test]
    fn another_servers_404_does_not_mean_that_a_message_is_unknown() {
        let response = hyper::Response::builder().status(404).body("<html>".into()).unwrap();
        assert_eq!(Response(response).bytes().unwrap_err().status(), 502);
    }
}
