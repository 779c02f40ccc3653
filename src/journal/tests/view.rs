//! [`QueueView`]: gaps, entries in several parts, and the takeover timeout.

use std::time::Duration;

use super::*;
use crate::journal::broker::view::{LastEntry, Observed, QueueView, lone_heartbeat_interval};
use crate::journal::format::entry::Unreadable;

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);
/// The sequence number of the base in [`header`].
const FIRST: u64 = 9;

fn part(sequence: u64, part: u32, is_last_part: bool, records: &'static str) -> Entry {
    let header = EntryHeader { sequence, part, is_last_part, ..header() };
    Entry::Valid(Box::new(ValidEntry { key_id: 5, digest: 6, header, records: records.into() }))
}

fn whole(sequence: u64, records: &'static str) -> Entry {
    part(sequence, 0, true, records)
}

/// The records of each valid entry, with "gap:" in front if it follows one.
fn observe_all<const N: usize>(entries: [Entry; N]) -> Vec<String> {
    let mut view = QueueView::default();
    let describe = |Observed { follows_gap, records, .. }| {
        format!("{}{}", if follows_gap { "gap:" } else { "" }, records.escape_ascii())
    };
    entries.into_iter().filter_map(|it| view.observe(it, Duration::ZERO)).map(describe).collect()
}

#[test]
fn only_a_valid_entry_becomes_the_last() {
    let mut view = QueueView::at(40, None, Duration::ZERO);
    view.observe(whole(FIRST, "a"), SECOND);
    for entry in [Entry::Misplaced, Entry::Invalid, Entry::HandbackRequest(3)] {
        assert_eq!(view.observe(entry, 3 * SECOND), None);
    }
    let header = EntryHeader { sequence: FIRST, ..header() };
    assert_eq!(view.last, Some(LastEntry { offset: 40, digest: 6, key_id: 5, header }));
    assert_eq!((view.next, view.silent_for(4 * SECOND)), (44, 3 * SECOND));
}

#[test]
fn a_break_in_the_sequence_is_a_gap() {
    let entries = [whole(9, "a"), Entry::Invalid, whole(10, "b"), whole(12, "c"), whole(13, "d")];
    assert_eq!(observe_all(entries), ["a", "b", "gap:c", "d"]);
    assert_eq!(observe_all([whole(9, "a"), whole(9, "b")]), ["a", "gap:b"]);
}

#[test]
fn the_first_entry_follows_a_gap_unless_it_is_the_base() {
    assert_eq!(observe_all([whole(FIRST, "a")]), ["a"]);
    assert_eq!(observe_all([whole(FIRST + 1, "a")]), ["gap:a"]);
}

#[test]
fn parts_apply_with_the_last_one() {
    let entries = [
        part(9, 0, false, "a"),
        Entry::Misplaced,
        part(10, 1, false, "b"),
        Entry::HandbackRequest(3),
        part(11, 2, true, "c"),
        whole(12, "d"),
    ];
    assert_eq!(observe_all(entries), ["", "", "abc", "d"]);
}

#[test]
fn unfinished_parts_are_dropped_when_the_writer_starts_again() {
    assert_eq!(observe_all([part(9, 0, false, "a"), whole(10, "b")]), ["", "b"]);
    let entries = [part(9, 0, false, "a"), part(10, 0, false, "b"), part(11, 1, true, "c")];
    assert_eq!(observe_all(entries), ["", "", "bc"]);
}

#[test]
fn parts_are_never_joined_across_a_gap() {
    let entries =
        [part(9, 0, false, "a"), part(12, 1, false, "b"), part(13, 2, true, "c"), whole(14, "d")];
    assert_eq!(observe_all(entries), ["", "gap:", "", "d"]);
    assert_eq!(observe_all([part(10, 1, true, "b")]), ["gap:"]);
}

#[test]
fn an_unreadable_entry_counts_as_activity_until_a_valid_one_follows() {
    let mut view = QueueView::default();
    view.observe(whole(FIRST, ""), SECOND);
    view.observe(Entry::Unreadable(Unreadable::Version(2)), 7 * SECOND);
    view.observe(Entry::Misplaced, 8 * SECOND);
    assert_eq!(view.unreadable, Some(Unreadable::Version(2)));
    assert_eq!(view.silent_for(9 * SECOND), 2 * SECOND);

    let observed = view.observe(whole(FIRST + 1, ""), 9 * SECOND).unwrap();
    assert_eq!((view.unreadable, observed.follows_gap), (None, false));
}

#[test]
fn the_takeover_timeout_follows_the_longer_lease() {
    let mut view = QueueView::at(0, None, 100 * SECOND);
    let assert_abandoned_from = |view: &QueueView, own_lease, time| {
        assert!(!view.is_abandoned(own_lease, time - MILLISECOND), "{time:?}");
        assert!(view.is_abandoned(own_lease, time), "{time:?}");
    };
    assert_abandoned_from(&view, 10 * SECOND, 116 * SECOND);
    // The entry states a lease of 5 s.
    view.observe(whole(FIRST, ""), 200 * SECOND);
    assert_abandoned_from(&view, SECOND, 208 * SECOND);
    assert_abandoned_from(&view, 10 * SECOND, 216 * SECOND);
    view.restart_timeout(300 * SECOND);
    assert_abandoned_from(&view, SECOND, 308 * SECOND);
}

#[test]
fn an_owner_without_a_standby_renews_its_lease_later_but_in_time() {
    for (lease_ms, interval_ms) in [(2_000, 400), (4_000, 2_000), (5_000, 3_000), (60_000, 12_000)]
    {
        let interval = lone_heartbeat_interval(Duration::from_millis(lease_ms));
        assert_eq!(interval.as_millis(), interval_ms);
    }
}
