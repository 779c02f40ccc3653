//! What has happened after a delivery: the consumer groups' offsets, retries and dead letters.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::{Value, json};

use super::binary::discover_broker;
use crate::support::bytes;
use crate::support::child_guard::{now_ms, poll_until};
use crate::support::client::{RawClient, send_v2};
use crate::support::http::{Request, Response};
use crate::support::model::{Config, ConsumerGroup, Fault, Model};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::wire::{request, response};

const TOPIC: &str = "Orders";
const TIMEOUT: Duration = Duration::from_secs(60);
const FULL_TOKEN: &str = "full-0123456789abcdef";
const SERIES: &str = "SCHEDULE_NAME\u{1}job\u{2}SCHEDULE_MODE\u{1}repeat\u{2}SCHEDULE_REPEAT\u{1}1d\u{2}UNIQ_KEY\u{1}S";

/// Queue 0 has three messages.
fn start_broker() -> Model {
    start_broker_with(Config::default())
}

/// No two messages have the same store time.
fn start_broker_with_rocksdb_index() -> Model {
    let last_ms = AtomicI64::new(0);
    let clock = move || {
        last_ms.fetch_max(now_ms(), Ordering::Relaxed);
        last_ms.fetch_add(1, Ordering::Relaxed)
    };
    start_broker_with(Config {
        has_rocksdb_index: true,
        clock: Arc::new(clock),
        ..Config::default()
    })
}

fn start_broker_with(config: Config) -> Model {
    let broker = Model::start(config);
    broker.add_topic(TOPIC);
    for _ in 0..3 {
        broker.append(TOPIC, |_| Vec::new());
    }
    broker
}

fn settings(broker: &Model) -> Settings {
    Settings::temporary(crate::BINARY, broker.namesrv_address())
}

fn group(offset: u64) -> ConsumerGroup {
    ConsumerGroup { topic: TOPIC, offset, ..ConsumerGroup::default() }
}

async fn call(proxy: &ProxyProcess, request: Command) {
    let mut client = RawClient::connect(discover_broker(proxy).await.0).await;
    let response = client.call(request, 1).await;
    assert_eq!(response.header.code, 0, "{response:?}");
}

fn get(proxy: &ProxyProcess, path: &str, token: Option<&str>) -> Response {
    let mut request = Request::api("GET", path).timeout(TIMEOUT);
    if let Some(token) = token {
        request = request.token(token);
    }
    request.blocking_send(&proxy.admin).unwrap()
}

/// Delivers the message with the unique key `K`, at offset 3.
async fn deliver(proxy: &ProxyProcess, token: Option<&str>) {
    let properties = "UNIQ_KEY\u{1}K\u{2}TAGS\u{1}close\u{2}TIMER_DELAY_MS\u{1}200";
    call(proxy, send_v2(TOPIC, 0, properties, "secret body")).await;
    let is_delivered = || {
        let found = get(proxy, "timers/K", token).json();
        (found["messages"][0]["delivered"]["offset"] == 3).then_some(())
    };
    poll_until(TIMEOUT, || "the delivery".into(), is_delivered);
}

