//! A change by id reaches the copies from retried sends at a peer of an earlier release, and the
//! copies of a message that such a peer owns.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use serde_json::{Value, json};
use test_support::client::{RawClient, send_v2};
use test_support::peer::{Act, Reply, ScriptedPeer, without_acl};
use test_support::route::Routes;
use test_support::with_timeout;

use crate::clock::{Clock, MINUTE};
use crate::cluster::from_env;
use crate::http::{Request, request};
use crate::process::{ProxyProcess, Settings};

async fn name_server(broker: &ScriptedPeer) -> ScriptedPeer {
    Routes::new(&[("a", 0, &broker.address())]).in_cluster("C").serve().await
}

/// Returns the message's id.
async fn hold(proxy: &ProxyProcess, key: &str, delay_s: u32) -> String {
    hold_with_body(proxy, key, delay_s, "x").await
}

async fn hold_with_body(proxy: &ProxyProcess, key: &str, delay_s: u32, body: &str) -> String {
    let properties = format!("UNIQ_KEY\u{1}{key}\u{2}TIMER_DELAY_SEC\u{1}{delay_s}");
    let response = call(proxy, send_v2("Orders", 0, &properties, body.to_owned())).await;
    assert_eq!(response.header.code, 0, "{response:?}");
    id_of(&response)
}

fn id_of(response: &Command) -> String {
    String::from_utf8(response.header.ext.get("msgId").unwrap()[16..].to_vec()).unwrap()
}

/// Sends a request to the proxy's broker port.
async fn call(proxy: &ProxyProcess, request: Command) -> Command {
    let connect = |address: &str| RawClient::connect(address.parse::<SocketAddr>().unwrap());
    let query = Command::request(105, &[("topic", "Orders")], bytes::Bytes::new());
    let route = connect(&proxy.namesrv).await.call(query, 1).await;
    let broker = broker_addresses(&route.body).unwrap().into_values().next().unwrap();
    connect(&broker).await.call(request, 1).await
}

async fn message(proxy: &ProxyProcess, id: &str) -> Value {
    let found = request(&proxy.admin, "GET", &format!("/api/v1/timers/{id}"), &[], "").await;
    found.json()["messages"][0].take()
}

/// Repeats the request until it is complete, which can take a while on a busy machine.
async fn change(proxy: &ProxyProcess, method: &str, id: &str, body: &str) -> Value {
    let request = Request::api(method, &format!("timers/{id}")).body(body);
    let response = request.poll(&proxy.admin, |it| it.json()["complete"] == true).await;
    response.json()["messages"][0].take()
}

