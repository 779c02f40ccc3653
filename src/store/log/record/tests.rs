use proptest::prelude::*;

use super::*;

fn any_hold() -> impl Strategy<Value = Hold> {
    let bytes = |max| prop::collection::vec(any::<u8>(), 0..max).prop_map(Bytes::from);
    (
        (any::<i64>(), any::<i64>(), "[a-z]{0,20}", any::<(i32, bool)>(), "[0-9.:]{0,21}"),
        (bytes(40), bytes(40), bytes(40), bytes(300), bytes(3000)),
    )
        .prop_map(|((due_ms, accepted_ms, broker, (queue, ordered), client), rest)| {
            let (topic, unique_key, keys, header, body) = rest;
            let lane = LaneKey { broker, topic, queue, ordered };
            Hold { due_ms, accepted_ms, lane, unique_key, keys, client, header, body }
        })
}

proptest! {
    #![proptest_config(test_support::seed::seeded_cases(256))]

    #[test]
    fn hold_round_trips(hold in any_hold(), lsn in any::<u64>(), lead in 0usize..5) {
        let codec = RecordCodec::new(7);
        let mut out = vec![0xEE; lead * ALIGN];
        codec.encode_hold(&hold, None, Level::Near, Lsn(lsn), &mut out);
        prop_assert_eq!(hold_len(&hold).unwrap() as usize, out.len() - lead * ALIGN);
        let buffer = Bytes::from(out);
        let record = codec.check(&buffer[lead * ALIGN..], Lsn(lsn)).unwrap();
        prop_assert_eq!(record.kind, RecordKind::Hold);
        let held = record.decode_message(&buffer).unwrap();
        prop_assert_eq!(held.id, TimerId(lsn));
        prop_assert_eq!(held.hold, hold);
    }

    #[test]
    fn any_flipped_bit_is_detected(hold in any_hold(), bit in any::<prop::sample::Index>()) {
        let codec = RecordCodec::new(7);
        let mut out = Vec::new();
        codec.encode_hold(&hold, None, Level::Near, Lsn(64), &mut out);
        let bit = bit.index(out.len() * 8);
        out[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(codec.check(&out, Lsn(64)).is_err());
    }

    #[test]
    fn random_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        prop_assert!(RecordCodec::new(7).check(&bytes, Lsn(64)).is_err());
    }
}

#[test]
fn hold_layout_matches_the_documentation() {
    let hold = Hold {
        due_ms: 0x0102_0304_0506_0708,
        accepted_ms: 9,
        lane: LaneKey {
            broker: "b".into(),
            topic: Bytes::from_static(b"to"),
            queue: -1,
            ordered: true,
        },
        unique_key: Bytes::from_static(b"uni"),
        keys: Bytes::from_static(b"keys"),
        client: "peer5".into(),
        header: Bytes::from_static(b"header"),
        body: Bytes::from_static(b"body..7"),
    };
    let mut out = Vec::new();
    RecordCodec::new(0x1122).encode_hold(&hold, None, Level::Near, Lsn(0x40), &mut out);
    let mut expected = Vec::new();
    expected.extend(104u32.to_le_bytes());
    expected.extend(out[4..8].to_vec());
    expected.extend(0x40u64.to_le_bytes());
    expected.extend([1, 2, 0, 0, 0, 0, 0, 0]);
    expected.extend(0x40u64.to_le_bytes());
    expected.extend([8, 7, 6, 5, 4, 3, 2, 1]);
    expected.extend(9u64.to_le_bytes());
    expected.extend((-1i32).to_le_bytes());
    expected.extend([1, 0, 2, 0, 3, 0, 4, 0, 5, 0, 1, 0]);
    expected.extend([6, 0, 0, 0, 7, 0, 0, 0]);
    expected.extend(b"btounikeyspeer5headerbody..7");
    expected.resize(104, 0);
    assert_eq!(out, expected);
    let mut crc = crc32fast::Hasher::new();
    crc.update(&0x1122u64.to_le_bytes());
    crc.update(&out[8..]);
    assert_eq!(out[4..8], crc.finalize().to_le_bytes());
}

#[test]
fn wrong_lsn_or_store_id_is_rejected() {
    let codec = RecordCodec::new(7);
    let mut out = Vec::new();
    let cancels = [CancelRecord::replaced((5, Lsn(64))), CancelRecord::forgotten(9)];
    codec.encode_complete(&[(Lsn(64), 5), (Lsn(128), -6)], &cancels, Lsn(256), &mut out);
    assert_eq!(out.len(), complete_len(2, 2));
    assert_eq!(codec.check(&out, Lsn(264)), Err(InvalidRecord::Misplaced));
    assert_eq!(RecordCodec::new(8).check(&out, Lsn(256)), Err(InvalidRecord::Checksum));
    let record = codec.check(&out, Lsn(256)).unwrap();
    assert_eq!(record.completions().unwrap(), [(Lsn(64), 5), (Lsn(128), -6)]);
    assert_eq!(record.cancels().unwrap(), cancels);
}

#[test]
fn batch_records_the_synced_position() {
    let codec = RecordCodec::new(7);
    let mut out = Vec::new();
    codec.begin_batch(&mut out);
    codec.encode_complete(&[(Lsn(64), 5)], &[], Lsn(104), &mut out);
    codec.finish_batch(&mut out, Lsn(64), Lsn(50), 1);
    let record = codec.check(&out, Lsn(64)).unwrap();
    assert_eq!((record.kind, record.len()), (RecordKind::Batch, BATCH_LEN));
    assert_eq!(record.synced_end().unwrap(), Lsn(50));
    assert_eq!(out[32..40], [48, 0, 0, 0, 1, 0, 0, 0]);
}

#[test]
fn oversized_field_is_rejected() {
    let mut hold = Hold {
        due_ms: 1,
        accepted_ms: 1,
        lane: LaneKey { broker: String::new(), topic: Bytes::new(), queue: 0, ordered: false },
        unique_key: Bytes::from(vec![b'u'; 65_535]),
        keys: Bytes::new(),
        client: String::new(),
        header: Bytes::new(),
        body: Bytes::new(),
    };
    assert_eq!(hold_len(&hold), Ok(65_608));
    hold.unique_key = Bytes::from(vec![b'u'; 65_536]);
    let too_long = HoldError::TooLong { part: "unique key", len: 65_536, limit: 65_535 };
    assert_eq!(hold_len(&hold), Err(too_long));
}
