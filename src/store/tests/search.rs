//! A search in steps finds each match once, in the timerlog and in slot files, and misses none that
//! the store moves between two steps.

use std::collections::BTreeSet;

use super::backlog::hold_in_slot_files;
use super::far::{DAY, HOUR, MINUTE, wait_until};
use super::keys::retry_until_ready;
use super::withdraw::cancel;
use super::*;
use crate::api::selection::SeriesFilter;
use crate::domain::stamp::Stamp;
use crate::timers::RecordCriteria;

type Edit = fn(&mut Hold);

/// Ends after the first batch.
fn step(store: &Store, criteria: &RecordCriteria, position: SearchPosition) -> SearchStep {
    retry_until_ready(|| {
        let criteria = criteria.clone();
        let search = Search {
            filter: Filter::default(),
            test: Some(Box::new(move |hold: &Hold| criteria.matches(hold))),
            after: None,
            limit: 10_000,
            max_matches: u64::MAX,
            max_time: Duration::ZERO,
        };
        block_on(store.current().search(search, position))
    })
}

fn find_from(store: &Store, criteria: &RecordCriteria, first: SearchPosition) -> Vec<TimerId> {
    let (mut ids, mut next) = (Vec::new(), Some(first));
    while let Some(position) = next {
        let step = step(store, criteria, position);
        assert_eq!((step.matched, step.losses.len()), (step.found.len() as u64, 0));
        ids.extend(step.found.iter().map(|it| it.held.id));
        next = step.next;
    }
    ids.sort_unstable();
    ids
}

fn find(store: &Store, criteria: &RecordCriteria) -> Vec<TimerId> {
    find_from(store, criteria, SearchPosition::first(store.log_end()))
}

#[test]
fn each_criterion_matches_in_the_log_and_in_slot_files() {
    let all = RecordCriteria::default;
    let containing = |text: &str| RecordCriteria { contains: Some(text.to_owned()), ..all() };
    let cases: [(RecordCriteria, Edit); 6] = [
        (containing("4711"), |it| it.keys = "a 订单-4711".into()),
        (containing("C0FFEE"), |it| {
            it.keys = "C0FFEE".into();
            it.unique_key = "004711".into();
        }),
        (containing("night"), |it| it.set_name("at-night", Stamp { time: 0x4711, store: 1 })),
        (RecordCriteria { sent_ms: Some(NOW - 5..NOW), ..all() }, |it| it.accepted_ms -= 5),
        (RecordCriteria { client: Some(([10, 0, 0, 7].into(), None)), ..all() }, |it| {
            it.client = "[::ffff:10.0.0.7]:50000".into();
        }),
        (RecordCriteria { series: SeriesFilter::Only, ..all() }, Hold::set_series),
    ];
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let mut expected = Vec::new();
    for (_, change) in &cases {
        // Of the larger record, only the head is read at first.
        let ids = [(MINUTE, 10), (30 * HOUR, 6_000), (20 * DAY, 10)].map(|(delay, body)| {
            let mut hold = hold(NOW + delay, &vec![7; body]);
            change(&mut hold);
            fixture.hold(hold).unwrap()
        });
        expected.push(ids);
    }
    let check = || {
        for ((criteria, _), ids) in cases.iter().zip(&expected) {
            let found = BTreeSet::from_iter(find(&fixture.store, criteria));
            assert_eq!(found, BTreeSet::from(*ids), "{criteria:?}");
        }
    };
    check();
    fixture.flush_to_slots(6);
    check();
    fixture.close();
}

#[test]
fn steps_cover_the_messages_that_were_pending_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let delays = [20 * MINUTE, 30 * HOUR, 20 * DAY].into_iter().cycle().take(60);
    let mut ids =
        Vec::from_iter(delays.map(|delay| fixture.hold(hold(NOW + delay, &[7; 700])).unwrap()));
    let all = RecordCriteria::default();
    let first = step(&fixture.store, &all, SearchPosition::first(fixture.store.log_end()));
    let later = fixture.hold(hold(NOW + 20 * DAY, b"later")).unwrap();

    fixture.flush_to_slots(0);
    let mut found = BTreeSet::from_iter(find_from(&fixture.store, &all, first.next.unwrap()));
    found.extend(first.found.iter().map(|it| it.held.id));
    assert_eq!(Vec::from_iter(found), ids);

    let cancelled = ids.remove(4);
    assert!(matches!(cancel(&mut fixture, &mut Vec::new(), cancelled), Changed::Done { .. }));
    ids.push(later);
    assert_eq!(find(&fixture.store, &all), ids);
    fixture.close();
}

#[test]
fn a_search_resumes_inside_a_file_that_is_sealed_before_or_between_its_steps() {
    const COUNT: usize = 2_500;
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let due_ms = NOW + 3 * HOUR;
    // The index has another order than the file, and its chunks end among equal due times.
    let holds = (0..7).cycle().take(COUNT).map(|offset_ms| hold(due_ms + offset_ms, b"x"));
    hold_in_slot_files(&fixture, &Vec::from_iter(holds));
    let all = RecordCriteria::default();
    let first_step = || step(&fixture.store, &all, SearchPosition::first(fixture.store.log_end()));
    let next_file = |step: SearchStep| serde_json::to_value(step.next).unwrap()["file"].clone();
    wait_until("the slot file", || next_file(first_step())["record"].as_u64() > Some(0));
    let unsealed = first_step();
    assert!((1..COUNT).contains(&unsealed.found.len()));
    let ids = find(&fixture.store, &all);
    assert_eq!((ids.len(), BTreeSet::from_iter(&ids).len()), (COUNT, COUNT));

    fixture.clock.set_wall(due_ms - 5 * MINUTE + 1);
    wait_until("the sealed file", || next_file(first_step())["place"][1].as_u64() > Some(0));
    assert!(first_step().found.len() < COUNT);
    assert_eq!(find(&fixture.store, &all), ids);

    let mut resumed = find_from(&fixture.store, &all, unsealed.next.unwrap());
    resumed.extend(unsealed.found.iter().map(|it| it.held.id));
    resumed.sort_unstable();
    assert_eq!(resumed, ids);
    fixture.close();
}
