//! [`RunningLoads`]: what a list and a count get from a load that has not ended.

use std::collections::BTreeSet;

use futures_util::future::join;
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::copies::{apply, create, due};
use super::*;
use crate::journal::copies::running_loads::{
    LoadRegistration, LoadRequest, MetadataStage, RunningLoad, RunningLoads,
};
use crate::peers::Extent;
use crate::store::{Filter, PageCheck};

/// Copy `n` is due at `n`.
const COPIES: u64 = 2_000;
/// A page of this size is loaded with 512 spare messages.
const LIMIT: usize = 88;

struct Fixture {
    loads: RunningLoads,
    load: Arc<RunningLoad>,
    requests: mpsc::Receiver<LoadRequest>,
    _registration: LoadRegistration,
    _dir: TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let (dir, copies) = create();
        apply(&copies, &Vec::from_iter((1..=COPIES).map(|number| due(number, number as i64))));
        let (load, requests) = RunningLoad::new("broker-a".to_owned(), Arc::new(copies));
        let loads = RunningLoads::default();
        let registration = loads.register(Arc::clone(&load));
        *load.metadata.lock() = MetadataStage::OverridesLoaded;
        assert!(loads.searchable(Extent::Overview).is_empty(), "the copies are not counted yet");
        load.count_copies().await.unwrap();
        Self { loads, load, requests, _registration: registration, _dir: dir }
    }

    /// Returns the due times of the copies that the list has requested.
    async fn load_page(&mut self, filter: &Filter, is_stored: bool) -> (BTreeSet<i64>, PageCheck) {
        let serve = async {
            let request = self.requests.recv().await.unwrap();
            if is_stored {
                let places = Vec::from_iter(request.places.iter().copied());
                self.load.progress.lock().add_early(&places);
            }
            request.places.iter().map(|(due_ms, _)| *due_ms).collect()
        };
        join(serve, self.loads.load_page(filter, LIMIT).unwrap()).await
    }
}

#[tokio::test]
async fn a_page_requests_the_first_matches_that_are_not_loaded() {
    let mut fixture = Fixture::new().await;
    assert_eq!(fixture.loads.unloaded_counts().unwrap().total(), COPIES);
    fixture.load.progress.lock().advance_to((150, key(150)), Some((151, key(151))));
    let filter = Filter { topic: Some(hold(1).lane.topic), due_ms: 100..800, ..Filter::default() };
    assert_eq!(fixture.load_page(&filter, true).await.0, (151..=750).collect());
    assert_eq!(fixture.load_page(&filter, true).await.0, (751..800).collect());

    let other_topic = Filter { topic: Some("Other".into()), ..Filter::default() };
    let snapshot = fixture.loads.searchable(Extent::Overview).remove(0);
    fixture.loads.load_page(&other_topic, LIMIT).unwrap().await(None);
    assert!(!snapshot.has_missed() && fixture.requests.is_empty());
}

#[tokio::test]
async fn a_page_is_incomplete_if_it_may_have_passed_a_copy() {
    let cases = [
        (true, Some(600), false),
        (true, Some(601), true),
        (true, None, true),
        (false, Some(1), true),
    ];
    for (is_stored, last_due_ms, has_missed) in cases {
        let mut fixture = Fixture::new().await;
        let list = fixture.loads.searchable(Extent::Overview).remove(0);
        let lookup = fixture.loads.searchable(Extent::Names).remove(0);
        let (_, check) = fixture.load_page(&Filter::default(), is_stored).await;
        check(last_due_ms);
        assert_eq!(list.has_missed(), has_missed, "{is_stored} {last_due_ms:?}");
        assert!(!lookup.has_missed());
    }
}
