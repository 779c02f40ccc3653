//! TLS for connections with clients, brokers, name servers and other proxies. Certificate files are
//! reloaded when they change.

mod pem_files;

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{
    CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, ServerConfig, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use self::pem_files::{authorities, identity};
use crate::clock::{Clock, SystemClock};
use crate::config::Invalid;
use crate::config::tls::{BrokerTls, ClientTls, Identity, TlsSettings};
use crate::metrics::Metrics;
use crate::net::stream::Wire;
use crate::util::reload::{self, Followed};

const HANDSHAKE: Duration = Duration::from_secs(10);
const DAY: Duration = Duration::from_secs(86_400);
/// How long to wait for a client's first byte. Matches the broker's idle timeout.
const SILENCE: Duration = Duration::from_secs(120);
/// The first byte of a TLS connection. A frame starts with its length, which is never this large.
const HELLO: u8 = 0x16;

/// All TLS acceptors and connectors; `None` means plaintext only. Clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tls {
    /// For connections from RocketMQ clients.
    pub(crate) clients: Option<Arc<Doorman>>,
    /// For connections to brokers and name servers.
    pub(crate) upstream: Option<Arc<Upstream>>,
    /// For connections to this proxy's admin API.
    pub(crate) admin: Option<Arc<Doorman>>,
    /// For connections to other proxies.
    pub(crate) peers: Option<Arc<Upstream>>,
    /// The certificates that this proxy presents.
    shown: Vec<PathBuf>,
}

impl Tls {
    /// Loads the configured certificates and keys.
    pub(crate) fn read(settings: &TlsSettings) -> Result<Self, Invalid> {
        settings.check()?;
        let upstream = Upstream::read(settings)?.map(Arc::new);
        let shown = settings.own.iter().chain(&settings.to_brokers);
        let shown = shown.map(|own| own.cert.clone()).collect();
        let door = |mode, ca| Doorman::read(mode, settings.own.as_ref(), ca);
        let peers = settings.admin_ca.clone().map(Upstream::to_proxies).transpose()?;
        Ok(Self {
            clients: door(settings.clients, settings.client_ca.clone())?,
            upstream,
            // Admin clients authenticate with tokens, not certificates.
            admin: door(settings.admin, None)?,
            peers: peers.map(Arc::new),
            shown,
        })
    }

    /// Warnings about certificates that are expired, about to expire or not yet valid.
    pub(crate) fn worries(&self) -> impl Iterator<Item = String> {
        let now_ms = SystemClock::new().wall_ms();
        self.shown.iter().filter_map(move |path| pem_files::worry(path, now_ms))
    }

    /// The earliest expiry of this proxy's certificates, in Unix seconds.
    fn expires_at(&self) -> Option<i64> {
        self.shown
            .iter()
            .filter_map(|path| pem_files::expiry(path))
            .map(|end| end.timestamp())
            .min()
    }

    /// Reloads changed files forever, keeping the previous configuration if one is invalid. Logs
    /// expiry warnings at startup, after a reload and once a day.
    pub(crate) async fn follow(self, metrics: Metrics) -> anyhow::Result<()> {
        let mut told: Option<Instant> = None;
        loop {
            let (tls, is_time) = (self.clone(), told.is_none_or(|told| told.elapsed() > DAY));
            let expires_at = metrics.tls_expires_at.clone();
            let look = move || {
                let tells = tls.look() || is_time;
                expires_at.set(tls.expires_at().unwrap_or_default());
                tls.worries().filter(|_| tells).for_each(|why| tracing::error!("{why}"));
                tells
            };
            // The task is cancelled if the runtime is shutting down.
            if spawn_blocking(look).await.unwrap_or_default() {
                told = Some(Instant::now());
            }
            reload::pause().await;
        }
    }

    /// Reloads changed files, and returns whether any configuration was replaced.
    fn look(&self) -> bool {
        let doors = [&self.clients, &self.admin].into_iter().flatten();
        let lines = [&self.upstream, &self.peers].into_iter().flatten();
        let looks = doors.map(|door| door.config.look());
        // Not `any`, which would skip the remaining reloads.
        looks.chain(lines.map(|line| line.config.look())).fold(false, |any, one| any | one)
    }
}

