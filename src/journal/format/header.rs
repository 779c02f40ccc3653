//! The header of an entry. It describes the whole queue, so a reader needs only the latest one.
//!
//! ```text
//! u64 lineage │ u64 generation │ u64 owner │ u64 process │ u64 sequence │ u64 changes │ u64 written
//! i64 wall time │ u32 lease ms │ u8 kind │ u32 part │ u8 flags │ u8 + n writer's name
//! base: u64 offset │ u64 sequence │ u64 written │ i64 wall time │ u32 key id
//! coverage: u64 filled │ u64 start │ u64 end
//! u8 count of former owners, each: u64 owner │ coverage
//! ```
//!
//! Integers in entries are big-endian. Flags: 1 last part, 2 refilling, 4 empty, 8 the base has
//! the cancels, 16 loaded, 32 records changes, 64 complete at the claim, 128 awaits a backfill.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use super::coverage::Coverage;
use crate::clock::EpochMs;
use crate::config::journal::parse_name;

/// A directory that has missed more changes of ownership sets its messages aside.
const MAX_FORMER_OWNERS: usize = 16;
/// The longest `--journal-lease`.
const MAX_LEASE_MS: u32 = 60_000;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum EntryKind {
    /// Records, or none for a heartbeat.
    #[default]
    Data = 0,
    /// The owner has stopped delivering, so the proxy that the queue is named for need not wait.
    Release = 1,
    /// The queue has no messages and no owner.
    Retire = 2,
    /// Asks the owner to release the queue. It is valid at any offset.
    HandbackRequest = 3,
}

/// The entries from here on contain every pending message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Base {
    pub(crate) offset: u64,
    /// That of the first valid entry.
    pub(crate) sequence: u64,
    pub(crate) written: u64,
    pub(crate) wall_ms: EpochMs,
    pub(crate) key_id: u32,
    /// Whether the entries repeat the earlier cancels. Release 0.2.0 (format 3) neither writes them
    /// nor keeps this flag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_cancels: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EntryHeader {
    /// Random. It changes only if a proxy without a directory starts on an empty queue.
    pub(crate) lineage: u64,
    /// Random. It changes when readers must discard their copies.
    pub(crate) generation: u64,
    /// Random. It identifies one directory from its claim until it loses the queue.
    pub(crate) owner: u64,
    /// Random. It identifies the writing process.
    pub(crate) process: u64,
    /// The number of valid entries so far, of those with records, and their cost in bytes.
    pub(crate) sequence: u64,
    pub(crate) changes: u64,
    pub(crate) written: u64,
    pub(crate) wall_ms: EpochMs,
    pub(crate) lease_ms: u32,
    pub(crate) kind: EntryKind,
    /// Records that exceed one entry are split into parts, and apply with the last.
    pub(crate) part: u32,
    pub(crate) is_last_part: bool,
    /// The broker has lost entries, and the owner is writing all pending messages again.
    pub(crate) is_refilling: bool,
    /// The writer's store has every message that it took over. Release 0.2.0 (format 3) never sets
    /// this flag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_loaded: bool,
    /// The writer records its cancels and reschedules while it has another proxy's queue. Release
    /// 0.2.0 (format 4) does not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) records_changes: bool,
    /// The queue has had every message that got code 0, since the claim or the end of its backfill.
    /// False if that is unknown, as in releases before 0.5.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_complete_at_claim: bool,
    /// The proxy that the journal is named for has not written all messages that got code 0.
    /// Releases before 0.5.0 never set this flag.
    ///
    /// | Writer          | `was_complete_at_claim` | Meaning                                       |
    /// |-----------------|-------------------------|-----------------------------------------------|
    /// | a standby       | any                     | it took over before those were written        |
    /// | the named proxy | true                    | it has messages for an unclaimed queue        |
    /// | the named proxy | false                   | none: release 0.5.0 leaves the flag set       |
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) awaits_backfill: bool,
    /// The writer had no pending message at all. Releases up to 0.6.0 do not say that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_empty: bool,
    /// The writer's `--name`.
    pub(crate) writer: String,
    pub(crate) base: Base,
    pub(crate) coverage: Coverage,
    /// The final coverage of earlier owners, newest first.
    pub(crate) former_owners: Vec<(u64, Coverage)>,
}

