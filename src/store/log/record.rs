//! Layout of the timerlog's records: encode, check, decode. Pure.
//!
//! All integers little-endian; every record starts at a multiple of 8.
//!
//! ```text
//!  0 u32 length    of the record, header and padding included; a multiple of 8
//!  4 u32 crc       CRC-32 of the store id, then of bytes 8 to the end
//!  8 u64 lsn       the record's own place: stale or misplaced bytes never pass
//! 16 u8  version   1
//! 17 u8  kind
//! 18 u16 zero
//! 20 u32 zero
//! 24     payload, zero padding
//!
//! a HOLD: 24 u64 timer id │ 32 i64 due │ 40 i64 accepted, epoch ms │ 48 i32 queue asked for
//!         52 u16 each: bytes of broker, topic, unique key, keys, client address
//!         62 u16 flags: bit 0, the lane is ordered; bits 1 and 2, the level
//!         64 u32 bytes of the send's header │ 68 u32 of the body │ 72 these seven, one after the other
//! ```
//!
//! What the other kinds have is said at [`Kind`].

use bytes::Bytes;

use super::key_hash::key_hashes;
use super::lane_encoding::ORDERED;
use crate::clock::EpochMs;
use crate::store::encoding::{i64_at, u16_at, u32_at, u32_of, u64_at};
use crate::store::error::HoldError;
use crate::store::level::Level;
use crate::store::message::{Held, Hold, LaneKey, Lsn, Place, TimerId};

/// Bytes before the payload.
pub(crate) const HEADER_LEN: usize = 24;
/// Records start at multiples of this.
pub(crate) const ALIGN: usize = 8;
/// Version written.
const VERSION: u8 = 1;
/// Bytes of a HOLD before its variable part.
const HOLD_FIXED: usize = HEADER_LEN + 48;
/// Where the level stands in the flags of a HOLD: two bits. Records of before there were levels are
/// near.
const LEVEL_SHIFT: u32 = 1;
/// Bytes of a BATCH record.
pub(crate) const BATCH_LEN: usize = HEADER_LEN + 16;
/// Most entries in one COMPLETE record.
pub(crate) const COMPLETE_MAX: usize = 4096;

/// What a record is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Starts a commit batch: `u64` end of what was synced before it, `u32` bytes and `u32` records
    /// that follow in the batch.
    Batch = 1,
    /// A message; its LSN is its timer's id.
    Hold = 2,
    /// Messages that have ended: `u32` count, `u32` zero, then (`u64` LSN, `i64` due) each; the due time is
    /// `i64::MIN` where no slot file has had the message.
    Complete = 3,
    /// A message of a timer that had another due time: as a HOLD, and at the very end `u64` LSN and `i64`
    /// due of the record whose place it takes.
    Reschedule = 4,
}

/// The record of a timer before it was rescheduled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Former {
    /// The timer.
    pub(crate) id: TimerId,
    pub(crate) place: Place,
}

/// Why bytes are no record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Invalid {
    #[error("zeros where a record could start")]
    Empty,
    #[error("a length that no record has")]
    Length,
    #[error("another place's record")]
    Misplaced,
    #[error("checksum mismatch")]
    Checksum,
    #[error("a version or kind this release does not know")]
    Unknown,
    #[error("a payload that does not fit its record")]
    Payload,
}

impl Invalid {
    pub(crate) fn why(self) -> &'static str {
        match self {
            Self::Empty => "zeros where a record should be",
            Self::Length => "impossible length",
            Self::Misplaced => "a record of another place",
            Self::Checksum => "checksum mismatch",
            Self::Unknown => "unknown version or kind",
            Self::Payload => "payload does not fit",
        }
    }
}

/// A record whose checksum and place are right.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) kind: Kind,
    pub(crate) lsn: Lsn,
    bytes: &'a [u8],
}

/// Writes and checks records of one store: its id seeds every checksum, so that the files of
/// another store never pass.
#[derive(Debug, Clone)]
pub(crate) struct Codec {
    seed: crc32fast::Hasher,
}

