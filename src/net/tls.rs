//! TLS for connections with clients, brokers, name servers and other proxies. Certificate files are
//! reloaded when they change.

mod handshake_errors;
mod pem_files;
mod verifier;

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use self::handshake_errors::{describe_accept_error, describe_connect_error};
pub(crate) use self::pem_files::EXPIRY_WARNING_SECS;
use self::pem_files::{load_ca_roots, load_identity};
use self::verifier::Verifier;
use crate::clock::{Clock, SystemClock};
use crate::config::Invalid;
use crate::config::tls::{BrokerTls, ClientTls, Identity, TlsSettings};
use crate::metrics::Metrics;
use crate::net::stream::MaybeTlsStream;
use crate::task::spawn_blocking;
use crate::util::reload::{self, Reloadable};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);
/// How long to wait for a client's first byte. Matches the broker's idle timeout.
pub(super) const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(120);
/// A label of `session_rejected`.
pub(crate) const MISSING_PROXY_HEADER: &str = "no PROXY header";
/// The first byte of a TLS connection. A frame starts with its length, which is never this large.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// All TLS acceptors and connectors; `None` means plaintext only. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tls {
    /// For connections from RocketMQ clients.
    pub(crate) clients: Option<Arc<ClientAcceptor>>,
    /// For connections to brokers and name servers.
    pub(crate) upstream: Option<Arc<UpstreamConnector>>,
    /// For connections to this proxy's admin API.
    pub(crate) admin: Option<Arc<ClientAcceptor>>,
    /// For connections to other proxies.
    pub(crate) peers: Option<Arc<UpstreamConnector>>,
    /// The certificates that this proxy presents.
    cert_paths: Vec<PathBuf>,
    /// The result of the last [`Self::read_expiry`], or zero.
    expires_at: Arc<AtomicI64>,
}

impl Tls {
    /// Loads the configured certificates and keys.
    pub(crate) fn read(settings: &TlsSettings) -> Result<Self, Invalid> {
        settings.check()?;
        let upstream = UpstreamConnector::read(settings)?.map(Arc::new);
        let cert_paths = settings.own.iter().chain(&settings.to_brokers);
        let cert_paths = cert_paths.map(|identity| identity.cert.clone()).collect();
        let acceptor = |mode: ClientTls, ca: Option<PathBuf>| {
            let identity = settings.own.clone().filter(|_| mode != ClientTls::Off);
            identity.map(|it| ClientAcceptor::read(mode, it, ca)).transpose()
        };
        let peers = settings.admin_ca.clone().map(UpstreamConnector::for_peers).transpose()?;
        Ok(Self {
            clients: acceptor(settings.clients, settings.client_ca.clone())?,
            upstream,
            // Admin clients authenticate with tokens, not certificates.
            admin: acceptor(settings.admin, None)?,
            peers: peers.map(Arc::new),
            cert_paths,
            expires_at: Arc::default(),
        })
    }

    /// Warnings about certificates that are expired, about to expire or not yet valid.
    pub(crate) fn expiry_warnings(&self) -> impl Iterator<Item = String> {
        let now_ms = SystemClock::new().wall_ms();
        self.cert_paths.iter().filter_map(move |path| pem_files::validity_warning(path, now_ms))
    }

    /// The earliest expiry of this proxy's certificates, when their files were last checked.
    pub(crate) fn expiry_ms(&self) -> Option<i64> {
        let seconds = self.expires_at.load(Ordering::Relaxed);
        (seconds > 0).then(|| seconds.saturating_mul(1_000))
    }

    /// The earliest expiry of this proxy's certificates, in Unix seconds.
    fn read_expiry(&self) -> Option<i64> {
        let periods = self.cert_paths.iter().filter_map(|path| pem_files::validity(path));
        periods.map(|valid| valid.not_after.timestamp()).min()
    }

