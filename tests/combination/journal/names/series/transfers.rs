//! Imports, evacuations and reassignments that meet an advance.

use std::collections::BTreeSet;
use std::sync::mpsc::{TryRecvError, channel};
use std::thread::scope;

use serde_json::Value;

use super::{Stepped, await_condition, due_of, series};
use crate::backend::Backend;
use crate::child_guard::now_ms;
use crate::fault::FaultRelay;
use crate::journal::names::sender::NamedSender;
use crate::journal::names::{NAME, Test};
use crate::journal::{A, B, TOPIC, add_second_broker};
use crate::runner::TIMEOUT;
use crate::scenario::{Fault, Setup};

/// An evacuation lists the series meanwhile, and then waits for its advance.
const SLOW_DELIVERY: Fault = Fault::Slow(1_000);

#[test]
fn a_repeated_import_knows_a_series_that_is_advancing() {
    /// An import meets only some of the advances.
    const HOURS: i64 = 20;
    let mut run = Stepped::single();
    run.register(A, NAME);
    let endpoint = run.test.group.members[A].endpoint.clone();
    let exported = endpoint.export(TOPIC);
    let mut results = scope(|scope| {
        let (stop, stopped) = channel::<()>();
        let imports = scope.spawn(move || {
            let mut results = BTreeSet::<String>::new();
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                results.extend(endpoint.import(&exported));
            }
            results
        });
        for hour in 1..=HOURS {
            run.deliver(hour);
        }
        drop(stop);
        imports.join().unwrap()
    });
    results.remove("undecided");
    assert_eq!(Vec::from_iter(results), ["known"]);
    assert_eq!(run.delivered_hours(NAME), Vec::from_iter(1..=HOURS));
}

fn assert_continues_at_b(mut run: Stepped) {
    assert_eq!(run.test.metric(B, "store_pending"), 1);
    run.test.broker.heal();
    run.deliver(2);
    assert_eq!(run.delivered_hours(NAME), [1, 2]);
}

#[test]
fn an_evacuation_takes_a_series_that_advances_after_its_listing() {
    let mut run = Stepped::peers();
    run.register(A, NAME);
    run.begin_delivery(1, SLOW_DELIVERY);
    run.test.expect_exit(A, &["evacuate", "--to", &run.test.group.members[B].endpoint.admin], 0);
    assert_continues_at_b(run);
}

#[test]
fn the_final_evacuation_takes_a_series_that_advances_after_its_listing() {
    let mut run = Stepped::new(Test::new(Setup::default()));
    run.test.group.flags(A).extend(["--lame-duck=5s", "--grace=1m"].map(String::from));
    run.test.start_peers();
    let link = FaultRelay::spawn_http(Some(run.test.group.members[B].endpoint.admin.clone()));
    // A stopping proxy serves no routes.
    await_condition("a connection", || run.test.sender.connect(A).is_some());
    run.test.group.process(A).terminate();
    let path = format!("evacuate?to={}", link.address());
    await_condition("an evacuation during the shutdown", || {
        run.test.group.api(A, "POST", &path, "").json()["stopping"] == true
    });
    run.register(A, NAME);
    run.test.sender = NamedSender::new(&run.test.group);

    let mut held = link.hold_requests(|_| true);
    held.await_request();
    run.begin_delivery(1, SLOW_DELIVERY);
    drop(held);
    let mut process = run.test.group.members[A].process.take().unwrap();
    assert!(process.exit_within(TIMEOUT).success());
    assert!(process.log().contains("evacuation complete"));
    assert_continues_at_b(run);
}

#[test]
fn a_series_is_reassigned_although_it_is_always_due_soon() {
    let mut test = Test::with_journals(Setup::default());
    let other = add_second_broker(&test.broker);
    test.start(A);
    test.group.await_owner(A, A);
    test.accept(A, &series(NAME, "1s"));
    let await_messages = |broker: &str, count: u64| {
        let is_met =
            |it: &Value| it["broker"] == broker && it["role"] == "owner" && it["messages"] == count;
        let what = format!("{count} messages on {broker}");
        await_condition(&what, || test.group.own_queues(A).iter().any(is_met));
    };
    await_messages("broker-a", 1);
    await_messages("broker-b", 0);

    let response = test.group.api(A, "PUT", "redirects?from=broker-a&to=broker-b&force=true", "");
    assert_eq!(response.status, 200, "{response:?}");
    await_messages("broker-b", 1);
    await_condition("one series", || test.metric(A, "store_pending") == 1);
    let after_next_ms = now_ms() + 1_000;
    await_condition("an advance of the replacement", || {
        other.read_topic(TOPIC).iter().any(|it| due_of(it) > after_next_ms)
    });
}

#[test]
fn status_names_a_series_that_is_held_twice_and_a_registration_replaces_both() {
    let mut run = Stepped::new(Test::new(Setup::default()));
    run.test.start(A);
    run.test.start(B);
    run.register(A, NAME);
    // The proxies are not peers yet, so the import cannot know that the series is still running.
    let exported = run.test.group.members[A].endpoint.export(TOPIC);
    assert_eq!(run.test.group.members[B].endpoint.import(&exported), ["held"]);
    for side in [A, B] {
        run.test.group.stop(side);
    }
    run.test.start_peers();
    run.test.sender = NamedSender::new(&run.test.group);

    run.set_hour(1);
    await_condition("the condition", || {
        let status = run.test.group.api(A, "GET", "status", "").body;
        status.contains("series-duplicated") && status.contains(NAME)
    });
    assert_eq!(run.delivered_hours(NAME), [1, 1]);

    run.register(A, NAME);
    run.await_due(2);
    run.deliver(2);
    assert_eq!(run.delivered_hours(NAME), [1, 1, 2]);
    assert_eq!(run.test.metric(A, "store_pending") + run.test.metric(B, "store_pending"), 1);
}
