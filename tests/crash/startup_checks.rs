//! Startup checks of the data directory. An unusable one is left unchanged, and the process prints
//! one error line and exits with code 1.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rocketmq_timer_proxy::clock::{Clock, ManualClock, SystemClock};
use rocketmq_timer_proxy::config::Flush;
use rocketmq_timer_proxy::intercept::hold::record;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::store::{Options, Store};
use rustix::process::Signal;
use serde_json::json;
use tokio::sync::oneshot;

use crate::harness::{Rig, get, look, name_server, routes, settings};
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;
use crate::support::process::ProxyProcess;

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
fn refused(data_dir: &Path) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = settings("127.0.0.1:1".to_owned(), dir.path());
    settings.data_dir = data_dir.to_path_buf();
    let output = settings.command().output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(output.stdout.is_empty(), "the ready line must not be printed");
    let lines: Vec<_> = said.lines().filter(|line| line.starts_with("error: ")).collect();
    assert_eq!(lines.len(), 1, "{said}");
    assert_eq!(said.lines().last(), Some(lines[0]), "{said}");
    lines[0].to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_in_use_is_refused_and_untouched() {
    let rig = Rig::start(1, &[]).await;
    let load = rig.load();
    load.stop().await;
    // A suspended proxy keeps its lock on the directory but writes nothing.
    rig.proxy.signal(Signal::STOP);
    look("the proxy to be suspended", async || stands_still(rig.proxy.pid())).await;
    let before = contents(rig.data_dir());
    let said = refused(rig.data_dir());
    let dir = rig.data_dir().display();
    assert_eq!(
        said,
        format!("error: {dir} is in use by another process: stop it, or name another --data-dir")
    );
    assert!(before == contents(rig.data_dir()), "the data directory was modified");
    // The first proxy is unaffected.
    rig.proxy.signal(Signal::CONT);
    rig.settle().await;
    rig.ledger.verdict().assert_clean();
}

/// Whether all threads are suspended. A thread first finishes a write that is in progress.
fn stands_still(process: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let stats = threads.map(|thread| std::fs::read_to_string(thread.unwrap().path().join("stat")));
    // The state follows the thread name, which is in parentheses.
    stats.map(Result::unwrap).all(|stat| stat.rsplit_once(") ").unwrap().1.starts_with('T'))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_of_a_newer_release_is_refused_and_untouched() {
    let mut rig = Rig::start(2, &[]).await;
    rig.load().stop().await;
    rig.kill();
    let format = rig.data_dir().join("FORMAT");
    let format_text = std::fs::read_to_string(&format).unwrap();
    let newer = format_text.replace(r#""format":2"#, r#""format":3"#);
    std::fs::write(&format, newer).unwrap();
    let before = contents(rig.data_dir());
    assert!(before.len() >= 4, "expected timerlog files: {:?}", before.keys());
    let said = refused(rig.data_dir());
    assert_eq!(
        said,
        format!(
            "error: {} was written by a newer release (format 3, this one knows 2): start that \
             release",
            format.display()
        )
    );
    assert!(before == contents(rig.data_dir()), "the data directory was modified");
}

/// Starts with another cluster's `--namesrv`, then restarts with `--adopt-store`.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_cluster_waits_until_it_is_adopted() {
    let mut rig = Rig::start(4, &[]).await;
    let load = rig.load();
    rig.random_pause(300..301).await;
    rig.kill();
    load.stop().await;
    let (_, cluster) = routes(&rig.broker.address());
    let names = ScriptedPeer::name_server("", &cluster.replace("DefaultCluster", "other")).await;
    rig.proxy.settings.upstream = names.address();
    rig.proxy.spawn();
    rig.proxy.await_ready();
    let admin = rig.proxy.admin.clone();
    let missing = json!(["ownCluster"]);
    look("the cluster mismatch", async || get(&admin, "/ready").await.1["missing"] == missing)
        .await;
    assert_ne!(rig.stats().await["pending"], 0);
    // The error is logged only after recovery, because an empty store suits any cluster.
    look("an error", async || rig.proxy.log().contains("ERROR")).await;
    let log = rig.proxy.log();
    let errors: Vec<_> = log.lines().filter(|line| line.contains("ERROR")).collect();
    let [error] = errors[..] else { panic!("{errors:#?}") };
    for part in ["for cluster DefaultCluster, and not for other", "--namesrv", "--adopt-store"] {
        assert!(error.contains(part), "{error}");
    }
    rig.stop(Duration::from_secs(15));

    rig.proxy.settings.flags.push("--adopt-store".to_owned());
    rig.revive().await;
    rig.settle().await;
    rig.ledger.verdict().assert_clean();
    assert_eq!(get(&rig.proxy.admin, "/ready").await.0, 200);
}

/// Simulates restoring a backup that is one day old.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_was_away_for_a_day_is_delivered_with_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let broker = ScriptedPeer::broker().await;
    let names = name_server(&broker.address()).await;
    let settings = settings(names.address(), dir.path());
    let yesterday = SystemClock::new().wall_ms() - 86_400_000;
    let mut options = Options::new(settings.data_dir.clone(), Flush::Sync, 1 << 20);
    options.segment_bytes = 1 << 20;
    let clock = Arc::new(ManualClock::new(yesterday));
    let opening = Store::open(options, clock, &Metrics::new()).unwrap();
    opening.recovered.await.unwrap().unwrap();
    let send = send_v2("Orders", 0, "DELAY\u{1}5", "of yesterday");
    let client = "127.0.0.1:4711".to_owned();
    let hold = record(&send, "broker-a", yesterday + 60_000, yesterday, client, false);
    let (told, outcome) = oneshot::channel();
    opening.store.hold(hold, Box::new(move |held| told.send(held).unwrap()));
    outcome.await.unwrap().unwrap();
    opening.store.close().await;

    let proxy = ProxyProcess::start(settings);
    let came = broker.until_requests(320, 1).await;
    assert_eq!(came[0].bodies(), ["of yesterday"]);
    let log = proxy.log();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("an older copy")).collect();
    assert!(warnings.len() == 1 && warnings[0].ends_with("hours=23"), "{log}");
}

#[test]
fn a_directory_that_cannot_be_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a-file");
    std::fs::write(&file, "mine").unwrap();
    for data_dir in [file.join("data"), file.clone()] {
        let said = refused(&data_dir);
        let start = format!("error: cannot create {}: ", data_dir.display());
        assert!(said.starts_with(&start), "{said}");
        assert_eq!(std::fs::read(&file).unwrap(), b"mine");
    }
}