    /// Reloads changed files forever, keeping the previous configuration if one is invalid. Logs
    /// expiry warnings at startup, after a reload and once a day.
    pub(crate) async fn watch_files(self, metrics: Metrics) -> anyhow::Result<()> {
        let mut last_warned: Option<Instant> = None;
        let mut poll = reload::PollTimer::default();
        loop {
            let tls = self.clone();
            let is_warning_due =
                last_warned.is_none_or(|at| at.elapsed() > EXPIRY_WARNING_INTERVAL);
            let gauge = metrics.tls_expires_at.clone();
            let check = move || {
                let should_warn = tls.reload() || is_warning_due;
                let expires_at = tls.read_expiry().unwrap_or_default();
                tls.expires_at.store(expires_at, Ordering::Relaxed);
                gauge.set(expires_at);
                tls.expiry_warnings()
                    .filter(|_| should_warn)
                    .for_each(|why| tracing::error!("{why}"));
                should_warn
            };
            // The task is cancelled if the runtime is shutting down.
            if spawn_blocking(check).await.unwrap_or_default() {
                last_warned = Some(Instant::now());
            }
            poll.wait().await;
        }
    }

    /// Reloads changed files, and returns whether any configuration was replaced.
    fn reload(&self) -> bool {
        let acceptors = [&self.clients, &self.admin].into_iter().flatten();
        let connectors = [&self.upstream, &self.peers].into_iter().flatten();
        let reloads = acceptors.map(|acceptor| acceptor.config.reload_if_changed());
        // Not `any`, which would skip the remaining reloads.
        reloads
            .chain(connectors.map(|connector| connector.config.reload_if_changed()))
            .fold(false, |any, one| any | one)
    }
}

/// The cryptography provider for all connections.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

fn to_invalid(err: impl fmt::Display) -> Invalid {
    Invalid(err.to_string())
}

// === Incoming connections ===

/// Accepts TLS clients, and plaintext clients unless TLS is required.
#[derive(Debug)]
pub(crate) struct ClientAcceptor {
    config: Reloadable<ServerConfig>,
    is_required: bool,
}

/// Why a client was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AcceptError {
    /// The client disconnected or timed out before its first byte.
    #[error("the client sent no data")]
    NoData,
    /// A plaintext client was rejected before any of its data was consumed.
    #[error("TLS is required, but the client sent plaintext")]
    Plaintext,
    #[error("TLS handshake failed: {}", describe_accept_error(.0))]
    Handshake(io::Error),
    #[error(
        "its address is in --proxy-protocol-from, but it sent no valid PROXY protocol header; \
         enable the protocol at the load balancer, or remove the address"
    )]
    ProxyHeader,
}

impl AcceptError {
    /// The metric label. A client that sent no data does not count as rejected.
    pub(crate) fn kind(&self) -> Option<&'static str> {
        match self {
            Self::NoData => None,
            Self::Plaintext => Some("plain where TLS is required"),
            Self::Handshake(_) => Some("TLS handshake"),
            Self::ProxyHeader => Some(MISSING_PROXY_HEADER),
        }
    }
}

impl ClientAcceptor {
    /// With `ca`, clients must present a certificate issued by one of its CAs.
    fn read(mode: ClientTls, own: Identity, ca: Option<PathBuf>) -> Result<Arc<Self>, Invalid> {
        let paths: Vec<_> = own.files().chain(ca.clone()).collect();
        let config = Reloadable::read(
            "--tls-cert",
            move || paths.clone(),
            move || server_config(&own, ca.as_ref()).map(Arc::new),
        )?;
        Ok(Arc::new(Self { config, is_required: mode == ClientTls::Required }))
    }

    /// An acceptor that rejects plaintext clients.
    pub(crate) fn tls_only(identity: Identity) -> Result<Arc<Self>, Invalid> {
        Self::read(ClientTls::Required, identity, None)
    }

    /// Detects TLS from the client's first byte, and performs the handshake if needed.
    pub(crate) async fn accept(&self, client: TcpStream) -> Result<MaybeTlsStream, AcceptError> {
        let mut first = [0];
        match timeout(FIRST_BYTE_TIMEOUT, client.peek(&mut first)).await {
            Err(_) | Ok(Err(_) | Ok(0)) => Err(AcceptError::NoData),
            Ok(Ok(_)) if first == [TLS_HANDSHAKE_BYTE] => {
                let acceptor = TlsAcceptor::from(self.config.load());
                // Boxed, or the large handshake future would use memory for the whole connection.
                match timeout(HANDSHAKE_TIMEOUT, Box::pin(acceptor.accept(client))).await {
                    Ok(Ok(stream)) => Ok(TlsStream::from(stream).into()),
                    Ok(Err(err)) => Err(AcceptError::Handshake(err)),
                    Err(elapsed) => Err(AcceptError::Handshake(elapsed.into())),
                }
            }
            Ok(Ok(_)) if self.is_required => Err(AcceptError::Plaintext),
            Ok(Ok(_)) => Ok(client.into()),
        }
    }
}

