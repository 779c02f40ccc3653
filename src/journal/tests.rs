//! Unit tests of the journal, and the values that they share.

mod compatibility;
mod copies;
mod entries;
mod headers;
mod owner_state;
mod records;
mod running_loads;
mod settings;
mod simulation;
mod view;

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tempfile::NamedTempFile;

use super::format::coverage::Coverage;
use super::format::entry::{Entry, EntryCodec, ValidEntry};
use super::format::fuzz::encode_records;
use super::format::header::{Base, EntryHeader, EntryKind};
use super::format::keys::Keyring;
use super::format::record::{Record, decode_all};
use crate::acl::ProxyAccount;
use crate::store::{
    Completed, Completion, HistoryDetails, HistoryRecord, Hold, LaneKey, MessageKey, TimerId,
};

pub(super) const NOW_MS: i64 = 1_800_000_000_000;

fn codec() -> EntryCodec {
    EntryCodec::new("RTP_JOURNAL_a", "broker-a")
}

fn file_with(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    file
}

fn account(secret: &str) -> Option<Arc<ProxyAccount>> {
    Some(Arc::new(ProxyAccount::read("timer-proxy", file_with(secret).path()).unwrap()))
}

fn keyring(secret: &str) -> Keyring {
    Keyring::new(account(secret), None).unwrap()
}

fn seal(offset: u64, header: &EntryHeader, records: &[u8], keys: &Keyring) -> Bytes {
    let rng = &mut StdRng::seed_from_u64(offset);
    codec().seal(offset, (header, records), &keys.current(), rng).unwrap()
}

#[track_caller]
fn expect_valid(entry: Entry) -> ValidEntry {
    match entry {
        Entry::Valid(entry) => *entry,
        other => panic!("not a valid entry: {other:?}"),
    }
}

pub(super) fn decode(records: Bytes) -> Option<Vec<Record>> {
    Some(decode_all(records)?.into_iter().map(|(record, _)| record).collect())
}

fn sample_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/journal/tests/samples").join(name)
}

/// The header in the samples. Its values are distinct, so swapped fields do not go unnoticed.
pub(super) fn header() -> EntryHeader {
    EntryHeader {
        lineage: 0xf1f2_f3f4_f5f6_f7f8,
        generation: 2,
        owner: 3,
        process: 4,
        sequence: 50,
        changes: 6,
        written: 70_000,
        wall_ms: NOW_MS,
        lease_ms: 5_000,
        kind: EntryKind::Data,
        part: 0,
        is_last_part: true,
        is_refilling: false,
        is_loaded: false,
        records_changes: false,
        was_complete_at_claim: false,
        awaits_backfill: false,
        is_empty: false,
        writer: "proxy-b".to_owned(),
        base: Base {
            offset: 8,
            sequence: 9,
            written: 10_000,
            wall_ms: NOW_MS - 11,
            key_id: 12,
            has_cancels: false,
        },
        coverage: Coverage { filled: 13, start: 14, end: 15 },
        former_owners: vec![(16, Coverage { filled: 17, start: 18, end: 19 })],
    }
}

/// A message as a reader decodes it: without a broker.
pub(super) fn hold(number: u64) -> Hold {
    Hold {
        due_ms: NOW_MS + 60_000,
        accepted_ms: NOW_MS,
        lane: LaneKey { broker: String::new(), topic: "orders".into(), queue: 3, ordered: true },
        unique_key: format!("UNIQUE{number}").into(),
        keys: "order-1 customer-2".into(),
        client: "10.0.0.9:4711".to_owned(),
        header: Bytes::from_static(b"\x00\xffsend header"),
        body: format!("body of message {number}").into(),
    }
}

pub(super) fn key(number: u64) -> MessageKey {
    MessageKey::of(TimerId(number), &hold(number))
}

pub(super) fn completion(completion: Completion) -> HistoryRecord {
    let details = HistoryDetails {
        due_ms: NOW_MS + 60_000,
        accepted_ms: NOW_MS,
        topic: "orders".into(),
        client: "10.0.0.9:4711".into(),
        broker: "broker-a".into(),
        queue: 3,
        offset: (completion == Completion::Delivered).then_some(0),
        rejections: 2,
        ..HistoryDetails::default()
    };
    let ending = Completed { id: TimerId(77), at_ms: NOW_MS + 60_001, completion };
    HistoryRecord { ending, keys: vec![21, u64::MAX - 22], details: Some(details) }
}

/// Delivered, cancelled, possibly delivered and transferred.
fn completions() -> [HistoryRecord; 4] {
    [0, 1, 2, 3].map(|code| completion(Completion::from_code(code).unwrap()))
}
