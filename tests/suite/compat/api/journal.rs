//! Calls the journal's endpoints, and those that report on it, at an owner and at its standby.

use std::path::Path;

use serde_json::Value;

use super::Checker;
use super::scenario::{Proxy, message};
use crate::compat::http::{Admin, Response};
use crate::model_cluster;
use crate::support::model::Model;
use crate::support::settle::{Goal, await_proxies};

const READS: &[(&str, &str)] = &[
    ("journal", "GET /api/v1/journal"),
    ("status", "GET /api/v1/status"),
    ("ready", "GET /ready"),
    ("config", "GET /api/v1/config"),
    ("peers", "GET /api/v1/peers"),
    ("find", "GET /api/v1/timers/A"),
];

/// The owner rejects them, so they change nothing.
const REJECTED: &[(&str, &str)] = &[
    ("compact without a name", "POST /api/v1/journal/compact"),
    ("compact an unknown journal", "POST /api/v1/journal/compact?name=unknown"),
    ("take over an unblocked journal", "POST /api/v1/journal/takeover?name=a"),
];

pub(super) async fn run(binary: &Path, checker: &mut Checker) {
    let cluster = model_cluster::start();
    let owner = Proxy::start(binary, &cluster, &["--journal", "--name=a"]);
    let peers = format!("--peers={}", owner.process.admin);
    let flags = ["--journal", "--name=b", "--standby-for=a", &peers];
    let standby = Proxy::start(binary, &cluster, &flags);

    for name in ["A", "B"] {
        owner.send(message("Orders", name, "3600000")).await;
    }
    await_proxies(&[owner.process.admin_server(), standby.process.admin_server()], Goal::Settled);
    for (step, request) in READS {
        checker.read(&format!("{step} at the owner"), &owner.admin, request).await;
        checker.read(&format!("{step} at the standby"), &standby.admin, request).await;
    }
    for (step, request) in REJECTED {
        checker.write(step, &owner.admin, request).await;
    }
    let retire = "POST /api/v1/journal/retire?name=a";
    checker.write("retire at the standby", &standby.admin, retire).await;
    checker.write("cancel", &standby.admin, "DELETE /api/v1/timers/B").await;
    // The response says when the previous pass started, so there must be one.
    let compact = "POST /api/v1/journal/compact?name=a";
    assert_eq!(owner.admin.call(compact).await.status, 200);
    await_journal(&owner.admin, "a", |it| it["compacted"].is_string()).await;
    checker.write("compact", &owner.admin, compact).await;

    drop(owner);
    check_forced_takeover(&cluster, &standby.admin, checker).await;
}

async fn check_forced_takeover(cluster: &Model, standby: &Admin, checker: &mut Checker) {
    let of_a_newer_version = |offset: u64| [b"RTPJ\xff\xff", &offset.to_be_bytes()[..]].concat();
    cluster.append("RTP_JOURNAL_a", of_a_newer_version);
    await_journal(standby, "a", |it| it["problems"][0].is_string()).await;
    let local = standby.with_header("x-timer-proxy-peer: 2");
    checker.read("journal when blocked", &local, "GET /api/v1/journal").await;
    checker.write("take over", standby, "POST /api/v1/journal/takeover?name=a").await;
    await_journal(standby, "a", |it| it["role"] == "owner" && it["compacted"].is_string()).await;
    checker.read("journal after a takeover", standby, "GET /api/v1/journal").await;
    checker.read("find after a takeover", standby, "GET /api/v1/timers/A").await;
    checker.write("retire", standby, "POST /api/v1/journal/retire?name=b").await;
}

/// Waits for a condition on the proxy's own row for the journal `name`.
async fn await_journal(admin: &Admin, name: &str, condition: impl Fn(&Value) -> bool) {
    let is_met = |response: &Response| {
        let body = response.json();
        let mut rows = body["journals"].as_array().into_iter().flatten();
        rows.any(|row| row["journal"] == name && condition(row))
    };
    let local = admin.with_header("x-timer-proxy-peer: 2");
    let response = local.poll("GET /api/v1/journal", is_met).await;
    assert!(is_met(&response), "{name}: {response:?}");
}
