//! What a named request costs a pair, and when its search is its only exchange.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;

use super::outcomes::{CANCELLED, UNKNOWN};
use super::sender::{NamedSender, named};
use super::{NAME, Test};
use crate::fault::FaultRelay;
use crate::http::Request;
use crate::journal::{A, B, Side, TOPIC};
use crate::scenario::{Decision, HOUR, Kind, Setup};
use crate::wire::Record;
use crate::wire::response::OK;

/// A pair with journals whose requests to each other are counted.
pub(super) struct Pair {
    pub(super) test: Test,
    /// The link to each side.
    pub(super) links: [FaultRelay; 2],
    exchanges: Arc<AtomicI64>,
}

#[derive(Debug, PartialEq, Eq)]
struct Cost {
    exchanges: i64,
    /// Those of both timerlogs.
    syncs: i64,
}

pub(super) fn is_exchange(request: &Request) -> bool {
    request.path.starts_with("/api/v1/names")
}

impl Pair {
    pub(super) fn start() -> Self {
        let mut test = Test::with_journals(Setup::default());
        test.group.configure_pair();
        let link_to = |side: Side| {
            FaultRelay::spawn_http(Some(test.group.members[side].endpoint.admin.clone()))
        };
        let links = [A, B].map(link_to);
        for (side, other) in [(A, B), (B, A)] {
            test.group.set_flag(side, "--peers", &links[other].address());
        }
        test.group.start_both();
        // The first requests claim the topic at both proxies.
        test.accept(A, &named("first", "replace", HOUR));
        test.accept(B, &named("first", "cancel", 0));
        test.group.settle();

        let exchanges = Arc::<AtomicI64>::default();
        for link in &links {
            let exchanges = Arc::clone(&exchanges);
            link.set_hook(move |exchange| {
                exchanges.fetch_add(is_exchange(&exchange.request).into(), Ordering::Relaxed);
                exchange.pass();
            });
        }
        Self { test, links, exchanges }
    }

    fn total(&self) -> Cost {
        let syncs = [A, B].map(|at| self.test.metric(at, "store_sync_seconds_count"));
        Cost { exchanges: self.exchanges.load(Ordering::Relaxed), syncs: syncs.iter().sum() }
    }

    fn cost_of(&mut self, requests: impl FnOnce(&mut Test)) -> Cost {
        let before = self.total();
        requests(&mut self.test);
        let after = self.total();
        Cost { exchanges: after.exchanges - before.exchanges, syncs: after.syncs - before.syncs }
    }

    pub(super) fn count_exchanges(&mut self, requests: impl FnOnce(&mut Test)) -> i64 {
        self.cost_of(requests).exchanges
    }

    #[track_caller]
    fn accept(&mut self, at: Side, message: &Record) -> Cost {
        self.cost_of(|test| drop(test.accept(at, message)))
    }
}

#[test]
fn only_a_hold_that_has_a_message_to_replace_needs_a_second_exchange() {
    let mut pair = Pair::start();
    let [first, second] = [(); 2].map(|()| named(NAME, "replace", HOUR));
    let kept = named("other", "keep", HOUR);
    assert_eq!(pair.accept(A, &first), Cost { exchanges: 1, syncs: 1 });
    assert_eq!(pair.accept(B, &kept), Cost { exchanges: 1, syncs: 1 });
    assert_eq!(pair.accept(B, &second), Cost { exchanges: 2, syncs: 2 });
    pair.test.finish(&[&kept, &second]);
}

#[test]
fn one_of_two_holds_stays_although_neither_search_has_found_a_message() {
    let Pair { test, links, .. } = Pair::start();
    let messages = [A, B].map(|_| named(NAME, "replace", HOUR));
    thread::scope(|scope| {
        let mut searches = links.each_ref().map(|link| link.hold_requests(is_exchange));
        for at in [A, B] {
            let (mut sender, message) = (NamedSender::new(&test.group), &messages[at..=at]);
            scope.spawn(move || assert_eq!(sender.send(at, Kind::Single, message).code, OK));
        }
        searches.iter_mut().for_each(|it| it.await_request());
    });
    let pending = Vec::from_iter(messages.iter().filter(|it| test.state(A, it) == "pending"));
    assert_eq!(pending.len(), 1);
    test.finish(&pending);
}

