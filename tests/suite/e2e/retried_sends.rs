//! A cancel or reschedule covers the copies that a producer's retries have left, at any proxy.

mod overtaken;
mod recalls;

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::{Value, json};

use super::harness::{Proxy, START, TestClock, hold_all, namesrv_for};
use super::timer_api::{outcomes, run_cli};
use crate::support::client::send_v2;
use crate::support::peer::ScriptedPeer;
use crate::support::with_timeout;

const HOUR: i64 = 3_600_000;
/// The time between a send and its retry.
const TIMEOUT: i64 = 3_000;

/// Proxies of which each has the earlier ones as its peers.
struct Proxies {
    all: Vec<Proxy>,
    clock: TestClock,
    _cluster: [ScriptedPeer; 2],
}

impl Proxies {
    async fn start(count: usize) -> Self {
        let broker = ScriptedPeer::broker().await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let clock = TestClock::new();
        let mut all: Vec<Proxy> = Vec::new();
        for _ in 0..count {
            let peers = all.iter().map(|it| it.app.admin.to_string()).collect();
            let change = |settings: &mut Settings| {
                settings.peers = peers;
                settings.history = Duration::from_secs(48 * 3_600);
            };
            let dir = Arc::new(tempfile::tempdir().unwrap());
            let servers = vec![namesrv.address()];
            let mut proxy = Proxy::with_settings(dir, servers, clock.clone(), change).await;
            proxy.ready().await;
            all.push(proxy);
        }
        Self { all, clock, _cluster: [broker, namesrv] }
    }

    /// The proxy that knows all others.
    fn last(&self) -> &Proxy {
        self.all.last().unwrap()
    }

    async fn send(&self, at: usize, key: &str, delay_ms: i64) -> Command {
        self.hold(at, delayed(key, delay_ms)).await
    }

    async fn hold(&self, at: usize, send: Command) -> Command {
        let response = self.all[at].client().await.call(send, 1).await;
        assert_eq!(response.header.code, 0, "{response:?}");
        response
    }

    /// Returns the ids of the first attempt and of the retry.
    async fn send_twice(
        &self,
        [first, second]: [usize; 2],
        key: &str,
        delay_ms: i64,
    ) -> [String; 2] {
        let copy = id_of(&self.send(first, key, delay_ms).await);
        self.clock.advance(TIMEOUT);
        [copy, id_of(&self.send(second, key, delay_ms).await)]
    }

    /// Repeats the request until it is complete, which can take a while on a busy machine.
    async fn change(&self, method: &str, path: &str, body: &str) -> Value {
        let path = format!("/api/v1/timers{path}");
        with_timeout(&format!("a complete result of {method} {path}"), async {
            loop {
                let (status, response) = self.last().http_json(method, &path, body).await;
                assert!(matches!(status, 200 | 503), "{response}");
                if response["complete"] == true {
                    return response;
                }
            }
        })
        .await
    }

    async fn cancel(&self, id: &str) -> Value {
        self.change("DELETE", &format!("/{id}"), "").await
    }

    /// Returns the code and the remark.
    async fn recall(&self, sent: &Command) -> (i32, String) {
        let handle = field(sent, "recallHandle");
        let ext = [("topic", "Orders"), ("recallHandle", &handle)];
        let recall = Command::request(370, &ext, bytes::Bytes::new());
        let header = self.last().client().await.call(recall, 1).await.header;
        (header.code, String::from_utf8(header.remark.unwrap_or_default().to_vec()).unwrap())
    }

    async fn pending(&self, expected: &[i64]) {
        for (proxy, count) in self.all.iter().zip(expected) {
            proxy.pending(*count).await;
        }
    }

    async fn stop(self) {
        for proxy in self.all.into_iter().rev() {
            proxy.stop().await;
        }
    }
}

