//! The messages that an export has written, so that it can start again without repeating them.

use std::collections::HashSet;

use anyhow::Context;
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::clock::EpochMs;
use crate::timers::export_format::public_id;

#[derive(Default)]
pub(super) struct ExportedSet(HashSet<u128>);

/// The fields that identify a message at any owner. The ids of early releases are not unique alone.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Identity<'a> {
    id: &'a str,
    #[serde(default)]
    marks: String,
    accepted_ms: EpochMs,
}

impl ExportedSet {
    /// Adds the messages of a page, and returns the lines of those that are new.
    pub(super) fn add(&mut self, page: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut new = Vec::with_capacity(page.len());
        for line in page.split_inclusive(|byte| *byte == b'\n') {
            let Identity { id, marks, accepted_ms } =
                serde_json::from_slice(line).context("the proxy has sent an invalid line")?;
            let id = public_id(id, &marks);
            if self.0.insert(xxh3_128_with_seed(id.as_bytes(), accepted_ms.cast_unsigned())) {
                new.extend_from_slice(line);
            }
        }
        Ok(new)
    }
}