impl EntryHeader {
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms.into())
    }

    /// The writer has sent no message that is due after this time, by its own clock.
    pub(crate) fn delivered_until_ms(&self) -> EpochMs {
        match self.kind {
            EntryKind::Data => self.wall_ms.saturating_add(self.lease_ms.into()),
            _ => self.wall_ms,
        }
    }

    /// The header with which `owner` takes the queue over from this entry's writer.
    pub(crate) fn claimed_by(&self, owner: u64, coverage: Coverage) -> Self {
        let former = [(self.owner, self.coverage)].into_iter().chain(self.former_owners.clone());
        let former_owners = former.take(MAX_FORMER_OWNERS).collect();
        Self {
            owner,
            coverage,
            former_owners,
            kind: EntryKind::Data,
            is_loaded: false,
            ..self.clone()
        }
    }

    /// Whether the writer may have messages that got code 0 and are not in the queue.
    pub(crate) fn lacks_writers_messages(&self) -> bool {
        !self.coverage.is_backfilled() && (!self.was_complete_at_claim || self.is_refilling)
    }

    /// Whether `proxy`, which the journal is named for, may have messages that got code 0 and are
    /// not in the queue.
    pub(crate) fn lacks_messages_of(&self, proxy: &str) -> bool {
        if self.writer == proxy {
            let has_unclaimed_queue = self.awaits_backfill && self.was_complete_at_claim;
            return has_unclaimed_queue || self.lacks_writers_messages();
        }
        // A release before 0.5.0 sets neither flag, but lists the previous owner's coverage.
        let was_interrupted = self.former_owners.first().is_some_and(|(_, it)| !it.is_backfilled());
        self.awaits_backfill || (was_interrupted && !self.was_complete_at_claim)
    }

    pub(crate) fn coverage_of(&self, owner: u64) -> Option<Coverage> {
        let mut owners =
            [(self.owner, self.coverage)].into_iter().chain(self.former_owners.clone());
        owners.find(|(id, _)| *id == owner).map(|(_, coverage)| coverage)
    }

    /// Whether a proxy has claimed the queue with incomplete copies since the `earlier` entry. Such
    /// a claim clears `former_owners`. A full list proves nothing, because it drops old owners.
    pub(crate) fn has_incomplete_claim_since(&self, earlier: &Self) -> bool {
        let mut owners = self.former_owners.iter().map(|(id, _)| *id).chain([self.owner]);
        self.former_owners.len() < MAX_FORMER_OWNERS
            && owners.all(|owner| earlier.coverage_of(owner).is_none())
    }

    /// Whether the owner of `other` came before this entry's. No entry names an owner that is older
    /// than a full list, so only then do the timestamps decide.
    pub(crate) fn succeeds(&self, other: &Self) -> bool {
        let is_former = |owner: u64| self.former_owners.iter().any(|(id, _)| *id == owner);
        let is_before_list = self.former_owners.len() == MAX_FORMER_OWNERS
            && other.former_owners.iter().all(|(id, _)| self.coverage_of(*id).is_none())
            && other.wall_ms < self.wall_ms;
        is_former(other.owner) || is_before_list
    }

    /// Whether the queue may lack cancels that a former owner has made.
    pub(crate) fn lacks_former_cancels(&self) -> bool {
        !self.base.has_cancels && !self.former_owners.is_empty()
    }

    /// What a reader without copies has to read.
    pub(crate) fn replay_bytes(&self) -> u64 {
        self.written.saturating_sub(self.base.written)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Self { lineage, generation, owner, process, sequence, changes, written, .. } = *self;
        put_u64s(out, [lineage, generation, owner, process, sequence, changes, written]);
        out.put_i64(self.wall_ms);
        out.put_u32(self.lease_ms);
        out.put_u8(self.kind as u8);
        out.put_u32(self.part);
        out.put_u8(
            u8::from(self.is_last_part)
                | u8::from(self.is_refilling) << 1
                | u8::from(self.is_empty) << 2
                | u8::from(self.base.has_cancels) << 3
                | u8::from(self.is_loaded) << 4
                | u8::from(self.records_changes) << 5
                | u8::from(self.was_complete_at_claim) << 6
                | u8::from(self.awaits_backfill) << 7,
        );
        out.put_u8(self.writer.len() as u8);
        out.put_slice(self.writer.as_bytes());
        put_u64s(out, [self.base.offset, self.base.sequence, self.base.written]);
        out.put_i64(self.base.wall_ms);
        out.put_u32(self.base.key_id);
        put_coverage(out, self.coverage);
        out.put_u8(self.former_owners.len() as u8);
        for (owner, coverage) in &self.former_owners {
            out.put_u64(*owner);
            put_coverage(out, *coverage);
        }
    }

    /// Removes the header from the front of `rest`.
    pub(crate) fn decode(rest: &mut Bytes) -> Option<Self> {
        use EntryKind::{Data, HandbackRequest, Release, Retire};
        let [lineage, generation, owner, process, sequence, changes, written] = take_u64s(rest)?;
        let wall_ms = rest.try_get_i64().ok()?;
        let lease_ms = rest.try_get_u32().ok().filter(|ms| *ms <= MAX_LEASE_MS)?;
        let kind =
            *[Data, Release, Retire, HandbackRequest].get(rest.try_get_u8().ok()? as usize)?;
        let part = rest.try_get_u32().ok()?;
        let flags = rest.try_get_u8().ok()?;
        let name_len = usize::from(rest.try_get_u8().ok()?);
        let writer = parse_name(std::str::from_utf8(rest.get(..name_len)?).ok()?).ok()?;
        rest.advance(name_len);
        let [offset, base_sequence, base_written] = take_u64s(rest)?;
        let base = Base {
            offset,
            sequence: base_sequence,
            written: base_written,
            wall_ms: rest.try_get_i64().ok()?,
            key_id: rest.try_get_u32().ok()?,
            has_cancels: flags & 8 != 0,
        };
        let coverage = take_coverage(rest)?;
        let count = rest.try_get_u8().ok().filter(|it| usize::from(*it) <= MAX_FORMER_OWNERS)?;
        let former = (0..count).map(|_| Some((rest.try_get_u64().ok()?, take_coverage(rest)?)));
        Some(Self {
            former_owners: former.collect::<Option<_>>()?,
            lineage,
            generation,
            owner,
            process,
            sequence,
            changes,
            written,
            wall_ms,
            lease_ms,
            kind,
            part,
            is_last_part: flags & 1 != 0,
            is_refilling: flags & 2 != 0,
            // The bit had another meaning in a release that did not record changes.
            is_empty: flags & 4 != 0 && flags & 32 != 0,
            is_loaded: flags & 16 != 0,
            records_changes: flags & 32 != 0,
            was_complete_at_claim: flags & 64 != 0,
            awaits_backfill: flags & 128 != 0,
            writer,
            base,
            coverage,
        })
    }
}

fn put_u64s<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| out.put_u64(number));
}

fn take_u64s<const N: usize>(rest: &mut Bytes) -> Option<[u64; N]> {
    (rest.len() >= N * 8).then(|| std::array::from_fn(|_| rest.get_u64()))
}

fn put_coverage(out: &mut Vec<u8>, Coverage { filled, start, end }: Coverage) {
    put_u64s(out, [filled, start, end]);
}

fn take_coverage(rest: &mut Bytes) -> Option<Coverage> {
    take_u64s(rest).map(|[filled, start, end]| Coverage { filled, start, end })
}
