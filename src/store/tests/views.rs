//! What requests see during a takeover: the unloaded messages, and none of a superseded queue.

use std::sync::atomic::Ordering;

use futures_util::FutureExt;

use super::change_routes::services;
use super::far::HOUR;
use super::scripted_journal::ScriptedJournal;
use super::*;
use crate::api::transfer::{CheckedMessage, ImportCheck, ImportOutcome};
use crate::remoting::command::Command;
use crate::remoting::stored;
use crate::timers::{Selection, TimerService, TransactionLookup, TransactionSearch};
use crate::transfer;

const DUE: EpochMs = NOW + 3 * HOUR;
const PATIENCE: Duration = Duration::from_secs(60);
/// The broker whose queue changes hands.
const MOVED: &str = "moved";
const KEPT: &str = "kept";

struct Takeover<'a> {
    timers: &'a TimerService,
    store: &'a Store,
    journal: &'a ScriptedJournal,
}

fn run(test: impl AsyncFnOnce(Takeover<'_>)) {
    let dir = tempfile::tempdir().unwrap();
    let journal = Arc::<ScriptedJournal>::default();
    let replicator = Some(Arc::clone(&journal) as _);
    let started =
        StoreFixture::try_start_with(options(dir.path()), ManualClock::new(NOW), replicator);
    let mut fixture = started.unwrap();
    block_on(async {
        let (store, names) = (fixture.store.clone(), services(&fixture, dir.path()));
        store.wait_ready(tokio::time::Instant::now() + PATIENCE).await.unwrap();
        let dispatcher = async {
            while let Some(notice) = fixture.notices.recv().await {
                fixture.handle_notice(notice);
            }
        };
        tokio::select! {
            () = test(Takeover { timers: &names.timers, store: &store, journal: &journal }) => {}
            () = dispatcher => unreachable!(),
        }
    });
    fixture.close();
}

/// A message of the topic `T`, whose unique key is the name of its broker.
fn message(broker: &str, key: &str) -> Hold {
    let mut message = hold(DUE, b"x");
    message.lane.broker = broker.into();
    (message.unique_key, message.keys) = (broker.to_owned().into(), key.to_owned().into());
    message.header = stored::encode(&Command::request(310, &[("b", "T")], Bytes::new()).header);
    message
}

fn by_key(key: &str) -> KeyQuery {
    KeyQuery::any_key(Some(b"T"), key.as_bytes())
}

fn in_bulk(key: &str) -> BulkQuery {
    BulkQuery::new(Some(b"T"), &[key.as_bytes()], &[])
}

fn ids(found: impl IntoIterator<Item = Found>) -> Vec<TimerId> {
    found.into_iter().map(|it| it.held.id).collect()
}

fn scan_of_all() -> Scan {
    Scan::new(&Filter::default(), None, 9)
}

impl Takeover<'_> {
    async fn hold(&self, message: Hold) -> TimerId {
        match self.store.submit_async(message).await {
            Some(Outcome::Held(id)) => id,
            other => panic!("{other:?}"),
        }
    }

    fn leave_unloaded(&self, message: Hold) {
        let (store, copy) = (self.store.clone(), message.clone());
        let load = async move { drop(store.submit_async(copy).await) };
        self.journal.unloaded.lock().push((message, load.boxed().shared()));
    }

    fn set_superseded(&self, is_superseded: bool) {
        *self.journal.superseded.lock() = is_superseded.then_some(MOVED);
    }
}

#[test]
fn each_lookup_of_the_current_view_loads_its_own_matches() {
    run(async |test| {
        let (current, raw) = (test.store.current(), test.store.raw());
        for key in ["a", "b", "c", "d", "e", "f", "unwanted"] {
            test.leave_unloaded(message(MOVED, key));
        }
        assert_eq!(raw.find_all(in_bulk("a"), 9, OnCorrupt::Skip).await.unwrap(), []);
        assert_eq!(current.find_all(in_bulk("a"), 9, OnCorrupt::Skip).await.unwrap().len(), 1);
        assert_eq!(current.find_all(in_bulk("b"), 9, OnCorrupt::Fail).await.unwrap().len(), 1);
        assert_eq!(current.lookup_key(Some(b"T"), b"c", 9).await.unwrap().len(), 1);
        assert_eq!(current.search_key(&by_key("d"), 9, PATIENCE).await.unwrap().open.len(), 1);
        let both = current.search_keys(&["e", "f"].map(by_key), 9, PATIENCE).await.unwrap();
        assert_eq!(Vec::from_iter(both.iter().map(|it| it.open.len())), [1, 1]);

        assert_eq!(raw.scan(scan_of_all()).await.unwrap().messages.len(), 6);
        assert!(!test.journal.wants_all.load(Ordering::Relaxed));
        current.scan(scan_of_all()).await.unwrap();
        assert!(test.journal.wants_all.load(Ordering::Relaxed));
        test.journal.unloaded.lock().clear();
    });
}

