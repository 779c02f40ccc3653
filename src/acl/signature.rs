//! RocketMQ request signatures: Base64 of an HMAC-SHA1 over the ext field values, sorted by field
//! name, followed by the body. The request code, the opaque and the time are not covered.

use std::fmt;

use aws_lc_rs::hmac::{HMAC_SHA1_FOR_LEGACY_USE_ONLY, HMAC_SHA256, Key, sign};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use subtle::ConstantTimeEq;

use crate::remoting::command::Command;
use crate::remoting::header::{ExtFields, Header};
use crate::remoting::send::SIGNATURE;

pub(crate) const ACCESS_KEY: &str = "AccessKey";
const CREDENTIAL_FIELDS: [&str; 4] = [SIGNATURE, ACCESS_KEY, "SecurityToken", "OnsChannel"];
/// Releases of clients and brokers differ in whether a signature covers this field of a query.
const UNIQUE_KEY_QUERY: &str = "_UNIQUE_KEY_QUERY";

/// An account's secret key. It is never printed, not even by `Debug`.
#[derive(Clone)]
pub(super) struct Secret(Key);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Secret {
    pub(super) fn new(text: &str) -> Self {
        Self(Key::new(HMAC_SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes()))
    }

    pub(super) fn signature(&self, request: &Command) -> String {
        STANDARD.encode(sign(&self.0, &signed_content(request)))
    }

    /// HMAC-SHA256 under a key derived for `purpose`, which no broker accepts as a signature.
    pub(super) fn derived_mac(&self, purpose: &str, content: &[u8]) -> String {
        let key = Key::new(HMAC_SHA256, sign(&self.0, purpose.as_bytes()).as_ref());
        STANDARD.encode(sign(&key, content))
    }

    /// Checks `signature` against the request, comparing in constant time.
    pub(super) fn verify(&self, request: &Command, signature: &[u8]) -> bool {
        let matches = |unsigned: &[&str]| -> bool {
            let expected = STANDARD.encode(sign(&self.0, &content_without(request, unsigned)));
            expected.as_bytes().ct_eq(signature).into()
        };
        matches(&[SIGNATURE, UNIQUE_KEY_QUERY])
            || request.header.ext.get(UNIQUE_KEY_QUERY).is_some() && matches(&[SIGNATURE])
    }

    /// Signs a request, replacing any existing credentials.
    pub(super) fn sign(&self, access_key: &str, request: &mut Command) {
        remove_credentials(&mut request.header);
        let ext = &mut request.header.ext;
        ext.set(Bytes::from_static(ACCESS_KEY.as_bytes()), access_key.to_owned().into());
        let signature = self.signature(request);
        request.header.ext.set(Bytes::from_static(SIGNATURE.as_bytes()), signature.into());
    }
}

/// The bytes that a signature covers.
pub(super) fn signed_content(request: &Command) -> Vec<u8> {
    content_without(request, &[SIGNATURE, UNIQUE_KEY_QUERY])
}

fn content_without(request: &Command, unsigned: &[&str]) -> Vec<u8> {
    let covered = |key: &&Bytes| !unsigned.iter().any(|name| *key == name);
    let mut fields: Vec<_> = request.header.ext.iter().filter(|(key, _)| covered(key)).collect();
    fields.sort_unstable_by_key(|(key, _)| *key);
    let mut content = Vec::with_capacity(1_024 + request.body.len());
    for (_, value) in fields {
        // Java replaces invalid UTF-8 before signing.
        content.extend_from_slice(String::from_utf8_lossy(value).as_bytes());
    }
    content.extend_from_slice(&request.body);
    content
}

/// Removes the signature and the fields that identify the signer.
pub(crate) fn remove_credentials(header: &mut Header) {
    remove_fields(header, &CREDENTIAL_FIELDS);
}

pub(super) fn remove_fields(header: &mut Header, names: &[&str]) {
    if names.iter().all(|name| header.ext.get(name).is_none()) {
        return;
    }
    let ext = std::mem::take(&mut header.ext);
    let kept = ext.iter().filter(|(key, _)| !names.iter().any(|name| *key == name));
    header.ext = kept.map(|(key, value)| (key.clone(), value.clone())).collect::<ExtFields>();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_may_be_signed_with_or_without_its_unique_key_flag() {
        let secret = Secret::new("12345678");
        let query = Command::request(12, &[(UNIQUE_KEY_QUERY, "true"), ("key", "k")], Bytes::new());
        for (content, is_valid) in [("k", true), ("truek", true), ("falsek", false)] {
            let signature = STANDARD.encode(sign(&secret.0, content.as_bytes()));
            assert_eq!(secret.verify(&query, signature.as_bytes()), is_valid, "{content}");
        }
    }
}
