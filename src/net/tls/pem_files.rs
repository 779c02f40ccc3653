//! Loads certificates and private keys from PEM files.

use std::fmt;
use std::path::Path;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use x509_parser::certificate::Validity;
use x509_parser::parse_x509_certificate;

use crate::clock::EpochMs;
use crate::config::Invalid;
use crate::config::tls::Identity;
use crate::util::reload::warn_if_world_readable;
use crate::util::text::plural;
use crate::util::text_file;

/// About five times the size of a system CA bundle.
const MAX_PEM_FILE_BYTES: u64 = 1 << 20;
/// How long before its expiry the log, `check` and the status warn of a certificate.
pub(crate) const EXPIRY_WARNING_SECS: i64 = 14 * 86_400;

fn file_error(path: &Path, why: impl fmt::Display) -> Invalid {
    Invalid(format!("{}: {why}", path.display()))
}

/// Puts each BEGIN marker at the start of a line. The parser would silently skip a section that is
/// indented, or that `cat` has appended to an unfinished line.
fn read(path: &Path) -> Result<String, Invalid> {
    let bytes =
        text_file::read_limited(path, MAX_PEM_FILE_BYTES).map_err(|err| file_error(path, err))?;
    // The text around the sections may have any encoding; inside them, U+FFFD is not Base64.
    let text = text_file::decode_lossy(&bytes)
        .map_err(|err| file_error(path, format!("expected PEM text, but {err}")))?;
    let text = text.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect())
}

fn load_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Invalid> {
    let text = read(path)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if found.is_empty() => Err(file_error(
            path,
            "no certificate found; expected PEM with -----BEGIN CERTIFICATE-----",
        )),
        Ok(found) => Ok(found),
        Err(_) => Err(file_error(
            path,
            "a PEM section is incomplete or not Base64; copy it again with its BEGIN and END lines",
        )),
    }
}

pub(super) fn validity(path: &Path) -> Option<Validity> {
    let leaf = load_certificates(path).ok()?.into_iter().next()?;
    let (_, leaf) = parse_x509_certificate(&leaf).ok()?;
    Some(leaf.validity().clone())
}

/// A warning if the certificate is not yet valid, has expired, or expires within two weeks.
pub(super) fn validity_warning(path: &Path, now_ms: EpochMs) -> Option<String> {
    let Validity { not_before: from, not_after: until } = validity(path)?;
    let remaining_secs = until.timestamp() - now_ms / 1_000;
    let path = path.display();
    match remaining_secs {
        _ if from.timestamp() > now_ms / 1_000 => {
            Some(format!("{path} is not valid before {from}; check the system clock"))
        }
        ..0 => {
            Some(format!("{path} has expired ({until}); renew it, or TLS verification will fail"))
        }
        0..EXPIRY_WARNING_SECS => {
            Some(format!("{path} expires in {} ({until})", plural(remaining_secs / 86_400, "day")))
        }
        _ => None,
    }
}

/// Loads a certificate chain and its private key, and checks that they match. rustls's own check
/// rejects X.509 version 1, which RocketMQ's TLS guide produces and stock clients accept.
pub(super) fn load_identity(
    identity: &Identity,
    provider: &CryptoProvider,
) -> Result<SingleCertAndKey, Invalid> {
    let (chain, key) = read_identity(identity)?;
    let key = provider.key_provider.load_private_key(key).map_err(|_| {
        let why = "the key is too short, unsupported or corrupt; use RSA with 2,048 to 8,192 bits, \
                   ECDSA or Ed25519";
        file_error(&identity.key, why)
    })?;
    let leaf = chain.first().and_then(|leaf| parse_x509_certificate(leaf).ok());
    let (_, leaf) = leaf.ok_or_else(|| file_error(&identity.cert, "the certificate is corrupt"))?;
    if key.public_key().is_none_or(|public| *public != *leaf.public_key().raw) {
        let (cert, key) = (identity.cert.display(), identity.key.display());
        return Err(Invalid(format!(
            "the private key {key} does not match the first certificate in {cert}, which must be \
             the leaf certificate"
        )));
    }
    Ok(CertifiedKey::new(chain, key).into())
}

fn read_identity(
    identity: &Identity,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), Invalid> {
    let text = read(&identity.key)?;
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        let is_encrypted = text.contains("ENCRYPTED");
        file_error(
            &identity.key,
            if is_encrypted {
                "encrypted keys are not supported; decrypt it with openssl pkey -in KEY -out NEW (for \
                 the RC4 of RocketMQ's guide, OpenSSL 3 needs -provider legacy -provider default)"
            } else {
                "no private key found; expected PEM with -----BEGIN PRIVATE KEY-----; check that \
                 the key and certificate are not swapped"
            },
        )
    })?;
    warn_if_world_readable(&identity.key);
    Ok((load_certificates(&identity.cert)?, key))
}

