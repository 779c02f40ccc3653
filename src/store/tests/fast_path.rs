//! When a named request ends in a callback, and what it does otherwise.

use futures_util::future::ready;
use tokio::sync::oneshot;

use super::cancel_records::roll_the_log;
use super::change_routes::services;
use super::disk_faults::FaultSwitch;
use super::far::{HOUR, WAIT_TIMEOUT};
use super::*;
use crate::api::names::TopicAndName;
use crate::disk::DiskOp;
use crate::domain::import_kind::ImportKind;
use crate::domain::stamp::Stamp;
use crate::intercept::cancel_outcome::CancelOutcome;
use crate::names::{Applied, FastResult, FastSearch, Member, NameService, NamedImport, NamedSend};
use crate::util::deadline::Deadline;

const NAME: &str = "order-1";
const DUE: EpochMs = NOW + 3 * HOUR;

type Searched = (Box<NamedSend>, Box<FastSearch>);

struct Names {
    service: Arc<NameService>,
    sync: Arc<FaultSwitch>,
}

/// Runs a test on a new store, and plays its dispatcher.
fn run(test: impl AsyncFnOnce(&Names)) {
    run_after(|_, _| {}, test);
}

fn run_after(prepare: impl FnOnce(&mut StoreFixture, &Path), test: impl AsyncFnOnce(&Names)) {
    let (dir, sync) = (tempfile::tempdir().unwrap(), FaultSwitch::blocking(DiskOp::Sync));
    let (history, fault) = (Duration::from_hours(72), Arc::clone(&sync) as _);
    let mut fixture = StoreFixture::open(Options { history, fault, ..options(dir.path()) });
    fixture.store.await_name_index();
    prepare(&mut fixture, dir.path());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let names = Names { service: services(&fixture, dir.path()), sync };
        // This reads the empty `expired/`.
        names.service.timers.saved.adopt_received().unwrap();
        // The first search also finds out that there are no migrated messages.
        let other = TopicAndName { topic: "T".into(), name: "other".into() };
        assert_eq!(names.service.find(other).await.pending, 0);
        let dispatcher = async {
            while let Some(notice) = fixture.notices.recv().await {
                fixture.handle_notice(notice);
            }
        };
        tokio::select! {
            () = test(&names) => {}
            () = dispatcher => unreachable!(),
        }
    });
    fixture.close();
}

impl Names {
    fn store(&self) -> &Store {
        &self.service.timers.store
    }

    fn begin(&self, member: Member) -> NamedSend {
        let mut send = self.service.begin("broker-a", "T", [NAME].into(), Actor::default());
        send.set_members(vec![member], Deadline::NONE);
        send
    }

    fn begin_hold(&self) -> NamedSend {
        self.begin(Member::Replace(NAME.into(), hold(DUE, b"x")))
    }

    async fn search(&self, send: NamedSend) -> Option<Searched> {
        let (reply, result) = oneshot::channel();
        self.service
            .search_fast(send.into(), |send, search| drop(reply.send(Some(send).zip(search))));
        result.await.unwrap()
    }

    async fn begin_cancel(&self) -> Searched {
        self.search(self.begin(Member::Cancel(NAME.into()))).await.unwrap()
    }

    fn start(&self, (send, search): Searched) -> oneshot::Receiver<FastResult> {
        let (done, result) = oneshot::channel();
        let submit = |hold, callback| self.store().submit(hold, callback);
        self.service.apply_fast(send, search, submit, |it| drop(done.send(it)));
        result
    }

    async fn hold(&self) -> TimerId {
        let searched = self.search(self.begin_hold()).await.unwrap();
        let applied = done(self.start(searched).await.unwrap());
        let ([Outcome::Held(id)], None) = (&applied.outcomes[..], &applied.undecided) else {
            panic!("{:?} {:?}", applied.outcomes, applied.undecided);
        };
        *id
    }

    async fn pending(&self) -> usize {
        self.service.find(TopicAndName { topic: "T".into(), name: NAME.into() }).await.pending
    }
}

#[track_caller]
fn done(result: FastResult) -> Applied {
    let FastResult::Done(Ok(applied)) = result else { panic!("it has not ended in its callback") };
    applied
}

async fn finish(result: FastResult) -> Applied {
    let FastResult::Unfinished(steps) = result else { panic!("it has ended in its callback") };
    steps.await
}

#[track_caller]
fn assert_cancelled(applied: &Applied) {
    let Applied { cancel_outcome, late, undecided, .. } = applied;
    assert_eq!((cancel_outcome, late, undecided), (&Some(CancelOutcome::Cancelled), &None, &None));
}

