//! The recipes of docs/guide/named-messages.md, run with Java, Go and Python.

mod recipes;
mod series;
mod takeover;
mod watchdog;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::child_guard::{now_ms, poll_until};
use crate::harness::{self, Harness, RECEIVE_TIMEOUT, find};
use crate::process::ProxyProcess;
use crate::proxy::upgrade;

use recipes::{RecipeClient, Recipes};

const PAGE: &str = "docs/guide/named-messages.md";
/// Continues the recipes of `PAGE` with the other clients and the helpers.
const REFERENCE: &str = "docs/reference/recipes.md";
const SENDER: &str = "examples/spring-boot/src/main/java/example/shop/NamedSender.java";
/// The line above a code block of the page, and the file in tests/clients that has its code.
const SOURCES: [(&str, &str); 4] = [
    ("Java:", "java/src/recipes/JavaRecipes.java"),
    ("Java consumer:", "java/src/recipes/Watchdog.java"),
    ("Go:", "go/recipes.go"),
    ("Python:", "python/recipes.py"),
];

// The recipes have these values built in, so the tests pass them times in the past.
const PAYMENT_TIMEOUT_MS: i64 = 1_800_000;
const SILENCE_MS: i64 = 90_000;
const REMINDER_LEAD_MS: i64 = 300_000;
const REMINDER_EXPIRY_MS: i64 = 120_000;
/// The helper pauses for a second between them.
const ATTEMPTS_DURING_OUTAGE: u64 = 3;

#[test]
fn guide_shows_the_code_that_runs() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |name: &str| fs::read_to_string(root.join(name)).unwrap();
    let page = read(PAGE);
    let (_, rest) = page.split_once("\n## Recipes\n").expect("a section with recipes");
    let section = rest.split("\n## ").next().unwrap().to_owned() + &read(REFERENCE);
    let parts: Vec<_> = section.split("```").collect();
    let mut shown = BTreeMap::<_, Vec<_>>::new();
    for (text, block) in parts.iter().zip(&parts[1..]).step_by(2) {
        let label = text.trim_end().lines().last().unwrap();
        shown.entry(label).or_default().extend(block.lines().skip(1).filter(|it| !it.is_empty()));
    }
    for (label, name) in SOURCES {
        let source = read(&format!("tests/clients/{name}"));
        let (_, code) = source.split_once(&format!(" BEGIN {PAGE}\n")).expect(name);
        let (code, _) = code.split_once(&format!(" END {PAGE}\n")).expect(name);
        let (code, comment) = code.rsplit_once('\n').expect(name);
        let indent = comment.trim_end_matches(['/', '#']);
        let lines = code.lines().filter(|it| !it.is_empty());
        let lines: Vec<_> = lines.map(|it| it.strip_prefix(indent).unwrap_or(it)).collect();
        assert_eq!(shown.remove(label), Some(lines), "{name}");
    }
    let sender = read(SENDER);
    let class = sender.lines().skip_while(|it| !it.starts_with("/**")).filter(|it| !it.is_empty());
    assert_eq!(shown.remove("Java, with or without Spring:"), Some(class.collect()));
    assert!(shown.is_empty(), "no test runs {shown:?}");
}

#[test]
fn recipes_work_with_java_4_3_0() {
    check_recipes(RecipeClient::Java("4.3.0"));
}

#[test]
fn recipes_work_with_java_4_9_7() {
    check_recipes(RecipeClient::Java("4.9.7"));
}

#[test]
fn recipes_work_with_java_5_3_3() {
    check_recipes(RecipeClient::Java("5.3.3"));
}

#[test]
fn recipes_work_with_go() {
    check_recipes(RecipeClient::Go);
}

/// The client puts its namespace in front of the message's topic on every send.
#[test]
fn a_repeated_cancel_from_go_keeps_its_topic() {
    let harness = harness::lock();
    let topic = harness.topic("shop%Recipes", 1);
    let mut peer = harness.default_proxy();
    let mut proxy = harness.default_proxy();
    let mut recipes =
        Recipes::start(RecipeClient::Go, &harness.cluster.scratch(), &peer.namesrv, &topic);
    recipes.must_send("orderPlaced", "paid", now_ms());
    drop(recipes);
    peer.kill();
    upgrade(&mut proxy, &["--peers", peer.admin.as_str()]);
    let mut recipes =
        Recipes::start(RecipeClient::Go, &harness.cluster.scratch(), &proxy.namesrv, &topic);
    recipes.begin("orderPaid paid");
    await_condition("several attempts", || proxy.metric("names_unconfirmed_total") >= 4);
    peer.restart();
    assert_eq!(recipes.reply(), "returned CANCELLED");
    await_condition("the cancel", || peer.metric("store_pending") == 0);
}

