//! A commit that arrives again, here or at a peer, never restores a cancelled message.

use std::path::PathBuf;
use std::sync::Arc;

use tempfile::TempDir;

use super::harness::{Proxy, TestClock, create_data_dir, namesrv_for, until};
use super::peers::call_all_peers;
use super::timer_api::outcomes;
use super::transactions::{
    BORN_MS, COMMIT, ROLLBACK, broker, commit, decisions, end_request, half,
};
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;

const HOUR: i64 = 3_600_000;

/// A stopped proxy that has only the cancel records of a cancelled transactional message.
struct Cancelled {
    broker: ScriptedPeer,
    namesrv: ScriptedPeer,
    clock: TestClock,
    dir: Arc<TempDir>,
}

impl Cancelled {
    async fn new() -> Self {
        let (broker, _halves) = broker().await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let data = dir.path().join("data");
        create_data_dir(&data, 4, 262_144);
        let this = Self { broker, namesrv, clock: TestClock::new(), dir };
        this.clock.set(BORN_MS);
        let proxy = this.start().await;
        let mut client = proxy.client().await;
        client.call(half("TIMER_DELAY_SEC\u{1}60", "x"), 1).await;
        assert_eq!(commit(&mut client, 0, false).await.header.code, 0);
        let cancel = send_v2("Orders", 0, "TIMER_DEL_UNIQKEY\u{1}A1", "x");
        assert_eq!(client.call(cancel, 2).await.header.code, 0);
        // The index of a sealed segment omits the messages that have completed in it.
        for opaque in 3..9 {
            let filler = send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}864000", "x".repeat(100_000));
            assert_eq!(client.call(filler, opaque).await.header.code, 0);
        }
        drop(client);
        proxy.stop().await;
        this.write_checkpoint().await;
        this
    }

    async fn start(&self) -> Proxy {
        let servers = vec![self.namesrv.address()];
        let mut proxy = Proxy::with_settings(self.dir.clone(), servers, self.clock.clone(), |it| {
            it.history = std::time::Duration::ZERO;
        })
        .await;
        proxy.ready().await;
        proxy
    }

    /// Moves the cancel records from the log to their files, and deletes the expired files.
    async fn write_checkpoint(&self) {
        let proxy = self.start().await;
        until("a checkpoint", || proxy.metrics.store_checkpoints.get() >= 2).await;
        proxy.stop().await;
    }

    /// In the order of their expiry.
    fn cancel_files(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.dir.path().join("data/far")).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.retain(|path| path.extension().is_some_and(|it| it == "cancels"));
        paths.sort();
        paths
    }

    /// Returns the response code, and whether the message was held again.
    async fn check_back(&self) -> (i32, bool) {
        let proxy = self.start().await;
        assert_eq!(proxy.get("/api/v1/timers/A1").await.0, 404);
        let code = commit(&mut proxy.client().await, 0, true).await.header.code;
        let is_held = proxy.metrics.store_accepted.get() > 0;
        proxy.stop().await;
        (code, is_held)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_back_does_not_restore_a_cancelled_message_without_record_or_history() {
    let test = Cancelled::new().await;
    assert_eq!(test.check_back().await, (0, false));
    assert_eq!(decisions(&test.broker), [ROLLBACK, ROLLBACK]);
    test.clock.advance(71 * HOUR);
    test.write_checkpoint().await;
    assert_eq!(test.check_back().await, (0, false));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_back_waits_for_lost_cancel_files_and_is_then_set_aside() {
    let test = Cancelled::new().await;
    let mut files = test.cancel_files();
    let last = files.pop().unwrap();
    files.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    assert_eq!(test.check_back().await, (0, false));
    std::fs::remove_file(last).unwrap();
    assert_eq!(test.check_back().await, (2, false));
    assert_eq!(decisions(&test.broker), [ROLLBACK, ROLLBACK]);
    let proxy = test.start().await;
    let fetches = test.broker.requests_of(33).len();
    until("two retries", || test.broker.requests_of(33).len() >= fetches + 2).await;
    assert_eq!(decisions(&test.broker), [ROLLBACK, ROLLBACK]);
    test.clock.advance(24 * HOUR + 1);
    until("the rollback", || decisions(&test.broker) == [ROLLBACK; 3]).await;
    assert_eq!(proxy.metrics.store_accepted.get(), 0);
    assert!(proxy.get("/ready").await.1.contains("undecided-commits/"));
    let mut files = std::fs::read_dir(test.dir.path().join("data/undecided-commits")).unwrap();
    let saved = std::fs::read(files.next().unwrap().unwrap().path()).unwrap();
    let saved: serde_json::Value = serde_json::from_slice(&saved).unwrap();
    assert_eq!((&saved["topic"], &saved["dueMs"]), (&"Orders".into(), &(BORN_MS + 60_000).into()));
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_commit_that_a_check_back_has_overtaken_does_not_restore_the_message() {
    let test = Cancelled::new().await;
    let proxy = test.start().await;
    assert_eq!(commit(&mut proxy.client().await, 0, false).await.header.code, 0);
    assert_eq!(proxy.metrics.store_accepted.get(), 0);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_at_another_proxy_waits_for_the_peer_that_has_cancelled_the_message() {
    let test = Cancelled::new().await;
    let first = test.start().await;
    let peer = first.app.admin;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let servers = vec![test.namesrv.address()];
    let mut second = Proxy::with_settings(dir, servers, test.clock.clone(), |it| {
        it.peers = vec![peer.to_string()];
    })
    .await;
    second.ready().await;
    let mut client = second.client().await;
    for (is_check_back, rollbacks) in [(true, 2), (false, 3)] {
        commit(&mut client, 0, is_check_back).await;
        until("the rollback", || decisions(&test.broker) == vec![ROLLBACK; rollbacks]).await;
    }

    first.stop().await;
    let response = commit(&mut client, 0, true).await;
    let cause = format!("no response from {peer}");
    assert!(response.header.code == 2 && format!("{response:?}").contains(&cause), "{response:?}");
    // A transaction that begins here needs no peer.
    client.call(half("TIMER_DELAY_SEC\u{1}60", "new"), 1).await;
    assert_eq!(commit(&mut client, 1, false).await.header.code, 0);
    second.pending(1).await;
    drop(client);
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_check_backs_at_two_peers_hold_each_message_once() {
    const TRANSACTIONS: usize = 20;
    let (broker, halves) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let proxies = start_peers(&namesrv, ["127.31.7.3:9878", "127.31.7.4:9878"]).await;
    let mut first = proxies[0].client().await;
    let mut second = proxies[1].client().await;
    for number in 0..TRANSACTIONS {
        let due_ms = BORN_MS + HOUR;
        let properties = format!(
            "UNIQ_KEY\u{1}K{number}\u{2}PGROUP\u{1}group\u{2}__STARTDELIVERTIME\u{1}{due_ms}"
        );
        halves.lock().unwrap().push((properties, b"x".into()));
        let mut request = end_request(number, COMMIT, true);
        request.header.ext.set("msgId".into(), format!("K{number}").into());
        tokio::join!(first.call(request.clone(), 1), second.call(request, 1));
    }
    until("all rollbacks", || decisions(&broker) == [ROLLBACK; 2 * TRANSACTIONS]).await;
    let held: u64 = proxies.iter().map(|proxy| proxy.metrics.store_accepted.get()).sum();
    assert_eq!(held, TRANSACTIONS as u64);
    drop((first, second));
    for proxy in proxies {
        proxy.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prompt_commit_does_not_restore_what_an_early_check_back_has_held_at_a_peer() {
    let (broker, _halves) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let proxies = start_peers(&namesrv, ["127.31.7.5:9878", "127.31.7.6:9878"]).await;
    let mut first = proxies[0].client().await;
    first.call(half("TIMER_DELAY_SEC\u{1}60", "x"), 1).await;
    commit(&mut proxies[1].client().await, 0, true).await;
    proxies[1].pending(1).await;
    commit(&mut first, 0, false).await;
    until("both rollbacks", || decisions(&broker) == [ROLLBACK; 2]).await;
    assert_eq!(proxies[0].metrics.store_accepted.get(), 0);
    drop(first);
    for proxy in proxies {
        proxy.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_leaves_gives_its_cancelled_transactions_to_a_peer() {
    let (broker, _halves) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let addresses = ["127.31.7.7:9878", "127.31.7.8:9878"];
    let mut proxies = start_peers(&namesrv, addresses).await;
    let first = proxies.remove(0);
    let mut client = first.client().await;
    client.call(half("TIMER_DELAY_SEC\u{1}60", "x"), 1).await;
    commit(&mut client, 0, false).await;
    let cancelled = call_all_peers(&first, "DELETE", "/api/v1/timers/A1", "").await;
    assert_eq!(outcomes(&cancelled), ["never"]);
    drop(client);
    first.stop().await;

    proxies.push(start_peer(&namesrv, addresses[0], addresses).await);
    commit(&mut proxies[1].client().await, 0, true).await;
    until("both rollbacks", || decisions(&broker) == [ROLLBACK; 2]).await;
    for proxy in proxies {
        assert_eq!(proxy.metrics.store_accepted.get(), 0);
        proxy.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_backs_that_wait_for_a_peer_are_one_open_commit_and_one_message() {
    let (broker, halves) = broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let addresses = ["127.31.7.9:9878", "127.31.7.10:9878"];
    let first = start_peer(&namesrv, addresses[0], addresses).await;
    // It is overdue by the time that it is decided.
    let properties = format!(
        "UNIQ_KEY\u{1}A1\u{2}KEYS\u{1}order-1\u{2}PGROUP\u{1}group\u{2}__STARTDELIVERTIME\u{1}{}",
        BORN_MS + 500
    );
    let mut client = first.client().await;
    for number in 0..3 {
        halves.lock().unwrap().push((properties.clone(), b"x".into()));
        assert_eq!(commit(&mut client, number, true).await.header.code, 2);
    }
    let (_, problem) = first.http("DELETE", "/api/v1/timers?topic=Orders&key=order-1", "").await;
    assert!(problem.contains("is being committed"), "{problem}");
    drop(client);
    let dir = first.dir();
    first.stop().await;
    let saved = std::fs::read_to_string(dir.path().join("data/open-commits.json")).unwrap();
    assert_eq!(saved.matches("key_hashes").count(), 1, "{saved}");

    let proxies = start_peers(&namesrv, addresses).await;
    for proxy in &proxies {
        commit(&mut proxy.client().await, 2, true).await;
    }
    until("both decisions", || decisions(&broker).len() == 2).await;
    assert_eq!(decisions(&broker), [ROLLBACK; 2]);
    assert_eq!(proxies.iter().map(|it| it.metrics.store_accepted.get()).sum::<u64>(), 1);
    for proxy in proxies {
        proxy.stop().await;
    }
}

/// The admin addresses must be ones that no other test uses.
async fn start_peers(namesrv: &ScriptedPeer, addresses: [&str; 2]) -> Vec<Proxy> {
    let mut proxies = Vec::new();
    for address in addresses {
        proxies.push(start_peer(namesrv, address, addresses).await);
    }
    proxies
}

async fn start_peer(namesrv: &ScriptedPeer, address: &str, peers: [&str; 2]) -> Proxy {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let clock = TestClock::new();
    clock.set(BORN_MS + 1_000);
    let mut proxy = Proxy::with_settings(dir, vec![namesrv.address()], clock, |it| {
        it.admin = address.parse().unwrap();
        it.peers = peers.map(str::to_owned).into();
    })
    .await;
    proxy.ready().await;
    proxy
}
