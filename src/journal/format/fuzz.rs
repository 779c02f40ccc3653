//! Fuzz target for journal entries and their records.

use std::time::Duration;

use bytes::{Buf, Bytes};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::entry::{ANY_OFFSET, Entry, EntryCodec, PREFIX_LEN, TAG_LEN};
use super::header::{EntryHeader, EntryKind};
use super::keys::Keyring;
use super::record::{Record, decode_all, put_hold, put_last_holds, put_overrides, put_tombstone};
use crate::journal::broker::view::QueueView;
use crate::store::{Hold, MessageKey, TimerId};

const OFFSET: u64 = 7;

fn codec() -> EntryCodec {
    EntryCodec::new("RTP_JOURNAL_a", "broker-a")
}

/// A message body from a journal topic. Its payload is also parsed without checking the tag, which
/// a fuzzer cannot compute but anyone who writes a plaintext entry can.
pub(crate) fn entry(input: &[u8]) -> bool {
    let body = Bytes::copy_from_slice(input);
    let named_offset = input.get(6..14).map_or(0, |mut bytes| bytes.get_u64());
    let open = |offset| codec().open(offset, &body, &Keyring::default());
    let elsewhere = open(named_offset.wrapping_add(1));
    assert!(!matches!(elsewhere, Entry::Valid(_) | Entry::Unreadable(_)), "{elsewhere:?}");

    let payload = input.get(PREFIX_LEN..input.len().saturating_sub(TAG_LEN)).unwrap_or_default();
    let mut records = Bytes::copy_from_slice(payload);
    let header = EntryHeader::decode(&mut records);
    if let Entry::Valid(valid) = open(named_offset) {
        assert_eq!((Some(&valid.header), &valid.records), (header.as_ref(), &records));
    }
    let Some(header) = header else { return false };
    check_round_trip(&header, &records);

    let Some(decoded) = decode_all(records.clone()) else { return false };
    assert_eq!(decoded.iter().map(|(_, bytes)| &bytes[..]).collect::<Vec<_>>().concat(), records);
    for (mut record, _) in decoded {
        if matches!(record, Record::Cancel(_)) {
            // Its encoder writes only some of the fields that a decoder accepts.
            let Some(mut decoded) = decode_all(encode_records(&[record])) else {
                panic!("an encoded cancel record cannot be decoded");
            };
            record = decoded.remove(0).0;
        }
        let encoded = encode_records(std::slice::from_ref(&record));
        assert_eq!(decode_all(encoded.clone()), Some(vec![(record, encoded)]));
    }
    true
}

/// Whatever header a reader accepts, it can follow the entry and take the queue over.
fn check_round_trip(header: &EntryHeader, records: &Bytes) {
    let reopen = |named_offset, header| {
        seal(named_offset, header, records).map(|it| codec().open(OFFSET, &it, &Keyring::default()))
    };
    if header.kind == EntryKind::HandbackRequest {
        assert_eq!(reopen(ANY_OFFSET, header), Some(Entry::HandbackRequest(header.owner)));
        return;
    }
    let claim = header.claimed_by(1, header.coverage);
    let mut view = QueueView::at(OFFSET, None, Duration::ZERO);
    for header in [header, &claim] {
        let entry = reopen(OFFSET, header).unwrap_or(Entry::Invalid);
        assert!(matches!(&entry, Entry::Valid(it) if it.records == records), "{entry:?}");
        view.observe(entry, Duration::ZERO);
        assert_eq!(view.header(), Some(header));
        assert!(header.delivered_until_ms() >= header.wall_ms);
        assert!(view.is_abandoned(Duration::ZERO, Duration::from_secs(100)));
    }
}

fn seal(offset: u64, header: &EntryHeader, records: &[u8]) -> Option<Bytes> {
    let key = Keyring::default().current();
    codec().seal(offset, (header, records), &key, &mut StdRng::seed_from_u64(0))
}

pub(in crate::journal) fn encode_records(records: &[Record]) -> Bytes {
    let mut out = Vec::new();
    for record in records {
        match record {
            Record::Hold(key, hold) => put_hold(&mut out, *key, hold),
            Record::Tombstone(key, record) => put_tombstone(&mut out, *key, record),
            Record::Cancel(cancel) => super::record::put_cancel(&mut out, cancel),
            Record::Change(change) => super::record::put_change(&mut out, *change),
            Record::LastHolds(last_holds) => put_last_holds(&mut out, last_holds),
            Record::Overrides(overrides) => put_overrides(&mut out, overrides),
        }
    }
    out.into()
}

/// A plaintext entry with these messages.
pub(crate) fn encode(holds: &[Hold]) -> Option<Bytes> {
    let record =
        |(id, hold): (u64, &Hold)| Record::Hold(MessageKey::of(TimerId(id), hold), hold.clone());
    let records: Vec<_> = (0..).zip(holds).map(record).collect();
    let header = EntryHeader { writer: "a".to_owned(), is_last_part: true, ..Default::default() };
    seal(OFFSET, &header, &encode_records(&records))
}
