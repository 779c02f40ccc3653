//! Queries a peer by key hash. The response lists its cancelled and postponed messages, and the
//! changes that it recorded for unresponsive proxies.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::copies::SendIdentity;

/// The maximum number of hashes per request.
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
    /// The messages that were rescheduled to a later time.
    #[serde(default)]
    pub(crate) postponed: Vec<SendIdentity>,
    #[serde(default)]
    pub(crate) missed_requests: Vec<MissedRequest>,
    /// The proxy's own cancel records may be missing if both the cancel and the due time precede
    /// this time.
    pub(crate) lost_until_ms: i64,
    /// The equivalent time for cancel records from a journal or an evacuation.
    pub(crate) imported_from_ms: i64,
    /// The proxy's uptime. Its store has every cancel made during that time.
    pub(crate) age_ms: i64,
    /// Whether a release without cancel records has used the store since the time in the query.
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
