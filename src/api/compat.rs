//! The requests and responses that only peers of release 0.2.0 (format 4) use.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::copies::SendIdentity;
use super::transfer::{SavedFile, SavedKind};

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

/// Says that a proxy accepts sends, although another one may own its journal.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[serde(rename_all = "camelCase")]
#[into_params(parameter_in = Query)]
pub(crate) struct PresenceQuery {
    /// Its `--name`.
    #[param(max_length = 64, pattern = "^[A-Za-z0-9_-]+$")]
    pub(crate) name: String,
    /// For this long, a request is incomplete without a response from that proxy.
    pub(crate) valid_ms: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PresenceAccepted {
    /// May be less than requested.
    pub(crate) valid_ms: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct PeerFileQuery {
    /// The id of the store that has saved the file.
    pub(crate) store: String,
    #[param(inline)]
    pub(crate) kind: SavedKind,
    pub(crate) name: String,
    /// Set to append the body to a copy of this length.
    pub(crate) offset: Option<u64>,
}

/// Tells a peer which copies of a store's files to keep or delete. Unlisted copies are not deleted,
/// because the store may be an older backup.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub(crate) struct SavedFileList {
    pub(crate) store: String,
    pub(crate) keep: BTreeSet<SavedFile>,
    pub(crate) delete: BTreeSet<SavedFile>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct KeptFiles {
    pub(crate) files: BTreeSet<SavedFile>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct FileCheck {
    /// Set if this disk may have the only copy of a saved file.
    pub(crate) problem: Option<String>,
    /// The directory has never been ready, so a peer may have the files of its predecessor.
    #[serde(default)]
    pub(crate) new: bool,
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