#[test]
fn a_name_can_be_held_and_cancelled_again_and_again_without_a_task() {
    run(async |names| {
        for _ in 0..3 {
            names.hold().await;
            assert!(names.search(names.begin_hold()).await.is_none());
            assert_cancelled(&done(names.start(names.begin_cancel().await).await.unwrap()));
            assert_eq!(names.pending().await, 0);
        }
    });
}

#[test]
fn a_cancel_needs_no_task_for_a_record_in_a_slot_file() {
    let prepare = |fixture: &mut StoreFixture, dir: &Path| {
        let mut message = hold(DUE, b"x");
        message.set_name(NAME, Stamp { time: 1, store: 1 });
        fixture.hold(message).unwrap();
        roll_the_log(fixture, dir);
    };
    run_after(prepare, async |names| {
        names.store().shared.finder.key_index.caught_up().await.unwrap();
        assert_cancelled(&done(names.start(names.begin_cancel().await).await.unwrap()));
        assert_eq!(names.pending().await, 0);
    });
}

#[test]
fn a_hold_withdraws_a_message_that_a_concurrent_request_has_stored_after_its_search() {
    run(async |names| {
        let searched = names.search(names.begin_hold()).await.unwrap();
        assert!(names.search(names.begin_hold()).await.is_none());
        let mut older = hold(DUE, b"older");
        older.set_name(NAME, Stamp { time: 1, store: 1 });
        names.store().submit_async(older).await.unwrap();

        let applied = finish(names.start(searched).await.unwrap()).await;
        assert_eq!((applied.undecided, names.pending().await), (None, 1));
    });
}

#[test]
fn the_name_of_an_import_stays_in_use_until_its_sync_has_ended() {
    run(async |names| {
        let mut line = hold(DUE, b"x");
        line.set_name(NAME, Stamp { time: 1, store: 1 });
        let messages = vec![NamedImport::of(&line, ImportKind::Line).unwrap()];
        let imported = names.service.judge_imports(messages).await.unwrap();
        names.sync.set(true);
        let unsynced = names.store().submit_async(hold(DUE, b"x"));
        names.service.keep_until_synced(imported);
        tokio::task::yield_now().await;
        let is_in_use = async || names.search(names.begin_hold()).await.is_none();
        let was_in_use = is_in_use().await;
        names.sync.open_gate();
        assert!(was_in_use);

        unsynced.await.unwrap();
        let released = async {
            while is_in_use().await {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, released).await.unwrap();
    });
}

#[test]
fn a_cancel_follows_a_reschedule_and_spares_a_later_hold() {
    run(async |names| {
        let id = names.hold().await;
        let cancel = names.begin_cancel().await;
        names.store().reschedule(id, DUE + 1).await.unwrap();
        let cancel = names.start(cancel).await.unwrap();

        let mut later = None;
        let submit = |mut holds: Vec<Hold>| {
            later = Some(names.store().submit_async(holds.remove(0)));
            // It ends before its own withdrawal.
            ready(vec![Outcome::Refused(HoldError::Closed)])
        };
        assert!(names.service.apply(names.begin_hold(), submit).await.is_ok());
        later.unwrap().await.unwrap();
        assert_eq!(names.pending().await, 2);

        assert_cancelled(&finish(cancel).await);
        assert_eq!(names.pending().await, 1);
    });
}

#[test]
fn a_cancel_stores_its_floor_after_a_named_half_message() {
    run(async |names| {
        names.hold().await;
        let half =
            names.service.stamp_half_message(names.begin_hold(), Deadline::NONE).await.unwrap();
        // The entry of a half message lasts for some seconds.
        tokio::time::pause();
        tokio::time::sleep(Duration::from_secs(60)).await;
        tokio::time::resume();

        assert_cancelled(&finish(names.start(names.begin_cancel().await).await.unwrap()).await);
        assert!(names.store().find_floors(&[("T", NAME)]).await.unwrap()[0].time > half.time);
    });
}

#[test]
fn a_cancel_is_undecided_if_the_disk_stalls() {
    run(async |names| {
        names.hold().await;
        let cancel = names.begin_cancel().await;
        let blocked = names.sync.block_writer();
        let result = names.start(cancel);
        blocked.recv().unwrap();
        tokio::time::pause();
        let applied = done(result.await.unwrap());
        names.sync.open_gate();
        assert!(applied.undecided.unwrap().ends_with("the disk is busy"));
    });
}

#[test]
fn a_search_that_changes_nothing_may_use_all_the_time_that_is_left() {
    run(async |names| {
        names.hold().await;
        tokio::time::pause();
        let _time = test_support::FrozenTime::new();
        let deadline = Deadline::from_arrival(tokio::time::Instant::now());
        tokio::time::advance(deadline.remaining().unwrap() * 9 / 10).await;
        let of = TopicAndName { topic: "T".into(), name: NAME.into() };
        assert!(names.service.has_pending(vec![of], deadline).await.unwrap());
    });
}
