//! Damage to the timerlog never undoes a cancel or a reschedule without an operator's consent.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use super::crash::snapshot;
use super::far::{DAY, wait_until};
use super::withdraw::{cancel, change};
use super::*;
use crate::store::check::inspect::{Depth, survey};

const DUE_MS: EpochMs = NOW + 60_000;

/// A directory with one cancelled, one rescheduled and two other messages, all in one segment.
struct Scene {
    dir: tempfile::TempDir,
    /// The offsets of the middle of the last but one hold, the cancel and the reschedule.
    hold: u64,
    cancel: u64,
    reschedule: u64,
}

impl Scene {
    fn new(is_graceful: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = StoreFixture::open(options(dir.path()));
        let segment_bytes = options(dir.path()).segment_bytes;
        let last_record = |fixture: &StoreFixture| fixture.store.log_end().0 % segment_bytes - 30;
        let ids = [(); 3].map(|()| fixture.hold(hold(DUE_MS, &[7; 100])).unwrap());
        let hold_offset = last_record(&fixture);
        assert_ne!(cancel(&mut fixture, &mut Vec::new(), ids[0]), Changed::TooLate);
        let cancel = last_record(&fixture);
        change(&mut fixture, &mut Vec::new(), move |store| {
            block_on(store.reschedule(ids[1], DUE_MS + 1))
        });
        let reschedule = last_record(&fixture);
        // Its batch shows that the earlier ones were synced.
        fixture.hold(hold(DUE_MS, b"last")).unwrap();
        let crashed = snapshot(dir.path());
        fixture.close();
        let dir = if is_graceful { dir } else { crashed };
        Self { dir, hold: hold_offset, cancel, reschedule }
    }

    fn segment(&self) -> PathBuf {
        lock_and_format::dir_of(self.dir.path()).join(&files(self.dir.path(), ".log")[0])
    }

    fn corrupt(&self, offset: u64) {
        let file = OpenOptions::new().read(true).write(true).open(self.segment()).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, offset).unwrap();
        file.write_all_at(&[byte[0] ^ 1], offset).unwrap();
    }

    fn truncate(&self, len: u64) {
        OpenOptions::new().write(true).open(self.segment()).unwrap().set_len(len).unwrap();
    }

    /// The due times of the pending messages, or the refusal. `verify` must agree.
    fn start(&self) -> Result<Vec<EpochMs>, String> {
        let report = survey(self.dir.path(), Depth::Records, &mut |_, _| {}).unwrap();
        let started = StoreFixture::try_start(options(self.dir.path()), ManualClock::new(NOW));
        assert_eq!(report.refused, started.is_err(), "{report:?}");
        let mut fixture = started.map_err(|err| format!("{:#}", anyhow::Error::new(err)))?;
        block_on(fixture.store.sync()).unwrap();
        fixture.clock.set_wall(DUE_MS + 1);
        let dues = fixture.wait_due(fixture.store.pending() as usize);
        fixture.close();
        Ok(dues.iter().map(|due| due.due_ms).collect())
    }

    /// Returns the number of pending messages after the operator has followed the instructions.
    fn assert_needs_consent(&self) -> usize {
        let refusal = self.start().unwrap_err();
        assert_eq!(self.start().unwrap_err(), refusal, "a second start must not hide the damage");
        let (_, rest) = refusal.split_once("create the file ").unwrap();
        fs::write(rest.split_once(": ").unwrap().0, "").unwrap();
        let pending = self.start().unwrap().len();
        assert_eq!(self.start().unwrap().len(), pending);
        pending
    }
}

#[test]
fn after_a_crash_a_corrupt_cancel_or_reschedule_needs_consent() {
    let scene = Scene::new(false);
    scene.corrupt(scene.cancel);
    assert_eq!(scene.assert_needs_consent(), 4);

    let scene = Scene::new(false);
    scene.corrupt(scene.reschedule);
    assert_eq!(scene.assert_needs_consent(), 3);

    let scene = Scene::new(false);
    scene.truncate(scene.cancel);
    assert_eq!(scene.assert_needs_consent(), 3);
}

