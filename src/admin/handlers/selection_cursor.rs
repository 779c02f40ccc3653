//! The cursor of a search and the token of a preview. Each has a part for every proxy, and a
//! checksum that ties it to its selection.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

use crate::api::selection::SelectionQuery;
use crate::clock::EpochMs;

const MAX_TEXT_BYTES: usize = 32 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GroupCursor<T> {
    /// Relative times count from it, in every step and at every proxy.
    pub(super) now_ms: EpochMs,
    /// By store id.
    pub(super) parts: BTreeMap<String, T>,
}

impl<T: Serialize + DeserializeOwned> GroupCursor<T> {
    pub(super) fn new(now_ms: EpochMs) -> Self {
        Self { now_ms, parts: BTreeMap::new() }
    }

    pub(super) fn encode(&self, selection: &SelectionQuery) -> String {
        let json = serde_json::to_vec(&(self.now_ms, &self.parts)).unwrap_or_default();
        let body = URL_SAFE_NO_PAD.encode(json);
        format!("{body}.{}", checksum(&body, selection))
    }

    /// `None` if the text is damaged, or is for another selection.
    pub(super) fn decode(text: &str, selection: &SelectionQuery) -> Option<Self> {
        let (body, sum) = text.split_once('.')?;
        if text.len() > MAX_TEXT_BYTES || sum != checksum(body, selection) {
            return None;
        }
        let json = URL_SAFE_NO_PAD.decode(body).ok()?;
        let (now_ms, parts) = serde_json::from_slice(&json).ok()?;
        Some(Self { now_ms, parts })
    }
}

fn checksum(body: &str, selection: &SelectionQuery) -> String {
    let selection = serde_urlencoded::to_string(selection).unwrap_or_default();
    format!("{:016x}", xxh3_64(format!("{body}?{selection}").as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_valid_only_unchanged_and_for_its_selection() {
        let selection = SelectionQuery { tag: Some("a".into()), ..SelectionQuery::default() };
        let cursor = GroupCursor { now_ms: -5, parts: [("7f".to_owned(), u64::MAX)].into() };
        let text = cursor.encode(&selection);
        assert_eq!(GroupCursor::decode(&text, &selection), Some(cursor));
        assert_eq!(GroupCursor::<u64>::decode(&text, &SelectionQuery::default()), None);
        assert_eq!(GroupCursor::<u64>::decode(&text[1..], &selection), None);
    }
}
