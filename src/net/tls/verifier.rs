//! Checks a server's certificate without a CA.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::verify_tls13_signature_with_raw_key;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_parser::parse_x509_certificate;

use super::pem_files::load_ca_roots;
use super::{UpstreamConnector, provider, to_invalid};
use crate::config::Invalid;
use crate::util::reload::Reloadable;

impl UpstreamConnector {
    /// Accepts only the subject and key of the first certificate in `cert`.
    pub(crate) fn pinned(cert: &Path) -> Result<Self, Invalid> {
        let verifier = Verifier::Pinned(load_ca_roots(cert)?.roots.into_iter().next());
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_protocol_versions(&[&TLS13]).map_err(to_invalid)?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let config = Arc::new(builder.with_no_client_auth());
        let config = Reloadable::read("--tls-cert", Vec::new, move || Ok(Arc::clone(&config)))?;
        Ok(Self { config, name: None })
    }
}

#[derive(Debug)]
pub(super) enum Verifier {
    /// For `--upstream-tls unverified`, which behaves as stock clients do. A broker without a
    /// configured certificate generates a self-signed one at each startup.
    ///
    /// The handshake signature is not checked either. It proves only that the server has the key of
    /// the certificate, and an attacker can present its own. Checking it would reject X.509 version
    /// 1 certificates and the 1,024-bit keys of default brokers.
    AcceptAny,
    /// Accepts only the server with this subject and key. Commands on a proxy's own host use this:
    /// they reach it at an address that its certificate need not name.
    Pinned(Option<TrustAnchor<'static>>),
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        cert: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Self::Pinned(expected) = self else { return Ok(ServerCertVerified::assertion()) };
        let mut presented = RootCertStore::empty();
        presented.add(cert.clone())?;
        if expected.as_ref().is_some_and(|expected| presented.roots.contains(expected)) {
            return Ok(ServerCertVerified::assertion());
        }
        let why = "the server's certificate is not the one in --tls-cert; if that was just \
                   renewed, retry in a few seconds";
        Err(Error::General(why.to_owned()))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            Self::AcceptAny => Ok(HandshakeSignatureValid::assertion()),
            Self::Pinned(_) => Err(Error::General("TLS 1.2 was not offered".to_owned())),
        }
    }

    /// Uses the raw key, because the usual check rejects X.509 version 1.
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if matches!(self, Self::AcceptAny) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let (_, cert) = parse_x509_certificate(cert).map_err(|_| CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(
            message,
            &cert.public_key().raw.into(),
            signature,
            &provider().signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
