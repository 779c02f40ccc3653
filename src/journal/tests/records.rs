//! The encoding of holds, tombstones and overrides.

use super::*;
use crate::domain::actor::{Actor, Means};
use crate::overrides::{Override, Overrides};
use crate::store::{ChangedBy, Rescheduling};

fn one_of_each_kind() -> [Record; 3] {
    let mut overrides = Overrides::default();
    overrides.set("orders", Override::Rate(Some(5)), NOW_MS);
    [
        Record::Hold(key(1), hold(1)),
        Record::Tombstone(key(2), completion(Completion::Delivered)),
        Record::Overrides(Box::new(overrides)),
    ]
}

fn round_trip(record: Record) -> Option<Record> {
    decode(encode_records(&[record]))?.pop()
}

#[test]
fn records_decode_in_order_with_their_own_bytes() {
    let records = one_of_each_kind();
    let expected = records.clone().map(|it| (it.clone(), encode_records(&[it])));
    assert_eq!(decode_all(encode_records(&records)), Some(expected.into()));
    assert_eq!(decode_all(Bytes::new()), Some(Vec::new()));
}

#[test]
fn a_hold_with_empty_fields_and_extreme_numbers_round_trips() {
    let hold = Hold {
        due_ms: i64::MAX,
        accepted_ms: i64::MIN,
        lane: LaneKey { broker: String::new(), topic: Bytes::new(), queue: -1, ordered: false },
        unique_key: Bytes::new(),
        keys: Bytes::new(),
        client: String::new(),
        header: Bytes::new(),
        body: Bytes::new(),
    };
    let record = Record::Hold(MessageKey::of(TimerId((1 << 62) - 1), &hold), hold);
    assert_eq!(round_trip(record.clone()), Some(record));
}

#[test]
fn a_hold_cannot_name_its_broker() {
    let mut sent = hold(1);
    sent.lane.broker = "broker-b".to_owned();
    assert_eq!(round_trip(Record::Hold(key(1), sent)), Some(Record::Hold(key(1), hold(1))));
}

#[test]
fn a_message_keeps_its_key_when_it_is_taken_over_and_rescheduled() {
    let mut loaded = Hold { due_ms: NOW_MS + 1, ..hold(1) };
    loaded.set_journal_id(Some(TimerId(1)));
    let written = Record::Hold(MessageKey::of(TimerId(900), &loaded), loaded.clone());
    assert_eq!(round_trip(written), Some(Record::Hold(key(1), loaded)));
}

#[test]
fn every_tombstone_state_round_trips() {
    for record in completions().map(|it| Record::Tombstone(key(1), it)) {
        assert_eq!(round_trip(record.clone()), Some(record));
    }
}

#[test]
fn actors_follow_the_fields_that_earlier_releases_read() {
    let plain = completion(Completion::Cancelled);
    let known_fields = encode_records(&[Record::Tombstone(key(1), plain.clone())]).slice(5..);
    let client = Actor::client(Means::Recall, "10.0.0.8", b"shop");
    let rescheduled = Rescheduling::new(NOW_MS, Actor::caller(Means::Cli, None, "::1", "ann"));
    for (ended, rescheduled) in
        [(client.clone(), None), (Actor::default(), rescheduled.clone()), (client, rescheduled)]
    {
        let mut tombstone = plain.clone();
        tombstone.details.as_mut().unwrap().changed_by = ChangedBy { ended, rescheduled };
        let record = Record::Tombstone(key(1), tombstone);
        let encoded = encode_records(std::slice::from_ref(&record));
        // The labels are empty, but must be present.
        assert!(encoded[5..].starts_with(&[&known_fields[..], &[0; 4][..]].concat()));
        assert_eq!(round_trip(record.clone()), Some(record));
    }
}

#[test]
fn a_truncated_record_invalidates_the_earlier_ones() {
    let first = encode_records(&[Record::Hold(key(9), hold(9))]);
    for record in one_of_each_kind() {
        let encoded = encode_records(&[record]);
        for len in 1..encoded.len() {
            let mut cut = encoded[..len].to_vec();
            assert_eq!(decode([&first[..], &cut].concat().into()), None, "{len}");
            if let Some(data_len) = len.checked_sub(5) {
                cut[1..5].copy_from_slice(&(data_len as u32).to_be_bytes());
                assert_eq!(decode(cut.into()), None, "{len}, with a matching length field");
            }
        }
    }
}

#[test]
fn values_out_of_range_are_rejected() {
    let [hold, tombstone, overrides] = one_of_each_kind().map(|it| encode_records(&[it]));
    let client = memchr::memmem::find(&hold, b"10.0.0.9").unwrap();
    for (what, encoded, index, byte) in [
        ("kind 0", &hold, 0, 0),
        ("kind 4", &hold, 0, 4),
        ("length", &hold, 1, 0xff),
        ("id of 63 bits", &hold, 5, 0x40),
        ("client that is not UTF-8", &hold, client, 0xff),
        ("id of 63 bits", &tombstone, 5, 0x40),
        ("local id of 63 bits", &tombstone, 21, 0x40),
        ("state", &tombstone, 53, 4),
        ("JSON", &overrides, 5, b'x'),
    ] {
        let mut changed = encoded.to_vec();
        changed[index] = byte;
        assert_eq!(decode(changed.into()), None, "{what}");
    }
}

#[test]
fn a_cancel_record_keeps_its_cause_and_is_no_tombstone() {
    use crate::domain::ending::Fate;
    use crate::store::CancelRecord;
    let transaction = MessageKey { id: TimerId(0), hash: 7 };
    for cancel in [
        CancelRecord::from_journal(key(1), 100, "a", Completion::Cancelled),
        CancelRecord::floor(b"orders", "name", 7, 100, "a"),
        CancelRecord::floor(b"orders", "name", 7, 100, "a").with_fate(Fate::MayArrive, 5_000),
        CancelRecord::from_journal(key(1), 100, "a", Completion::MaybeDelivered),
        CancelRecord::from_journal(transaction, 100, "a", Completion::Cancelled),
        CancelRecord::forgotten(100),
        CancelRecord::unrecorded_before(100),
    ] {
        let encoded = encode_records(&[Record::Cancel(cancel)]);
        let (decoded, _) = decode_all(encoded).unwrap().remove(0);
        assert!(matches!(decoded, Record::Cancel(_)), "{decoded:?}");
        assert_eq!(decoded.to_cancel_record("a"), Some(cancel));
    }
}
