//! Commits that cannot be completed survive a restart. The broker in these tests never checks back.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::config::adoption::Mode;
use tempfile::TempDir;

use super::binary::{discover_broker, settings};
use super::harness::{Proxy, TestClock, create_data_dir, namesrv_for, until};
use super::transactions::{ROLLBACK, broker, commit, decisions, encode_half, end_request, half};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::process::ProxyProcess;
use crate::support::tmpfs::Tmpfs;
use crate::support::with_timeout;

const FILE: &str = "open-commits.json";

fn deliveries(broker: &ScriptedPeer) -> usize {
    let requests = broker.requests();
    let sends = requests.iter().filter(|it| !it.ext("i").contains("TRAN_MSG"));
    sends.flat_map(|it| it.bodies()).filter(|body| body == "order").count()
}

async fn connect(proxy: &ProxyProcess) -> RawClient {
    RawClient::connect(discover_broker(proxy).await.0).await
}

/// Starts the stopped proxy, and asserts that it completes the commit once.
async fn expect_delivery(proxy: &mut ProxyProcess, broker: &ScriptedPeer) {
    proxy.settings.min_free = "0B".to_owned();
    proxy.start_again();
    until("the delivery", || deliveries(broker) > 0).await;
    until("no open commit", || proxy.metric("transactions_open_commits") == 0).await;
    proxy.restart_gracefully();
    assert_eq!(proxy.metric("transactions_open_commits"), 0);
    assert_eq!(decisions(broker), [ROLLBACK]);
    assert_eq!(deliveries(broker), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_on_a_low_disk_survives_graceful_restarts() {
    let (broker, _halves) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let mut proxy = ProxyProcess::start(settings(&namesrv, dir.path()));
    connect(&proxy).await.call(half("TIMER_DELAY_SEC\u{1}2", "order"), 1).await;
    proxy.settings.min_free = "1TiB".to_owned();
    proxy.restart();
    assert_eq!(commit(&mut connect(&proxy).await, 0, false).await.header.code, 2);
    proxy.stop();
    // The disk is still low.
    proxy.start_again();
    proxy.stop();
    expect_delivery(&mut proxy, &broker).await;
    assert_eq!(proxy.log().matches("open commits are saved").count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_on_a_full_disk_survives_a_crash() {
    let (broker, _halves) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let mut settings = settings(&namesrv, dir.path());
    settings.min_free = "1MiB".to_owned();
    let data = settings.data_dir.clone();
    std::fs::create_dir(&data).unwrap();
    let _tmpfs = Tmpfs::mount(&data, 64);
    let format = r#"{"format":2,"store":"000000000000002a","segment_bytes":1048576}"#;
    std::fs::write(data.join("FORMAT"), format).unwrap();
    let mut proxy = ProxyProcess::start(settings);
    let mut client = connect(&proxy).await;
    client.call(half("TIMER_DELAY_SEC\u{1}2", "order"), 1).await;
    let reserved = || data.join("open-commits.reserve").metadata().map_or(0, |it| it.len());
    until("the reserve", || reserved() == 8 << 20).await;

    let filler = data.join("filler");
    std::fs::write(&filler, vec![1; 64 << 20]).unwrap_err();
    with_timeout("a rejected send", async {
        let send = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}200", "other");
        while client.call(send.clone(), 1).await.header.code == 0 {}
    })
    .await;
    assert_eq!(commit(&mut client, 0, false).await.header.code, 2);
    until("the saved commit", || data.join(FILE).exists()).await;
    proxy.kill();
    std::fs::remove_file(filler).unwrap();
    expect_delivery(&mut proxy, &broker).await;
}

/// A stopped proxy with one open commit, for a message with the key `order-1`.
struct Stopped {
    broker: ScriptedPeer,
    namesrv: ScriptedPeer,
    clock: TestClock,
    dir: Arc<TempDir>,
}

fn low_disk(settings: &mut Settings) {
    settings.min_free = u64::MAX / 2;
}

impl Stopped {
    async fn new() -> Self {
        let (broker, halves) = broker().await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let data = dir.path().join("data");
        create_data_dir(&data, 4, 262_144);
        let this = Self { broker, namesrv, clock: TestClock::new(), dir };
        let proxy = this.start(|_| ()).await;
        let mut client = proxy.client().await;
        client.call(half("KEYS\u{1}order-1\u{2}TIMER_DELAY_SEC\u{1}60", "order"), 1).await;
        this.broker.script(|seen| Act::Reply(Reply::code(if seen.code() == 33 { 2 } else { 0 })));
        assert_eq!(commit(&mut client, 0, false).await.header.code, 2);
        proxy.stop().await;
        this.broker.clear_requests();
        this.broker.script(move |seen| match seen.code() {
            33 => Act::Reply(Reply::body(encode_half(0, &halves.lock().unwrap()[0]))),
            _ => Act::Reply(Reply::code(0)),
        });
        this
    }

    async fn start(&self, change: impl FnOnce(&mut Settings)) -> Proxy {
        let servers = vec![self.namesrv.address()];
        let mut proxy =
            Proxy::with_settings(self.dir.clone(), servers, self.clock.clone(), change).await;
        proxy.ready().await;
        proxy
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("data").join(FILE)
    }
}

async fn cancel(proxy: &Proxy) -> u16 {
    proxy.http("DELETE", "/api/v1/timers?topic=Orders&key=order-1", "").await.0
}

/// Puts an older copy of the file back, as a crash just before the next save leaves it.
fn restore(file: &Path, contents: &[u8]) {
    std::fs::remove_file(file.with_added_extension("version")).unwrap();
    std::fs::write(file, contents).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_waits_for_a_resumed_commit_and_no_replay_undoes_it() {
    let test = Stopped::new().await;
    let saved = std::fs::read(test.file()).unwrap();
    let proxy = test.start(low_disk).await;
    until("the key index", || proxy.metrics.store_keys_ready.get() == 1).await;
    assert_eq!(cancel(&proxy).await, 503);
    proxy.stop().await;

    let no_history = |settings: &mut Settings| settings.history = Default::default();
    let proxy = test.start(no_history).await;
    test.broker.until_requests(37, 1).await;
    assert_eq!(cancel(&proxy).await, 200);
    // The index of a sealed segment omits the messages that have completed in it.
    let mut client = proxy.client().await;
    for _ in 0..6 {
        let filler = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}864000", "x".repeat(100_000));
        assert_eq!(client.call(filler, 1).await.header.code, 0);
    }
    proxy.stop().await;

    restore(&test.file(), &saved);
    let proxy = test.start(no_history).await;
    test.broker.until_requests(37, 2).await;
    assert_eq!(decisions(&test.broker), [ROLLBACK; 2]);
    assert_eq!(proxy.metrics.store_accepted.get(), 0);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_commit_is_not_delivered_early_in_observe_mode() {
    let test = Stopped::new().await;
    let proxy = test.start(low_disk).await;
    test.broker.until_requests(33, 1).await;
    proxy.stop().await;
    let proxy = test.start(|settings| settings.adoption.mode = Mode::Observe).await;
    test.broker.until_requests(37, 1).await;
    assert_eq!(decisions(&test.broker), [ROLLBACK]);
    proxy.pending(1).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_file_prevents_the_start_and_names_the_remedy() {
    let test = Stopped::new().await;
    std::fs::write(test.file(), "{").unwrap();
    let output = settings(&test.namesrv, test.dir.path()).command().output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{log}");
    assert!(log.contains("restore open-commits.json, or delete it"), "{log}");

    std::fs::remove_file(test.file()).unwrap();
    std::fs::remove_file(test.file().with_added_extension("version")).unwrap();
    let proxy = test.start(|_| ()).await;
    assert!(proxy.get("/metrics").await.1.contains("transactions_open_commits 0\n"));
    assert!(decisions(&test.broker).is_empty());
    commit(&mut proxy.client().await, 0, true).await;
    proxy.pending(1).await;
    assert_eq!(deliveries(&test.broker), 0);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollback_after_a_check_back_does_not_undo_an_open_commit() {
    let test = Stopped::new().await;
    let proxy = test.start(low_disk).await;
    let response = proxy.client().await.call(end_request(0, ROLLBACK, true), 1).await;
    assert_eq!(response.header.code, 0);
    assert!(proxy.get("/metrics").await.1.contains("transactions_open_commits 1\n"));
    proxy.stop().await;

    let proxy = test.start(|_| ()).await;
    proxy.pending(1).await;
    test.clock.advance(60_000);
    proxy.delivered(1).await;
    assert_eq!(deliveries(&test.broker), 1);
    proxy.stop().await;
}