#[test]
fn recipes_work_with_python() {
    if let Some(python) = RecipeClient::python() {
        check_recipes(python);
    }
}

/// The checks share one process, because JVMs start slowly.
fn check_recipes(client: RecipeClient) {
    let harness = harness::lock();
    let topic = harness.topic("Recipes", 1);
    let mut proxy = harness.default_proxy();
    let mut recipes = Recipes::start(client, &harness.cluster.scratch(), &proxy.namesrv, &topic);
    let reply = recipes.call("sendWithoutDueTime body");
    assert!(reply.starts_with("threw ") && reply.contains("set __STARTDELIVERTIME"), "{reply}");
    // Go and Python have only the order timeout, whose deliveries the takeover test checks.
    if matches!(client, RecipeClient::Java(_)) {
        check_deliveries(&harness, &proxy, &mut recipes, &topic);
    }
    check_outcomes(&proxy, &mut recipes);
    // Python cannot see code 604.
    if client != RecipeClient::Python {
        check_late_cancel(&mut proxy, &mut recipes, &topic);
    }

    let mut peer = harness.default_proxy();
    peer.kill();
    upgrade(&mut proxy, &["--peers", peer.admin.as_str()]);
    check_due_message_is_sent_once(&proxy, &mut recipes);
    // The other helpers retry in the takeover test.
    if client == RecipeClient::Java("5.3.3") {
        check_retries(&proxy, &mut peer, &mut recipes);
    }
}

fn check_deliveries(harness: &Harness, proxy: &ProxyProcess, recipes: &mut Recipes, topic: &str) {
    let consumer = harness.direct_consumer(topic);
    // During the pause, no message can leave before a slow client has replaced or cancelled it.
    proxy.pause(topic);
    let due_ms = now_ms() + 2_000;
    // The first reminder expires at `due_ms`. The second is late too, but within its expiry.
    let (expired_due_ms, timely_due_ms) = (due_ms - REMINDER_EXPIRY_MS, due_ms - 30_000);
    let sentinel_due_ms = due_ms + 1;

    recipes.must_send("orderPlaced", "paid", due_ms - PAYMENT_TIMEOUT_MS);
    recipes.must_send("orderPlaced", "unpaid", due_ms - PAYMENT_TIMEOUT_MS);
    assert_eq!(recipes.call("orderPaid paid"), "returned CANCELLED");
    for earlier_ms in [200, 100, 0] {
        recipes.must_send("heartbeat", "silent", due_ms - SILENCE_MS - earlier_ms);
    }
    recipes.must_send("heartbeat", "alive", due_ms - SILENCE_MS);
    recipes.must_send("heartbeat", "alive", due_ms + 3_600_000);
    recipes.must_send("rideBooked", "expired", expired_due_ms + REMINDER_LEAD_MS);
    recipes.must_send("rideBooked", "timely", timely_due_ms + REMINDER_LEAD_MS - 1_000);
    recipes.must_send("rideBooked", "timely", timely_due_ms + REMINDER_LEAD_MS);
    recipes.must_send("orderPlaced", "sentinel", sentinel_due_ms - PAYMENT_TIMEOUT_MS);

    await_condition("the reminder to be too late", || now_ms() > sentinel_due_ms);
    proxy.resume(topic);

    let expected = [
        ("close unpaid", due_ms),
        ("offline silent", due_ms),
        ("remind timely", timely_due_ms),
        ("close sentinel", sentinel_due_ms),
    ];
    let messages = consumer.messages(expected.len(), RECEIVE_TIMEOUT);
    for (body, due_ms) in expected {
        let properties = &find(&messages, body).properties;
        assert_eq!(properties["__STARTDELIVERTIME"], due_ms.to_string(), "{body}");
        assert!(!properties.keys().any(|name| name.starts_with("SCHEDULE_")), "{properties:?}");
    }
    await_condition("only the live device to be pending", || proxy.metric("store_pending") == 1);
    assert_eq!(harness.stored_count(topic, 1), 4, "{messages:?}");

    let expired = expired_messages(proxy);
    assert_eq!(expired.len(), 1, "{expired:?}");
    assert_eq!(expired[0]["properties"]["SCHEDULE_NAME"], json!("reminder:expired"));
    assert_eq!(expired[0]["dueMs"], json!(expired_due_ms));
}

