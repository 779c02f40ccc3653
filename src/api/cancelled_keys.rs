//! Asks a peer for its cancelled and postponed messages with certain unique keys, and for the
//! requests with certain keys that it has recorded for silent proxies.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::copies::SendIdentity;

/// The most hashes in one request.
pub(crate) const MAX_KEY_HASHES: usize = 400;
/// A proxy lists at most this many messages of each kind for each hash, the latest due times first.
pub(crate) const MAX_CANCELS_PER_KEY: usize = 64;

#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct CancelledKeysQuery {
    /// The hexadecimal hashes of the keys and unique keys, separated by periods; at most 400.
    #[param(pattern = "^[0-9a-fA-F]{1,16}([.][0-9a-fA-F]{1,16}){0,399}$")]
    pub(crate) key_hashes: String,
    /// Cancels that were made before this time may be left out.
    pub(crate) since_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CancelledKey {
    pub(crate) key_hash: u64,
    pub(crate) id: String,
    /// The latest due time that the message has had.
    pub(crate) due_ms: i64,
}

/// A cancel or reschedule by key that a proxy has missed.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct MissedRequest {
    /// The hash of its key, topic and tag.
    pub(crate) selector_hash: u64,
    /// When it was last made.
    pub(crate) made_ms: i64,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CancelledKeys {
    pub(crate) cancels: Vec<CancelledKey>,
    /// The messages that are due later than they were sent for.
    #[serde(default)]
    pub(crate) postponed: Vec<SendIdentity>,
    #[serde(default)]
    pub(crate) missed_requests: Vec<MissedRequest>,
    /// The proxy's own cancels may be missing if they were made, and were due, before this time.
    pub(crate) lost_until_ms: i64,
    /// The same for the cancels that it has from a journal or an evacuation.
    pub(crate) imported_from_ms: i64,
    /// For how long its store has had every cancel that the proxy has made.
    pub(crate) age_ms: i64,
    /// A release without cancel records has used its store since the time in the query.
    pub(crate) was_upgraded: bool,
}

impl CancelledKeysQuery {
    /// `None` if one is malformed, or if there are too many.
    pub(crate) fn hashes(&self) -> Option<Vec<u64>> {
        let texts = self.key_hashes.split('.').take(MAX_KEY_HASHES + 1);
        let hashes: Option<Vec<_>> = texts.map(|it| u64::from_str_radix(it, 16).ok()).collect();
        hashes.filter(|hashes| hashes.len() <= MAX_KEY_HASHES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_has_a_limited_number_of_hashes() {
        let query = |key_hashes: String| CancelledKeysQuery { key_hashes, since_ms: 0 };
        assert_eq!(query("0.ffffffffffffffff".into()).hashes(), Some(vec![0, u64::MAX]));
        let too_many = query(["1"; MAX_KEY_HASHES + 1].join("."));
        assert_eq!(too_many.hashes(), None);
        for text in ["", "1..2", "g", "10000000000000000"] {
            assert_eq!(CancelledKeysQuery { key_hashes: text.into(), since_ms: 0 }.hashes(), None);
        }
    }
}
