//! Finding, cancelling and rescheduling held messages through the admin API and the CLI.

use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::{Value, json};

use super::address_server::until_json;
use super::harness::{Proxy, START, TestClock, hold_all, until};
use crate::support::client::send_v2;
use crate::support::peer::{Act, ScriptedPeer, without_acl};
use crate::support::refusing_address;

pub(crate) fn order(number: u32, tag: &str, delay_ms: u32) -> Command {
    let properties = format!(
        "KEYS\u{1}order-{number} shop-1\u{2}TAGS\u{1}{tag}\u{2}UNIQ_KEY\u{1}AC11{number:04}{tag}\u{2}\
         TIMER_DELAY_MS\u{1}{delay_ms}"
    );
    send_v2("Orders", 0, &properties, "x")
}

pub(crate) fn outcomes(response: &Value) -> Vec<&str> {
    let messages = response["messages"].as_array().unwrap_or_else(|| panic!("{response}"));
    messages.iter().map(|message| message["outcome"].as_str().unwrap()).collect()
}

pub(crate) fn states(response: &Value) -> Vec<&str> {
    let messages = response["messages"].as_array().unwrap_or_else(|| panic!("{response}"));
    messages.iter().map(|message| message["state"].as_str().unwrap()).collect()
}

const BY_KEY: &str = "/api/v1/timers?topic=Orders&key=order-7";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_by_key_prevents_delivery() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let far = 86_400_000;
    let sends =
        vec![order(7, "close", 1_800_000), order(7, "remind", far), order(8, "close", 1_000)];
    hold_all(&mut client, sends).await;

    let (status, found) = proxy.http_json("GET", BY_KEY, "").await;
    assert_eq!((status, states(&found)), (200, vec!["pending", "pending"]));
    let first = &found["messages"][0];
    for (field, value) in [
        ("topic", json!("Orders")),
        ("tag", json!("close")),
        ("keys", json!("order-7 shop-1")),
        ("uniqueKey", json!("AC110007close")),
        ("broker", json!("broker-a")),
        ("dueMs", json!(START + 1_800_000)),
        ("due", json!("2027-01-15T08:30:00.000Z")),
    ] {
        assert_eq!(first[field], value, "{field}");
    }
    let (_, closed) = proxy.http_json("DELETE", &format!("{BY_KEY}&tag=close"), "").await;
    assert_eq!(outcomes(&closed), ["never"]);
    // Without the tag, it cancels the second message. A repeated request reports both.
    assert_eq!(outcomes(&proxy.http_json("DELETE", BY_KEY, "").await.1), ["never"]);
    let (_, both) = proxy.http_json("DELETE", BY_KEY, "").await;
    assert_eq!((&both["by"], outcomes(&both)), (&json!("key"), vec!["never", "never"]));
    assert_eq!(states(&proxy.http_json("GET", BY_KEY, "").await.1), ["cancelled", "cancelled"]);
    proxy.pending(1).await;

    clock.advance(1_000);
    proxy.delivered(1).await;
    until("the completion", || proxy.metrics.store_pending.get() == 0).await;
    let (status, late) = proxy.http_json("DELETE", "/api/v1/timers/AC110008close", "").await;
    assert_eq!(
        (status, &late["by"], outcomes(&late)),
        (200, &json!("uniqueKey"), vec!["delivered"])
    );
    assert_eq!(late["messages"][0]["at"], "2027-01-15T08:00:01.000Z");
    clock.advance(2 * i64::from(far));
    proxy.delivered(1).await;
    assert_eq!(broker.requests().iter().filter(|seen| seen.code() == 310).count(), 1);
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_by_key_reports_a_delivered_message_beside_a_pending_one() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let sends = vec![order(7, "remind", 1_000), order(7, "close", 1_800_000)];
    hold_all(&mut proxy.client().await, sends).await;
    clock.advance(1_000);
    proxy.delivered(1).await;
    proxy.pending(1).await;
    assert_eq!(outcomes(&proxy.http_json("DELETE", BY_KEY, "").await.1), ["delivered", "never"]);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_pending_messages_of_a_much_used_key_count() {
    const BY_SHOP: &str = "/api/v1/timers?topic=Orders&key=shop-1";
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    for first in [100, 5_200] {
        let sends = (first..first + 5_100).map(|number| order(number, "old", 86_400_000));
        hold_all(&mut client, sends.collect()).await;
        let keys: String = (first..first + 5_100).map(|it| format!("order-{it}\n")).collect();
        let (status, _) = proxy.http("POST", "/api/v1/timers/cancel?topic=Orders", &keys).await;
        assert_eq!(status, 200);
        proxy.pending(0).await;
    }
    for (number, path) in [(7, BY_SHOP), (8, &format!("{BY_SHOP}&tag=close&expect=1"))] {
        hold_all(&mut client, vec![order(number, "close", 1_800_000)]).await;
        let (_, found) = proxy.http_json("GET", &format!("{BY_SHOP}&tag=close"), "").await;
        assert_eq!(states(&found), ["pending"]);
        assert_eq!(outcomes(&proxy.http_json("DELETE", path, "").await.1), ["never"]);
        proxy.pending(0).await;
    }
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reschedules_by_the_id_from_the_send_response() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let response = client.call(order(1, "close", 60_000), 1).await;
    let id = std::str::from_utf8(response.header.ext.get("msgId").unwrap()).unwrap().to_owned();
    let path = format!("/api/v1/timers/{id}");
    let (status, moved) = proxy.http_json("PATCH", &path, r#"{"due": "5s"}"#).await;
    assert_eq!((status, &moved["by"], outcomes(&moved)), (200, &json!("id"), vec!["moved"]));
    assert!(id.ends_with(moved["messages"][0]["id"].as_str().unwrap()));
    let (_, found) = proxy.http_json("GET", &path, "").await;
    assert_eq!(found["messages"][0]["dueMs"], START + 5_000);
    clock.advance(4_999);
    let due = "2027-01-15T16:00:08 08:00";
    let (_, moved) = proxy.http_json("PATCH", &path, &json!({ "due": due }).to_string()).await;
    assert_eq!(outcomes(&moved), ["moved"]);
    clock.advance(3_000);
    assert_eq!(proxy.metrics.dispatch_delivered.get(), 0);
    clock.set(START + 8_000);
    proxy.delivered(1).await;
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_matches_the_tag_exactly() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    hold_all(&mut proxy.client().await, vec![order(7, "remind", 1_000)]).await;
    clock.advance(1_000);
    proxy.delivered(1).await;
    hold_all(&mut proxy.client().await, vec![order(7, "close", 60_000)]).await;
    let (status, _) = proxy.http_json("DELETE", &format!("{BY_KEY}&tag=closed"), "").await;
    assert_eq!(status, 404);
    let (_, response) = proxy.http_json("DELETE", &format!("{BY_KEY}&tag=close"), "").await;
    assert_eq!(outcomes(&response), ["never"]);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_of_in_flight_message_is_undecided_then_maybe() {
    let broker = ScriptedPeer::start(without_acl(|_| Act::Never)).await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    hold_all(&mut client, vec![order(7, "close", 1_000)]).await;
    clock.advance(1_000);
    until("a delivery in flight", || proxy.metrics.dispatch_in_flight.get() == 1).await;
    let (status, response) = proxy.http_json("DELETE", BY_KEY, "").await;
    assert_eq!((status, outcomes(&response)), (200, vec!["undecided"]));
    until("the delivery to time out", || proxy.retries("timeout") > 0).await;
    proxy.pending(0).await;
    for _ in 0..2 {
        let (_, response) = proxy.http_json("DELETE", BY_KEY, "").await;
        assert_eq!(outcomes(&response), ["maybe"], "the outcome must be stable");
    }
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_pending_messages_by_page_and_counts_them_by_topic() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let other = send_v2("%odd/topic", 0, "TIMER_DELAY_SEC\u{1}60", "x");
    let orders = (0..5).map(|number| order(number, "close", 10_000 + number));
    hold_all(&mut client, orders.chain([other]).collect()).await;

    let mut due = Vec::new();
    let mut path = "/api/v1/timers?topic=Orders&limit=2".to_owned();
    loop {
        let (status, page) = proxy.http_json("GET", &path, "").await;
        assert_eq!(status, 200, "{page}");
        due.extend(
            page["messages"].as_array().unwrap().iter().map(|message| message["dueMs"].clone()),
        );
        let Some(next) = page["next"].as_str() else { break };
        path = format!("/api/v1/timers?topic=Orders&limit=2&after={next}");
    }
    assert_eq!(due, (0..5).map(|n| json!(START + 10_000 + n)).collect::<Vec<_>>());
    let (_, odd) = proxy.http_json("GET", "/api/v1/timers?topic=%25odd%2Ftopic&from=30s", "").await;
    assert_eq!(states(&odd), ["pending"]);
    let (_, none) = proxy.http_json("GET", "/api/v1/timers?state=overdue", "").await;
    assert_eq!(none, json!({"messages": [], "next": null}));
    let (_, topics) = proxy.json("/api/v1/topics").await;
    let orders = &topics["topics"][0];
    assert_eq!(topics["topics"].as_array().unwrap().len(), 2);
    for (name, value) in [
        ("topic", json!("Orders")),
        ("pending", json!(5)),
        ("overdue", json!(0)),
        ("nextDue", json!("2027-01-15T08:00:10.000Z")),
        ("paused", Value::Null),
    ] {
        assert_eq!(orders[name], value, "{name}");
    }
    assert_eq!(
        proxy.http_json("GET", "/api/v1/parked", "").await.1,
        json!({"count": 0, "messages": [], "next": null})
    );
    let redriven = proxy.http_json("POST", "/api/v1/parked/redrive", "").await;
    assert_eq!(redriven, (200, json!({"redriven": 0})));
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_change_nothing() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    let sends = (0..101).map(|n| order(7, &n.to_string(), 60_000)).collect();
    hold_all(&mut client, sends).await;
    let timers = "/api/v1/timers";
    let one_timer = "/api/v1/timers/AC1100071";
    for (method, path, body, status, expected) in [
        ("DELETE", timers.to_owned(), "", 400, "missing field `topic`"),
        ("DELETE", format!("{timers}/"), "", 400, "id: is empty"),
        ("DELETE", format!("{timers}/%20"), "", 400, "id: is empty"),
        ("DELETE", format!("{timers}?topic=Orders&key="), "", 400, "key: is empty"),
        ("DELETE", format!("{timers}?topic=&key=order-7"), "", 400, "topic: is empty"),
        ("DELETE", format!("{timers}?topic=Orders"), "", 400, "missing field `key`"),
        (
            "DELETE",
            format!("{timers}?topic=Orders&key=order-7%20shop-1"),
            "",
            400,
            "contains a space",
        ),
        ("DELETE", format!("{BY_KEY}&tga=1"), "", 400, "tga: unknown field"),
        ("DELETE", BY_KEY.to_owned(), "", 409, "repeat it with expect=101"),
        ("DELETE", format!("{BY_KEY}&expect=7"), "", 409, "expect=101"),
        ("DELETE", format!("{timers}/AC119999"), "", 404, "no such message"),
        ("PATCH", one_timer.to_owned(), "", 400, "{\"due\": \"30m\"}"),
        ("PATCH", one_timer.to_owned(), r#"{"dueMs": 5}"#, 400, "unknown field `dueMs`"),
        ("PATCH", one_timer.to_owned(), r#"{"due": true}"#, 400, "due must be a string"),
        ("PATCH", one_timer.to_owned(), r#"{"due": 1800000060}"#, 400, "seems to be in seconds"),
        (
            "PATCH",
            one_timer.to_owned(),
            r#"{"due": "2027-01-15T07:59:59Z"}"#,
            400,
            "is in the past",
        ),
        (
            "PATCH",
            one_timer.to_owned(),
            r#"{"due": "3700d"}"#,
            400,
            "--max-delay allows only 3660d",
        ),
        ("GET", format!("{timers}?after=1800000060000"), "", 400, "after: "),
        ("GET", format!("{timers}?state=late"), "", 400, "`pending`, `overdue`, `in-flight`"),
        ("GET", format!("{timers}?from=yesterday"), "", 400, "from: expected a date"),
        ("GET", format!("{timers}?limit=0"), "", 400, "limit: must be from 1 to 10000"),
    ] {
        let (actual, problem) = proxy.http_json(method, &path, body).await;
        let detail = problem["detail"].as_str().unwrap_or_else(|| panic!("{path}: {problem}"));
        assert_eq!(actual, status, "{method} {path} {body}: {detail}");
        assert!(detail.contains(expected), "{method} {path} {body}: {detail}");
    }
    assert_eq!(proxy.metrics.store_pending.get(), 101);
    let (status, all) = proxy.http_json("DELETE", &format!("{BY_KEY}&expect=101"), "").await;
    assert_eq!((status, outcomes(&all)), (200, vec!["never"; 101]));
    proxy.pending(0).await;
    drop(client);
    proxy.stop().await;
}

/// Runs a CLI command. Returns its exit code and its combined stdout and stderr.
pub(super) async fn run_cli(proxy: &Proxy, args: &[&str]) -> (i32, String) {
    let mut command = std::process::Command::new(crate::BINARY);
    command.args(args).arg("--admin").arg(proxy.app.admin.to_string());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_finds_cancels_and_reschedules() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    hold_all(&mut client, vec![order(7, "close", 60_000), order(8, "close", 60_000)]).await;

    let by_key = ["order-7", "--topic", "Orders"];
    for (args, code, expected) in [
        (&["find", "AC110007close"][..], 0, "state      pending\n"),
        (&["find", "order-7"], 0, "uniqueKey  AC110007close\n"),
        (&["find", "order-9"], 4, "not found: no message"),
        (
            &["list", "--topic", "Orders", "--limit", "1"],
            0,
            "shop-1\ncount: 2\nnext: 1800000060000.",
        ),
        (&["topics"], 0, "Orders  pending 2  overdue 0  next about 2027-01-15T08:01:00.000Z\n"),
        (&["reschedule", "AC110007close", "--due", "1h"], 0, "  moved\n"),
        (&["cancel", by_key[0], by_key[1], by_key[2]], 0, "  never\n"),
        (&["cancel", "order 7", "--topic", "Orders"], 64, "error: key: contains a space"),
        (&["find", "order-7", "--json"], 0, "\"state\": \"cancelled\""),
        (&["rate", "Orders", "fast"], 64, "expected messages per second"),
        (&["forecast"], 0, "  due 1\n"),
        (&["cancel", "order-8"], 64, "error: \"order-8\" is a message key"),
        (&["find", "order-9", "--json"], 4, "\"status\": 404"),
        (&["parked"], 0, "none\ncount: 0\n"),
        (&["redrive"], 0, "redriven: 0\n"),
    ] {
        let (actual, text) = run_cli(&proxy, args).await;
        assert_eq!(actual, code, "{args:?}: {text}");
        assert!(text.contains(expected), "{args:?}: {text}");
    }
    clock.advance(60_000);
    proxy.delivered(1).await;
    let (code, text) = run_cli(&proxy, &["cancel", "AC110008close"]).await;
    assert_eq!(code, 3, "{text}");
    assert!(text.contains("  delivered  2027-01-15T08:01:00.000Z\n"), "{text}");

    hold_all(&mut client, vec![order(5, "close", 60_000), order(6, "close", 120_000)]).await;
    let soon = ["cancel", "--topic", "Orders", "--to", "90s"];
    let (code, text) = run_cli(&proxy, &soon).await;
    assert!(code == 1 && text.contains("order-5 shop-1\nmatching messages: 1"), "{text}");
    let token = text.trim_end().rsplit("repeat it with --confirm ").next().unwrap();
    let (code, text) = run_cli(&proxy, &[&soon[..], &["--confirm", token]].concat()).await;
    assert!(code == 0 && text.contains("  never\n"), "{text}");
    proxy.pending(1).await;
    drop(client);
    proxy.stop().await;
    let (closed, _reserved) = refusing_address();
    let unused = ["topics", "--admin", &closed];
    let command = std::process::Command::new(crate::BINARY).args(unused).output();
    let output = command.unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.starts_with(&format!("error: no response from {closed}")), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_history_retention_a_record_shows_only_that_its_message_has_ended() {
    let broker = ScriptedPeer::broker().await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    hold_all(&mut proxy.client().await, vec![order(1, "close", 1_000)]).await;
    clock.advance(1_000);
    proxy.delivered(1).await;
    proxy.pending(0).await;
    let lookup = "/api/v1/timers?topic=Orders&key=order-1";
    // The harness keeps the history for a minute.
    for (step_ms, state) in [(59_000, "delivered"), (2_000, "ended")] {
        clock.advance(step_ms);
        let found = until_json(&proxy, lookup, |it| it["messages"].is_array()).await;
        assert_eq!(states(&found), [state]);
    }
    proxy.stop().await;
}
