//! The journal knows whether a broker waits for its slave.

use serde_json::Value;

use super::{PLAN, TOPIC};
use crate::cases::{HOUR_MS, hold};
use crate::cluster::exchange_with_body;
use crate::combination::Combination;
use crate::fixture::{Fixture, Java};
use crate::ledger::Ledger;
use crate::proxy::{self, Proxy};
use crate::stock::{JOURNAL_NAME, JOURNAL_TOPIC, MASTER, Plan, SLAVE};

const UPDATE_BROKER_CONFIG: u16 = 25;
const STOCK_REPLICAS: &str = "totalReplicas=1\ninSyncReplicas=1\n";
const OWNER: [&str; 5] = [
    "--journal",
    "--name",
    JOURNAL_NAME,
    "--journal-wait=2500ms",
    "--accept-async-replication=false",
];

fn start<'a>(java: &'a Java, combination: &str, settings: &str) -> Fixture<'a> {
    Fixture::start(java, Plan { combination: Combination::named(combination), settings, ..PLAN })
}

fn await_condition(proxy: &Proxy, code: &str, is_present: bool) {
    let has_it = |status: &Value| {
        status["conditions"].as_array().is_some_and(|all| all.iter().any(|it| it["code"] == code))
    };
    proxy.await_api("GET", "status", "", |status| has_it(status) == is_present);
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn replication_follows_in_sync_replicas_at_run_time() {
    let java = Java::start();
    let fixture = start(&java, "5.3.3:sync", STOCK_REPLICAS);
    let proxy = fixture.proxy(&OWNER);
    await_condition(&proxy, "journal-not-replicated", true);
    let text = fixture.check(&OWNER).text();
    assert!(text.contains("inSyncReplicas=2"), "{text}");

    let change = b"totalReplicas=2\ninSyncReplicas=2\n";
    exchange_with_body(&fixture.stock.broker(), UPDATE_BROKER_CONFIG, "{}", change).unwrap();
    await_condition(&proxy, "journal-not-replicated", false);
    proxy.await_api("GET", "journal", "", |it| it["journals"][0]["replication"] == "sync");
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn replication_by_stock_5_x_may_lose_entries_and_that_is_reported() {
    let java = Java::start();
    let mut fixture = start(&java, "5.3.3:sync", STOCK_REPLICAS);
    let owner = fixture.proxy(&OWNER);
    let standby = fixture.proxy(&["--journal", "--name=b", "--standby-for", JOURNAL_NAME]);
    let await_copies = |count: u64| {
        standby.await_api("GET", "journal", "", |it| {
            let mut queues = it["journals"].as_array().into_iter().flatten();
            queues.any(|queue| queue["journal"] == JOURNAL_NAME && queue["copies"] == count)
        })
    };
    let producer = fixture.producer(owner.namesrv());
    let cancelled = hold(&mut Ledger::new(&fixture, TOPIC), &producer, "cancelled", HOUR_MS);
    await_copies(1);
    fixture.stock.await_slave_copy(JOURNAL_TOPIC);

    fixture.stock.brokers[SLAVE].kill();
    owner.cancel(&cancelled.path());
    for key in ["first", "second"] {
        hold(&mut Ledger::new(&fixture, TOPIC), &producer, key, HOUR_MS);
    }
    await_copies(2);
    drop(owner);
    fixture.stock.promote_slave(&format!("brokerRole=SYNC_MASTER\n{STOCK_REPLICAS}"));
    fixture.stock.await_master(MASTER);
    let has_loss = |status: &Value| status.to_string().contains("the broker has lost entries");
    let status = standby.await_api("GET", "status", "", has_loss);
    assert_eq!(status["pending"], 0, "the cancelled message must not return: {status}");
}

#[test]
#[ignore = "./tests/run.sh conformance changes"]
fn replication_without_a_slave_is_reported_and_confirms_sends() {
    let java = Java::start();
    let mut fixture = start(&java, "4.9.7:sync", "");
    let healthy = fixture.check(&OWNER);
    assert!(healthy.succeeded() && healthy.text().contains("its slave responds"), "{healthy:?}");

    fixture.stock.brokers[SLAVE].kill();
    let output = fixture.check(&OWNER);
    assert!(output.succeeded() && output.text().contains("without a working slave"), "{output:?}");
    let proxy = fixture.proxy(&OWNER);
    let output =
        proxy::run(&["send", "--namesrv", proxy.namesrv(), "--topic", TOPIC, "--delay=1h"]);
    assert!(output.succeeded(), "{output:?}");
    await_condition(&proxy, "journal-slave-down", true);
}
