//! A cancel reports success only if nothing was attempted and nothing remains.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::remoting::command::Command;
use tempfile::TempDir;

use super::harness::{Proxy, START, TestClock, body_of, hold_all, namesrv_for, until};
use super::peers::call_all_peers;
use super::timer_api::{outcomes, run_cli};
use crate::support::client::send_v2;
use crate::support::peer::{Act, Reply, ScriptedPeer, without_acl};
use crate::support::with_timeout;

const MINUTE: i64 = 60_000;

fn delayed(key: &str, queue: i32, delay_ms: i64) -> Command {
    let properties =
        format!("UNIQ_KEY\u{1}{key}\u{2}KEYS\u{1}all\u{2}TIMER_DELAY_MS\u{1}{delay_ms}");
    send_v2("Orders", queue, &properties, key.to_owned())
}

/// A broker that takes every send and never responds, until `is_busy` is set.
struct Unconfirming {
    broker: ScriptedPeer,
    namesrv: ScriptedPeer,
    is_busy: Arc<AtomicBool>,
    clock: TestClock,
    dir: Arc<TempDir>,
}

impl Unconfirming {
    async fn start() -> Self {
        let is_busy = Arc::new(AtomicBool::new(false));
        let busy = Arc::clone(&is_busy);
        let broker = ScriptedPeer::start(without_acl(move |seen| match seen.code() {
            10 | 310 if busy.load(Ordering::SeqCst) => Act::Reply(Reply::code(2)),
            10 | 310 => Act::Never,
            _ => Act::Reply(Reply::code(0)),
        }))
        .await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let dir = Arc::new(tempfile::tempdir().unwrap());
        Self { broker, namesrv, is_busy, clock: TestClock::new(), dir }
    }

    async fn proxy_in(&self, dir: &Arc<TempDir>) -> Proxy {
        let small = |settings: &mut Settings| settings.near_memory = 64 << 10;
        let servers = vec![self.namesrv.address()];
        let mut proxy =
            Proxy::with_settings(Arc::clone(dir), servers, self.clock.clone(), small).await;
        proxy.ready().await;
        proxy
    }

    /// The bodies of the sends so far.
    fn received(&self) -> HashSet<String> {
        self.broker.requests_of(310).iter().map(body_of).collect()
    }

    /// Lets the sends in flight time out, and rejects all later ones.
    async fn fail_attempts(&self, proxy: &Proxy) {
        self.is_busy.store(true, Ordering::SeqCst);
        let metrics = &proxy.metrics;
        let has_failed = || proxy.retries("timeout") > 0 && metrics.dispatch_in_flight.get() == 0;
        until("the attempts to time out", has_failed).await;
    }
}

