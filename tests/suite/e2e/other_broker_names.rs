//! Moving messages to a cluster whose brokers have other names.

use super::address_server::run;
use super::harness::{Proxy, TestClock, hold_all, namesrv_for};
use super::recall::{ext_field, recall};
use super::timer_api::order;
use crate::support::client::RawClient;
use crate::support::peer::ScriptedPeer;

/// A proxy with two messages for `broker-a`, and one in front of `new-1` and `new-2`.
struct Migration {
    source: Proxy,
    target: Proxy,
    new_brokers: [ScriptedPeer; 2],
    clock: TestClock,
    dir: tempfile::TempDir,
    _servers: [ScriptedPeer; 4],
}

impl Migration {
    async fn start() -> Self {
        let clock = TestClock::new();
        let [a, b] = [ScriptedPeer::broker().await, ScriptedPeer::broker().await];
        let old =
            namesrv_for(&[("broker-a", 0, &a.address()), ("broker-b", 0, &b.address())]).await;
        let new_brokers = [ScriptedPeer::broker().await, ScriptedPeer::broker().await];
        let [first, second] = new_brokers.each_ref().map(ScriptedPeer::address);
        let new = namesrv_for(&[("new-1", 0, &first), ("new-2", 0, &second)]).await;
        let mut source = Proxy::start(old.address(), clock.clone()).await;
        let mut target = Proxy::start(new.address(), clock.clone()).await;
        source.ready().await;
        target.ready().await;
        let orders = vec![order(1, "close", 60_000), order(2, "close", 60_000)];
        hold_all(&mut source.client().await, orders).await;
        let dir = tempfile::tempdir().unwrap();
        Self { source, target, new_brokers, clock, dir, _servers: [a, b, old, new] }
    }

    async fn export(&self) -> String {
        let (_, lines) = self.source.get("/api/v1/export").await;
        let path = self.dir.path().join("export.jsonl");
        std::fs::write(&path, lines + r#"{"messages":2,"complete":true}"#).unwrap();
        path.to_str().unwrap().to_owned()
    }

    /// Cancels the messages, and returns the path of their backup.
    async fn backup(&self) -> String {
        let path = "/api/v1/timers?topic=Orders&from=-1h&to=1h";
        let (_, preview) = self.source.http_json("DELETE", path, "").await;
        let path = format!("{path}&confirm={}", preview["confirm"].as_str().unwrap());
        let (_, done) = self.source.http_json("DELETE", &path, "").await;
        let saved = self.source.dir().path().join("data").join(done["saved"].as_str().unwrap());
        saved.to_str().unwrap().to_owned()
    }

    /// Checks how many messages each new broker gets.
    async fn finish(self, expected: [usize; 2]) {
        self.target.pending(2).await;
        self.clock.advance(60_000);
        self.target.delivered(2).await;
        let count = |broker: &ScriptedPeer| {
            broker.requests_of(310).iter().filter(|it| it.ext("e") == "0").count()
        };
        assert_eq!(self.new_brokers.each_ref().map(count), expected);
        self.source.stop().await;
        self.target.stop().await;
    }
}

async fn admin(proxy: &Proxy, args: &[&str]) -> (String, bool) {
    run(&[args, &["--admin", &proxy.app.admin.to_string()]].concat()).await
}

const REMEDY: &str = "no broker broker-a in this cluster; run `redirect broker-a new-1` at the \
                      importing proxy";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn import_of_an_export_or_a_backup_applies_redirects() {
    for is_backup in [false, true] {
        let test = Migration::start().await;
        let file = if is_backup { test.backup().await } else { test.export().await };
        let (output, succeeded) = admin(&test.target, &["import", &file]).await;
        assert!(output.contains(REMEDY) && output.contains("new-2") && !succeeded, "{output}");

        assert!(admin(&test.target, &["redirect", "broker-a", "new-2"]).await.1);
        let (output, _) = admin(&test.target, &["import", &file]).await;
        assert!(output.contains("2 imported"), "{output}");
        // The messages now belong to the new broker, and are still recognized.
        assert!(admin(&test.target, &["redirect", "broker-a", "off"]).await.1);
        let (output, _) = admin(&test.target, &["import", &file]).await;
        assert!(output.contains("0 imported, 2 already held"), "{output}");
        test.finish([0, 2]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evacuation_applies_the_redirects_of_both_proxies() {
    let test = Migration::start().await;
    assert!(admin(&test.source, &["redirect", "broker-a", "broker-b"]).await.1);
    let evacuate = ["evacuate", "--to", &test.target.app.admin.to_string()];
    let (output, succeeded) = admin(&test.source, &evacuate).await;
    assert!(output.contains(REMEDY) && !succeeded, "{output}");
    test.source.pending(2).await;

    assert!(admin(&test.target, &["redirect", "broker-b", "new-2"]).await.1);
    let (output, succeeded) = admin(&test.source, &evacuate).await;
    assert!(succeeded, "{output}");
    test.source.pending(0).await;
    test.finish([0, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_from_chooses_another_broker_and_says_so() {
    let test = Migration::start().await;
    let file = test.backup().await;
    let namesrv = test.target.app.namesrv.to_string();
    let (output, succeeded) = run(&["send", "--from", &file, "--namesrv", &namesrv]).await;
    assert!(output.contains("sent to queue 0 of new-1") && succeeded, "{output}");
    test.finish([2, 0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recall_handle_stays_valid_under_another_broker_name() {
    let test = Migration::start().await;
    let sent = test.source.client().await.call(order(3, "close", 60_000), 1).await;
    let (_, lines) = test.source.get("/api/v1/export").await;
    assert!(admin(&test.target, &["redirect", "broker-a", "new-2"]).await.1);
    assert_eq!(test.target.http("POST", "/api/v1/import", &lines).await.0, 200);
    test.target.pending(3).await;

    let handle = ext_field(&sent, "recallHandle");
    let mut client = RawClient::connect(test.target.port_of("new-2", 0)).await;
    let recalled = recall(&mut client, "Orders", &handle).await;
    assert_eq!(recalled.header.code, 0, "{recalled:?}");
    drop(client);
    test.finish([0, 2]).await;
}
