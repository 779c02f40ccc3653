//! Runs a damaged directory through all its due times, and checks what reaches the broker.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rocketmq_timer_proxy::clock::EpochMs;
use rocketmq_timer_proxy::config::Settings;
use tokio::time::timeout;

use super::faults::{Case, copy_dir};
use super::populate::{OPEN_COMMIT, Populated, State, now_ms};
use super::run::{Observed, Run};
use crate::compat::http::Admin;
use crate::e2e::harness::{Proxy, TestClock, until};
use crate::model_cluster;
use crate::support::TEST_TIMEOUT;
use crate::support::model::Model;

/// Due times that are closer to each other are reached in one step of the clock.
const MIN_STEP_MS: i64 = 3_600_000;

/// The due time of each message that may arrive.
fn due_times(populated: &Populated) -> BTreeMap<&str, EpochMs> {
    let pending = populated.messages.iter().filter_map(|(name, state)| match state {
        State::Pending { due_ms } => Some((name.as_str(), *due_ms)),
        _ => None,
    });
    pending.chain(populated.commit_due_ms.map(|due_ms| (OPEN_COMMIT, due_ms))).collect()
}

/// The last due time of each group.
fn steps(due_times: &BTreeMap<&str, EpochMs>) -> Vec<EpochMs> {
    let mut times: Vec<_> = due_times.values().copied().collect();
    times.sort_unstable();
    times.chunk_by(|a, b| b - a < MIN_STEP_MS).map(|group| group[group.len() - 1]).collect()
}

fn arrivals(cluster: &Model) -> Vec<(String, EpochMs)> {
    cluster.deliveries().iter().map(|it| (it.key().to_owned(), it.stored_ms)).collect()
}

/// A copy of the cluster, so that its broker gets the deliveries of only one case.
fn copy_cluster(populated: &Populated, clock: &TestClock) -> Model {
    let cluster = model_cluster::start_with(false, clock.clone());
    cluster.restore_half_messages(populated.cluster.half_messages());
    cluster
}

/// `seen` is what a proxy has reported for the same damage. After an alert, only the messages that
/// it has found and listed must arrive. Returns the problems.
pub(super) async fn check(
    populated: &Populated,
    case: Option<&Case>,
    seen: &Observed,
) -> Vec<String> {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let data = dir.path().join("data");
    copy_dir(&populated.latest(), &data);
    case.inspect(|case| case.apply(&data, &populated.older()));
    if populated.flags.contains(&"--journal") {
        return check_with_journal(populated, dir.path()).await;
    }
    // The open commit would wait for the peer, which is gone.
    for file in ["peers.json", "peers.json.version"] {
        drop(std::fs::remove_file(data.join(file)));
    }
    let clock = TestClock::new();
    clock.set(now_ms());
    let cluster = copy_cluster(populated, &clock);
    let adopt = |settings: &mut Settings| settings.adopt_store = true;
    let namesrv = vec![cluster.namesrv_address()];
    let mut proxy = Proxy::with_settings(dir, namesrv, clock.clone(), adopt).await;
    proxy.ready().await;
    let admin = Admin::at(&proxy.app.admin);
    admin.call("DELETE /api/v1/pauses?topic=Paused").await;
    // Its first retry takes a second, so the other cases do not wait for it.
    let awaits_commit = case.is_none_or(|case| case.kind.starts_with("open-commits"));
    if awaits_commit {
        admin.wait_for("GET /metrics", "transactions_open_commits 0\n").await;
    }

    let due_times = due_times(populated);
    let is_promised = |name: &str, due_ms: EpochMs| {
        let is_listed = seen.listed.iter().any(|it| it.ends_with(&format!(" {due_ms}")));
        if name == OPEN_COMMIT {
            return awaits_commit;
        }
        !seen.has_alert
            || (is_listed && seen.messages.get(name) == Some(&State::Pending { due_ms }))
    };
    let mut problems = Vec::new();
    for step_ms in steps(&due_times) {
        clock.set(step_ms);
        let missing = || {
            let arrived = arrivals(&cluster);
            let mut missing = due_times.clone();
            missing.retain(|name, due_ms| *due_ms <= step_ms && is_promised(name, *due_ms));
            missing.retain(|name, _| arrived.iter().all(|(it, _)| it != name));
            missing
        };
        let wait = until("the deliveries", || missing().is_empty());
        if timeout(TEST_TIMEOUT * 3 / 4, wait).await.is_err() {
            problems.push(format!("not delivered on time: {:?}", missing().keys()));
            break;
        }
    }
    proxy.stop().await;
    problems.extend(check_arrivals(populated, &due_times, &arrivals(&cluster)));
    problems
}

/// Only the binary has a journal, so the messages are rescheduled instead of the clock being set.
async fn check_with_journal(populated: &Populated, dir: &Path) -> Vec<String> {
    let cluster = &populated.cluster;
    populated.restore_journals();
    let run = Run::start(cluster, dir, populated.flags).await.unwrap();
    run.admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
    let mut due_times = due_times(populated);
    let mut problems = check_arrivals(populated, &due_times, &arrivals(cluster));
    for (name, due_ms) in &mut due_times {
        run.admin.ok(&format!(r#"PATCH /api/v1/timers/{name} {{"due": "now"}}"#)).await;
        *due_ms = EpochMs::MIN;
    }
    run.admin.wait_for("GET /metrics", "store_pending 0\n").await;
    let arrivals = arrivals(cluster);
    cluster.forget_deliveries();
    problems.extend(check_arrivals(populated, &due_times, &arrivals));
    problems.extend((arrivals.len() != due_times.len()).then(|| format!("delivers {arrivals:?}")));
    problems
}

fn check_arrivals(
    populated: &Populated,
    due_times: &BTreeMap<&str, EpochMs>,
    arrivals: &[(String, EpochMs)],
) -> Vec<String> {
    let mut problems = Vec::new();
    for (position, (name, at_ms)) in arrivals.iter().enumerate() {
        let is_repeated = arrivals[..position].iter().any(|(earlier, _)| earlier == name);
        match due_times.get(name.as_str()) {
            _ if is_repeated => problems.push(format!("{name} arrives twice")),
            Some(due_ms) if at_ms < due_ms => problems.push(format!("{name} arrives early")),
            None if populated.messages.contains_key(name) => {
                problems.push(format!("{name} arrives, although it has completed"));
            }
            _ => {}
        }
    }
    problems
}
