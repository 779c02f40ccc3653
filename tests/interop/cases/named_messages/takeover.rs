//! The retry helpers of all clients during one takeover, at the default lease and route refresh.

use test_support::settle::{Goal, await_proxies};

use crate::child_guard::now_ms;
use crate::harness::{Harness, RECEIVE_TIMEOUT, find};
use crate::http::blocking_request;
use crate::pair::{pending, start_pair};
use crate::process::Settings;

use super::recipes::{RecipeClient, Recipes};
use super::{PAYMENT_TIMEOUT_MS, await_condition};

/// Each client runs twice. At the proxy that is killed, it gets connection errors until its next
/// route refresh. At the standby, it gets codes 10 and 2 until the takeover.
#[test]
fn helpers_outlast_a_takeover() {
    // Journals would stay on the shared cluster.
    let harness = Harness::start("4.9.7");
    let topic = harness.topic("Takeover", 1);
    // With longer timeouts, a request would wait for the takeover instead of failing.
    let ([mut owner, mut standby], _ports) =
        start_pair(&harness, |settings| Settings { has_short_timeouts: true, ..settings });

    let mut clients = Vec::from_iter(RecipeClient::python());
    clients.extend([RecipeClient::Go, RecipeClient::Java("4.9.7"), RecipeClient::Java("5.3.3")]);
    let start_clients = |namesrv: &str| -> Vec<Recipes> {
        let start = |&client| Recipes::start(client, &harness.cluster.scratch(), namesrv, &topic);
        clients.iter().map(start).collect()
    };
    // Clients choose a name server at random, so leave them only the owner.
    standby.stop();
    let mut runners = start_clients(&format!("{};{}", owner.namesrv, standby.namesrv));
    let placed_ms = now_ms();
    for number in 0..2 * clients.len() {
        for order in [format!("moved-{number}"), format!("paid-{number}")] {
            runners[number % clients.len()].must_send("orderPlaced", &order, placed_ms);
        }
    }
    standby.restart();
    runners.extend(start_clients(&standby.namesrv));
    await_proxies(&[owner.admin_server(), standby.admin_server()], Goal::Recovered);
    let consumer = harness.direct_consumer(&topic);
    let unconfirmed = standby.metric("names_unconfirmed_total");

    owner.kill();
    let moved_ms = placed_ms + 60_000;
    for (number, runner) in runners.iter_mut().enumerate() {
        runner.begin(&format!("orderPlaced moved-{number} {moved_ms}"));
        runner.begin(&format!("orderPaid paid-{number}"));
    }
    for (number, runner) in runners.iter_mut().enumerate() {
        let mut replies = [runner.reply(), runner.reply()];
        replies.sort();
        let client = runner.client;
        assert_eq!(replies, ["returned", "returned CANCELLED"], "runner {number}, {client:?}");
    }
    assert!(standby.metric("names_unconfirmed_total") > unconfirmed);
    assert_eq!(standby.metric("journal_owned"), 2);

    // Deliver whatever is left: one message for each moved order, and none for a paid one.
    for timer in pending(&standby, &topic) {
        assert_eq!(timer["dueMs"], moved_ms + PAYMENT_TIMEOUT_MS, "{timer}");
        let path = format!("/api/v1/timers/{}", timer["id"].as_str().unwrap());
        // With the timeouts of a release, a busy machine can leave a change undecided.
        await_condition("the reschedule", || {
            blocking_request(&standby.admin, "PATCH", &path, r#"{"due": "0s"}"#).status != 503
        });
    }
    let messages = consumer.messages(runners.len(), RECEIVE_TIMEOUT);
    for number in 0..runners.len() {
        find(&messages, &format!("close moved-{number}"));
    }
    await_condition("all deliveries", || pending(&standby, &topic).is_empty());
    assert_eq!(harness.stored_count(&topic, 1), i64::try_from(runners.len()).unwrap());
}