impl Codec {
    pub(crate) fn new(store_id: u64) -> Self {
        let mut seed = crc32fast::Hasher::new();
        seed.update(&store_id.to_le_bytes());
        Self { seed }
    }

    fn crc(&self, record: &[u8]) -> u32 {
        self.checksum(record.get(8..).unwrap_or_default())
    }

    /// CRC-32 of the store's id and `bytes`.
    pub(crate) fn checksum(&self, bytes: &[u8]) -> u32 {
        let mut hasher = self.seed.clone();
        hasher.update(bytes);
        hasher.finalize()
    }

    /// The record at the start of `bytes`, which stand at `lsn`.
    pub(crate) fn check<'a>(&self, bytes: &'a [u8], lsn: Lsn) -> Result<Record<'a>, Invalid> {
        let len = u32_at(bytes, 0).ok_or(Invalid::Length)? as usize;
        if len == 0 {
            return Err(Invalid::Empty);
        }
        if len < HEADER_LEN || !len.is_multiple_of(ALIGN) || len > bytes.len() {
            return Err(Invalid::Length);
        }
        if u64_at(bytes, 8) != Some(lsn.0) {
            return Err(Invalid::Misplaced);
        }
        let bytes = bytes.get(..len).ok_or(Invalid::Length)?;
        if u32_at(bytes, 4) != Some(self.crc(bytes)) {
            return Err(Invalid::Checksum);
        }
        let kind = match (bytes.get(16), bytes.get(17)) {
            (Some(&VERSION), Some(1)) => Kind::Batch,
            (Some(&VERSION), Some(2)) => Kind::Hold,
            (Some(&VERSION), Some(3)) => Kind::Complete,
            (Some(&VERSION), Some(4)) => Kind::Reschedule,
            _ => return Err(Invalid::Unknown),
        };
        Ok(Record { kind, lsn, bytes })
    }

    /// Appends a BATCH record whose sizes are filled in by [`Codec::finish_batch`].
    pub(crate) fn begin_batch(&self, out: &mut Vec<u8>) {
        out.resize(out.len() + BATCH_LEN, 0);
    }

    /// Fills in the BATCH record at the front of `batch`, which stands at `lsn`.
    pub(crate) fn finish_batch(&self, batch: &mut [u8], lsn: Lsn, synced: Lsn, records: u32) {
        let following = u32_of(batch.len() - BATCH_LEN);
        let record = &mut batch[..BATCH_LEN];
        record[HEADER_LEN..HEADER_LEN + 8].copy_from_slice(&synced.0.to_le_bytes());
        record[HEADER_LEN + 8..HEADER_LEN + 12].copy_from_slice(&following.to_le_bytes());
        record[HEADER_LEN + 12..].copy_from_slice(&records.to_le_bytes());
        self.seal(record, Kind::Batch, lsn);
    }

    /// Appends a HOLD record that will stand at `lsn`, or a RESCHEDULE of a timer that has a former one.
    pub(crate) fn hold(
        &self,
        hold: &Hold,
        former: Option<Former>,
        level: Level,
        lsn: Lsn,
        out: &mut Vec<u8>,
    ) {
        let start = out.len();
        out.resize(start + HEADER_LEN, 0);
        let id = former.map_or(lsn.0, |former| former.id.0);
        out.extend_from_slice(&id.to_le_bytes());
        out.extend_from_slice(&hold.due_ms.to_le_bytes());
        out.extend_from_slice(&hold.accepted_ms.to_le_bytes());
        out.extend_from_slice(&hold.lane.queue.to_le_bytes());
        for section in short_sections(hold) {
            out.extend_from_slice(&u16::try_from(section.len()).unwrap_or(u16::MAX).to_le_bytes());
        }
        let ordered = if hold.lane.ordered { ORDERED } else { 0 };
        let flags = ordered | (level as u16) << LEVEL_SHIFT;
        out.extend_from_slice(&flags.to_le_bytes());
        for section in [&hold.header, &hold.body] {
            out.extend_from_slice(&u32_of(section.len()).to_le_bytes());
        }
        for section in short_sections(hold) {
            out.extend_from_slice(section);
        }
        out.extend_from_slice(&hold.header);
        out.extend_from_slice(&hold.body);
        out.resize(start + (out.len() - start).next_multiple_of(ALIGN), 0);
        let Some(Former { place: (due_ms, former), .. }) = former else {
            return self.seal(&mut out[start..], Kind::Hold, lsn);
        };
        out.extend_from_slice(&former.0.to_le_bytes());
        out.extend_from_slice(&due_ms.to_le_bytes());
        self.seal(&mut out[start..], Kind::Reschedule, lsn);
    }

    /// Appends a COMPLETE record that will stand at `lsn`; at most [`COMPLETE_MAX`] entries.
    pub(crate) fn complete(&self, ended: &[(Lsn, EpochMs)], lsn: Lsn, out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + HEADER_LEN, 0);
        out.extend_from_slice(&u32_of(ended.len()).to_le_bytes());
        out.extend_from_slice(&[0; 4]);
        for (lsn, due_ms) in ended {
            out.extend_from_slice(&lsn.0.to_le_bytes());
            out.extend_from_slice(&due_ms.to_le_bytes());
        }
        self.seal(&mut out[start..], Kind::Complete, lsn);
    }

    fn seal(&self, record: &mut [u8], kind: Kind, lsn: Lsn) {
        let len = u32_of(record.len());
        record[..4].copy_from_slice(&len.to_le_bytes());
        record[8..16].copy_from_slice(&lsn.0.to_le_bytes());
        record[16] = VERSION;
        record[17] = kind as u8;
        let crc = self.crc(record);
        record[4..8].copy_from_slice(&crc.to_le_bytes());
    }
}