/// A crash image with two messages. The last record is the second hold, or a cancel of the first.
fn with_flipped_last_record(is_cancel: bool) -> Scene {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let ids = [(); 2].map(|()| fixture.hold(hold(DUE_MS, &[7; 100])).unwrap());
    if is_cancel {
        assert_ne!(cancel(&mut fixture, &mut Vec::new(), ids[0]), Changed::TooLate);
    }
    let end = fixture.store.log_end().0 % options(dir.path()).segment_bytes;
    let scene = Scene { dir: snapshot(dir.path()), hold: 0, cancel: 0, reschedule: 0 };
    fixture.close();
    scene.corrupt(end - 30);
    scene
}

#[test]
fn a_flipped_bit_in_the_last_record_is_not_taken_for_a_torn_write() {
    assert_eq!(with_flipped_last_record(true).assert_needs_consent(), 2);

    let scene = with_flipped_last_record(false);
    let fixture = StoreFixture::start(options(scene.dir.path()), ManualClock::new(NOW));
    let Recovery { pending, damaged, torn_bytes, .. } = fixture.recovery;
    assert_eq!((pending, damaged, torn_bytes), (1, 1, 0));
    fixture.close();
}

#[test]
fn after_a_crash_a_corrupt_hold_loses_only_its_message() {
    let scene = Scene::new(false);
    scene.corrupt(scene.hold);
    assert_eq!(scene.start().unwrap(), [DUE_MS, DUE_MS + 1]);
}

#[test]
fn after_a_graceful_shutdown_the_cancel_is_repeated() {
    let scene = Scene::new(true);
    scene.corrupt(scene.cancel);
    assert_eq!(scene.start().unwrap(), [DUE_MS, DUE_MS, DUE_MS + 1]);

    let scene = Scene::new(true);
    scene.truncate(scene.cancel);
    assert_eq!(scene.start().unwrap(), [DUE_MS]);
}

#[test]
fn a_second_lost_file_needs_consent() {
    let scene = Scene::new(true);
    scene.corrupt(scene.cancel);
    fs::remove_file(scene.dir.path().join("shutdown.json")).unwrap();
    assert_eq!(scene.assert_needs_consent(), 4);

    // This start moves the cancel records to their file.
    let scene = Scene::new(true);
    scene.start().unwrap();
    scene.corrupt(scene.cancel);
    for entry in fs::read_dir(scene.dir.path().join("far")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|kind| kind == "cancels") {
            fs::remove_file(path).unwrap();
        }
    }
    assert_eq!(scene.assert_needs_consent(), 4);
}

/// A crash image whose second segment has a cancel, and is followed by a preallocated one.
fn with_cancel_in_second_segment() -> Scene {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let ids = [(); 2].map(|()| fixture.hold(hold(DUE_MS, &[7; 10_000])).unwrap());
    cancel(&mut fixture, &mut Vec::new(), ids[0]);
    wait_until("a third segment", || files(dir.path(), ".log").len() == 3);
    wait_until("the index", || files(dir.path(), ".idx").len() == 1);
    let crashed = snapshot(dir.path());
    fixture.close();
    Scene { dir: crashed, hold: 0, cancel: 0, reschedule: 0 }
}

#[test]
fn an_emptied_segment_is_not_taken_for_a_preallocated_one() {
    let scene = with_cancel_in_second_segment();
    let second = &files(scene.dir.path(), ".log")[1];
    fs::write(scene.segment().with_file_name(second), "").unwrap();
    assert_eq!(scene.assert_needs_consent(), 1);
}

#[test]
fn an_oldest_segment_that_is_lost_with_its_index_is_not_taken_for_a_finished_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = StoreFixture::open(options(dir.path()));
    let ids = [(); 2].map(|()| fixture.hold(hold(NOW + DAY, b"far")).unwrap());
    fixture.flush_to_slots(0);
    cancel(&mut fixture, &mut Vec::new(), ids[0]);
    for _ in 0..2 {
        fixture.hold(hold(DUE_MS, &[7; 10_000])).unwrap();
    }
    wait_until("the index", || files(dir.path(), ".idx").len() == 1);
    let scene = Scene { dir: snapshot(dir.path()), hold: 0, cancel: 0, reschedule: 0 };
    fixture.close();
    fs::remove_file(scene.segment().with_extension("idx")).unwrap();
    fs::remove_file(scene.segment()).unwrap();
    assert!(scene.start().unwrap_err().contains("accept-damage-"));
}
