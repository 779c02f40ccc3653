//! Looks up many keys at once, for callers that expect one message per key.

use super::history::History;
use super::page::{Attempt, PageRequest};
use super::{Finder, Found, KeyQuery, LookupError};
use crate::clock::EpochMs;
use crate::store::key_hash::unique_key_hash;

#[expect(clippy::large_enum_variant, reason = "the large one is the usual one")]
pub(crate) enum SoleMatch {
    /// Neither a record nor the history has the key.
    None,
    /// One record has the key. Its message may have completed.
    One(Found),
    /// The key needs a full search.
    Unknown,
}

impl Finder {
    /// See [`crate::store::Store::find_sole_matches`]. Blocks on the disk.
    pub(in crate::store) fn find_sole_matches(
        &self,
        queries: Vec<KeyQuery>,
        history: &History,
        history_until_ms: EpochMs,
    ) -> Vec<SoleMatch> {
        let hashes: Vec<_> = queries.iter().map(|it| it.hashes).collect();
        let pages =
            self.read_pages(queries.into_iter().map(|it| PageRequest::first(it, 1)).collect());
        let sole_match = |(page, hashes): (Result<_, LookupError>, [u64; 2])| {
            let mut page = match page {
                Ok(Attempt::Done(page)) if page.is_last => page,
                _ => return SoleMatch::Unknown,
            };
            let record = page.found.pop();
            // Only the first record has the original due time.
            let is_later = |it: &Found| {
                it.lsn.0 == it.held.public_id().0 && it.held.hold.due_ms > history_until_ms
            };
            if !record.as_ref().is_some_and(is_later) {
                let copies = record.iter().map(|it| unique_key_hash(&it.held.hold.unique_key));
                let mut hashes = Vec::from_iter(copies.chain(hashes));
                hashes.dedup();
                if history.may_contain(&hashes).unwrap_or(true) {
                    return SoleMatch::Unknown;
                }
            }
            record.map_or(SoleMatch::None, SoleMatch::One)
        };
        pages.into_iter().zip(hashes).map(sole_match).collect()
    }
}
