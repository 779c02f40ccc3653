//! Startup checks of the data directory. An unusable one is left unchanged, and the process prints
//! one error line and exits with code 1.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rocketmq_timer_proxy::clock::{Clock, ManualClock, SystemClock};
use rocketmq_timer_proxy::config::Flush;
use rocketmq_timer_proxy::intercept::hold::record;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::store::{Options, Outcome, Store};
use rustix::process::Signal;
use serde_json::json;
use tokio::sync::oneshot;

use crate::harness::{Harness, get, name_server, poll_until, settings};
use crate::message_generator::TOPICS;
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;
use crate::support::process::ProxyProcess;
use crate::support::route::Routes;

/// The contents and modification time of every file under a directory.
fn contents(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let mut found = BTreeMap::new();
    let mut dirs = vec![dir.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else {
                let written = path.metadata().unwrap().modified().unwrap();
                found.insert(path.clone(), (std::fs::read(&path).unwrap(), written));
            }
        }
    }
    found
}

/// Starts a proxy on an unusable directory and returns its error line.
fn startup_error(data_dir: &Path) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = settings("127.0.0.1:1".to_owned(), dir.path());
    settings.data_dir = data_dir.to_path_buf();
    let output = settings.command().output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(output.stdout.is_empty(), "the ready line must not be printed");
    let lines: Vec<_> = stderr.lines().filter(|line| line.starts_with("error: ")).collect();
    assert_eq!(lines.len(), 1, "{stderr}");
    assert_eq!(stderr.lines().last(), Some(lines[0]), "{stderr}");
    lines[0].to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_in_use_is_rejected_and_unchanged() {
    let harness = Harness::start(1, &[]).await;
    let load = harness.start_load();
    load.stop().await;
    // A suspended proxy keeps its lock on the directory but writes nothing.
    harness.proxy.signal(Signal::STOP);
    poll_until("the proxy to be suspended", async || is_suspended(harness.proxy.pid())).await;
    let before = contents(harness.data_dir());
    let error = startup_error(harness.data_dir());
    let dir = harness.data_dir().display();
    assert_eq!(
        error,
        format!("error: {dir} is in use by another process: stop it, or name another --data-dir")
    );
    assert!(before == contents(harness.data_dir()), "the data directory was modified");
    // The first proxy is unaffected.
    harness.proxy.signal(Signal::CONT);
    harness.await_all_delivered().await;
    harness.ledger.verdict().assert_clean();
}

/// Whether all threads are suspended. A thread first finishes a write that is in progress.
fn is_suspended(process: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let stats = threads.map(|thread| std::fs::read_to_string(thread.unwrap().path().join("stat")));
    // The state follows the thread name, which is in parentheses.
    stats.map(Result::unwrap).all(|stat| stat.rsplit_once(") ").unwrap().1.starts_with('T'))
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_newer_release_is_rejected_and_unchanged() {
    let mut harness = Harness::start(2, &[]).await;
    harness.start_load().stop().await;
    harness.kill();
    let format = harness.data_dir().join("FORMAT");
    let format_text = std::fs::read_to_string(&format).unwrap();
    let newer = format_text.replace(r#""format":5"#, r#""format":6"#);
    std::fs::write(&format, newer).unwrap();
    let before = contents(harness.data_dir());
    assert!(before.len() >= 4, "expected timerlog files: {:?}", before.keys());
    let error = startup_error(harness.data_dir());
    assert_eq!(
        error,
        format!(
            "error: {} was written by a newer release (format 6; this release supports 5): run \
             the newer release",
            format.display()
        )
    );
    assert!(before == contents(harness.data_dir()), "the data directory was modified");
}

/// Starts with another cluster's `--namesrv`, then restarts with `--adopt-store`.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_cluster_waits_until_it_is_adopted() {
    let mut harness = Harness::start(4, &[]).await;
    harness.pause_deliveries();
    let load = harness.start_load();
    harness.await_accepted(100, 0).await;
    harness.kill();
    load.stop().await;
    let cluster = Routes::single(&harness.broker.address()).cluster_body();
    let namesrv = ScriptedPeer::name_server("", &cluster.replace("DefaultCluster", "other")).await;
    harness.proxy.settings.upstream = namesrv.address();
    harness.proxy.start_again();
    let admin = harness.proxy.admin.clone();
    let missing = json!(["ownCluster"]);
    poll_until("the cluster mismatch", async || {
        get(&admin, "/ready").await.1["missing"] == missing
    })
    .await;
    assert_ne!(harness.stats().await["pending"], 0);
    // The error is logged only after recovery, because an empty store suits any cluster.
    poll_until("an error", async || harness.proxy.log().contains("ERROR")).await;
    let log = harness.proxy.log();
    let errors: Vec<_> = log.lines().filter(|line| line.contains("ERROR")).collect();
    let [error] = errors[..] else { panic!("{errors:#?}") };
    for part in ["belong to cluster DefaultCluster, not to other", "--namesrv", "--adopt-store"] {
        assert!(error.contains(part), "{error}");
    }
    harness.stop();

    harness.proxy.settings.flags.push("--adopt-store".to_owned());
    harness.restart().await;
    harness.resume_deliveries(&TOPICS);
    harness.await_all_delivered().await;
    harness.ledger.verdict().assert_clean();
    assert_eq!(get(&harness.proxy.admin, "/ready").await.0, 200);
}

/// Simulates restoring a backup that is one day old.
#[tokio::test(flavor = "multi_thread")]
async fn day_old_backup_is_delivered_with_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let broker = ScriptedPeer::broker().await;
    let namesrv = name_server(&broker.address()).await;
    let mut settings = settings(namesrv.address(), dir.path());
    let yesterday = SystemClock::new().wall_ms() - 86_400_000;
    let mut options = Options::new(settings.data_dir.clone(), Flush::Sync, 1 << 20);
    options.segment_bytes = 1 << 20;
    let clock = Arc::new(ManualClock::new(yesterday));
    let opening = Store::open(options, clock, &Metrics::new(), None).unwrap();
    opening.recovered.await.unwrap().unwrap();
    let send = send_v2("Orders", 0, "DELAY\u{1}5", "of yesterday");
    let client = "127.0.0.1:4711".to_owned();
    let hold = record(&send, "broker-a", yesterday + 60_000, yesterday, client, false);
    let (outcome_tx, outcome) = oneshot::channel();
    opening.store.submit(hold, Box::new(move |held| outcome_tx.send(held).unwrap()));
    assert!(matches!(outcome.await, Ok(Outcome::Held(_))));
    opening.store.close().await;

    // No proxy has bound the directory to a cluster.
    settings.flags.push("--adopt-store".to_owned());
    let proxy = ProxyProcess::start(settings);
    let received = broker.until_requests(320, 1).await;
    assert_eq!(received[0].bodies(), ["of yesterday"]);
    let log = proxy.log();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("an older copy")).collect();
    assert!(warnings.len() == 1 && warnings[0].ends_with("hours=23"), "{log}");
}

#[test]
fn directory_that_cannot_be_created_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a-file");
    std::fs::write(&file, "mine").unwrap();
    for data_dir in [file.join("data"), file.clone()] {
        let error = startup_error(&data_dir);
        let start = format!("error: cannot create {}: ", data_dir.display());
        assert!(error.starts_with(&start), "{error}");
        assert_eq!(std::fs::read(&file).unwrap(), b"mine");
    }
}
