//! A cancel that its journal has not confirmed is resumed by every start, until it is settled.

use super::cancel_records::{is_cancelled, roll_the_log};
use super::far::{DAY, HOUR, MINUTE};
use super::scripted_journal::ScriptedJournal;
use super::withdraw::cancel;
use super::*;

fn start(dir: &Path, now_ms: EpochMs) -> (StoreFixture, Arc<ScriptedJournal>) {
    let journal = Arc::<ScriptedJournal>::default();
    let replicator = Some(Arc::clone(&journal) as _);
    let fixture = StoreFixture::try_start_with(options(dir), ManualClock::new(now_ms), replicator);
    let fixture = fixture.unwrap();
    block_on(async {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        fixture.store.wait_ready(deadline).await.unwrap();
    });
    (fixture, journal)
}

fn resume(fixture: &StoreFixture, broker: &str) -> usize {
    block_on(fixture.store.resume_cancels(broker, NOW)).unwrap()
}

#[test]
fn a_start_resumes_a_cancel_until_it_is_settled_even_without_its_message() {
    for (delay_ms, downtime_ms, has_record) in
        [(4 * MINUTE, 3 * DAY, false), (3 * HOUR, HOUR, true)]
    {
        let dir = tempfile::tempdir().unwrap();
        let (mut fixture, _) = start(dir.path(), NOW);
        let message = hold(NOW + delay_ms, b"x");
        let id = fixture.hold(message.clone()).unwrap();
        if has_record {
            roll_the_log(&mut fixture, dir.path());
        }
        assert_eq!(cancel(&mut fixture, &mut Vec::new(), id), Changed::TooLate);
        assert_eq!((fixture.store.pending(), resume(&fixture, "broker-a")), (0, 0));
        roll_the_log(&mut fixture, dir.path());
        assert!(!is_cancelled(&fixture, id));
        let by_key = || HistoryQuery::default().or_key(None, &message.unique_key);
        assert!(fixture.store.current().has_unconfirmed_cancel(by_key));
        assert!(
            !fixture
                .store
                .current()
                .has_unconfirmed_cancel(|| HistoryQuery::new([], [key_hash(b"other", b"")]))
        );
        fixture.close();

        let (fixture, journal) = start(dir.path(), NOW + downtime_ms);
        assert_eq!(["broker-b", "broker-a"].map(|it| resume(&fixture, it)), [0, 1]);
        let (key, tombstone, then) = journal.blocked.lock().pop().unwrap();
        assert_eq!(key, MessageKey::of(id, &message));
        assert_eq!(tombstone.completion(), Completion::Cancelled);
        assert_eq!(tombstone.unique_key_hash().is_some(), has_record);
        then(Replicated::Done);
        block_on(fixture.store.sync()).unwrap();
        assert_eq!(fixture.store.unconfirmed_cancels(), 0);
        assert!(!fixture.store.current().has_unconfirmed_cancel(by_key));
        fixture.close();

        for later_ms in [downtime_ms, 7 * DAY + 12 * HOUR, 20 * DAY] {
            let (fixture, _) = start(dir.path(), NOW + later_ms);
            assert_eq!(resume(&fixture, "broker-a"), 0, "after {later_ms} ms");
            fixture.close();
        }
    }
}
