//! Faults of a proxy's disk and data directory.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use test_support::tmpfs::Tmpfs;

use super::deployment::{Deployment, GROUP};
use super::{A, B, TOPICS};
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::client::{Client, Transactions};
use crate::endpoint::Endpoint;
use crate::model::Model;
use crate::producer::{record, send_request};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Message, Property, Send, Setup};
use crate::wire::response::OK;

const DISK_FULL: &str = "TimerProxyDiskFull page disk-full";

/// Returns the marker file for a variable of `failing_disk.c`.
fn install_fault(test: &mut Deployment, variable: &'static str) -> PathBuf {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/combination/alerts/failing_disk.c");
    // The temporary directory may not allow executables.
    let library = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{variable}.so"));
    let status = Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library).status();
    assert!(status.unwrap().success());
    let marker = test.path(A, "fault");
    test.settings[A].env.push(("LD_PRELOAD", library.into()));
    test.settings[A].env.push((variable, marker.clone().into()));
    marker
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn failed_sync() {
    let mut test = Deployment::new();
    let marker = install_fault(&mut test, "TEST_SYNC_FAILS");
    let mut test = test.pair();
    test.hold_everywhere(HOUR);
    test.hold_everywhere(10_000);
    fs::write(&marker, "").unwrap();
    test.traffic_delay_ms = Some(1_000);
    test.expect("TimerProxyStoreFailed page store-failed");
    test.await_series(r#"rocketmq_timer_proxy_store_failed_sends_total{why="disk_error"} > 45"#);
    fs::remove_file(marker).unwrap();
    test.start(A);
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn more_sends_than_the_disk_can_write() {
    let mut test = Deployment::new();
    let marker = install_fault(&mut test, "TEST_WRITE_IS_SLOW");
    let mut test = test.single();
    test.hold_everywhere(HOUR);
    fs::write(&marker, "").unwrap();
    let address = Endpoint::of(test.proxy(A)).broker_address(TOPICS[0], None).unwrap();
    let client = Client::connect(&address, Transactions::default()).unwrap();
    let (stop, stopped) = channel::<()>();
    let flood = thread::spawn(move || {
        let message = Message::Delayed(Property::DelayMs, HOUR);
        let send = Send::new(Kind::Single, &[message]);
        let mut ids = 1_000..;
        while stopped.recv_timeout(Duration::from_millis(100)) == Err(RecvTimeoutError::Timeout) {
            for id in ids.by_ref().take(100) {
                let records = [record(GROUP, TOPICS[0], &send, id, message, now_ms())];
                client.write(&send_request(GROUP, &send, &records));
            }
        }
    });
    test.expect("TimerProxyOverloaded page overloaded");
    test.await_status(A, &format!("for the topics {} (", TOPICS[0]));
    assert_eq!(test.send(A, TOPICS[1], Kind::Single, HOUR).unwrap().code, OK);
    drop(stop);
    flood.join().unwrap();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn slow_sync() {
    let mut test = Deployment::new();
    let marker = install_fault(&mut test, "TEST_SYNC_IS_SLOW");
    let mut test = test.pair();
    test.hold_everywhere(HOUR);
    fs::write(&marker, "").unwrap();
    test.traffic_delay_ms = Some(1_000);
    test.expect("TimerProxyDiskSlow page disk-slow");
    fs::remove_file(marker).unwrap();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn recovery_hangs() {
    let mut test = Deployment::new();
    let marker = install_fault(&mut test, "TEST_READ_HANGS");
    test.start(A);
    test.hold_everywhere(HOUR);
    fs::write(&marker, "").unwrap();
    test.respawn(A);
    test.monitor();
    test.expect("TimerProxyStarting ticket starting");
    fs::remove_file(marker).unwrap();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn volume_shrinks_below_min_free() {
    let volume = tempfile::tempdir().unwrap();
    let _mount = Tmpfs::mount(volume.path(), 20 << 10);
    let resize = |size: &str| {
        let option = format!("remount,size={size}");
        let status = Command::new("mount").args(["-o", &option]).arg(volume.path()).status();
        assert!(status.unwrap().success());
    };
    let mut test = Deployment::new();
    test.settings[A].data_dir = volume.path().join("data");
    test.settings[A].min_free = "10GiB".into();
    let mut test = test.pair();
    resize("12g");
    test.expect("TimerProxyDiskLow ticket disk-low");
    resize("9g");
    test.traffic_delay_ms = Some(HOUR);
    test.expect(DISK_FULL);
    test.await_series(r#"rocketmq_timer_proxy_store_failed_sends_total{why="disk_space"} > 0"#);
    test.await_series("sum(rocketmq_timer_proxy_health_ready) == 1");
    resize("20g");
    test.expect_recovery();
}

/// Starts `a` with a corrupt record, and Prometheus only after the proxy has found it.
fn start_damaged(test: &mut Deployment) {
    const KEY: &[u8] = b"order-";
    test.start(A);
    test.hold(A, TOPICS[0], Kind::Single, 20_000);
    test.hold_everywhere(20_000);
    test.kill(A);
    for entry in fs::read_dir(test.settings[A].data_dir.join("timerlog")).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(KEY.len()).position(|it| it == KEY) {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    test.start(A);
    let damaged = || test.proxy(A).find_metric("store_damaged_total").filter(|it| *it > 0);
    poll_until(TIMEOUT, || "the damage to be found".into(), damaged);
    test.monitor();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn corruption_before_the_first_scrape() {
    let mut test = Deployment::new();
    start_damaged(&mut test);
    test.expect("TimerProxyDamage page damage");
    test.expect_messages(0, 3);
    test.hold_everywhere(HOUR);
    test.start(B);
    let target = test.proxies[B].take().unwrap();
    let output = test.command(A, &["evacuate", "--to", &target.admin]);
    assert_eq!(Endpoint::of(&target).api("GET", "status", "").json()["pending"], 3, "{output}");
    test.proxies[A].take().unwrap().stop();
    test.settings[A].data_dir = test.path(A, "empty");
    test.start(A);
    test.expect_recovery();
    test.expect_messages(0, 3);
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn key_index_cannot_be_created() {
    let test = Deployment::new();
    let index = test.settings[A].data_dir.join("keys");
    crate::proxy::create_store(&test.settings[A].data_dir, 1);
    fs::write(&index, "not a directory").unwrap();
    // The proxy would move the file to the first of these names that is free.
    for number in 1..=100 {
        fs::write(index.with_extension(format!("foreign-{number}")), "").unwrap();
    }
    let mut test = test.single();
    test.hold_everywhere(HOUR);
    test.expect("TimerProxyKeyIndexFailed page key-index-failed");
    fs::remove_file(index).unwrap();
    test.expect_recovery();
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn directory_of_another_cluster() {
    let mut test = Deployment::new();
    test.start(A);
    let other = Model::start(Setup::default());
    other.restart_as_clone("stranger");
    test.hold_everywhere(HOUR);
    test.hold_everywhere(10_000);
    test.settings[A].upstream = other.namesrv();
    test.respawn(A);
    test.monitor();
    test.expect("TimerProxyWrongCluster page wrong-cluster");
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn returning_peer_cannot_save_a_pause() {
    let mut test = Deployment::new();
    for (at, other) in [(A, B), (B, A)] {
        test.flag(at, format!("--peers={}", test.settings[other].admin));
        test.start(at);
    }
    test.hold(A, TOPICS[0], Kind::Single, 10_000);
    test.kill(A);
    test.command(B, &["pause", TOPICS[1]]);
    let obstacle = test.path(A, "data/steering.json.new");
    fs::create_dir(&obstacle).unwrap();
    test.start(A);
    // It is a ticket until the message is a minute late.
    test.await_status(A, "PAGE ");
    test.monitor();
    test.expect("TimerProxyOverridesNotWritable page overrides-not-writable");
    fs::remove_dir(obstacle).unwrap();
    test.expect_recovery();
}

fn files_of(test: &Deployment, directory: &str, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(test.settings[A].data_dir.join(directory)).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension() == Some(extension.as_ref())).collect()
}

/// Sends far messages until the timerlog has nothing of what it has now.
fn roll_timerlog(test: &Deployment) {
    let segments = files_of(test, "timerlog", "log");
    test.wait_until("the removal of the segments", || {
        test.hold(A, TOPICS[2], Kind::Batch, 30 * HOUR);
        !segments.iter().any(|it| it.exists())
    });
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn the_cancels_of_a_slot_are_deleted() {
    let mut test = Deployment::new().single();
    let cancelled = test.hold(A, TOPICS[0], Kind::Single, 30 * HOUR);
    roll_timerlog(&test);
    let path = format!("timers/{}", cancelled.get("msgId"));
    let cancel = || Endpoint::of(test.proxy(A)).api("DELETE", &path, "");
    test.wait_until("the cancel", || cancel().status == 200);
    roll_timerlog(&test);
    test.kill(A);
    for extension in ["ends", "cancels"] {
        let files = files_of(&test, "far", extension);
        assert!(!files.is_empty(), "no .{extension} file");
        files.iter().for_each(|file| fs::remove_file(file).unwrap());
    }
    test.start(A);
    test.expect("TimerProxyDamage page damage");
    test.expect_effect("slots-set-aside");
}
