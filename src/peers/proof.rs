//! Lets a proxy prove that a request comes from it, so that a peer trusts the actors in it.
//!
//! The request's token cannot prove that, because a user's request is forwarded with the user's
//! token. The proof is derived from the proxy's own token, and grants no access.

use aws_lc_rs::hmac::{HMAC_SHA256, Key, sign};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use subtle::ConstantTimeEq;

use super::Peers;

impl Peers {
    /// `None` if the proxy has no token of its own.
    pub(super) fn proof(&self) -> Option<String> {
        let key = Key::new(HMAC_SHA256, self.own_token()?.as_bytes());
        Some(STANDARD.encode(sign(&key, b"timer proxy peer")))
    }

    /// Whether `given` comes from a proxy that has the same token of its own.
    pub(crate) fn is_valid_proof(&self, given: &[u8]) -> bool {
        self.proof().is_some_and(|expected| bool::from(expected.as_bytes().ct_eq(given)))
    }
}