/// The cryptography provider for all connections.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

fn unfit(err: impl fmt::Display) -> Invalid {
    Invalid(err.to_string())
}

// === Incoming connections ===

/// Accepts TLS clients, and plaintext clients unless TLS is required.
#[derive(Debug)]
pub(crate) struct Doorman {
    config: Followed<ServerConfig>,
    is_required: bool,
}

/// Why a client was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unwelcome {
    /// The client disconnected or timed out before its first byte.
    #[error("the client sent no data")]
    Silent,
    /// A plaintext client was rejected before any of its data was consumed.
    #[error("TLS is required, but the client sent plaintext")]
    Plain,
    #[error("TLS handshake failed: {0}")]
    Handshake(io::Error),
}

impl Unwelcome {
    /// The metric label. A client that sent no data does not count as rejected.
    pub(crate) fn kind(&self) -> Option<&'static str> {
        match self {
            Self::Silent => None,
            Self::Plain => Some("plain where TLS is required"),
            Self::Handshake(_) => Some("TLS handshake"),
        }
    }
}

impl Doorman {
    /// With `ca`, clients must present a certificate issued by one of its CAs.
    fn read(
        mode: ClientTls,
        own: Option<&Identity>,
        ca: Option<PathBuf>,
    ) -> Result<Option<Arc<Self>>, Invalid> {
        let Some(own) = own.filter(|_| mode != ClientTls::Off).cloned() else { return Ok(None) };
        let paths: Vec<_> = own.files().chain(ca.clone()).collect();
        let config = Followed::read(
            "--tls-cert",
            move || paths.clone(),
            move || server_config(&own, ca.as_ref()).map(Arc::new),
        )?;
        Ok(Some(Arc::new(Self { config, is_required: mode == ClientTls::Required })))
    }

    /// An acceptor that rejects plaintext clients.
    pub(crate) fn to_encrypted(own: Identity) -> Result<Arc<Self>, Invalid> {
        let door = Self::read(ClientTls::Required, Some(&own), None)?;
        door.ok_or_else(|| Invalid("no server certificate is configured".to_owned()))
    }

    /// Detects TLS from the client's first byte, and performs the handshake if needed.
    pub(crate) async fn welcome(&self, client: TcpStream) -> Result<Wire, Unwelcome> {
        let mut first = [0];
        match timeout(SILENCE, client.peek(&mut first)).await {
            Err(_) | Ok(Err(_) | Ok(0)) => Err(Unwelcome::Silent),
            Ok(Ok(_)) if first == [HELLO] => {
                let acceptor = TlsAcceptor::from(self.config.load());
                // Boxed, or the large handshake future would use memory for the whole connection.
                match timeout(HANDSHAKE, Box::pin(acceptor.accept(client))).await {
                    Ok(Ok(stream)) => Ok(TlsStream::from(stream).into()),
                    Ok(Err(err)) => Err(Unwelcome::Handshake(err)),
                    Err(late) => Err(Unwelcome::Handshake(late.into())),
                }
            }
            Ok(Ok(_)) if self.is_required => Err(Unwelcome::Plain),
            Ok(Ok(_)) => Ok(client.into()),
        }
    }
}

fn server_config(own: &Identity, client_ca: Option<&PathBuf>) -> Result<ServerConfig, Invalid> {
    let (chain, key) = identity(own)?;
    let builder = ServerConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(unfit)?;
    let builder = match client_ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let roots = Arc::new(authorities(ca)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
            builder.with_client_cert_verifier(verifier.map_err(unfit)?)
        }
    };
    builder.with_single_cert(chain, key).map_err(|err| own.is_no_pair(err))
}

// === Connections to brokers, name servers and other proxies ===

/// Opens TLS connections.
#[derive(Debug)]
pub(crate) struct Upstream {
    config: Followed<ClientConfig>,
    /// The name to verify in server certificates. Defaults to the host in the address.
    name: Option<ServerName<'static>>,
}

