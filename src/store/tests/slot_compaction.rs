//! Slot files and the key index shrink after cancels and reschedules, and lose nothing else.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileExt;

use super::far::{CYCLE_INTERVAL, DAY, HOUR, MINUTE, wait_until};
use super::keys::retry_until_ready;
use super::withdraw::{cancel, change};
use super::*;

const BODY: [u8; 1_000] = [7; 1_000];
const DUE_MS: EpochMs = NOW + 40 * DAY;

fn keyed(due_ms: EpochMs, number: usize) -> Hold {
    let (unique_key, keys) = (format!("u{number}").into(), format!("k{number}").into());
    Hold { unique_key, keys, ..hold(due_ms, &BODY) }
}

/// Omits the cancel files, which a compaction does not change.
fn dir_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).unwrap().flatten();
    let entries = entries.filter(|it| it.path().extension().is_none_or(|kind| kind != "cancels"));
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}

/// Runs the far thread until its files have at most this many bytes.
fn shrink_to(fixture: &StoreFixture, dir: &Path, bytes: u64) {
    fixture.advance_until("the compaction", Duration::from_millis(50), || {
        dir_bytes(&dir.join("far")) <= bytes
    });
}

/// Holds 300 messages in the slot file of `due_ms`, and returns their ids.
fn fill(fixture: &StoreFixture, due_ms: EpochMs) -> Vec<TimerId> {
    let ids = (0..300).map(|number| fixture.hold(keyed(due_ms, number)).unwrap()).collect();
    fixture.flush_to_slots(0);
    ids
}

/// Cancels all but every twentieth message, and returns the others.
fn cancel_most(fixture: &mut StoreFixture, ids: &[TimerId]) -> BTreeSet<u64> {
    for (_, id) in ids.iter().enumerate().filter(|(number, _)| number % 20 != 0) {
        assert_eq!(cancel(fixture, &mut Vec::new(), *id), Changed::Done { maybe_sent: false });
    }
    ids.iter().step_by(20).map(|id| id.0).collect()
}

/// Restarts the store, and returns the ids of all messages that it releases.
fn deliver_all(dir: &Path, now_ms: EpochMs, expected: usize) -> BTreeSet<u64> {
    let mut fixture = StoreFixture::start(options(dir), ManualClock::new(now_ms));
    assert_eq!(fixture.store.pending(), expected as u64);
    fixture.clock.set_wall(NOW + 400 * DAY);
    let dues = fixture.wait_due(expected);
    let ids = fixture.read(dues).into_iter().map(|(_, held)| held.unwrap().id.0).collect();
    fixture.close();
    ids
}

#[test]
fn a_few_large_cancelled_messages_free_their_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let large: Vec<_> = (0..60).map(|_| fixture.hold(hold(DUE_MS, &[7; 8_000])).unwrap()).collect();
    let small = (0..300).map(|_| fixture.hold(hold(DUE_MS, b"x")).unwrap().0).collect();
    fixture.flush_to_slots(0);
    for id in large {
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), Changed::Done { maybe_sent: false });
    }
    // Nothing that the process knew of their sizes may be needed.
    fixture.close();
    fixture = StoreFixture::open(options(dir.path()));
    shrink_to(&fixture, dir.path(), 200_000);
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    assert_eq!(deliver_all(dir.path(), now_ms, 300), small);
}

#[test]
fn cancelled_messages_free_their_space_below_min_free() {
    for due_ms in [NOW + 5 * HOUR, NOW + 3 * DAY, DUE_MS] {
        let dir = tempfile::tempdir().unwrap();
        let fixture = StoreFixture::open(options(dir.path()));
        let ids = fill(&fixture, due_ms);
        fixture.close();
        assert!(dir_bytes(&dir.path().join("far")) > 300_000);

        let mut fixture = StoreFixture::open(Options { min_free: u64::MAX, ..options(dir.path()) });
        assert!(fixture.hold(keyed(due_ms, 0)).is_err());
        let pending = cancel_most(&mut fixture, &ids);
        shrink_to(&fixture, dir.path(), 100_000);
        assert!(fixture.metrics.store_reclaimed_bytes.get() > 200_000);
        assert_eq!(fixture.store.pending(), 15);
        for (number, id) in ids.iter().enumerate().step_by(20) {
            assert_eq!(fixture.find(*id).unwrap().held.id, *id);
            let key = format!("k{number}");
            let found = retry_until_ready(|| {
                block_on(fixture.store.current().lookup_key(None, key.as_bytes(), 9))
            });
            assert_eq!(found.iter().map(|it| it.held.id).collect::<Vec<_>>(), [*id]);
        }
        for (number, id) in ids.iter().enumerate() {
            let (causes, _) = cancel_records::causes(&fixture, *id, &keyed(due_ms, number));
            assert_eq!(causes.is_empty(), pending.contains(&id.0));
        }
        assert!(ids.iter().filter(|id| fixture.find(**id).is_none()).count() > 200);
        let now_ms = fixture.clock.wall_ms();
        fixture.close();
        assert_eq!(inspect::checked_survey(dir.path()).damaged, []);
        assert_eq!(deliver_all(dir.path(), now_ms, 15), pending);
    }
}

