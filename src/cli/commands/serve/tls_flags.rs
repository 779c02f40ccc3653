//! The TLS flags of `serve`.

use std::path::PathBuf;

use clap::Args;

use crate::cli::value_parsers::one_of;
use crate::config::Invalid;
use crate::config::tls::{BROKER_MODES, BrokerTls, CLIENT_MODES, ClientTls, Identity, TlsSettings};

// No doc comment: clap would use it as the description of `serve`.
#[derive(Debug, Args)]
#[command(next_help_heading = "TLS (files are reloaded when they change)")]
pub(crate) struct TlsArgs {
    /// TLS for client connections to the name server port and the broker ports. "off" accepts only
    /// plaintext, "permissive" accepts both like a stock broker, and "required" accepts only TLS.
    /// TLS needs --tls-cert and --tls-key.
    #[arg(long, value_name = "MODE", default_value = "off", value_parser = one_of(CLIENT_MODES))]
    tls: ClientTls,

    /// Server certificate chain (PEM), leaf first. Used by --tls and --admin-tls.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,

    /// Private key (PEM, no password) for --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,

    /// CA certificates (PEM) for mutual TLS: clients must present a certificate issued by one of
    /// them. Needs --tls required.
    #[arg(long, value_name = "FILE")]
    tls_client_ca: Option<PathBuf>,

    /// TLS for connections to brokers and name servers. "off" uses plaintext. "on" verifies their
    /// certificates against --upstream-tls-ca. "unverified" accepts any certificate, as stock
    /// clients do by default, and does not prevent man-in-the-middle attacks.
    #[arg(long, value_name = "MODE", default_value = "off", value_parser = one_of(BROKER_MODES))]
    upstream_tls: BrokerTls,

    /// CA certificates (PEM) for verifying brokers and name servers. Required by --upstream-tls on.
    #[arg(long, value_name = "FILE")]
    upstream_tls_ca: Option<PathBuf>,

    /// Name (subjectAltName) to expect in all broker and name server certificates, with
    /// --upstream-tls on [default: the host in each server's address].
    #[arg(long, value_name = "NAME")]
    upstream_tls_name: Option<String>,

    /// Client certificate chain (PEM) for brokers and name servers that require mutual TLS. Clients
    /// on other machines then need --tls-client-ca or --acl.
    #[arg(long, value_name = "FILE", requires = "upstream_tls_key")]
    upstream_tls_cert: Option<PathBuf>,

    /// Private key (PEM, no password) for --upstream-tls-cert.
    #[arg(long, value_name = "FILE", requires = "upstream_tls_cert")]
    upstream_tls_key: Option<PathBuf>,

    /// TLS for the --admin address, using --tls-cert. "off" accepts only HTTP, "permissive" accepts
    /// HTTP and HTTPS, and "required" accepts only HTTPS.
    #[arg(long, value_name = "MODE", default_value = "off", value_parser = one_of(CLIENT_MODES))]
    admin_tls: ClientTls,

    /// CA certificates (PEM) for verifying other proxies. Enables HTTPS for requests to --peers.
    #[arg(long, value_name = "FILE")]
    admin_ca: Option<PathBuf>,
}

impl TlsArgs {
    pub(crate) fn into_settings(self) -> Result<TlsSettings, Invalid> {
        let identity =
            |cert: Option<PathBuf>, key| cert.zip(key).map(|(cert, key)| Identity { cert, key });
        let settings = TlsSettings {
            clients: self.tls,
            own: identity(self.tls_cert, self.tls_key),
            client_ca: self.tls_client_ca,
            brokers: self.upstream_tls,
            broker_ca: self.upstream_tls_ca,
            broker_name: self.upstream_tls_name,
            to_brokers: identity(self.upstream_tls_cert, self.upstream_tls_key),
            admin: self.admin_tls,
            admin_ca: self.admin_ca,
        };
        settings.check()?;
        Ok(settings)
    }
}