fn check_outcomes(proxy: &ProxyProcess, recipes: &mut Recipes) {
    recipes.must_send("orderPlaced", "early", now_ms());
    let pending = proxy.metric("store_pending");
    recipes.must_send("orderPlaced", "late", now_ms() - PAYMENT_TIMEOUT_MS);
    await_condition("the delivery", || proxy.metric("store_pending") == pending);
    for _attempt in 0..2 {
        assert_eq!(recipes.call("orderPaid early"), "returned CANCELLED");
        assert_eq!(recipes.call("orderPaid late"), "returned DELIVERED");
        assert_eq!(recipes.call("orderPaid never-placed"), "returned UNKNOWN");
    }
}

/// Code 604: after a crash, a broker may have any message that was due.
fn check_late_cancel(proxy: &mut ProxyProcess, recipes: &mut Recipes, topic: &str) {
    // The backlog keeps the last order pending for a minute.
    proxy.expect_ok("PUT", &format!("/api/v1/rates?topic={topic}"), r#"{"perSecond": 1}"#);
    for number in 0..60 {
        recipes.must_send("orderPlaced", &number.to_string(), now_ms() - PAYMENT_TIMEOUT_MS);
    }
    recipes.must_send("orderPlaced", "last", now_ms() - PAYMENT_TIMEOUT_MS);
    proxy.restart();
    assert_eq!(recipes.call("orderPaid last"), "returned UNKNOWN");
}

/// Code 10: every further attempt would arrive too, also one that starts just before the due time.
fn check_due_message_is_sent_once(proxy: &ProxyProcess, recipes: &mut Recipes) {
    let error = match recipes.client {
        RecipeClient::Python => "No route info",
        RecipeClient::Go => "unconfirmed: status 1",
        _ => "unconfirmed: FLUSH_DISK_TIMEOUT",
    };
    // Afterwards, the client is connected and the proxy knows the broker's settings.
    await_condition("a first send to be held", || {
        recipes.call(&format!("orderPlaced first {}", now_ms() - PAYMENT_TIMEOUT_MS));
        proxy.metric("names_unconfirmed_total") > 0
    });
    for due_in_ms in [0, 900] {
        let before = proxy.metric("names_unconfirmed_total");
        let placed_ms = now_ms() + due_in_ms - PAYMENT_TIMEOUT_MS;
        let reply = recipes.call(&format!("orderPlaced due-in-{due_in_ms} {placed_ms}"));
        assert!(reply.starts_with("threw ") && reply.contains(error), "{reply}");
        assert_eq!(proxy.metric("names_unconfirmed_total"), before + 1);
    }
}

/// Codes 10 and 2: the helper sends again until the peer is back.
fn check_retries(proxy: &ProxyProcess, peer: &mut ProxyProcess, recipes: &mut Recipes) {
    let heartbeat = format!("heartbeat unconfirmed {}", now_ms() + 3_600_000);
    for (command, requests, expected) in [
        (heartbeat.as_str(), 1, "returned"),
        // The client itself makes three attempts after code 2.
        ("orderPaid undecided", 3, "returned UNKNOWN"),
    ] {
        let unconfirmed = || proxy.metric("names_unconfirmed_total");
        let enough = unconfirmed() + ATTEMPTS_DURING_OUTAGE * requests;
        recipes.begin(command);
        await_condition("several attempts", || unconfirmed() >= enough);
        peer.restart();
        assert_eq!(recipes.reply(), expected);
        peer.kill();
    }
}

fn await_condition(what: &str, mut is_met: impl FnMut() -> bool) {
    poll_until(RECEIVE_TIMEOUT, || what.to_owned(), || is_met().then_some(()));
}

/// The lines of all files in `expired/`.
fn expired_messages(proxy: &ProxyProcess) -> Vec<Value> {
    let mut messages = Vec::new();
    for entry in fs::read_dir(proxy.settings.data_dir.join("expired")).expect("expired/ exists") {
        let text = fs::read_to_string(entry.unwrap().path()).unwrap();
        messages.extend(text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    }
    messages
}
