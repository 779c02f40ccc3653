//! What a proxy knows about a queue from reading it. Does no I/O.
//!
//! The writer of the last valid entry owns the queue, and may deliver for one lease from the time
//! at which it sent that entry. Another proxy waits for longer than that after it has read the
//! entry, and then appends its own. If the owner was faster, that entry is misplaced.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::acl::Signer;
use crate::journal::format::entry::{Entry, Unreadable, ValidEntry};
use crate::journal::format::header::EntryHeader;
use crate::journal::format::keys::PLAINTEXT;
use crate::journal::format::record::{Record, decode_all, put_hold};

/// Above the largest commit of the store, and the largest set of overrides.
const MAX_RECORDS_BYTES: usize = 512 << 20;

/// The margin covers clocks that run at different rates, and deliveries that are still in transit.
pub(crate) fn takeover_timeout(lease: Duration) -> Duration {
    lease * 8 / 5
}

pub(crate) fn heartbeat_interval(lease: Duration) -> Duration {
    lease / 5
}

/// For an owner that no standby watches. A late heartbeat then causes no takeover, so it is enough
/// to renew the lease shortly before its end.
pub(crate) fn lone_heartbeat_interval(lease: Duration) -> Duration {
    const MARGIN: Duration = Duration::from_secs(2);
    const LIMIT: Duration = Duration::from_secs(3);
    lease.saturating_sub(MARGIN).min(LIMIT).max(heartbeat_interval(lease))
}

/// A valid entry without its records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LastEntry {
    pub(crate) offset: u64,
    pub(crate) digest: u64,
    pub(crate) key_id: u32,
    pub(crate) header: EntryHeader,
}

impl LastEntry {
    /// The keys of this entry and of its base.
    pub(crate) fn key_ids(&self) -> [u32; 2] {
        [self.key_id, self.header.base.key_id]
    }
}

/// The effect of a valid entry.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Observed {
    /// A valid entry before it could not be read.
    pub(crate) follows_gap: bool,
    /// Empty until the last part.
    pub(crate) records: Bytes,
    pub(crate) is_plaintext: bool,
}

impl Observed {
    /// Returns each record with its encoding, or `None` if any is malformed. A message of an
    /// unencrypted entry has no right to the proxy's signature, because anyone could have written it.
    pub(crate) fn decode(self) -> Option<Vec<(Record, Bytes)>> {
        let mut records = decode_all(self.records)?;
        if !self.is_plaintext {
            return Some(records);
        }
        for (record, encoded) in &mut records {
            let Record::Hold(key, hold) = record else { continue };
            let header = Signer::without_grant(hold.header.clone());
            if std::mem::replace(&mut hold.header, header) != hold.header {
                let mut out = Vec::new();
                put_hold(&mut out, *key, hold);
                *encoded = out.into();
            }
        }
        Some(records)
    }
}

#[derive(Debug, Default)]
pub(crate) struct QueueView {
    /// The offset to read or append next.
    pub(crate) next: u64,
    pub(crate) last: Option<LastEntry>,
    /// An entry after `last` that may be valid.
    pub(crate) unreadable: Option<Unreadable>,
    /// The sequence number of the first valid entry, if it is known. The first entry of a
    /// compaction pass still states the previous base.
    pub(crate) first_sequence: Option<u64>,
    silent_since: Duration,
    /// The number of parts so far, and their records.
    parts: Option<(u32, Vec<u8>)>,
}

impl QueueView {
    pub(crate) fn at(next: u64, last: Option<LastEntry>, now: Duration) -> Self {
        Self { next, last, silent_since: now, ..Self::default() }
    }

    pub(crate) fn header(&self) -> Option<&EntryHeader> {
        self.last.as_ref().map(|last| &last.header)
    }

    /// Processes the entry at [`Self::next`].
    pub(crate) fn observe(&mut self, entry: Entry, now: Duration) -> Option<Observed> {
        self.next += 1;
        match entry {
            Entry::Valid(entry) => return Some(self.observe_valid(*entry, now)),
            Entry::Unreadable(why) => (self.unreadable, self.silent_since) = (Some(why), now),
            Entry::HandbackRequest(_) | Entry::Misplaced | Entry::Invalid => {}
        }
        None
    }

    fn observe_valid(&mut self, entry: ValidEntry, now: Duration) -> Observed {
        let ValidEntry { key_id, digest, header, records } = entry;
        let first = self.first_sequence.unwrap_or(header.base.sequence);
        let expected = self.header().map_or(first, |it| it.sequence.wrapping_add(1));
        let follows_gap = header.sequence != expected;
        let earlier = self.parts.take().filter(|(count, so_far)| {
            !follows_gap && *count == header.part && so_far.len() < MAX_RECORDS_BYTES
        });
        let records = match (earlier, header.part) {
            (Some((_, mut so_far)), _) => {
                so_far.extend_from_slice(&records);
                Some(so_far.into())
            }
            (None, 0) => Some(records),
            (None, _) => None,
        };
        let records = match records {
            Some(records) if !header.is_last_part => {
                self.parts = Some((header.part + 1, records.into()));
                Bytes::new()
            }
            records => records.unwrap_or_default(),
        };
        self.last = Some(LastEntry { offset: self.next - 1, digest, key_id, header });
        self.unreadable = None;
        self.silent_since = now;
        Observed { follows_gap, records, is_plaintext: key_id == PLAINTEXT }
    }

    /// The entries after the last one were not valid, but may have been replaced by valid ones.
    pub(crate) fn rewind_to_last(&mut self) {
        if let Some(last) = &self.last {
            self.next = last.offset + 1;
            self.unreadable = None;
        }
    }

    /// Starts the takeover timeout again, because the broker may have been down for the owner too.
    pub(crate) fn restart_timeout(&mut self, now: Duration) {
        self.silent_since = now;
    }

    pub(crate) fn silent_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.silent_since)
    }

    /// Whether every lease has expired. `own_lease` applies if no entry states a longer one.
    pub(crate) fn is_abandoned(&self, own_lease: Duration, now: Duration) -> bool {
        let lease = self.header().map_or(own_lease, |it| it.lease().max(own_lease));
        self.silent_for(now) >= takeover_timeout(lease)
    }
}