fn short_sections(hold: &Hold) -> [&[u8]; 5] {
    [
        hold.lane.broker.as_bytes(),
        &hold.lane.topic,
        &hold.unique_key,
        &hold.keys,
        hold.client.as_bytes(),
    ]
}

/// Bytes of a COMPLETE record with `entries` entries.
pub(crate) fn complete_len(entries: usize) -> usize {
    HEADER_LEN + 8 + 16 * entries
}

/// Bytes that a RESCHEDULE has more than a HOLD.
pub(crate) const FORMER_LEN: u64 = 16;

/// Bytes of the HOLD record for `hold`, or which of its parts is too long for the layout.
pub(crate) fn hold_len(hold: &Hold) -> Result<u64, HoldError> {
    const NAMES: [&str; 5] = ["broker name", "topic", "unique key", "keys", "client address"];
    let mut len = HOLD_FIXED as u64;
    for (part, section) in NAMES.into_iter().zip(short_sections(hold)) {
        let too_long = |_| HoldError::TooLong { part, len: section.len(), limit: u16::MAX };
        len += u64::from(u16::try_from(section.len()).map_err(too_long)?);
    }
    // Both come from one frame, whose length is 32 bits.
    len += hold.header.len() as u64 + hold.body.len() as u64;
    Ok(len.next_multiple_of(ALIGN as u64))
}

impl<'a> Record<'a> {
    /// As it stands.
    pub(crate) fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// How many bytes that are.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// The end of what was synced, of a BATCH.
    pub(crate) fn synced_end(&self) -> Result<Lsn, Invalid> {
        u64_at(self.bytes, HEADER_LEN).map(Lsn).ok_or(Invalid::Payload)
    }

    /// What a COMPLETE ends.
    pub(crate) fn ended(&self) -> Result<Vec<(Lsn, EpochMs)>, Invalid> {
        let count = u32_at(self.bytes, HEADER_LEN).ok_or(Invalid::Payload)? as usize;
        if complete_len(count) != self.bytes.len() {
            return Err(Invalid::Payload);
        }
        let entries = self.bytes.get(HEADER_LEN + 8..).unwrap_or_default().chunks_exact(16);
        entries
            .map(|entry| Some((Lsn(u64_at(entry, 0)?), i64_at(entry, 8)?)))
            .collect::<Option<_>>()
            .ok_or(Invalid::Payload)
    }

