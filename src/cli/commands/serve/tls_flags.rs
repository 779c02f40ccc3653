//! The flags of `serve` that say what is encrypted.

use std::path::PathBuf;

use clap::Args;

use crate::cli::value_parsers::one_of;
use crate::config::Invalid;
use crate::config::tls::{BrokerTls, ClientTls, Identity, TlsSettings};

const MODES: [(&str, ClientTls); 3] = [
    ("off", ClientTls::Off),
    ("permissive", ClientTls::Permissive),
    ("required", ClientTls::Required),
];

// No documentation: it would become that of `serve`.
#[derive(Debug, Args)]
#[command(
    next_help_heading = "Encryption (files are PEM, and are read again while the proxy runs)"
)]
pub(crate) struct Tls {
    /// What clients speak, to the name-server port and to those of brokers: "off" plain frames, "permissive" TLS or
    /// plain frames (what stock brokers do), "required" TLS alone.
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_TLS",
        hide_env_values = true,
        default_value = "off",
        value_parser = one_of(MODES)
    )]
    tls: ClientTls,

    /// Certificate that clients are shown, and behind it those that it rests on.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_TLS_CERT",
        hide_env_values = true,
        requires = "tls_key"
    )]
    tls_cert: Option<PathBuf>,

    /// Key of --tls-cert, without a password.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_TLS_KEY",
        hide_env_values = true,
        requires = "tls_cert"
    )]
    tls_key: Option<PathBuf>,

    /// Authorities: clients need a certificate of one of them. With --tls required.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_TLS_CLIENT_CA",
        hide_env_values = true
    )]
    tls_client_ca: Option<PathBuf>,

    /// What brokers and name servers are spoken to in: "off" plain frames, "on" TLS, with those that an authority of
    /// --upstream-tls-ca vouches for, "unverified" TLS with anybody, as stock clients do by default.
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_UPSTREAM_TLS",
        hide_env_values = true,
        default_value = "off",
        value_parser = one_of([
            ("off", BrokerTls::Off),
            ("on", BrokerTls::On),
            ("unverified", BrokerTls::Unverified),
        ])
    )]
    upstream_tls: BrokerTls,

    /// Authorities that vouch for brokers and name servers.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_UPSTREAM_TLS_CA",
        hide_env_values = true
    )]
    upstream_tls_ca: Option<PathBuf>,

    /// Name that the certificates of brokers and name servers are for [default: the host in the address of each].
    #[arg(
        long,
        value_name = "NAME",
        env = "ROCKETMQ_TIMER_PROXY_UPSTREAM_TLS_NAME",
        hide_env_values = true
    )]
    upstream_tls_name: Option<String>,

    /// Certificate that brokers and name servers are shown, if they ask for one.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_UPSTREAM_TLS_CERT",
        hide_env_values = true,
        requires = "upstream_tls_key"
    )]
    upstream_tls_cert: Option<PathBuf>,

    /// Key of --upstream-tls-cert, without a password.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_UPSTREAM_TLS_KEY",
        hide_env_values = true,
        requires = "upstream_tls_cert"
    )]
    upstream_tls_key: Option<PathBuf>,

    /// What --admin speaks, as --tls for clients and with the same certificate: "off" HTTP, "permissive" either,
    /// "required" HTTPS alone.
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_ADMIN_TLS",
        hide_env_values = true,
        default_value = "off",
        value_parser = one_of(MODES)
    )]
    admin_tls: ClientTls,

    /// Authorities that vouch for the other proxies: those of --peers are asked over HTTPS.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_ADMIN_CA",
        hide_env_values = true
    )]
    admin_ca: Option<PathBuf>,
}

impl Tls {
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
