//! Test certificates, and TLS tunnels that let plaintext test clients and servers use encrypted
//! connections.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// A test certificate authority. `file` contains its certificate.
pub struct TestCa {
    pub file: PathBuf,
    name: String,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// The paths of a certificate and its private key.
#[derive(Debug, Clone)]
pub struct CertFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// The OpenSSL in RocketMQ 4.7 lacks the default curve, P-384.
fn generate_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()
}

impl TestCa {
    pub fn new(dir: &Path, name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = generate_key();
        let issuer = CertifiedIssuer::self_signed(params, key).unwrap();
        let file = dir.join(format!("{name}.pem"));
        fs::write(&file, issuer.pem()).unwrap();
        Self { file, name: name.to_owned(), issuer }
    }

    /// Issues a certificate for `host`.
    pub fn issue(&self, host: &str) -> CertFiles {
        self.issue_with(host, host, |_| ())
    }

    /// Issues an expired certificate for `host`.
    pub fn issue_expired(&self, host: &str) -> CertFiles {
        self.issue_with(&format!("expired-{host}"), host, |params| {
            params.not_before = date_time_ymd(1999, 1, 1);
            params.not_after = date_time_ymd(2000, 1, 1);
        })
    }

    fn issue_with(
        &self,
        name: &str,
        host: &str,
        change: impl Fn(&mut CertificateParams),
    ) -> CertFiles {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        change(&mut params);
        let key = generate_key();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let file = |what| self.file.with_file_name(format!("{}-{name}.{what}.pem", self.name));
        let cert_files = CertFiles { cert: file("cert"), key: file("key") };
        fs::write(&cert_files.cert, cert.pem()).unwrap();
        fs::write(&cert_files.key, key.serialize_pem()).unwrap();
        cert_files
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add(self.issuer.der().clone()).unwrap();
        roots
    }

    /// Starts a tunnel that accepts plaintext and connects to `to` over TLS, and returns its
    /// address. It trusts only this CA and presents `cert_files`, if given, as its client
    /// certificate.
    pub async fn encrypting_tunnel(
        &self,
        to: SocketAddr,
        cert_files: Option<&CertFiles>,
    ) -> SocketAddr {
        let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(self.roots());
        let config = match cert_files.map(CertFiles::read) {
            Some((chain, key)) => builder.with_client_auth_cert(chain, key).unwrap(),
            None => builder.with_no_client_auth(),
        };
        let connector = TlsConnector::from(Arc::new(config));
        tunnel(move |plain| {
            let connector = connector.clone();
            async move {
                let socket = TcpStream::connect(to).await?;
                let name = ServerName::try_from("localhost").unwrap();
                join(plain, connector.connect(name, socket).await?).await
            }
        })
        .await
    }

    /// Starts a tunnel that accepts TLS and connects to `to` in plaintext, and returns its address.
    /// With `require_client_cert`, clients must present a certificate issued by this CA.
    pub async fn decrypting_tunnel(
        &self,
        cert_files: &CertFiles,
        require_client_cert: bool,
        to: SocketAddr,
    ) -> SocketAddr {
        let provider = Arc::new(default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .unwrap();
        let roots = Arc::new(self.roots());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        let builder = match require_client_cert {
            true => builder.with_client_cert_verifier(verifier.unwrap()),
            false => builder.with_no_client_auth(),
        };
        let (chain, key) = cert_files.read();
        let acceptor = TlsAcceptor::from(Arc::new(builder.with_single_cert(chain, key).unwrap()));
        tunnel(move |socket| {
            let acceptor = acceptor.clone();
            async move {
                let encrypted = acceptor.accept(socket).await?;
                join(TcpStream::connect(to).await?, encrypted).await
            }
        })
        .await
    }
}

impl CertFiles {
    fn read(&self) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
        let chain = CertificateDer::pem_file_iter(&self.cert).unwrap();
        (chain.map(Result::unwrap).collect(), PrivateKeyDer::from_pem_file(&self.key).unwrap())
    }
}

async fn join(
    mut plain: TcpStream,
    mut encrypted: impl AsyncRead + AsyncWrite + Unpin,
) -> std::io::Result<()> {
    copy_bidirectional(&mut plain, &mut encrypted).await.map(drop)
}

/// Listens on a free port and runs `handler` for each connection. An error closes only that
/// connection.
async fn tunnel<F>(handler: impl Fn(TcpStream) -> F + Send + 'static) -> SocketAddr
where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(handler(socket));
        }
    });
    address
}
