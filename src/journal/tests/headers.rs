//! The encoding of an entry's header, and what a claim keeps of it.

use super::*;

fn encode(header: &EntryHeader) -> Vec<u8> {
    let mut out = Vec::new();
    header.encode(&mut out);
    out
}

fn decode_header(bytes: &[u8]) -> Option<EntryHeader> {
    EntryHeader::decode(&mut Bytes::copy_from_slice(bytes))
}

#[test]
fn every_kind_round_trips_and_leaves_the_records() {
    use EntryKind::{Data, HandbackRequest, Release, Retire};
    for (number, kind) in [Data, Release, Retire, HandbackRequest].into_iter().enumerate() {
        let header = EntryHeader { kind, part: 20, is_last_part: false, wall_ms: -1, ..header() };
        let mut rest = Bytes::from([&encode(&header)[..], b"records"].concat());
        assert_eq!(usize::from(rest[68]), number, "the format fixes the number of {kind:?}");
        assert_eq!(EntryHeader::decode(&mut rest), Some(header));
        assert_eq!(rest, "records");
    }
}

#[test]
fn flag_4_says_that_the_writer_has_no_messages() {
    let mut encoded = encode(&header());
    encoded[73] |= 4;
    assert_eq!(decode_header(&encoded), Some(header()), "an earlier meaning of the flag");
    encoded[73] |= 32;
    let empty = EntryHeader { is_empty: true, records_changes: true, ..header() };
    assert_eq!(encode(&empty), encoded);
    assert_eq!(decode_header(&encoded), Some(empty));
}

#[test]
fn only_a_base_with_the_flag_has_the_cancels() {
    let mut header = EntryHeader { is_last_part: true, ..header() };
    assert!(header.lacks_former_cancels());
    header.base.has_cancels = true;
    assert!(!header.lacks_former_cancels());
    assert_eq!(encode(&header)[73], 1 | 8, "the format fixes the flags");
    assert_eq!(decode_header(&encode(&header)), Some(header));
}

#[test]
fn the_backfill_flags_round_trip() {
    let complete = EntryHeader { was_complete_at_claim: true, ..header() };
    let awaiting = EntryHeader { awaits_backfill: true, ..header() };
    for (header, flag) in [(complete, 64), (awaiting, 128)] {
        assert_eq!(encode(&header)[73], 1 | flag, "the format fixes the flags");
        assert_eq!(decode_header(&encode(&header)), Some(header));
    }
}

#[test]
fn a_standby_without_the_flags_lacks_messages_only_right_after_an_unfinished_backfill() {
    let claim = |header: EntryHeader| header.claimed_by(99, Coverage::default());
    let interrupted = claim(header());
    assert!(interrupted.lacks_messages_of("proxy-a"));
    assert!(!claim(interrupted.clone()).lacks_messages_of("proxy-a"));

    let flagged = EntryHeader { awaits_backfill: true, ..interrupted };
    assert!((0..20).fold(flagged, |it, _| claim(it)).lacks_messages_of("proxy-a"));
}

#[test]
fn a_truncated_header_is_rejected() {
    let encoded = encode(&header());
    for len in 0..encoded.len() {
        assert_eq!(decode_header(&encoded[..len]), None, "{len}");
    }
}

#[test]
fn values_out_of_range_are_rejected() {
    let decodes = |header| decode_header(&encode(&header)).is_some();
    for (lease_ms, is_valid) in [(60_000, true), (60_001, false)] {
        assert_eq!(decodes(EntryHeader { lease_ms, ..header() }), is_valid, "{lease_ms}");
    }
    for (count, is_valid) in [(0, true), (16, true), (17, false)] {
        let former_owners = vec![(1, Coverage::default()); count];
        assert_eq!(decodes(EntryHeader { former_owners, ..header() }), is_valid, "{count}");
    }
    for writer in ["", "../a", "a\nb", &"n".repeat(65)] {
        assert!(!decodes(EntryHeader { writer: writer.to_owned(), ..header() }), "{writer:?}");
    }
    let mut unknown_kind = encode(&header());
    unknown_kind[68] = 4;
    assert_eq!(decode_header(&unknown_kind), None);
}

#[test]
fn a_claim_keeps_the_base_and_the_coverage_of_former_owners() {
    let released = EntryHeader { kind: EntryKind::Release, ..header() };
    let (coverage, former) = (Coverage::starting_at(500), released.former_owners[0]);
    let claim = released.claimed_by(99, coverage);
    let former_owners = vec![(released.owner, released.coverage), former];
    assert_eq!(claim, EntryHeader { owner: 99, coverage, former_owners, ..header() });
    assert_eq!(
        [99, released.owner, former.0, 1_000].map(|owner| claim.coverage_of(owner)),
        [Some(coverage), Some(released.coverage), Some(former.1), None]
    );
}

#[test]
fn claims_forget_the_oldest_owners() {
    let last = (100..=120).fold(header(), |it, owner| it.claimed_by(owner, Coverage::default()));
    let known: Vec<_> = (0..=120).filter(|owner| last.coverage_of(*owner).is_some()).collect();
    assert_eq!(known, Vec::from_iter(104..=120));
}

#[test]
fn a_writer_may_have_delivered_for_one_more_lease_unless_it_released_the_queue() {
    let until = |kind, wall_ms| EntryHeader { kind, wall_ms, ..header() }.delivered_until_ms();
    assert_eq!(until(EntryKind::Data, NOW_MS), NOW_MS + 5_000);
    assert_eq!(until(EntryKind::Data, i64::MAX), i64::MAX);
    assert_eq!(until(EntryKind::Release, NOW_MS), NOW_MS);
}