    /// Whether it is a message.
    pub(crate) fn is_message(&self) -> bool {
        matches!(self.kind, Kind::Hold | Kind::Reschedule)
    }

    /// What a RESCHEDULE takes the place of; `None` for a HOLD.
    pub(crate) fn former(&self) -> Result<Option<Former>, Invalid> {
        if self.kind != Kind::Reschedule {
            return Ok(None);
        }
        let at = self.bytes.len().saturating_sub(FORMER_LEN as usize);
        let read = || {
            let place = (i64_at(self.bytes, at + 8)?, Lsn(u64_at(self.bytes, at)?));
            Some(Former { id: TimerId(u64_at(self.bytes, HEADER_LEN)?), place })
        };
        read().map(Some).ok_or(Invalid::Payload)
    }

    /// Where the message of a HOLD waits for its time.
    pub(crate) fn level(&self) -> Result<Level, Invalid> {
        let flags = u16_at(self.bytes, HEADER_LEN + 38).ok_or(Invalid::Payload)?;
        Level::from_number(u64::from(flags >> LEVEL_SHIFT & 3)).ok_or(Invalid::Payload)
    }

    /// The message of a HOLD; its header and body share `within`, which holds the record.
    pub(crate) fn held(&self, within: &Bytes) -> Result<Held, Invalid> {
        self.try_held(within).ok_or(Invalid::Payload)
    }

    /// What the message of a HOLD is looked for by, besides its LSN: the hashes of its keys, and the id of
    /// a timer that was rescheduled. None of a record that is damaged in a way no checksum shows.
    pub(crate) fn names(&self) -> impl Iterator<Item = u64> {
        let keys = self
            .sections()
            .map(|[_, topic, unique_key, keys, ..]| key_hashes(unique_key, topic, keys));
        let former = self.former().ok().flatten();
        keys.into_iter().flatten().chain(former.map(|former| former.id.0))
    }

    /// The parts of a HOLD that have no fixed length.
    fn sections(&self) -> Option<[&[u8]; 7]> {
        let bytes = self.bytes;
        let at = |offset| HEADER_LEN + offset;
        let mut lens = [0; 7];
        for (i, len) in lens.iter_mut().take(5).enumerate() {
            *len = usize::from(u16_at(bytes, at(28 + 2 * i))?);
        }
        lens[5] = u32_at(bytes, at(40))? as usize;
        lens[6] = u32_at(bytes, at(44))? as usize;
        let mut offset = HOLD_FIXED;
        let mut sections = [&bytes[..0]; 7];
        for (section, len) in sections.iter_mut().zip(lens) {
            let end = offset.checked_add(len)?;
            *section = bytes.get(offset..end)?;
            offset = end;
        }
        Some(sections)
    }

    fn try_held(&self, within: &Bytes) -> Option<Held> {
        let bytes = self.bytes;
        let at = |offset| HEADER_LEN + offset;
        let [broker, topic, unique_key, keys, client, header, body] = self.sections()?;
        let lane = LaneKey {
            broker: String::from_utf8(broker.to_vec()).ok()?,
            topic: Bytes::copy_from_slice(topic),
            queue: u32_at(bytes, at(24))?.cast_signed(),
            ordered: u16_at(bytes, at(38))? & ORDERED != 0,
        };
        let hold = Hold {
            due_ms: i64_at(bytes, at(8))?,
            accepted_ms: i64_at(bytes, at(16))?,
            lane,
            unique_key: Bytes::copy_from_slice(unique_key),
            keys: Bytes::copy_from_slice(keys),
            client: String::from_utf8(client.to_vec()).ok()?,
            header: within.slice_ref(header),
            body: within.slice_ref(body),
        };
        Some(Held { id: TimerId(u64_at(bytes, at(0))?), hold })
    }
}

#[cfg(test)]
mod tests;