fn server_config(
    identity: &Identity,
    client_ca: Option<&PathBuf>,
) -> Result<ServerConfig, Invalid> {
    let certificate = load_identity(identity, &provider())?;
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(to_invalid)?;
    let builder = match client_ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let roots = Arc::new(load_ca_roots(ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
            builder.with_client_cert_verifier(verifier.map_err(to_invalid)?)
        }
    };
    Ok(builder.with_cert_resolver(Arc::new(certificate)))
}

// === Connections to brokers, name servers and other proxies ===

/// Opens TLS connections.
#[derive(Debug)]
pub(crate) struct UpstreamConnector {
    config: Reloadable<ClientConfig>,
    /// The name to verify in server certificates. Defaults to the host in the address.
    name: Option<ServerName<'static>>,
}

impl UpstreamConnector {
    fn read(settings: &TlsSettings) -> Result<Option<Self>, Invalid> {
        if settings.brokers == BrokerTls::Off {
            return Ok(None);
        }
        let name = settings.broker_name.clone().map(ServerName::try_from).transpose();
        let name =
            name.map_err(|_| Invalid("--upstream-tls-name is not a valid host name".to_owned()))?;
        let (ca, identity) = (settings.broker_ca.clone(), settings.to_brokers.clone());
        Ok(Some(Self { name, ..Self::from_files("--upstream-tls", ca, identity)? }))
    }

    fn from_files(
        flag: &'static str,
        ca: Option<PathBuf>,
        identity: Option<Identity>,
    ) -> Result<Self, Invalid> {
        let paths: Vec<_> = identity.iter().flat_map(Identity::files).chain(ca.clone()).collect();
        let load = move || client_config(ca.as_ref(), identity.as_ref()).map(Arc::new);
        Ok(Self { config: Reloadable::read(flag, move || paths.clone(), load)?, name: None })
    }

    /// A connector that does not verify server certificates.
    pub(crate) fn unverified() -> Result<Self, Invalid> {
        Self::from_files("--tls", None, None)
    }

    /// A connector for proxies whose certificates are issued by a CA in `ca`.
    pub(crate) fn for_peers(ca: PathBuf) -> Result<Self, Invalid> {
        Self::from_files("--admin-ca", Some(ca), None)
    }

    /// Performs the TLS handshake on a socket connected to `address` (`host:port`).
    pub(crate) async fn handshake(
        &self,
        address: &str,
        socket: TcpStream,
    ) -> io::Result<MaybeTlsStream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = match &self.name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let connector = TlsConnector::from(self.config.load());
        // Boxed for the same reason as in `ClientAcceptor::accept`.
        let result = timeout(HANDSHAKE_TIMEOUT, Box::pin(connector.connect(name, socket))).await?;
        let stream =
            result.map_err(|err| io::Error::new(err.kind(), describe_connect_error(&err)))?;
        Ok(TlsStream::from(stream).into())
    }
}

/// A TLS session for blocking I/O that does not verify the server certificate.
pub(crate) fn unverified_connection(address: IpAddr) -> Result<ClientConnection, Invalid> {
    let config = client_config(None, None)?;
    ClientConnection::new(Arc::new(config), address.into()).map_err(to_invalid)
}

/// Without `ca`, server certificates are not verified.
fn client_config(
    ca: Option<&PathBuf>,
    identity: Option<&Identity>,
) -> Result<ClientConfig, Invalid> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(to_invalid)?;
    let builder = match ca {
        Some(ca) => builder.with_root_certificates(load_ca_roots(ca)?),
        None => {
            let verifier = Arc::new(Verifier::AcceptAny);
            builder.dangerous().with_custom_certificate_verifier(verifier)
        }
    };
    let Some(identity) = identity else { return Ok(builder.with_no_client_auth()) };
    Ok(builder.with_client_cert_resolver(Arc::new(load_identity(identity, &provider())?)))
}