/// Returns the outcome of each key.
async fn cancel_all(proxy: &Proxy, keys: &[String]) -> Vec<String> {
    let (status, text) = proxy.http("POST", "/api/v1/timers/cancel", &keys.join("\n")).await;
    assert_eq!(status, 200, "{text}");
    text.lines().map(|it| it.split(' ').next().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_pressure_does_not_forget_an_attempt() {
    let cluster = Unconfirming::start().await;
    let proxy = cluster.proxy_in(&cluster.dir).await;
    let keys: Vec<_> = (0..1_000).map(|number| format!("A{number}")).collect();
    let sends = (0..).zip(&keys).map(|(at, key)| delayed(key, at % 8, 60 * MINUTE));
    let mut client = proxy.client().await;
    hold_all(&mut client, sends.collect()).await;
    cluster.clock.advance(59 * MINUTE);
    until("the slot file to be loaded", || proxy.metrics.store_near.get() == 1_000).await;
    cluster.clock.advance(2 * MINUTE);
    until("several attempts per lane", || cluster.received().len() >= 16).await;
    let attempted = cluster.received();
    cluster.fail_attempts(&proxy).await;
    // These fill the memory, and leave each lane a share of one message.
    let other = |at: i32| send_v2(&format!("Other{}", at % 33), at % 8, "DELAY\u{1}5", "x");
    for at in 0..600 {
        assert_eq!(client.call(other(at), at).await.header.code, 0);
    }
    until("a spill", || proxy.metrics.dispatch_overdue.get() < 1_000).await;

    let results = cancel_all(&proxy, &keys).await;
    let wrong =
        keys.iter().zip(&results).filter(|(key, it)| attempted.contains(*key) && *it != "maybe");
    assert_eq!(wrong.count(), 0, "of {} attempted messages", attempted.len());
    assert_eq!(results[999], "never");
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_does_not_forget_an_attempt() {
    let cluster = Unconfirming::start().await;
    let source = cluster.proxy_in(&cluster.dir).await;
    let sends = vec![delayed("attempted", 0, MINUTE), delayed("later", 0, 60 * MINUTE)];
    hold_all(&mut source.client().await, sends).await;
    cluster.clock.advance(MINUTE);
    until("the attempt", || cluster.received().contains("attempted")).await;
    let (_, export) = source.get("/api/v1/export").await;

    let target = cluster.proxy_in(&Arc::new(tempfile::tempdir().unwrap())).await;
    assert_eq!(target.http("PUT", "/api/v1/pauses?topic=Orders", r#"{"for": "2h"}"#).await.0, 200);
    with_timeout("the import", async {
        while target.metrics.store_pending.get() < 2 {
            target.http("POST", "/api/v1/import", &export).await;
        }
    })
    .await;
    let keys = ["attempted", "later"].map(str::to_owned);
    assert_eq!(cancel_all(&target, &keys).await, ["maybe", "never"]);
    cluster.fail_attempts(&source).await;
    source.stop().await;
    target.stop().await;
}

fn copy_of(dir: &TempDir) -> Arc<TempDir> {
    let copy = tempfile::tempdir().unwrap();
    let mut command = std::process::Command::new("cp");
    command.arg("-a").arg(dir.path().join("data")).arg(copy.path());
    // A temporary file may vanish meanwhile.
    command.output().unwrap();
    Arc::new(copy)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_with_the_clock_set_back_does_not_forget_an_attempt() {
    let cluster = Unconfirming::start().await;
    let proxy = cluster.proxy_in(&cluster.dir).await;
    let sends = vec![delayed("attempted", 0, 2 * MINUTE), delayed("later", 0, 60 * MINUTE)];
    hold_all(&mut proxy.client().await, sends).await;
    cluster.clock.advance(2 * MINUTE);
    until("the attempt", || cluster.received().contains("attempted")).await;
    let crashed = copy_of(&cluster.dir);
    cluster.clock.set(START);
    cluster.fail_attempts(&proxy).await;
    let pause = r#"{"for": "2h"}"#;
    assert_eq!(proxy.http("PUT", "/api/v1/pauses?topic=Orders", pause).await.0, 200);
    proxy.stop().await;

    for dir in [&crashed, &cluster.dir] {
        // The bound must outlast a process that attempts nothing, and not apply to its messages.
        let proxy = cluster.proxy_in(dir).await;
        hold_all(&mut proxy.client().await, vec![delayed("new", 0, MINUTE)]).await;
        proxy.stop().await;
        let proxy = cluster.proxy_in(dir).await;
        let keys = ["attempted", "later", "new"].map(str::to_owned);
        assert_eq!(cancel_all(&proxy, &keys).await, ["maybe", "never", "never"]);
        proxy.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_attempt_bound_does_not_rule_out_an_attempt() {
    let cluster = Unconfirming::start().await;
    let proxy = cluster.proxy_in(&cluster.dir).await;
    hold_all(&mut proxy.client().await, vec![delayed("old", 0, 60 * MINUTE)]).await;
    proxy.stop().await;
    std::fs::remove_file(cluster.dir.path().join("data/attempts.json")).unwrap();
    let proxy = cluster.proxy_in(&cluster.dir).await;
    hold_all(&mut proxy.client().await, vec![delayed("new", 0, MINUTE)]).await;
    proxy.stop().await;
    let proxy = cluster.proxy_in(&cluster.dir).await;
    assert_eq!(cancel_all(&proxy, &["old", "new"].map(str::to_owned)).await, ["maybe", "never"]);
    proxy.stop().await;
}

async fn pause_orders(proxy: &Proxy, duration: &str) {
    let body = format!(r#"{{"for": "{duration}"}}"#);
    assert_eq!(proxy.http("PUT", "/api/v1/pauses?topic=Orders", &body).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_that_expired_while_the_clock_was_ahead_does_not_hide_an_attempt() {
    let cluster = Unconfirming::start().await;
    let proxy = cluster.proxy_in(&cluster.dir).await;
    hold_all(&mut proxy.client().await, vec![delayed("attempted", 0, 2 * MINUTE)]).await;
    pause_orders(&proxy, "1m").await;
    cluster.clock.advance(2 * MINUTE);
    until("the attempt", || cluster.received().contains("attempted")).await;
    let crashed = copy_of(&cluster.dir);
    cluster.clock.set(START);
    cluster.fail_attempts(&proxy).await;
    pause_orders(&proxy, "2h").await;
    proxy.stop().await;

    let mut results = Vec::new();
    for dir in [&crashed, &cluster.dir] {
        cluster.proxy_in(dir).await.stop().await;
        let proxy = cluster.proxy_in(dir).await;
        results.extend(cancel_all(&proxy, &["attempted".into()]).await);
        proxy.stop().await;
    }
    assert_eq!(results, ["maybe", "maybe"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_extended_pause_still_rules_out_an_attempt() {
    let cluster = Unconfirming::start().await;
    let proxy = cluster.proxy_in(&cluster.dir).await;
    hold_all(&mut proxy.client().await, vec![delayed("waiting", 0, MINUTE)]).await;
    pause_orders(&proxy, "1h").await;
    cluster.clock.advance(2 * MINUTE);
    pause_orders(&proxy, "2h").await;
    proxy.stop().await;
    let proxy = cluster.proxy_in(&cluster.dir).await;
    assert_eq!(cancel_all(&proxy, &["waiting".into()]).await, ["never"]);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_reaches_its_limit_is_incomplete() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let owner = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let mut other = Proxy::with_settings(dir, vec![namesrv.address()], TestClock::new(), |it| {
        it.peers = vec![owner.app.admin.to_string()];
    })
    .await;
    other.ready().await;
    let sends = (0..10_500).map(|number| delayed(&format!("A{number}"), 0, MINUTE));
    hold_all(&mut owner.client().await, sends.collect()).await;
    let (_, found) = owner.json("/api/v1/timers?topic=Orders&key=all").await;
    assert_eq!(found["more"], true);

    let range = "/api/v1/timers?topic=Orders&to=2h";
    let token = async |proxy: &Proxy| {
        let (_, preview) = proxy.http_json("DELETE", range, "").await;
        preview["confirm"].as_str().unwrap_or_else(|| panic!("{preview}")).to_owned()
    };
    let first = token(&other).await;
    let (_, response) = other.http_json("DELETE", &format!("{range}&confirm={first}"), "").await;
    assert_eq!(
        [&response["complete"], &response["more"]],
        [false, true],
        "{:.300}",
        response.to_string()
    );
    assert_eq!(outcomes(&response), ["never"; 10_000]);
    for (token, code, remaining) in [(first, 1, 500), (token(&owner).await, 0, 0)] {
        let args = ["cancel", "--topic", "Orders", "--to", "2h", "--confirm", &token];
        let (actual, text) = run_cli(&owner, &args).await;
        assert_eq!((actual, text.contains("more messages remain")), (code, remaining > 0));
        owner.pending(remaining).await;
    }
    other.stop().await;
    owner.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_range_is_incomplete_if_a_peer_missed_its_preview() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    // No other test uses this address, so it can be in the peer list before its proxy starts.
    let address = "127.31.7.51:9878";
    let start = async |change: &(dyn Fn(&mut Settings) + Sync)| {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        let servers = vec![namesrv.address()];
        let mut proxy = Proxy::with_settings(dir, servers, TestClock::new(), change).await;
        proxy.ready().await;
        hold_all(&mut proxy.client().await, vec![delayed("", 0, MINUTE)]).await;
        proxy
    };
    let proxy = start(&|it| it.peers = vec![address.to_owned()]).await;
    let range = "/api/v1/timers?topic=Orders&to=2h";
    let (_, preview) = proxy.http_json("DELETE", range, "").await;
    assert_eq!(preview["count"], 1, "{preview}");

    let peer = start(&|it| it.admin = address.parse().unwrap()).await;
    let confirm = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
    let response = call_all_peers(&proxy, "DELETE", &confirm, "").await;
    assert_eq!(outcomes(&response), ["never"]);
    assert_eq!(response["complete"], false, "{response}");
    peer.pending(1).await;
    proxy.stop().await;
    peer.stop().await;
}

fn far_files(dir: &TempDir, extension: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir.path().join("data/far")).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|it| it == extension)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_is_undecided_if_it_may_match_a_message_that_is_set_aside() {
    let test = Unconfirming::start().await;
    let proxy = test.proxy_in(&test.dir).await;
    let sends = [("A", 60), ("B", 60), ("C", 60), ("D", 300), ("E", 300)];
    let sends = sends.map(|(key, minutes)| delayed(key, 0, minutes * MINUTE));
    hold_all(&mut proxy.client().await, sends.into()).await;
    // A start moves everything from the log to the slot files.
    let restart = async |proxy: Proxy, extension| {
        proxy.stop().await;
        let proxy = test.proxy_in(&test.dir).await;
        let is_written = || !far_files(&test.dir, extension).is_empty();
        until("a checkpoint", || is_written() && proxy.metrics.store_checkpoints.get() >= 2).await;
        proxy
    };
    let proxy = restart(proxy, "slot").await;
    assert_eq!(cancel_all(&proxy, &["A".into()]).await, ["never"]);
    restart(proxy, "cancels").await.stop().await;
    for path in [far_files(&test.dir, "ends"), far_files(&test.dir, "cancels")].concat() {
        std::fs::remove_file(path).unwrap();
    }

    let proxy = test.proxy_in(&test.dir).await;
    let send = send_v2("Orders", 0, "KEYS\u{1}later\u{2}TIMER_DELAY_SEC\u{1}90000", "x");
    hold_all(&mut proxy.client().await, vec![send]).await;
    let decided = async |path: &str| loop {
        let (status, response) = proxy.http_json("DELETE", path, "").await;
        if status == 200 {
            return response;
        }
    };
    // No copy of this one can be in that slot.
    assert_eq!(outcomes(&with_timeout("a cancel", decided("/api/v1/timers/D")).await), ["never"]);
    let by_key = with_timeout("a cancel", decided("/api/v1/timers?topic=Orders&key=later")).await;
    assert_eq!(outcomes(&by_key), ["never", "undecided"]);
    assert_eq!(by_key["complete"], false);
    let (_, text) = proxy.http("POST", "/api/v1/timers/cancel?topic=Orders", "later\nnone").await;
    assert_eq!(text, "undecided later\nundecided none\n");
    let (_, text) = proxy.http("DELETE", "/api/v1/timers?topic=Orders&to=10h", "").await;
    assert!(text.contains("are set aside"), "{text}");
    proxy.stop().await;
}