#[test]
fn only_the_raw_view_has_superseded_records() {
    run(async |test| {
        let (current, raw) = (test.store.current(), test.store.raw());
        let moved = test.hold(message(MOVED, "order")).await;
        let kept = test.hold(message(KEPT, "order")).await;
        test.set_superseded(true);

        let found = current.find_all(in_bulk("order"), 9, OnCorrupt::Skip).await.unwrap();
        assert_eq!(ids(found.into_iter().map(|it| it.1)), [kept]);
        assert_eq!(ids(current.list_page(&Filter::default(), None, 9).await.unwrap().0), [kept]);
        assert_eq!(current.find_with_body(moved).await, Ok(None));
        let page = current.scan(scan_of_all()).await.unwrap();
        let ids_in = |part: &[(Lsn, Held)]| Vec::from_iter(part.iter().map(|it| it.1.id));
        assert_eq!([ids_in(&page.messages), ids_in(&page.superseded)], [[kept], [moved]]);

        assert_eq!(raw.find_all(in_bulk("order"), 9, OnCorrupt::Skip).await.unwrap().len(), 2);
        assert!(raw.find_with_body(moved).await.unwrap().is_some());
        assert_eq!(ids_in(&raw.scan(scan_of_all()).await.unwrap().messages), [moved, kept]);
    });
}

#[test]
fn a_superseded_record_does_not_use_up_the_limit_of_a_lookup() {
    run(async |test| {
        test.hold(message(MOVED, "order")).await;
        let kept = test.hold(message(KEPT, "order")).await;
        test.set_superseded(true);
        let found = test.store.current().lookup_key(Some(b"T"), b"order", 1).await.unwrap();
        assert_eq!(ids(found), [kept]);
    });
}

#[test]
fn a_search_by_key_omits_the_completed_records_of_a_superseded_queue() {
    run(async |test| {
        let cancelled = test.hold(message(MOVED, "order")).await;
        assert!(matches!(cancel_id(test.store, cancelled).await, Ok(Changed::Done { .. })));
        let kept = test.hold(message(KEPT, "order")).await;
        let query = by_key("order");
        let search = async || {
            ids(test.store.current().search_key(&query, 9, PATIENCE).await.unwrap().into_records())
        };
        assert_eq!(search().await, [cancelled, kept]);
        test.set_superseded(true);
        assert_eq!(search().await, [kept]);
    });
}

#[test]
fn the_counts_by_topic_omit_a_superseded_queue() {
    run(async |test| {
        test.store.init_due_histogram().await.unwrap();
        for broker in [MOVED, MOVED, KEPT] {
            test.hold(message(broker, "order")).await;
        }
        let count = || test.store.current().due_histogram(|it| it.topics(NOW)[0].pending);
        test.set_superseded(true);
        let totals = test.store.raw().totals_by_broker(|_, _| false).await.unwrap();
        assert_eq!((totals[MOVED].messages, count()), (2, Ok(1)));
        test.set_superseded(false);
        assert_eq!(count(), Ok(3));
    });
}

#[test]
fn an_export_omits_a_superseded_queue() {
    run(async |test| {
        for broker in [MOVED, MOVED, KEPT] {
            test.hold(message(broker, "order")).await;
        }
        let metrics = Metrics::new();
        let exported = async || {
            let page = transfer::export(test.timers, &metrics, Selection::default(), None, 9).await;
            memchr::memchr_iter(b'\n', &page.unwrap().lines).count()
        };
        assert_eq!(exported().await, 3);
        test.set_superseded(true);
        assert_eq!(exported().await, 1);
    });
}

#[test]
fn an_import_does_not_take_a_superseded_record_for_a_held_message() {
    run(async |test| {
        let hold = message(MOVED, "order");
        let id = test.hold(hold.clone()).await;
        let line = CheckedMessage {
            topic: "T".to_owned(),
            due_ms: DUE,
            key_hash: MessageKey::of(id, &hold).hash,
            is_restored: false,
            origins: vec![Origin::new(id, &hold).mark],
            is_derived: false,
            given_key_hash: None,
        };
        let request = ImportCheck { again: true, messages: vec![line] };
        let in_flight = transfer::InFlight::default();
        let check = async || {
            transfer::check_import(test.timers, &in_flight, &request).await.unwrap().outcomes
        };
        assert!(matches!(check().await[..], [Some(ImportOutcome::Known(Some(_)))]));
        test.set_superseded(true);
        assert_eq!(check().await, [None]);
    });
}

#[test]
fn a_repeated_commit_sees_the_current_view_and_a_first_one_loads_nothing() {
    run(async |test| {
        let marks = [Mark::Transaction("1").to_string()];
        test.leave_unloaded(message(MOVED, &marks[0]));
        let lookup = TransactionLookup { service: test.timers, topic: b"T", marks: &marks };
        assert!(matches!(lookup.find_for_first_commit().await, Ok(TransactionSearch::NotFound(_))));
        assert!(matches!(lookup.find().await, Ok(TransactionSearch::Held(Some(_)))));
        test.set_superseded(true);
        assert!(matches!(lookup.find().await, Ok(TransactionSearch::NotFound(_))));
        test.journal.unloaded.lock().clear();
    });
}