fn delayed(key: &str, delay_ms: i64) -> Command {
    send_v2("Orders", 0, &format!("UNIQ_KEY\u{1}{key}\u{2}TIMER_DELAY_MS\u{1}{delay_ms}"), "x")
}

/// A send whose due time the application has computed just before `born_ms`.
fn absolute(key: &str, born_ms: i64, due_ms: i64) -> Command {
    let properties = format!("UNIQ_KEY\u{1}{key}\u{2}__STARTDELIVERTIME\u{1}{due_ms}");
    let mut send = send_v2("Orders", 0, &properties, "x");
    send.header.ext.set("g".into(), born_ms.to_string().into());
    send
}

fn field(response: &Command, name: &str) -> String {
    String::from_utf8(response.header.ext.get(name).unwrap().to_vec()).unwrap()
}

fn id_of(response: &Command) -> String {
    field(response, "msgId")[16..].to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_by_id_covers_copies_at_any_proxy_but_not_another_delay() {
    let proxies = Proxies::start(3).await;
    for (number, places) in [[2, 2], [0, 2], [2, 0], [0, 1], [1, 1]].into_iter().enumerate() {
        let key = format!("A{number}");
        let [copy, id] = proxies.send_twice(places, &key, HOUR).await;
        proxies.send(0, &key, 2 * HOUR).await;
        for _ in 0..2 {
            let response = proxies.cancel(&id).await;
            assert_eq!(outcomes(&response), ["never"]);
            assert_eq!(response["messages"][0]["copies"], json!([copy]), "{places:?}");
            assert!(response["messages"][0]["send"].is_null());
        }
    }
    proxies.pending(&[5, 0, 0]).await;
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reschedule_moves_the_copies_and_keeps_another_delay_separate() {
    let proxies = Proxies::start(2).await;
    let [copy, id] = proxies.send_twice([0, 1], "A", HOUR).await;
    let separate = id_of(&proxies.send(0, "A", 2 * HOUR).await);
    let due_ms = START + 5 * HOUR;
    for id in [&id, &separate] {
        let body = json!({ "due": due_ms }).to_string();
        assert_eq!(outcomes(&proxies.change("PATCH", &format!("/{id}"), &body).await), ["moved"]);
    }
    let (_, found) = proxies.all[0].json(&format!("/api/v1/timers/{copy}")).await;
    assert_eq!(found["messages"][0]["dueMs"], due_ms);
    // This proxy has no peers, so the copies now have different due times.
    let path = format!("/api/v1/timers/{copy}");
    let (_, alone) = proxies.all[0].http_json("PATCH", &path, r#"{"due": "7h"}"#).await;
    assert_eq!(outcomes(&alone), ["moved"]);

    assert_eq!(proxies.cancel(&id).await["messages"][0]["copies"], json!([copy]));
    proxies.pending(&[1, 0]).await;
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delivered_copy_is_too_late_and_a_delivered_message_still_has_its_copy_cancelled() {
    let proxies = Proxies::start(2).await;
    for (number, at) in [0, 1].into_iter().enumerate() {
        let [copy, id] = proxies.send_twice([at, 1], &format!("A{number}"), 10_000).await;
        proxies.clock.advance(10_000 - TIMEOUT);
        proxies.all[at].delivered(1).await;
        let named = if number == 0 { &id } else { &copy };
        for _ in 0..2 {
            assert_eq!(outcomes(&proxies.cancel(named).await), ["delivered"]);
        }
        proxies.pending(&[0, 0]).await;
        let (_, text) = proxies.last().http("POST", "/api/v1/timers/cancel", &id).await;
        assert_eq!(text, format!("delivered {id}\n"));
    }
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_only_the_history_has_still_counts() {
    let proxies = Proxies::start(1).await;
    let proxy = proxies.last();
    let [copy, id] = proxies.send_twice([0, 0], "A", HOUR - 1_000).await;
    proxies.clock.set(START + HOUR);
    proxy.delivered(1).await;
    assert_eq!(proxy.http("PUT", "/api/v1/pauses?topic=Orders", r#"{"for": "24h"}"#).await.0, 200);
    // Fills the segment that has the first record.
    let filler = send_v2("Other", 0, "TIMER_DELAY_SEC\u{1}864000", vec![0; 1 << 20]);
    let mut client = proxy.client().await;
    for _ in 0..66 {
        // A busy disk rejects the send, or leaves it unconfirmed.
        let hold = async { while client.call(filler.clone(), 1).await.header.code == 2 {} };
        with_timeout("a stored filler", hold).await;
    }
    drop(client);
    let path = format!("/api/v1/timers/{copy}");
    with_timeout("the removal of the record", async {
        while proxy.json(&path).await.1["messages"][0]["historyOnly"] != true {
            proxies.clock.advance(5_000);
        }
    })
    .await;

    // Without its content, the other one may as well be a different message.
    assert_eq!(outcomes(&proxies.cancel(&copy).await), ["delivered"]);
    proxy.pending(67).await;
    assert_eq!(outcomes(&proxies.cancel(&id).await), ["delivered"]);
    proxy.pending(66).await;
    assert_eq!(outcomes(&proxies.cancel("A").await), ["never", "delivered"]);
    assert_eq!(proxy.http("POST", "/api/v1/timers/cancel", "A").await.1, "delivered A\n");
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_cancels_ranges_and_recalls_cover_copies() {
    let proxies = Proxies::start(2).await;
    let [_, first] = proxies.send_twice([0, 1], "A", HOUR).await;
    let [_, second] = proxies.send_twice([1, 0], "B", HOUR).await;
    let ids = format!("{first}\n{second}");
    let (_, text) = proxies.last().http("POST", "/api/v1/timers/cancel", &ids).await;
    assert_eq!(text, format!("never {first}\nnever {second}\n"));
    proxies.pending(&[0, 0]).await;

    let [_, outside] = proxies.send_twice([0, 1], "C", HOUR).await;
    let range = format!("?topic=Orders&to={}", proxies.clock.now() + HOUR);
    let (_, preview) =
        proxies.last().http_json("DELETE", &format!("/api/v1/timers{range}"), "").await;
    assert_eq!(preview["count"], 1, "{preview}");
    let confirm = format!("{range}&confirm={}", preview["confirm"].as_str().unwrap());
    let response = proxies.change("DELETE", &confirm, "").await;
    assert_eq!(response["messages"][0]["copies"], json!([outside]));
    proxies.pending(&[0, 0]).await;

    proxies.send(0, "D", HOUR).await;
    proxies.clock.advance(TIMEOUT);
    assert_eq!(proxies.recall(&proxies.send(1, "D", HOUR).await).await.0, 0);
    proxies.pending(&[0, 0]).await;
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shift_moves_each_copy_once() {
    let proxies = Proxies::start(2).await;
    let start_ms = proxies.clock.now();
    // Both attempts of A are selected, but only the first one of B.
    proxies.send_twice([0, 1], "A", HOUR).await;
    proxies.send_twice([1, 0], "B", HOUR).await;
    let end_ms = start_ms + HOUR + TIMEOUT + 1;
    let path = format!("/api/v1/selection?topic=Orders&to={end_ms}&by=1h");
    let proxy = proxies.last();
    let (_, preview) = proxy.json(&format!("{path}&preview=true")).await;
    assert_eq!(preview["matched"], 3, "{preview}");
    let confirm = format!("{path}&confirm={}", preview["confirm"].as_str().unwrap());
    for _ in 0..2 {
        let (_, response) = proxy.http_json("PATCH", &confirm, "").await;
        assert_eq!(outcomes(&response), ["moved"; 3], "{response}");
        let (_, page) = proxy.json("/api/v1/timers?topic=Orders").await;
        let due_times = page["messages"].as_array().unwrap().iter();
        let due_times = due_times.map(|it| it["dueMs"].as_i64().unwrap() - start_ms - 2 * HOUR);
        assert_eq!(Vec::from_iter(due_times), [0, TIMEOUT, TIMEOUT, 2 * TIMEOUT]);
    }
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_peer_may_hold_a_copy() {
    let mut proxies = Proxies::start(2).await;
    let [_, id] = proxies.send_twice([0, 1], "A", HOUR).await;
    proxies.all.remove(0).stop().await;
    let (code, text) = run_cli(proxies.last(), &["cancel", &id, "--json"]).await;
    assert!(code == 1 && text.contains(r#""complete": false"#), "{code} {text}");
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_messages_than_retries_can_leave_are_not_cancelled_as_copies() {
    let proxies = Proxies::start(1).await;
    let id = id_of(&proxies.send(0, "A", HOUR).await);
    hold_all(&mut proxies.last().client().await, vec![delayed("A", HOUR); 101]).await;
    let (code, text) = run_cli(proxies.last(), &["cancel", &id]).await;
    assert!(code == 1 && text.contains("more than 100 other messages"), "{code} {text}");
    proxies.pending(&[101]).await;
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reused_message_object_with_other_content_is_not_a_copy() {
    let proxies = Proxies::start(2).await;
    for (key, is_bulk) in [("A", false), ("B", true)] {
        let [copy, id] = proxies.send_twice([0, 1], key, HOUR).await;
        let common = format!("UNIQ_KEY\u{1}{key}\u{2}TIMER_DELAY_MS\u{1}{HOUR}");
        let others = [("", "y"), ("\u{2}KEYS\u{1}other", "x"), ("\u{2}TAGS\u{1}other", "x")];
        for proxy in &proxies.all {
            let send =
                |(property, body)| send_v2("Orders", 0, &format!("{common}{property}"), body);
            hold_all(&mut proxy.client().await, others.map(send).into()).await;
        }
        if is_bulk {
            let (_, text) = proxies.last().http("POST", "/api/v1/timers/cancel", &id).await;
            assert_eq!(text, format!("never {id}\n"));
        } else {
            assert_eq!(proxies.cancel(&id).await["messages"][0]["copies"], json!([copy]));
        }
    }
    proxies.pending(&[6, 6]).await;
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_with_a_recomputed_due_time_is_a_copy_but_a_slightly_longer_delay_is_not() {
    let proxies = Proxies::start(2).await;
    for (key, at, is_recall) in [("A", 0, false), ("B", 1, false), ("C", 0, true), ("D", 1, true)] {
        // The proxies were frozen, and accept all of these at once.
        let copy = proxies.hold(at, absolute(key, START, START + HOUR - 20)).await;
        let born_ms = START + TIMEOUT;
        let sent = proxies.hold(1, absolute(key, born_ms, born_ms + HOUR)).await;
        proxies.hold(0, absolute(key, born_ms + 5, born_ms + 5 + HOUR + 200)).await;
        if is_recall {
            assert_eq!(proxies.recall(&sent).await.0, 0);
        } else {
            let response = proxies.cancel(&id_of(&sent)).await;
            assert_eq!(response["messages"][0]["copies"], json!([id_of(&copy)]));
        }
    }
    proxies.pending(&[4, 0]).await;
    proxies.stop().await;
}

fn with_body(send: Command, body: &'static str) -> Command {
    Command { body: body.into(), ..send }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recall_leaves_the_other_uses_of_a_message_object_alone() {
    let proxies = Proxies::start(2).await;
    for (key, owner, other) in [("A", 0, 0), ("B", 1, 1), ("C", 0, 1), ("D", 1, 0)] {
        proxies.send(other, key, HOUR).await;
        proxies.clock.advance(TIMEOUT);
        let sent = proxies.send(owner, key, HOUR).await;
        proxies.clock.advance(1);
        let id = id_of(&proxies.hold(other, with_body(delayed(key, HOUR), "y")).await);
        proxies.change("PATCH", &format!("/{id}"), r#"{"due": "5h"}"#).await;
        for _ in 0..2 {
            assert_eq!(proxies.recall(&sent).await, (0, String::new()), "{key}");
        }
    }
    proxies.pending(&[2, 2]).await;
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recall_cancels_nothing_if_it_names_different_messages() {
    let proxies = Proxies::start(2).await;
    for (key, at) in [("A", 0), ("B", 1)] {
        let sent = proxies.send(at, key, HOUR).await;
        let other = proxies.hold(at, with_body(delayed(key, HOUR), "y")).await;
        let (code, remark) = proxies.recall(&sent).await;
        assert!(code == 2 && remark.contains("different content"), "{code} {remark}");
        let cancel = send_v2("Orders", 0, &format!("TIMER_DEL_UNIQKEY\u{1}{key}"), "x");
        assert_eq!(proxies.last().client().await.call(cancel, 1).await.header.code, 2);
        proxies.all[at].pending(2).await;
        proxies.cancel(&id_of(&other)).await;
        assert_eq!(proxies.recall(&sent).await.0, 0);
        proxies.pending(&[0, 0]).await;
    }
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recall_works_however_many_completed_messages_had_its_key() {
    let proxies = Proxies::start(1).await;
    let proxy = proxies.last();
    hold_all(&mut proxy.client().await, vec![delayed("A", 1_000); 10_500]).await;
    proxies.clock.advance(HOUR);
    proxy.delivered(10_500).await;
    // The first one is due so soon that the history may have a copy.
    for delay_ms in [1_000, HOUR] {
        let sent = proxies.send(0, "A", delay_ms).await;
        for _ in 0..2 {
            // The first search for a much-used key can time out on a busy machine.
            with_timeout("a recall", async { while proxies.recall(&sent).await.0 != 0 {} }).await;
            proxies.pending(&[0]).await;
        }
    }
    proxies.send(0, "A", HOUR).await;
    let cancel = send_v2("Orders", 0, "TIMER_DEL_UNIQKEY\u{1}A", "x");
    assert_eq!(proxy.client().await.call(cancel, 1).await.header.code, 0);
    proxies.pending(&[0]).await;
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelling_send_with_a_due_time_leaves_other_messages_at_peers_alone() {
    let proxies = Proxies::start(2).await;
    for (key, owner, other) in [("A", 0, 1), ("B", 1, 0)] {
        let cancel = async |due_ms: i64| {
            let properties =
                format!("TIMER_DELIVER_MS\u{1}{due_ms}\u{2}TIMER_DEL_UNIQKEY\u{1}{key}");
            proxies.hold(1, send_v2("Orders", 0, &properties, "x")).await;
        };
        proxies.send(owner, key, HOUR).await;
        proxies.hold(other, with_body(delayed(key, 2 * HOUR), "y")).await;
        cancel(START + HOUR).await;
        proxies.all[owner].pending(0).await;
        proxies.all[other].pending(1).await;
        // No message has this due time, so the key decides.
        cancel(START + 5 * HOUR).await;
        proxies.pending(&[0, 0]).await;
    }
    proxies.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recall_leaves_a_message_alone_that_was_rescheduled_to_its_due_time() {
    let proxies = Proxies::start(1).await;
    let other = id_of(&proxies.send(0, "A", 2 * HOUR).await);
    let sent = proxies.send(0, "A", HOUR).await;
    let body = json!({ "due": START + HOUR }).to_string();
    proxies.change("PATCH", &format!("/{other}"), &body).await;
    assert_eq!(proxies.recall(&sent).await.0, 0);
    let (_, found) = proxies.last().json(&format!("/api/v1/timers/{other}")).await;
    assert_eq!(found["messages"][0]["state"], "pending");
    proxies.pending(&[1]).await;
    proxies.stop().await;
}
