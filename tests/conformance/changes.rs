//! Broker settings and routine changes of a cluster. Each test starts its own stock cluster, so
//! they run only with `./tests/run.sh conformance changes`.

mod authorization;
mod brokers;
mod name_servers;
mod replication;
mod sends;
mod settings;
mod topics;
mod visibility;

use std::time::Duration;

use serde_json::json;

use crate::child_guard::{now_ms, poll_until};
use crate::cluster::BROKER_NAME;
use crate::combination::{Combination, Mode};
use crate::fixture::{Fixture, Java};
use crate::stock::Plan;
use crate::timeout;

const TOPIC: &str = "Orders";
/// A little longer than the proxy caches a route.
const CACHE_EXPIRY_MS: i64 = 35_000;

/// A single 4.9.7 broker that has [`TOPIC`].
const PLAN: Plan<'_> = Plan {
    combination: Combination { release: "4.9.7", mode: Mode::Single },
    topics: &[(TOPIC, 1)],
    name: BROKER_NAME,
    settings: "",
};

fn start<'a>(java: &'a Java, settings: &str) -> Fixture<'a> {
    Fixture::start(java, Plan { settings, ..PLAN })
}

/// Runs the stock tool, and requires the word with which it reports success.
fn mqadmin(fixture: &Fixture<'_>, line: &str, success: &str) {
    let line = format!("{line} -n {}", fixture.stock.namesrv);
    let reply = fixture.java.call_ok(&json!({ "cmd": "mqadmin", "line": line }));
    assert!(reply["printed"].as_str().unwrap().contains(success), "{line}: {reply}");
}

/// For tests whose input is the passing of time.
fn await_time(time_ms: i64) {
    let ahead = Duration::from_millis((time_ms - now_ms()).try_into().unwrap_or(0));
    poll_until(ahead + timeout(), || "the clock".into(), || (now_ms() >= time_ms).then_some(()));
}