#[test]
fn the_key_index_forgets_removed_messages_and_follows_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let ids = fill(&fixture, DUE_MS);
    let keys = Arc::clone(&fixture.store.shared.finder.key_index);
    let offsets = |id: TimerId| {
        let found = retry_until_ready(|| keys.locate_all(&BTreeSet::new(), &[id].into(), 9));
        found.iter().map(|location| location.offset()).collect::<Vec<_>>()
    };
    wait_until("the index", || offsets(ids[200]).first().is_some_and(|offset| *offset > 200_000));
    cancel_most(&mut fixture, &ids);
    shrink_to(&fixture, dir.path(), 100_000);
    wait_until("the index", || offsets(ids[1]).is_empty());
    assert!(matches!(offsets(ids[200])[..], [offset] if offset < 100_000));
    fixture.close();
}

#[test]
fn repeated_rescheduling_does_not_grow_the_slot_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let ids: Vec<_> = (0..40).map(|number| fixture.hold(keyed(DUE_MS, number)).unwrap()).collect();
    for offset_ms in 1..=12 {
        fixture.flush_to_slots(0);
        for id in ids.iter().copied() {
            let reschedule =
                move |store: &Store| block_on(store.reschedule(id, DUE_MS + offset_ms));
            let outcome = change(&mut fixture, &mut Vec::new(), reschedule);
            assert_eq!(outcome, Changed::Done { maybe_sent: false });
        }
    }
    fixture.flush_to_slots(0);
    assert!(fixture.metrics.store_far_bytes.get() > 13 * 40_000);
    shrink_to(&fixture, dir.path(), 4 * 40_000);
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    assert_eq!(deliver_all(dir.path(), now_ms, 40), ids.iter().map(|id| id.0).collect());
}

#[test]
fn a_record_found_before_its_removal_cannot_be_cancelled_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let ids = fill(&fixture, DUE_MS);
    let stale = fixture.find(ids[1]).unwrap();
    cancel_most(&mut fixture, &ids);
    fixture.advance_until("the compaction", Duration::from_millis(50), || {
        fixture.metrics.store_reclaimed_bytes.get() > 0
    });
    assert_eq!(
        block_on(fixture.store.cancel_found(&stale, None, false, Actor::default())),
        Ok(Changed::TooLate)
    );
    assert_eq!(fixture.store.pending(), 15);
    fixture.close();
}

#[test]
fn a_cancelled_message_stays_cancelled_when_a_newer_file_covers_its_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let due_ms = NOW + 25 * HOUR;
    let id = fixture.hold(keyed(due_ms, 0)).unwrap();
    fixture.flush_to_slots(0);
    cancel(&mut fixture, &mut Vec::new(), id);
    fixture.clock.set_wall(NOW + 2 * HOUR + MINUTE);
    // The second cycle starts after the completion has been recorded.
    for number in [1, 2] {
        fixture.hold(keyed(due_ms + (2 - number) * DAY, 1)).unwrap();
        fixture.flush_to_slots(0);
    }
    let reschedule = move |store: &Store| block_on(store.reschedule(id, DUE_MS));
    assert_eq!(change(&mut fixture, &mut Vec::new(), reschedule), Changed::TooLate);
    fixture.close();
}

#[test]
fn a_file_with_an_unreadable_pending_message_is_left_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let ids = fill(&fixture, DUE_MS);
    let path = dir.path().join("far/0000000001.slot");
    let first_body = memchr::memmem::find(&fs::read(&path).unwrap(), &BODY).unwrap() as u64;
    let file = fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&[8], first_body).unwrap();
    let pending = cancel_most(&mut fixture, &ids);
    // A larger copy is made later, so this file's compaction shows that the other was tried.
    let later: Vec<_> = (0..600).map(|n| fixture.hold(keyed(DUE_MS + DAY, n)).unwrap()).collect();
    fixture.flush_to_slots(0);
    let pending = &pending | &cancel_most(&mut fixture, &later);
    fixture.advance_until("the compaction", CYCLE_INTERVAL / 100, || {
        fixture.metrics.store_reclaimed_bytes.get() > 0
    });
    let now_ms = fixture.clock.wall_ms();
    fixture.close();
    file.write_all_at(&[7], first_body).unwrap();
    assert_eq!(deliver_all(dir.path(), now_ms, 45), pending);
}