impl Pair {
    /// Cancels the name, and requires this outcome.
    #[track_caller]
    fn cancel(&mut self, at: Side, name: &str, outcome: &str) -> Cost {
        self.cost_of(|test| assert_eq!(test.outcome(at, name), outcome))
    }
}

#[test]
fn an_order_costs_two_exchanges_and_two_syncs() {
    let mut pair = Pair::start();
    let one = Cost { exchanges: 1, syncs: 1 };
    for (owner, at) in [(A, A), (A, B), (B, A), (B, B)] {
        assert_eq!(pair.accept(owner, &named(NAME, "replace", HOUR)), one, "held at {owner}");
        assert_eq!(pair.cancel(at, NAME, CANCELLED), one, "held at {owner}, cancelled at {at}");
    }
    pair.test.finish(&[]);
}

#[test]
fn a_cancel_that_finds_nothing_stores_its_floor_at_both_proxies() {
    let mut pair = Pair::start();
    for (name, outcome) in [(NAME, UNKNOWN), ("first", CANCELLED)] {
        let Cost { exchanges, syncs } = pair.cancel(A, name, outcome);
        // The third exchange reads how the last message has ended.
        assert!(exchanges == 3 && syncs >= 2, "{exchanges} exchanges, {syncs} syncs");
    }
}

#[test]
fn a_cancel_that_withdraws_a_message_still_voids_a_transaction() {
    let mut pair = Pair::start();
    pair.test.apply(B, "replace");
    let half = pair.test.prepare(named(NAME, "replace", HOUR));
    // The entry of the half message would make the name contended.
    pair.test.group.stop(A);
    pair.test.start(A);
    pair.test.group.await_recovery();
    assert_eq!(pair.cancel(B, NAME, CANCELLED).exchanges, 2);
    pair.test.end(&half, Decision::Commit);
    pair.test.await_transactions();
    pair.test.finish(&[]);
}

#[test]
fn a_delayed_search_does_not_cancel_a_later_message() {
    let Pair { mut test, links, .. } = Pair::start();
    test.apply(B, "replace");
    let (sender, searches) = std::sync::mpsc::channel();
    links[B].set_hook(move |exchange| {
        if is_exchange(&exchange.request) {
            drop(sender.send(exchange.request.clone()));
        }
        exchange.pass();
    });
    test.apply(A, "cancel");
    let search = searches.try_recv().unwrap();
    assert!(search.body.contains(r#""intent":{"cancel""#), "{search:?}");
    let later = test.apply(B, "replace");
    assert_eq!(links[B].forward(&search).unwrap().status, 200);
    test.finish(&[&later]);
}

#[test]
fn no_backup_brings_back_a_name_that_was_cancelled_without_a_floor() {
    let mut pair = Pair::start();
    let backups = [(); 2].map(|()| {
        pair.test.apply(A, "replace");
        pair.test.group.members[A].endpoint.export(TOPIC)
    });
    assert_eq!(pair.cancel(A, NAME, CANCELLED).exchanges, 1);
    for backup in &backups {
        assert_eq!(pair.test.group.members[B].endpoint.import(backup), ["known"]);
    }
    pair.test.finish(&[]);
}

#[test]
fn the_cancel_of_an_imported_message_also_covers_a_later_backup() {
    let mut test = Test::single(&[]);
    let [earlier, later] = [(); 2].map(|()| {
        test.apply(A, "replace");
        test.group.members[A].endpoint.export(TOPIC)
    });
    test.group.lose(A);
    test.start(B);
    assert_eq!(test.group.members[B].endpoint.import(&earlier), ["held"]);
    test.apply(B, "cancel");
    assert_eq!(test.group.members[B].endpoint.import(&later), ["known"]);
    test.finish(&[]);
}
