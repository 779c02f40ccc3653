//! TLS settings.

use std::path::PathBuf;

use super::{Invalid, name_in};

pub(crate) const CLIENT_MODES: [(&str, ClientTls); 3] = [
    ("off", ClientTls::Off),
    ("permissive", ClientTls::Permissive),
    ("required", ClientTls::Required),
];
pub(crate) const BROKER_MODES: [(&str, BrokerTls); 3] =
    [("off", BrokerTls::Off), ("on", BrokerTls::On), ("unverified", BrokerTls::Unverified)];

/// The TLS mode of a listening port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientTls {
    /// Plaintext only.
    #[default]
    Off,
    /// TLS or plaintext, detected from the first byte.
    Permissive,
    /// TLS only.
    Required,
}

/// The TLS mode of connections to brokers and name servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BrokerTls {
    /// Plaintext.
    #[default]
    Off,
    /// TLS, verifying the server certificate.
    On,
    /// TLS, accepting any server certificate.
    Unverified,
}

/// A certificate and its key, as PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The certificate chain, leaf first.
    pub cert: PathBuf,
    /// The private key, without a password.
    pub key: PathBuf,
}

impl Identity {
    pub(crate) fn files(&self) -> impl Iterator<Item = PathBuf> + use<> {
        [self.cert.clone(), self.key.clone()].into_iter()
    }
}

/// TLS settings for inbound and outbound connections.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TlsSettings {
    /// The TLS mode of the name server port and the broker ports.
    pub clients: ClientTls,
    /// The proxy's server certificate and key.
    pub own: Option<Identity>,
    /// CA certificates for verifying clients (mutual TLS).
    pub client_ca: Option<PathBuf>,
    /// The TLS mode of connections to brokers and name servers.
    pub brokers: BrokerTls,
    /// CA certificates for verifying brokers and name servers.
    pub broker_ca: Option<PathBuf>,
    /// The name expected in upstream certificates. Defaults to the host in each server's address.
    pub broker_name: Option<String>,
    /// The client certificate and key for brokers and name servers that request one.
    pub to_brokers: Option<Identity>,
    /// The TLS mode of the admin server, which also uses the certificate in `own`.
    pub admin: ClientTls,
    /// CA certificates for verifying other proxies.
    pub admin_ca: Option<PathBuf>,
}

impl TlsSettings {
    /// Rejects incomplete or conflicting settings.
    pub fn check(&self) -> Result<(), Invalid> {
        let invalid = |why: &str| Err(Invalid(why.to_owned()));
        let uses_cert = [self.clients, self.admin].iter().any(|mode| *mode != ClientTls::Off);
        match (self.clients, &self.own) {
            (_, Some(_)) if !uses_cert => invalid(
                "--tls-cert has no effect unless --tls or --admin-tls is permissive or required",
            ),
            (_, None) if uses_cert => invalid(
                "--tls and --admin-tls need --tls-cert and --tls-key (PEM files); to create a \
                 test certificate: openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj \
                 /CN=localhost -addext basicConstraints=critical,CA:FALSE -addext \
                 subjectAltName=DNS:localhost,IP:127.0.0.1 -keyout key.pem -out cert.pem",
            ),
            (ClientTls::Off, _) if self.client_ca.is_some() => {
                invalid("--tls-client-ca needs --tls required")
            }
            (ClientTls::Permissive, _) if self.client_ca.is_some() => {
                invalid("--tls-client-ca needs --tls required: plaintext clients would bypass it")
            }
            _ => self.check_upstream(),
        }
    }

    fn check_upstream(&self) -> Result<(), Invalid> {
        let invalid = |why: &str| Err(Invalid(why.to_owned()));
        match (self.brokers, &self.broker_ca) {
            (BrokerTls::On, None) => invalid(
                "--upstream-tls on needs --upstream-tls-ca, the CA of the brokers and name \
                 servers; if they have no configured certificate, use --upstream-tls unverified",
            ),
            (BrokerTls::Off | BrokerTls::Unverified, Some(_)) => {
                invalid("--upstream-tls-ca needs --upstream-tls on: no other mode verifies servers")
            }
            (BrokerTls::Off, None) if self.to_brokers.is_some() => {
                invalid("--upstream-tls-cert needs --upstream-tls on or unverified")
            }
            (BrokerTls::Off | BrokerTls::Unverified, None) if self.broker_name.is_some() => {
                invalid("--upstream-tls-name needs --upstream-tls on")
            }
            _ => Ok(()),
        }
    }

    /// The flag name and value of each setting, in command-line syntax.
    pub(super) fn flags(&self) -> Vec<(&'static str, String)> {
        let path = |path: Option<&PathBuf>| path.map_or(String::new(), |p| p.display().to_string());
        let (own, to_brokers) = (self.own.as_ref(), self.to_brokers.as_ref());
        vec![
            ("tls", name_in(&CLIENT_MODES, self.clients)),
            ("tls-cert", path(own.map(|own| &own.cert))),
            ("tls-key", path(own.map(|own| &own.key))),
            ("tls-client-ca", path(self.client_ca.as_ref())),
            ("upstream-tls", name_in(&BROKER_MODES, self.brokers)),
            ("upstream-tls-ca", path(self.broker_ca.as_ref())),
            ("upstream-tls-name", self.broker_name.clone().unwrap_or_default()),
            ("upstream-tls-cert", path(to_brokers.map(|own| &own.cert))),
            ("upstream-tls-key", path(to_brokers.map(|own| &own.key))),
            ("admin-tls", name_in(&CLIENT_MODES, self.admin)),
            ("admin-ca", path(self.admin_ca.as_ref())),
        ]
    }
}
