//! An entry: the body of one message in a journal queue.
//!
//! ```text
//!  0 "RTPJ" │ 4 u16 version 1 │ 6 u64 expected offset │ 14 u32 key id │ 18 16 bytes random salt
//! 34 header and records │ 16 bytes tag
//! ```
//!
//! An entry is valid only at its expected offset. Its writer has then seen every earlier entry, so
//! an append works like a compare-and-swap, and a replayed entry has no effect.
//!
//! With a key, the payload is encrypted with AES-256-GCM. Without one, the tag is an XXH3 hash.
//! Either covers the first 34 bytes, the topic and the broker's name. Later versions must keep the
//! first 14 bytes, and take a queue over with an entry in its owner's version.

use aws_lc_rs::aead::{Aad, Nonce};
use bytes::{Buf, BufMut, Bytes};
use rand::RngExt;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use super::header::{EntryHeader, EntryKind};
use super::keys::{JournalKey, Keyring, PLAINTEXT};

const MAGIC: &[u8; 4] = b"RTPJ";
const VERSION: u16 = 1;
pub(crate) const PREFIX_LEN: usize = 34;
pub(crate) const TAG_LEN: usize = 16;
/// The expected offset of a handback request.
pub(crate) const ANY_OFFSET: u64 = u64::MAX;
/// An entry that no reader counts as invalid. Sending it makes a broker create the topic.
pub(crate) const PROBE: &[u8] = MAGIC;
/// More than an entry adds to its records, including the broker's own fields.
pub(crate) const OVERHEAD_BYTES: usize = 2_048;

/// An authenticated entry at its expected offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ValidEntry {
    pub(crate) key_id: u32,
    /// A hash of the message body.
    pub(crate) digest: u64,
    pub(crate) header: EntryHeader,
    pub(crate) records: Bytes,
}

/// Why an entry at its expected offset can be neither used nor ruled out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unreadable {
    Version(u16),
    Key(u32),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Entry {
    Valid(Box<ValidEntry>),
    /// A request to this owner.
    HandbackRequest(u64),
    /// It lost a race, or it is a replay.
    Misplaced,
    /// Another program's message, or a forged or corrupt entry.
    Invalid,
    Unreadable(Unreadable),
}

/// Seals and opens the entries of one queue.
#[derive(Clone)]
pub(crate) struct EntryCodec {
    /// The topic and the broker's name.
    context: Vec<u8>,
}

impl EntryCodec {
    pub(crate) fn new(topic: &str, broker: &str) -> Self {
        Self { context: [topic.as_bytes(), b"\0", broker.as_bytes()].concat() }
    }

    /// `None` if the cipher fails.
    pub(crate) fn seal(
        &self,
        offset: u64,
        (header, records): (&EntryHeader, &[u8]),
        key: &JournalKey,
        rng: &mut impl RngExt,
    ) -> Option<Bytes> {
        let mut out = Vec::with_capacity(records.len() + 1_024);
        let salt = rng.random();
        out.put_slice(MAGIC);
        out.put_u16(VERSION);
        out.put_u64(offset);
        out.put_u32(key.id);
        out.put_slice(<[u8; 16]>::as_slice(&salt));
        header.encode(&mut out);
        out.put_slice(records);
        let (prefix, payload) = out.split_at_mut(PREFIX_LEN);
        let associated = [prefix, &self.context[..]].concat();
        let tag = match key.id {
            PLAINTEXT => checksum(&associated, payload),
            _ => {
                let cipher = key.cipher(&salt)?;
                let tag =
                    cipher.seal_in_place_separate_tag(nonce(), Aad::from(associated), payload);
                tag.ok()?.as_ref().try_into().ok()?
            }
        };
        out.put_slice(&tag);
        Some(out.into())
    }

    pub(crate) fn open(&self, offset: u64, body: &Bytes, keys: &Keyring) -> Entry {
        match body.strip_prefix(MAGIC) {
            Some([]) => Entry::Misplaced,
            Some(fields) => self.try_open(offset, body, fields, keys).unwrap_or(Entry::Invalid),
            None => Entry::Invalid,
        }
    }

    fn try_open(&self, at: u64, body: &Bytes, mut fields: &[u8], keys: &Keyring) -> Option<Entry> {
        let version = fields.try_get_u16().ok()?;
        let expected = fields.try_get_u64().ok()?;
        let unreadable =
            |why| if expected == at { Entry::Unreadable(why) } else { Entry::Misplaced };
        if expected != at && expected != ANY_OFFSET {
            return Some(Entry::Misplaced);
        } else if version > VERSION {
            return Some(unreadable(Unreadable::Version(version)));
        } else if version < VERSION {
            return None;
        }
        let key_id = fields.try_get_u32().ok()?;
        let salt = fields.first_chunk()?;
        let Some(key) = keys.get(key_id) else { return Some(unreadable(Unreadable::Key(key_id))) };
        let associated = [body.get(..PREFIX_LEN)?, &self.context].concat();
        let mut payload = body.slice(PREFIX_LEN..);
        let len = payload.len().checked_sub(TAG_LEN)?;
        if key_id == PLAINTEXT {
            let tag = payload.split_off(len);
            if tag != checksum(&associated, &payload)[..] {
                return None;
            }
        } else {
            let mut buffer = payload.to_vec();
            key.cipher(salt)?.open_in_place(nonce(), Aad::from(associated), &mut buffer).ok()?;
            payload = Bytes::from(buffer).slice(..len);
        }
        let header = EntryHeader::decode(&mut payload)?;
        match (header.kind == EntryKind::HandbackRequest, expected == ANY_OFFSET) {
            (true, true) => Some(Entry::HandbackRequest(header.owner)),
            (false, false) => {
                let entry = ValidEntry { key_id, digest: digest(body), header, records: payload };
                Some(Entry::Valid(Box::new(entry)))
            }
            _ => None,
        }
    }
}

/// Whether the body starts like an entry, and so is not another program's message.
pub(crate) fn is_framed(body: &[u8]) -> bool {
    body.starts_with(MAGIC)
}

/// Identifies an entry without its key: the salt and the tag.
pub(crate) fn digest(body: &[u8]) -> u64 {
    let start = body.len().min(PREFIX_LEN);
    let end = body.len().saturating_sub(TAG_LEN);
    xxh3_64(&[&body[..start], &body[end..]].concat())
}

fn checksum(associated: &[u8], payload: &[u8]) -> [u8; TAG_LEN] {
    xxh3_128_with_seed(payload, xxh3_64(associated)).to_be_bytes()
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}
