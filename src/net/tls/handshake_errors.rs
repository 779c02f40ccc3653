//! Adds the cause and a remedy to common handshake errors.

use std::io;

/// Turns the request of RocketMQ's TLS guide into a version 3 certificate.
const REISSUE: &str = "reissue it with: openssl x509 -req -in NAME.csr -CA ca.pem -CAkey CA_KEY \
                       -CAcreateserial -days 365 -out NAME.pem -extfile <(echo subjectAltName=";

/// Describes why a connection to a broker, a name server or a peer failed.
pub(super) fn describe_connect_error(err: &io::Error) -> String {
    let reissue = |cause| format!("the server certificate {cause}; {REISSUE}IP:ADDRESS,DNS:HOST)");
    let remedies = [
        (
            "CaUsedAsEndEntity",
            "the server presented a CA certificate; create its certificate with -addext \
             basicConstraints=critical,CA:FALSE",
        ),
        ("UnsupportedCertVersion", &reissue("is X.509 version 1, which cannot be verified")),
        ("not valid for name", &reissue("does not list this address")),
        (
            "UnknownIssuer",
            "the server certificate is not issued by a CA in --upstream-tls-ca or --admin-ca; a \
             broker that generates its own certificate needs --upstream-tls unverified",
        ),
        ("BadSignature", WEAK_KEY),
        ("UnsupportedSignatureAlgorithm", &reissue("has a weak signature, such as SHA-1")),
        (
            "CertificateRequired",
            "the server requires a client certificate; set --upstream-tls-cert",
        ),
        (
            "BadCertificate",
            "the client certificate is missing or was rejected; check --upstream-tls-cert",
        ),
        (
            "HandshakeFailure",
            "the server requires a client certificate (--upstream-tls-cert), or has no cipher in \
             common with the proxy, which needs TLS 1.2 or 1.3 with ECDHE",
        ),
        ("InvalidContentType", "the server does not use TLS"),
        ("eof", "the server closed the connection; check that it has TLS enabled"),
    ];
    format!("TLS: {}", describe(err, &remedies))
}

/// Describes why a client was rejected.
pub(super) fn describe_accept_error(err: &io::Error) -> String {
    let version_1 = format!(
        "the client certificate is X.509 version 1, which cannot be verified; {REISSUE}DNS:CLIENT)"
    );
    let remedies = [
        ("UnsupportedCertVersion", &*version_1),
        ("UnknownIssuer", "the client certificate is not issued by a CA in --tls-client-ca"),
        ("BadSignature", WEAK_KEY),
    ];
    describe(err, &remedies)
}

const WEAK_KEY: &str = "the certificate or its CA has an RSA key below 2,048 bits, or a signature \
                        is wrong; create a new key and a request to sign with: openssl req \
                        -newkey rsa:2048 -nodes -subj /CN=NAME -keyout NAME.key -out NAME.csr";

fn describe(err: &io::Error, remedies: &[(&str, &str)]) -> String {
    let message = err.to_string();
    match remedies.iter().find(|(pattern, _)| message.contains(pattern)) {
        // Some errors end with a dump of all supported algorithms.
        Some((_, remedy)) => {
            format!("{remedy} ({})", message.split(" {").next().unwrap_or_default())
        }
        None => message,
    }
}
