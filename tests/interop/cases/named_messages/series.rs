//! The recipe for a series, from each client and through a takeover.

use std::collections::BTreeSet;

use crate::child_guard::now_ms;
use crate::driver::Message;
use crate::harness::Harness;
use crate::pair::{pending, start_pair};

use super::await_condition;
use super::recipes::{RecipeClient, Recipes};

fn due_of(message: &Message) -> i64 {
    message.properties["DUE_TIMESTAMP"].parse().unwrap()
}

fn call_all(runners: &mut [Recipes], method: &str) {
    for (number, runner) in runners.iter_mut().enumerate() {
        let reply = runner.call(&format!("{method} {number}"));
        assert_eq!(reply, "returned", "{method} from {:?}", runner.client);
    }
}

#[test]
fn series_outlast_a_takeover() {
    // Journals would stay on the shared cluster.
    let harness = Harness::start("4.9.7");
    let topic = harness.topic("Series", 1);
    let ([mut owner, standby], _ports) = start_pair(&harness, |settings| settings);
    let mut clients = Vec::from_iter(RecipeClient::python());
    clients.extend([RecipeClient::Go, RecipeClient::Java("4.9.7")]);
    let start_clients = |namesrv: &str| -> Vec<Recipes> {
        let start = |&client| Recipes::start(client, &harness.cluster.scratch(), namesrv, &topic);
        clients.iter().map(start).collect()
    };
    let consumer = harness.direct_consumer(&topic);
    let await_occurrences = || {
        let start_ms = now_ms();
        await_condition("an occurrence of each series", || {
            let new = consumer.received().into_iter().filter(|it| due_of(it) > start_ms);
            BTreeSet::from_iter(new.map(|it| it.body)).len() == clients.len()
        });
    };
    call_all(&mut start_clients(&owner.namesrv), "startPolling");
    await_occurrences();

    owner.kill();
    let mut runners = start_clients(&standby.namesrv);
    await_occurrences();
    // A second instance of each application starts.
    call_all(&mut runners, "startPolling");
    await_condition("one series each", || pending(&standby, &topic).len() == clients.len());
    await_occurrences();
    call_all(&mut runners, "stopPolling");
    assert!(pending(&standby, &topic).is_empty());

    let messages = consumer.received();
    for first in &messages {
        for second in &messages {
            let is_duplicate = first.body == second.body && due_of(first) == due_of(second);
            assert_eq!(first.uniq_key == second.uniq_key, is_duplicate, "{first:?} {second:?}");
        }
    }
    await_condition("a lookup by an occurrence's key", || {
        !harness.query_unique(&topic, &messages[0].uniq_key).is_empty()
    });
}
