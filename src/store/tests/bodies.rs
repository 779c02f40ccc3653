//! Reads the bodies of many records.

use std::pin::pin;

use futures_util::FutureExt;

use super::far::{CYCLE_INTERVAL, DAY};
use super::*;

/// Returns the bodies, and how often the reader has waited for another thread.
fn read_all(fixture: &StoreFixture, records: &[Found]) -> (Vec<Bytes>, usize) {
    block_on(async {
        let mut reader = fixture.store.read_bodies(records);
        let (mut bodies, mut waits) = (Vec::new(), 0);
        for _ in records {
            let mut next = pin!(reader.read_next());
            let mut read = next.as_mut().now_or_never();
            if read.is_none() {
                waits += 1;
                read = Some(next.await);
            }
            bodies.push(read.unwrap().unwrap().unwrap().hold.body);
        }
        (bodies, waits)
    })
}

fn hold_all(fixture: &StoreFixture, bodies: &[Bytes]) -> Vec<Found> {
    let held = bodies.iter().zip([3, 20].into_iter().cycle());
    let ids = Vec::from_iter(held.map(|(body, days)| fixture.hold(hold(NOW + days * DAY, body))));
    ids.into_iter().map(|id| fixture.find(id.unwrap()).unwrap()).collect()
}

#[test]
fn bodies_in_the_timerlog_and_in_slot_files_are_read_in_pages_and_returned_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let mut bodies = Vec::from_iter((0..300).map(|number| Bytes::from(format!("{number:1000}"))));
    let mut records = hold_all(&fixture, &bodies[..290]);
    let segments = &fixture.store.shared.finder.files.segments;
    let first = segments.oldest();
    fixture.advance_until("a removed segment", CYCLE_INTERVAL, || segments.oldest() != first);
    records.extend(hold_all(&fixture, &bodies[290..]));
    records.reverse();
    bodies.reverse();

    let (read, waits) = read_all(&fixture, &records);

    assert_eq!(read, bodies);
    assert!(waits <= 2, "{waits}");
    fixture.close();
}

#[test]
fn bodies_that_do_not_fit_a_page_are_read_too() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(Options { segment_bytes: 32 << 20, ..options(dir.path()) });
    let body = |number: u8| Bytes::from(vec![number; if number < 20 { 10 } else { 3 << 20 }]);
    let bodies = Vec::from_iter((0..28).map(body));
    let records = hold_all(&fixture, &bodies);

    let (read, _) = read_all(&fixture, &records);

    let differs = read.iter().zip(&bodies).position(|(read, body)| read != body);
    assert_eq!(differs, None);
    fixture.close();
}
