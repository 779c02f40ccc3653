use std::time::Duration;

use super::hold;
use crate::clock::EpochMs;
use crate::journal::unchecked_sends::{Moment, Presence, UNKNOWN_START, UncheckedSends};
use crate::store::{Held, Hold, Lsn, StoredRecord, TimerId};

const LOG_END: u64 = 100;

fn at(second: u64) -> Moment {
    Moment { since_boot: Duration::from_secs(second), wall_ms: second as i64 * 1_000 }
}

fn present(from: u64, until: u64) -> Presence {
    Presence { observed: at(from), since_ms: None, until: at(until).since_boot }
}

fn present_since(since_ms: EpochMs, observed: u64) -> Presence {
    Presence { since_ms: Some(since_ms), ..present(observed, observed) }
}

fn finish_search(unchecked: &mut UncheckedSends) {
    unchecked.add_page(unchecked.search().unwrap(), Vec::new(), None);
    unchecked.end_search(unchecked.search().unwrap());
}

/// Present from the start until second 10.
fn running() -> UncheckedSends {
    let mut unchecked = UncheckedSends::new(true);
    observe(&mut unchecked, present_since(UNKNOWN_START, 1));
    observe(&mut unchecked, Presence { since_ms: Some(0), ..present(2, 10) });
    assert!(!unchecked.is_checking());
    unchecked
}

fn observe(unchecked: &mut UncheckedSends, presence: Presence) {
    unchecked.record_presence(presence, LOG_END, presence.observed.since_boot);
}

#[test]
fn a_search_blocks_the_messages_that_it_has_not_listed() {
    let mut unchecked = UncheckedSends::new(true);
    unchecked.start_search(100, Duration::ZERO);
    assert_eq!(unchecked.first_due_ms(), Some(EpochMs::MIN));
    let first = unchecked.search().unwrap();
    unchecked.add_page(first, vec![(5, TimerId(1))], Some((9, Lsn(2))));
    assert_eq!(unchecked.first_due_ms(), Some(5));
    unchecked.remove(&[(5, TimerId(1))]);
    unchecked.end_search(unchecked.search().unwrap());
    assert_eq!(unchecked.first_due_ms(), Some(9));

    unchecked.add_page(first, Vec::new(), None);
    let listed = unchecked.search().unwrap();
    unchecked.start_search(200, Duration::ZERO);
    unchecked.add_page(first, Vec::new(), None);
    unchecked.end_search(listed);
    assert_eq!(unchecked.first_due_ms(), Some(EpochMs::MIN), "the new search starts anew");
}

#[test]
fn only_a_gap_in_the_presence_starts_a_check() {
    let mut unchecked = running();
    observe(&mut unchecked, present(9, 12));
    assert_eq!((unchecked.search(), unchecked.present_until()), (None, at(12).since_boot));

    observe(&mut unchecked, present(12, 15));
    assert_eq!(unchecked.search().map(|it| it.end), Some(LOG_END));
    assert_eq!(unchecked.checked_since_ms(), Some(9_000));
    assert_eq!(unchecked.recent_return(at(131).since_boot), Some(at(12)));
    assert_eq!(unchecked.recent_return(at(132).since_boot), None);
}

#[test]
fn an_absence_includes_an_earlier_one_whose_sends_may_still_arrive() {
    let mut unchecked = running();
    for (second, since_ms) in [(20, 2_000), (30, 2_000), (200, 30_000)] {
        observe(&mut unchecked, present(second, second + 1));
        assert_eq!(unchecked.checked_since_ms(), Some(since_ms));
        finish_search(&mut unchecked);
    }
}

#[test]
fn the_queue_ends_a_check_only_if_it_covers_the_whole_absence() {
    let mut unchecked = running();
    observe(&mut unchecked, present(20, 30));
    observe(&mut unchecked, present_since(2_001, 21));
    assert!(unchecked.is_checking());
    observe(&mut unchecked, present_since(2_000, 19));
    assert!(unchecked.is_checking(), "it was read before the absence ended");
    observe(&mut unchecked, present_since(2_000, 22));
    assert!(!unchecked.is_checking());
}

#[test]
fn a_takeover_ends_even_a_forced_presence() {
    let mut unchecked = running();
    unchecked.skip();
    observe(&mut unchecked, present(500, 501));
    assert!(!unchecked.is_checking());
    unchecked.begin_absence(600_000);
    assert_eq!(unchecked.present_until(), Duration::ZERO);
    observe(&mut unchecked, present(700, 701));
    assert_eq!(unchecked.checked_since_ms(), Some(600_000));
}

#[test]
fn records_in_flight_at_the_end_of_an_absence_are_checked() {
    let mut unchecked = running();
    unchecked.record_presence(present(19, 30), LOG_END, at(20).since_boot);
    let send = |accepted_ms| Hold { accepted_ms, due_ms: 50_000, ..hold(1) };
    let (early, fresh) = (send(20_000), send(20_001));
    let record = |id, lsn, hold| StoredRecord { lsn: Lsn(lsn), id: TimerId(id), hold };
    let records = [record(100, 100, &early), record(110, 110, &fresh), record(7, 120, &fresh)];
    assert!(unchecked.add_in_flight(&records, at(21).since_boot));
    assert_eq!(unchecked.earliest(9), [(50_000, TimerId(7)), (50_000, TimerId(100))]);

    let mut imported = early.clone();
    imported.ensure_origin(TimerId(1));
    assert!(!unchecked.add_in_flight(&[record(130, 130, &imported)], at(21).since_boot));

    let is_included = |id| unchecked.may_include(&Held { id: TimerId(id), hold: fresh.clone() });
    assert_eq!([99, 100, 110].map(is_included), [true, true, false]);
}

#[test]
fn a_proxy_without_peers_is_never_absent() {
    let mut unchecked = UncheckedSends::default();
    unchecked.begin_absence(0);
    unchecked.start_search(LOG_END, Duration::ZERO);
    observe(&mut unchecked, present(20, 30));
    assert_eq!((unchecked.is_checking(), unchecked.present_until()), (false, Duration::MAX));
}