/// Loads the trusted CA certificates.
pub(super) fn load_ca_roots(path: &Path) -> Result<RootCertStore, Invalid> {
    let mut roots = RootCertStore::empty();
    for authority in load_certificates(path)? {
        roots.add(authority).map_err(|err| file_error(path, err))?;
    }
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd, generate_simple_self_signed};

    use super::*;
    use crate::net::tls::provider;

    /// A certificate and its key, in PEM format.
    fn pair() -> [String; 2] {
        let rcgen::CertifiedKey { cert, signing_key } =
            generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        [cert.pem(), signing_key.serialize_pem()]
    }

    fn write(dir: &Path, [cert, key]: [&str; 2]) -> Identity {
        let identity = Identity { cert: dir.join("cert.pem"), key: dir.join("key.pem") };
        std::fs::write(&identity.cert, cert).unwrap();
        std::fs::write(&identity.key, key).unwrap();
        identity
    }

    #[test]
    fn accepts_common_pem_variations() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = &pair();
        let as_saved = |change: &dyn Fn(&str) -> String| [change(cert), change(key)];
        for texts in [
            as_saved(&str::to_owned),
            as_saved(&|text| format!("\u{feff}{text}")),
            as_saved(&|text| text.replace('\n', "\r\n")),
            as_saved(&|text| format!("Bag Attributes\n    friendlyName: x\n{text}\n\n")),
            as_saved(&|text| text.trim_end().to_owned()),
            as_saved(&|text| text.lines().flat_map(|line| ["  ", line, " \n"]).collect()),
            as_saved(&|_| format!("{}\u{feff}{cert}", key.trim_end())),
        ] {
            let identity = write(dir.path(), texts.each_ref().map(String::as_str));
            load_identity(&identity, &provider()).unwrap();
            let (chain, _) =
                read_identity(&identity).unwrap_or_else(|why| panic!("{why}: {texts:?}"));
            assert_eq!(chain.len(), 1);
            assert_eq!(load_ca_roots(&identity.cert).unwrap().len(), 1);
        }
    }

    #[test]
    fn only_the_text_around_sections_may_be_undecodable() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let count = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            load_certificates(file.path()).map(|found| found.len()).map_err(|why| why.0)
        };
        let [cert, _] = pair();
        let utf16 =
            Vec::from_iter(format!("\u{feff}{cert}").encode_utf16().flat_map(u16::to_le_bytes));
        let (head, tail) = cert.as_bytes().split_at(40);
        assert_eq!(count(&utf16), Ok(1));
        assert_eq!(count(&[b"# \xB6\xA9\xB5\xA5\n", head, tail].concat()), Ok(1));
        assert!(count(&[head, b"\xB6", tail].concat()).unwrap_err().contains("not Base64"));
        assert!(count(&[head, tail, &utf16].concat()).unwrap_err().contains("UTF-16"));
    }

    #[test]
    fn warns_when_certificate_is_expiring_or_invalid() {
        let dir = tempfile::tempdir().unwrap();
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_before = date_time_ymd(2026, 1, 1);
        params.not_after = date_time_ymd(2030, 1, 31);
        let cert = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let identity = write(dir.path(), [&cert.pem(), ""]);
        let expiry_day = 21_945;
        for (days, expected) in [
            (expiry_day - 2_000, Some("not valid before")),
            (expiry_day - 15, None),
            (expiry_day - 10, Some("10 days")),
            (expiry_day + 1, Some("has expired")),
        ] {
            let warning = validity_warning(&identity.cert, days * 86_400_000);
            assert_eq!(warning.is_some(), expected.is_some(), "{warning:?}");
            assert!(warning.unwrap_or_default().contains(expected.unwrap_or_default()), "{days}");
        }
    }

    #[test]
    fn errors_name_the_file_and_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = &pair();
        let encrypted = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        for (texts, file, expected) in [
            ([cert, ""], "key.pem", "no private key"),
            ([cert, &encrypted], "key.pem", "openssl pkey"),
            (["", key], "cert.pem", "no certificate"),
            ([key, cert], "key.pem", "no private key"),
            ([cert, &pair()[1]], "key.pem", "does not match"),
        ] {
            let why =
                load_identity(&write(dir.path(), texts), &provider()).unwrap_err().to_string();
            assert!(why.contains(file) && why.contains(expected), "{why}");
            assert!(!why.contains(&key[60..100]), "{why}");
        }
        let missing = Identity { cert: "no/cert".into(), key: "no/key".into() };
        assert!(read_identity(&missing).unwrap_err().to_string().starts_with("no/key: "));
        let large = dir.path().join("large");
        std::fs::write(&large, vec![b'-'; MAX_PEM_FILE_BYTES as usize + 1]).unwrap();
        assert!(load_ca_roots(&large).unwrap_err().to_string().ends_with("larger than 1024 KiB"));
    }
}