fn first_delivery(proxy: &ProxyProcess) -> Value {
    get(proxy, "consumption?id=K", None).json()["deliveries"][0].take()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_group_has_its_progress_and_its_dead_letter() {
    let (broker, other) = (start_broker(), start_broker());
    broker.add_broker(&other);
    let proxy = ProxyProcess::start(settings(&broker));
    deliver(&proxy, None).await;
    broker.set_group("a-passed", ConsumerGroup { tags: &["pay"], ..group(4) });
    broker.set_group("b-behind", ConsumerGroup { is_offline: true, ..group(1) });
    broker.set_group("c-failed", group(4));
    broker.set_group("d-broadcast", ConsumerGroup { is_broadcasting: true, ..group(1) });
    broker.set_group("e-new", group(0));
    broker.set_group("other-topic", ConsumerGroup { topic: "Bills", ..group(4) });
    let message = broker.records(TOPIC).remove(3);
    broker.store_copy("%RETRY%c-failed", &message);
    // The name server is the first model's.
    broker.add_topic("%DLQ%c-failed");
    let dead_letter = other.store_copy("%DLQ%c-failed", &message);
    let topics = broker.topics();

    let delivery = first_delivery(&proxy);
    assert_eq!(delivery["delivered"], json!({"broker": "broker-a", "queue": 0, "offset": 3}));
    let broadcasting = json!({"cause": "broadcasting"});
    let expected = json!([
        {"group": "a-passed", "passed": "yes", "committedOffset": 4, "lag": 0, "tagExcluded": true,
         "deadLetter": "no"},
        {"group": "b-behind", "passed": "no", "committedOffset": 1, "lag": 3, "earlierMessages": 2,
         "offline": true, "deadLetter": "no"},
        {"group": "c-failed", "passed": "yes", "committedOffset": 4, "lag": 0, "retries": 1,
         "deadLetter": "yes", "deadLetterMs": dead_letter.stored_ms},
        {"group": "d-broadcast", "passed": "unknown", "passedUnknown": broadcasting,
         "deadLetter": "unknown", "deadLetterUnknown": broadcasting},
        {"group": "e-new", "passed": "unknown", "passedUnknown": {"cause": "no-offset"},
         "deadLetter": "no"},
    ]);
    assert_eq!(delivery["groups"], expected);
    assert_eq!(broker.topics(), topics);

    let found = proxy.run(&["find", "K"]);
    assert!(found.succeeded(), "{found:?}");
    for text in ["c-failed: DEAD LETTER", "b-behind: its offset has NOT PASSED", "does not prove"] {
        assert!(found.stdout.contains(text), "{found:?}");
    }
    let found: Value = serde_json::from_str(&proxy.run(&["find", "K", "--json"]).stdout).unwrap();
    assert_eq!(found["messages"][0]["state"], "delivered");
    assert_eq!(found["consumption"]["deliveries"][0]["groups"], expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_query_is_unknown_and_groups_are_bounded() {
    let broker = start_broker();
    let proxy = ProxyProcess::start(settings(&broker));
    deliver(&proxy, None).await;
    for number in 0..34 {
        broker.set_group(&format!("group-{number}"), group(4));
    }
    let delivery = first_delivery(&proxy);
    assert_eq!(delivery["groups"].as_array().unwrap().len(), 32);
    assert_eq!(delivery["moreGroups"], 2);

    for (code, fault, field, cause) in [
        (request::QUERY, Fault::Reject(response::FORBIDDEN), "deadLetter", "denied"),
        (request::QUERY, Fault::Reject(response::NOT_FOUND), "deadLetter", "not-indexed"),
        (request::CONSUMER_OFFSET, Fault::Reject(response::BUSY), "passed", "failed"),
        (request::CONSUMER_OFFSET, Fault::Disconnect, "passed", "unreachable"),
    ] {
        broker.inject(&[code], fault);
        let group = first_delivery(&proxy)["groups"][0].take();
        assert_eq!(group[field], "unknown", "{group}");
        assert_eq!(group[format!("{field}Unknown")]["cause"], cause, "{group}");
        assert_eq!(group["retriesUnknown"]["cause"] == "denied", cause == "denied", "{group}");
        broker.heal();
    }
    broker.crash();
    assert_eq!(first_delivery(&proxy)["groupsUnknown"]["cause"], "unreachable");
    let found = proxy.run(&["find", "K"]);
    assert!(found.succeeded() && found.stdout.contains("unknown: a broker"), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn find_shows_that_a_run_has_failed() {
    let broker = start_broker();
    let proxy = ProxyProcess::start(settings(&broker));
    call(&proxy, send_v2(TOPIC, 0, SERIES, "x")).await;
    assert!(!proxy.run(&["find", "job"]).stdout.contains("consumers"));
    assert!(proxy.run(&["run", TOPIC, "--name", "job"]).succeeded());
    let has_run = || proxy.run(&["find", "job"]).stdout.contains("of the run at").then_some(());
    poll_until(TIMEOUT, || "the run".into(), has_run);
    broker.set_group("jobs", group(4));
    broker.store_copy("%DLQ%jobs", &broker.records(TOPIC)[3]);

    let found = proxy.run(&["find", "job"]);
    for text in ["jobs: DEAD LETTER", "its offset has passed"] {
        assert!(found.succeeded() && found.stdout.contains(text), "{found:?}");
    }
    let run = found.stdout.lines().find(|line| line.starts_with("run ")).unwrap();
    assert!(run.contains(", consumers: DEAD LETTER (jobs), key "), "{found:?}");
    assert!(conclusion(&proxy, "job").contains("; consumers: DEAD LETTER (jobs)"));
    let listed = proxy.run(&["list", "--state=series"]);
    assert!(listed.succeeded() && listed.stdout.contains("DEAD LETTER (jobs)"), "{listed:?}");

    assert!(proxy.run(&["skip", TOPIC, "--name", "job"]).succeeded());
    assert!(conclusion(&proxy, "job").starts_with("job in Orders: to be skipped, due at "));
    assert!(proxy.run(&["list"]).stdout.contains("  to be skipped  "));
}

/// The first line that `find` prints.
fn conclusion(proxy: &ProxyProcess, text: &str) -> String {
    let found = proxy.run(&["find", text]);
    assert!(found.succeeded(), "{found:?}");
    found.stdout.lines().next().unwrap().to_owned()
}

fn await_deliveries(proxy: &ProxyProcess, count: usize) {
    let is_done = || {
        let delivered = get(proxy, "timers?state=delivered", None).json();
        (delivered["messages"].as_array()?.len() == count).then_some(())
    };
    poll_until(TIMEOUT, || format!("{count} deliveries"), is_done);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_counts_only_for_the_send_that_has_failed() {
    let broker = start_broker_with_rocksdb_index();
    let proxy = ProxyProcess::start(settings(&broker));
    deliver(&proxy, None).await;
    broker.set_group("pay", group(5));
    let first = broker.records(TOPIC).remove(3);
    // More than one response has, so the latest needs a further query.
    let fail = || {
        broker.store_copy("%RETRY%pay", &first);
        broker.store_copy("%DLQ%pay", &first)
    };
    let latest = std::iter::repeat_with(fail).nth(4).unwrap();
    assert_eq!(first_delivery(&proxy)["groups"][0]["deadLetterMs"], latest.stored_ms);
    assert!(conclusion(&proxy, "K").ends_with("; consumers: DEAD LETTER (pay)"));

    let again = "UNIQ_KEY\u{1}K\u{2}TIMER_DELAY_MS\u{1}200";
    call(&proxy, send_v2(TOPIC, 0, again, "sent again")).await;
    await_deliveries(&proxy, 2);
    let handled = json!([
        {"group": "pay", "passed": "yes", "committedOffset": 5, "lag": 0, "deadLetter": "no"},
    ]);
    assert_eq!(first_delivery(&proxy)["groups"], handled);
    let found = proxy.run(&["find", "K"]).stdout;
    assert!(!found.contains("DEAD LETTER") && !found.contains("FAILED"), "{found}");

    fail();
    assert!(conclusion(&proxy, "K").contains("DEAD LETTER (pay) (the most urgent of 2 matches)"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_has_failed_all_its_retries_is_a_dead_letter_by_key_and_by_id() {
    let broker = start_broker_with_rocksdb_index();
    let proxy = ProxyProcess::start(settings(&broker).flags(&["--retry-delays", "pay=1h"]));
    broker.set_group("pay", ConsumerGroup { topic: "%RETRY%pay", ..group(2) });
    broker.add_topic("%RETRY%pay");
    // The proxy only relays the notification itself.
    call(&proxy, send_v2(TOPIC, 0, "UNIQ_KEY\u{1}K\u{2}KEYS\u{1}notice-7", "x")).await;
    let mut failed = broker.records(TOPIC).remove(3);
    for count in 1..=2 {
        let offset = failed.log_offset.to_string();
        let fields = [
            ("group", "pay"),
            ("offset", &offset),
            ("delayLevel", "0"),
            ("maxReconsumeTimes", "16"),
        ];
        call(&proxy, Command::request(request::SEND_BACK, &fields, bytes(""))).await;
        assert!(conclusion(&proxy, "K").contains("FAILED at least once (pay)"));
        let in_topic = proxy.run(&["find", "notice-7", "--topic", TOPIC]);
        assert!(in_topic.succeeded() && in_topic.stdout.contains("FAILED"), "{in_topic:?}");
        let waiting = get(&proxy, "timers?state=pending", None).json();
        let id = waiting["messages"][0]["id"].as_str().unwrap();
        assert!(proxy.run(&["reschedule", id, "--due", "0s"]).succeeded());
        await_deliveries(&proxy, count);
        failed = broker.records("%RETRY%pay").pop().unwrap();
    }
    broker.store_copy("%DLQ%pay", &failed);

    for text in ["notice-7", "K"] {
        let line = conclusion(&proxy, text);
        assert!(line.contains("; consumers: DEAD LETTER (pay)"), "{text}: {line}");
        let in_topic = proxy.run(&["find", text, "--topic", TOPIC]);
        assert!(in_topic.succeeded(), "{in_topic:?}");
        assert_eq!(in_topic.stdout.lines().next(), Some(line.as_str()));
    }
    broker.add_topic("Bills");
    let elsewhere = proxy.run(&["find", "notice-7", "--topic", "Bills"]).stdout;
    assert!(elsewhere.starts_with("not found"), "{elsewhere}");
    assert!(elsewhere.contains("exact matches in other topics: %RETRY%pay"), "{elsewhere}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_that_the_proxy_holds_is_shown() {
    let broker = start_broker();
    let proxy = ProxyProcess::start(settings(&broker).flags(&["--retry-delays", "pay=1h"]));
    deliver(&proxy, None).await;
    broker.set_group("pay", group(4));
    broker.add_topic("%RETRY%pay");
    let offset = broker.records(TOPIC)[3].log_offset.to_string();
    let fields =
        [("group", "pay"), ("offset", &offset), ("delayLevel", "0"), ("maxReconsumeTimes", "16")];
    call(&proxy, Command::request(request::SEND_BACK, &fields, bytes(""))).await;

    let found = proxy.run(&["find", "K"]);
    assert!(found.stdout.contains("pay: FAILED, and a retry is due at"), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_answers_for_the_topics_of_the_token() {
    let broker = start_broker();
    let (shop, bills) = ("shop-0123456789abcdef", "bills-0123456789abcdef");
    let tokens =
        format!("ops full {FULL_TOKEN}\nshop app {shop} {TOPIC}\nbills app {bills} Bills\n");
    let mut all = [settings(&broker), settings(&broker)];
    all.iter_mut().for_each(Settings::reserve_ports);
    let peers = format!("{},{}", all[0].admin, all[1].admin);
    let [owner, peer] = all.map(|mut settings| {
        settings.set_file_flag("--admin-token-file", "tokens", &tokens);
        settings.set_flag("--peers", &peers);
        ProxyProcess::start(settings)
    });
    owner.settle();
    deliver(&owner, Some(FULL_TOKEN)).await;
    broker.set_group("pay", group(4));

    let allowed = get(&peer, "consumption?id=K", Some(shop));
    assert_eq!(allowed.json()["deliveries"][0]["groups"][0]["passed"], "yes", "{allowed:?}");
    assert!(!allowed.body.contains("secret body"));
    assert_eq!(get(&peer, "consumption?id=K", Some(bills)).status, 404);
    let too_long = format!("consumption?id={}", "K".repeat(1_025));
    assert_eq!(get(&peer, &too_long, Some(shop)).status, 400);

    // Only an operator's search goes on to parts of keys, even with an operator's cursor.
    let keyed = "UNIQ_KEY\u{1}L\u{2}KEYS\u{1}order-4711\u{2}TIMER_DELAY_SEC\u{1}3600";
    call(&owner, send_v2(TOPIC, 0, keyed, "x")).await;
    let search = "search?text=4711&topic=Orders";
    let refused = get(&peer, search, Some(shop)).json();
    assert_eq!((&refused["messages"], &refused["progress"]), (&json!([]), &Value::Null));
    let first = get(&peer, search, Some(FULL_TOKEN)).json();
    let next = format!("{search}&cursor={}", first["progress"]["cursor"].as_str().unwrap());
    assert_eq!(get(&peer, &next, Some(FULL_TOKEN)).json()["messages"][0]["keys"], "order-4711");
    assert_eq!(get(&peer, &next, Some(shop)).status, 403);
    assert_eq!(get(&peer, &format!("{search}&cursor=x"), Some(FULL_TOKEN)).status, 400);
}