async fn check(variable: &str) {
    let broker = ScriptedPeer::broker().await;
    let namesrv = name_server(&broker).await;
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let older = Settings::new(from_env(variable), namesrv.address(), dirs[0].path());
    let older = ProxyProcess::start(older);
    let current = Settings::new(crate::BINARY, namesrv.address(), dirs[1].path());
    let current = ProxyProcess::start(current.flags(&["--peers", &older.admin]));
    let quota = request(&current.admin, "DELETE", "/api/v1/quotas?topic=Orders", &[], "").await;
    assert!(quota.body.contains("its release does not have this command"), "{}", quota.body);
    for (number, (copy_at, owner)) in
        [(&older, &current), (&current, &older), (&older, &older)].into_iter().enumerate()
    {
        let key = format!("A{number}");
        let copy = hold(copy_at, &key, 3_600).await;
        let id = hold(owner, &key, 3_600).await;
        let separate = hold(copy_at, &key, 7_200).await;
        let reused = hold_with_body(copy_at, &key, 3_600, "y").await;
        let due_ms = message(copy_at, &copy).await["dueMs"].as_i64();

        let moved = change(&current, "PATCH", &id, r#"{"due": "5h"}"#).await;
        assert_eq!((&moved["outcome"], &moved["copies"]), (&json!("moved"), &json!([copy])));
        assert!(message(copy_at, &copy).await["dueMs"].as_i64() > due_ms);
        let bulk = request(&current.admin, "POST", "/api/v1/timers/cancel", &[], &id).await;
        assert_eq!(bulk.body, format!("never {id}\n"));
        assert_eq!(message(copy_at, &copy).await["state"], "cancelled");
        let repeated = change(&current, "DELETE", &id, "").await;
        assert_eq!((&repeated["outcome"], &repeated["copies"]), (&json!("never"), &json!([copy])));
        assert_eq!(message(copy_at, &separate).await["state"], "pending");
        assert_eq!(message(copy_at, &reused).await["state"], "pending");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_are_changed_with_a_peer_of_release_89519ed() {
    check("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_PEER").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_are_changed_with_a_peer_of_release_0cd96f6() {
    check("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recall_covers_copies_and_nothing_else_with_a_peer_of_release_0cd96f6() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = name_server(&broker).await;
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let older = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6");
    let older = ProxyProcess::start(Settings::new(older, namesrv.address(), dirs[0].path()));
    let current = Settings::new(crate::BINARY, namesrv.address(), dirs[1].path());
    let current = ProxyProcess::start(current.flags(&["--peers", &older.admin]));
    for (key, copy_at, owner, has_handle) in [
        ("A", &older, &current, true),
        ("B", &current, &older, true),
        ("C", &current, &older, false),
    ] {
        let copy = hold(copy_at, key, 3_600).await;
        let reused = hold_with_body(copy_at, key, 7_200, "y").await;
        let properties = format!("UNIQ_KEY\u{1}{key}\u{2}TIMER_DELAY_SEC\u{1}3600");
        let sent = call(owner, send_v2("Orders", 0, &properties, "x")).await;
        let id = id_of(&sent);
        let recall = if has_handle {
            let handle = std::str::from_utf8(sent.header.ext.get("recallHandle").unwrap()).unwrap();
            let ext = [("topic", "Orders"), ("recallHandle", handle)];
            Command::request(370, &ext, bytes::Bytes::new())
        } else {
            let due_ms = message(owner, &id).await["dueMs"].take();
            let cancel = format!("TIMER_DELIVER_MS\u{1}{due_ms}\u{2}TIMER_DEL_UNIQKEY\u{1}{key}");
            send_v2("Orders", 0, &cancel, "x")
        };
        let recalled = async { while call(&current, recall.clone()).await.header.code != 0 {} };
        with_timeout("a recall", recalled).await;
        assert_eq!(message(owner, &id).await["state"], "cancelled", "{key}");
        assert_eq!(message(copy_at, &copy).await["state"], "cancelled", "{key}");
        assert_eq!(message(copy_at, &reused).await["state"], "pending", "{key}");
    }
}

/// That release leaves no bound of its attempts, and its clock may have been a little ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_upgrade_only_a_near_message_may_have_been_attempted() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = name_server(&broker).await;
    let dir = tempfile::tempdir().unwrap();
    let older = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6");
    let older = ProxyProcess::start(Settings::new(older, namesrv.address(), dir.path()));
    let near = hold(&older, "A", 600).await;
    let far = hold(&older, "B", 1_800).await;
    drop(older);
    let current = ProxyProcess::start(Settings::new(crate::BINARY, namesrv.address(), dir.path()));
    let new = hold(&current, "C", 600).await;
    for (id, outcome) in [(near, "maybe"), (far, "never"), (new, "never")] {
        assert_eq!(change(&current, "DELETE", &id, "").await["outcome"], outcome);
    }
}

/// The test's clock does not reach the file times, as if later writes had replaced them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_does_not_forget_an_attempt_from_before_the_clock_was_set_back() {
    for (delay_s, is_rescheduled) in [(7_200, false), (36_000, true)] {
        let broker = ScriptedPeer::start(without_acl(|seen| match seen.code() {
            10 | 310 | 320 => Act::Never,
            _ => Act::Reply(Reply::code(0)),
        }))
        .await;
        let namesrv = name_server(&broker).await;
        let dir = tempfile::tempdir().unwrap();
        let older = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6");
        let mut settings = Settings::new(older, namesrv.address(), dir.path());
        let (mut clock, mut timeline) = Clock::install(&mut settings, 0);
        let mut older = ProxyProcess::start(settings.clone());
        let attempted = hold(&older, "A", delay_s).await;
        let future = hold(&older, "B", 10_800).await;
        // The restart moves both messages to slot files.
        older.restart();
        clock.step(&mut timeline, 121 * MINUTE);
        if is_rescheduled {
            let reschedule =
                Request::api("PATCH", &format!("timers/{attempted}")).body(r#"{"due": "1s"}"#);
            reschedule.poll(&older.admin, |it| it.body.contains("moved")).await;
        }
        with_timeout("the attempt", async {
            while [10, 310, 320].iter().all(|code| broker.requests_of(*code).is_empty()) {
                message(&older, &attempted).await;
            }
        })
        .await;
        drop(older);
        clock.step(&mut timeline, -121 * MINUTE);
        let current = ProxyProcess::start(Settings { binary: crate::BINARY.into(), ..settings });
        for (id, outcome) in [(attempted, "maybe"), (future, "never")] {
            assert_eq!(change(&current, "DELETE", &id, "").await["outcome"], outcome, "{delay_s}");
        }
    }
}

/// That release has no application tokens, so it would ignore the topics of one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_token_changes_nothing_at_a_peer_of_release_0cd96f6() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = name_server(&broker).await;
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let start = |binary: PathBuf, dir: &Path, shop_line: &str, flags: &[&str]| {
        let tokens = dir.join("tokens");
        std::fs::write(&tokens, format!("{shop_line}\nann full token-of-the-operator")).unwrap();
        let mut settings = Settings::new(binary, namesrv.address(), dir).flags(flags);
        settings.flags.push(format!("--admin-token-file={}", tokens.display()));
        ProxyProcess::start(settings)
    };
    let older = from_env("ROCKETMQ_TIMER_PROXY_TEST_RELEASED_0CD96F6");
    let older = start(older, dirs[0].path(), "shop full token-of-the-shop", &[]);
    let shop = "shop app token-of-the-shop Orders";
    let current = start(crate::BINARY.into(), dirs[1].path(), shop, &["--peers", &older.admin]);
    hold(&current, "A", 3_600).await;
    hold(&older, "A", 3_600).await;
    let properties = "UNIQ_KEY\u{1}A\u{2}TIMER_DELAY_SEC\u{1}3600";
    assert_eq!(call(&older, send_v2("Rides", 0, properties, "x")).await.header.code, 0);

    let token = [("authorization", "Bearer token-of-the-shop")];
    let cancelled = request(&current.admin, "DELETE", "/api/v1/timers/A", &token, "").await.json();

    assert_eq!(cancelled["complete"], false, "{cancelled}");
    let pending = request(&older.admin, "GET", "/api/v1/timers", &token, "").await.json();
    assert_eq!(pending["messages"].as_array().map(Vec::len), Some(2), "{pending}");
}
