//! A directory of format 2 has neither a bound of its delivery attempts nor cancel records. What
//! they would say must not be guessed in the caller's favor.

use std::path::Path;

use rocketmq_timer_proxy::clock::{Clock, SystemClock};

use super::record::run_command;
use super::{FLAG, HalfMessage, Manifest, Replay, Setup, unpack};
use crate::compat::Samples;
use crate::compat::http::Admin;
use crate::e2e::harness::until;
use crate::model_cluster::{self, QUEUE, TOPIC};
use crate::producer::Producer;
use crate::support::client::send_v2;
use crate::support::model::Model;
use crate::support::process::{ProxyProcess, Settings};
use crate::support::releases;
use crate::support::wire::Record;

const COMMIT: &str = "0cd96f6";
const SETUP: Setup = Setup::NoAcl;

async fn replay(samples: &Samples) -> Replay {
    Replay::start(samples, SETUP, Some(samples.path(&SETUP.file("data.tar.gz")))).await
}

async fn assert_cancels(replay: &Replay, outcomes: &[(&str, &str)]) {
    for (name, outcome) in outcomes {
        let response = replay.admin.ok(&format!("DELETE /api/v1/timers/{name}")).await.json();
        assert_eq!(response["messages"][0]["outcome"], *outcome, "{response}");
    }
}

/// The release's clock may have been a little ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_near_message_may_have_been_attempted() {
    let replay = replay(&Samples::of(COMMIT)).await;
    let send = send_v2(TOPIC, QUEUE, "UNIQ_KEY\u{1}new\u{2}TIMER_DELAY_SEC\u{1}90", "body");
    SETUP.producer(&replay.app.namesrv.to_string()).await.call(send).await;
    let outcomes = [("near-relative", "maybe"), ("far-relative", "never"), ("new", "never")];
    assert_cancels(&replay, &outcomes).await;
}

/// The release held three messages in slot files, and then its clock was set 121 minutes ahead.
/// `due` became due, and `rescheduled` was made due. It was killed while both were in flight.
/// The replay has the clock set back again, which the times of the files do not show.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_from_before_the_clock_was_set_back_is_not_forgotten() {
    let samples = Samples { dir: releases::samples_of(COMMIT).join("clock-set-back"), format: 2 };
    let outcomes = [("due", "maybe"), ("rescheduled", "maybe"), ("future", "never")];
    assert_cancels(&replay(&samples).await, &outcomes).await;
}

/// Its transaction has begun a minute ago, so before the upgrade.
fn cluster_with_open_transaction() -> Model {
    let born_ms = SystemClock::new().wall_ms() - 60_000;
    let due_ms = born_ms + 3_600_000;
    let properties = format!(
        "UNIQ_KEY\u{1}open\u{2}TRAN_MSG\u{1}true\u{2}PGROUP\u{1}group\u{2}\
         TIMER_DELIVER_MS\u{1}{due_ms}\u{2}"
    );
    let half = HalfMessage { log_offset: 1_000, flag: FLAG, properties, body: "body".into() };
    let cluster = model_cluster::start();
    cluster.restore_half_messages([Record { born_ms, stored_ms: born_ms, ..half.to_record() }]);
    cluster
}

/// Commits the open transaction after a check-back, and expects that to wait.
async fn assert_commit_waits(cluster: &Model, proxy: &ProxyProcess, cause: &str) {
    let copy = cluster.check_back(&cluster.half_messages()[0]);
    Producer::connect(&proxy.namesrv).await.leave_commit_open(&copy).await;
    until(cause, || proxy.log().contains(cause)).await;
    assert_eq!(Admin::at(&proxy.admin).call("GET /api/v1/timers/open").await.status, 404);
}

/// Those of this build on the release's directory, in real time.
fn upgraded_settings(cluster: &Model, dir: &Path) -> Settings {
    let samples = Samples::of(COMMIT);
    let archive = samples.path(&SETUP.file("data.tar.gz"));
    unpack(&archive, dir, &Manifest::read(&samples, SETUP), cluster);
    let mut settings = Settings::new(crate::BINARY, cluster.namesrv_address(), dir);
    settings.listen = format!("{}:0", super::unused_ip());
    settings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_waits_if_the_history_does_not_cover_it() {
    let (cluster, dir) = (cluster_with_open_transaction(), tempfile::tempdir().unwrap());
    let proxy =
        ProxyProcess::start(upgraded_settings(&cluster, dir.path()).flags(&["--history=0s"]));
    assert_commit_waits(&cluster, &proxy, "the transaction is older than --history").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_waits_after_an_upgraded_proxy_has_left_with_its_history() {
    let (cluster, dir) = (cluster_with_open_transaction(), tempfile::tempdir().unwrap());
    let upgraded = ProxyProcess::start(upgraded_settings(&cluster, dir.path()));
    let other = ProxyProcess::start(Settings::temporary(crate::BINARY, cluster.namesrv_address()));
    run_command(&upgraded, &["evacuate", "--to", &other.admin]);
    drop(upgraded);
    assert_commit_waits(&cluster, &other, "has left soon after its upgrade").await;
}