impl Upstream {
    fn read(settings: &TlsSettings) -> Result<Option<Self>, Invalid> {
        if settings.brokers == BrokerTls::Off {
            return Ok(None);
        }
        let name = settings.broker_name.clone().map(ServerName::try_from).transpose();
        let name =
            name.map_err(|_| Invalid("--upstream-tls-name is not a valid host name".to_owned()))?;
        let (ca, own) = (settings.broker_ca.clone(), settings.to_brokers.clone());
        let paths: Vec<_> = own.iter().flat_map(Identity::files).chain(ca.clone()).collect();
        let config = Followed::read(
            "--upstream-tls",
            move || paths.clone(),
            move || client_config(ca.as_ref(), own.as_ref()).map(Arc::new),
        )?;
        Ok(Some(Self { config, name }))
    }

    /// A connector that does not verify server certificates.
    pub(crate) fn to_anybody() -> Result<Self, Invalid> {
        let config = Followed::read("--tls", Vec::new, || client_config(None, None).map(Arc::new))?;
        Ok(Self { config, name: None })
    }

    /// A connector for proxies whose certificates are issued by a CA in `ca`.
    pub(crate) fn to_proxies(ca: PathBuf) -> Result<Self, Invalid> {
        let paths = vec![ca.clone()];
        let make = move || client_config(Some(&ca), None).map(Arc::new);
        let config = Followed::read("--admin-ca", move || paths.clone(), make)?;
        Ok(Self { config, name: None })
    }

    /// Performs the TLS handshake on a socket connected to `address` (`host:port`).
    pub(crate) async fn secure(&self, address: &str, socket: TcpStream) -> io::Result<Wire> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let name = match &self.name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let connector = TlsConnector::from(self.config.load());
        // Boxed for the same reason as in `ClientAcceptor::accept`.
        let shaken = timeout(HANDSHAKE, Box::pin(connector.connect(name, socket))).await?;
        let stream = shaken.map_err(|err| io::Error::new(err.kind(), explained(&err)))?;
        Ok(TlsStream::from(stream).into())
    }
}

/// Describes a handshake error, adding a remedy for common causes.
fn explained(err: &io::Error) -> String {
    let words = err.to_string();
    let remedies = [
        (
            "CaUsedAsEndEntity",
            "the server presented a CA certificate; create its certificate with -addext \
             basicConstraints=critical,CA:FALSE",
        ),
        (
            "UnsupportedCertVersion",
            "the server certificate is X.509 version 1; reissue it with a subjectAltName",
        ),
        (
            "UnknownIssuer",
            "the server certificate is not issued by a CA in --upstream-tls-ca or --admin-ca",
        ),
        (
            "CertificateRequired",
            "the server requires a client certificate; set --upstream-tls-cert",
        ),
        (
            "BadCertificate",
            "the client certificate is missing or was rejected; check --upstream-tls-cert",
        ),
        ("InvalidContentType", "the server does not use TLS"),
        ("eof", "the server closed the connection; check that it has TLS enabled"),
    ];
    let remedy = remedies.iter().find(|(sign, _)| words.contains(sign));
    remedy.map_or_else(|| format!("TLS: {words}"), |(_, remedy)| format!("TLS: {remedy} ({words})"))
}

/// A TLS session for blocking I/O that does not verify the server certificate.
pub(crate) fn to_anybody(address: IpAddr) -> Result<ClientConnection, Invalid> {
    let config = client_config(None, None)?;
    ClientConnection::new(Arc::new(config), address.into()).map_err(unfit)
}

/// Without `ca`, server certificates are not verified.
fn client_config(ca: Option<&PathBuf>, own: Option<&Identity>) -> Result<ClientConfig, Invalid> {
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(unfit)?;
    let builder = match ca {
        Some(ca) => builder.with_root_certificates(authorities(ca)?),
        None => {
            let anyone = Arc::new(Anyone(provider()));
            builder.dangerous().with_custom_certificate_verifier(anyone)
        }
    };
    let Some(own) = own else { return Ok(builder.with_no_client_auth()) };
    let (chain, key) = identity(own)?;
    builder.with_client_auth_cert(chain, key).map_err(|err| own.is_no_pair(err))
}

/// Accepts any certificate, as stock clients do. A broker without a configured certificate
/// generates a self-signed one at each startup.
#[derive(Debug)]
struct Anyone(Arc<CryptoProvider>);

impl ServerCertVerifier for Anyone {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
