//! A writer that omits the header flags of release 0.5.0.
//!
//! It runs the current code, and the other machines read its entries without those flags. The writer
//! reads them unchanged, because it recognizes its last entry by its digest.

use std::collections::HashMap;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::journal::format::entry::{Entry, EntryCodec, digest};
use crate::journal::format::keys::Keyring;

#[derive(Default)]
pub(super) struct OlderRelease {
    /// The machine that runs it now.
    pub(super) machine: Option<usize>,
    /// The writer of each entry and what the others read, by the digest of the original.
    entries: HashMap<u64, (usize, Bytes)>,
}

impl OlderRelease {
    pub(super) fn on_append(&mut self, writer: usize, codec: &EntryCodec, body: &Bytes) {
        if self.machine != Some(writer) {
            return;
        }
        let Some(offset) = expected_offset(body) else { return };
        let keys = Keyring::default();
        let Entry::Valid(mut entry) = codec.open(offset, body, &keys) else { return };
        entry.header.was_complete_at_claim = false;
        entry.header.awaits_backfill = false;
        let rng = &mut StdRng::seed_from_u64(entry.digest);
        let sealed = codec.seal(offset, (&entry.header, &entry.records), &keys.current(), rng);
        self.entries.insert(entry.digest, (writer, sealed.unwrap()));
    }

    pub(super) fn on_pull(&self, reader: usize, bodies: &mut [Bytes]) {
        if self.entries.is_empty() {
            return;
        }
        for body in bodies {
            if let Some((writer, without_flags)) = self.entries.get(&digest(body))
                && *writer != reader
            {
                *body = without_flags.clone();
            }
        }
    }
}

/// `None` for a probe.
pub(super) fn expected_offset(body: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(body.get(6..14)?.try_into().unwrap()))
}
