//! What replaced messages leave on disk follows what is pending.

use std::collections::BTreeSet;
use std::fs;

use super::cancel_records::{deliver_all, far_files, roll_the_log};
use super::far::{DAY, wait_until};
use super::*;
use crate::domain::stamp::Stamp;

const NAMES: usize = 100;

fn heartbeat(name: usize, time: u64) -> Hold {
    let mut heartbeat = hold(NOW + 40 * DAY, &[7; 1_000]);
    heartbeat.set_name(&name.to_string(), Stamp { time, store: 1 });
    heartbeat
}

/// Holds a message for each name, and withdraws the `earlier` ones.
fn replace(fixture: &StoreFixture, earlier: &[Found], time: u64) -> Vec<Found> {
    let store = |hold: Hold| {
        let id = fixture.hold(hold.clone()).unwrap();
        Found { lsn: Lsn(id.0), held: Held { id, hold } }
    };
    let later = (0..NAMES).map(|name| store(heartbeat(name, time))).collect();
    let by = Replacement { stamp: Stamp { time, store: 1 }, latest_due_ms: NOW + 40 * DAY };
    for found in earlier {
        let changed =
            block_on(fixture.store.cancel_found(found, Some(by), false, Actor::default()));
        assert_eq!(changed, Ok(Changed::Done { maybe_sent: false }));
    }
    fixture.flush_to_slots(0);
    later
}

fn far_bytes(dir: &Path, extension: &str) -> u64 {
    far_files(dir, extension).iter().filter_map(|it| it.metadata().ok()).map(|it| it.len()).sum()
}

#[test]
fn their_cancel_records_go_with_their_own_records() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = StoreFixture::open(options(dir.path()));
    let mut pending = Vec::new();
    for time in 1..=30 {
        pending = replace(&fixture, &pending, time);
        fixture.advance_until("the compaction", Duration::from_millis(500), || {
            far_bytes(dir.path(), "slot") < 3 * 1_200 * NAMES as u64
        });
    }
    let bytes = far_bytes(dir.path(), "cancels");
    assert!(bytes < 15 * 56 * NAMES as u64, "{bytes}");
    assert_eq!(fixture.store.cancel_bytes(), 0);
    assert_eq!(deliver_all(fixture, NAMES), pending.iter().map(|it| it.held.id).collect());
}

#[test]
fn no_slot_file_goes_with_their_cancel_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    // The first replaces start a compaction. The checkpoints that reserve its file numbers also
    // reclaim a cancel file, and create another.
    let mut pending: Vec<_> = (0..3).flat_map(|_| replace(&fixture, &[], 1)).collect();
    roll_the_log(&mut fixture, dir.path());
    let mut expected = BTreeSet::new();
    for time in 2..8_i64 {
        pending = replace(&fixture, &pending, time.cast_unsigned());
        expected.insert(fixture.hold(hold(NOW + (50 + time) * DAY, b"x")).unwrap());
    }
    fixture.flush_to_slots(0);
    expected.extend(pending.iter().map(|it| it.held.id));
    assert_eq!(deliver_all(fixture, expected.len()), expected);
}

#[test]
fn their_cancel_records_replace_a_lost_completion_list() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    // They keep the slot file from being compacted.
    let mut expected: Vec<_> = (0..6).flat_map(|_| replace(&fixture, &[], 1)).collect();
    let mut pending = Vec::new();
    for time in 2..6 {
        pending = replace(&fixture, &pending, time);
        roll_the_log(&mut fixture, dir.path());
    }
    expected.extend(pending);
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    fs::remove_file(far_files(dir.path(), "ends").remove(0)).unwrap();
    fixture = StoreFixture::start(options(dir.path()), ManualClock::new(now_ms));
    assert_eq!(
        deliver_all(fixture, expected.len()),
        expected.iter().map(|it| it.held.id).collect()
    );
}

#[test]
fn a_floor_lasts_until_the_latest_due_time_of_what_it_has_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let mut message = heartbeat(1, 7);
    message.inherit_latest_due(NOW + 90 * DAY);
    let topic = String::from_utf8(message.lane.topic.to_vec()).unwrap();
    block_on(cancel_id(&fixture.store, fixture.hold(message).unwrap())).unwrap();
    roll_the_log(&mut fixture, dir.path());
    fixture.close();
    fixture = StoreFixture::start(options(dir.path()), ManualClock::new(NOW + 89 * DAY));
    let floors = || {
        let found = block_on(fixture.store.find_floors(&[(&topic, "1"), (&topic, "2")]));
        Vec::from_iter(found.unwrap().iter().map(|it| it.time))
    };
    assert_eq!(floors(), [7, 0]);
    fixture.clock.set_wall(NOW + 92 * DAY);
    wait_until("the expiry", || floors() == [0, 0]);
    fixture.close();
}
