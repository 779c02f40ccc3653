//! `migrate` to a scripted 5.x broker.

use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::{Value, json};

use super::address_server::run;
use super::harness::body_of;
use super::recall::ext_field;
use super::timer_api::{outcomes, states};
use crate::model_cluster;
use crate::producer::Producer;
use crate::support::child_guard::now_ms;
use crate::support::client::send_v2;
use crate::support::clock::{Clock, MINUTE};
use crate::support::http::request;
use crate::support::model::Model;
use crate::support::peer::{Act, GET_BROKER_CONFIG, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::probed_timer::{ProbedTimer, TimerBehavior};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::route::Routes;
use crate::support::with_timeout;

const DEFAULTS: &str = "timerWheelEnable=true timerPrecisionMs=1000 timerMaxDelaySec=259200 \
                        timerRollWindowSlot=172800 fileReservedTime=72";
const SEND: i32 = 310;

struct Test {
    proxy: ProxyProcess,
    producer: Producer,
    old: Model,
    broker: ScriptedPeer,
    namesrv: ScriptedPeer,
}

fn store(_: &ReceivedRequest) -> Act {
    Act::Reply(Reply::stored(0, 0))
}

impl Test {
    /// The target has only the topic `Orders`. Its `settings` take precedence over the defaults.
    async fn start(flags: &[&str], settings: &str, on_send: fn(&ReceivedRequest) -> Act) -> Self {
        Self::start_with(|proxy| proxy.flags(flags), settings, TimerBehavior::Works, on_send).await
    }

    async fn start_with(
        configure: impl FnOnce(Settings) -> Settings,
        settings: &str,
        behavior: TimerBehavior,
        on_send: fn(&ReceivedRequest) -> Act,
    ) -> Self {
        let config = format!("{settings} {DEFAULTS}").replace(' ', "\n");
        let timer = ProbedTimer::new(behavior);
        let broker = ScriptedPeer::start(move |received| match received.code() {
            GET_BROKER_CONFIG => Act::Reply(Reply::body(config.clone())),
            _ if ProbedTimer::is_probe(received) => timer.respond(received),
            _ => on_send(received),
        })
        .await;
        let routes = Routes::single(&broker.address());
        let (route, cluster) = (routes.route_body(), routes.cluster_body());
        let namesrv = ScriptedPeer::start(move |received| {
            Act::Reply(match received.code() {
                105 if received.ext("topic") == "Orders" => Reply::body(route.clone()),
                105 => Reply::code(17),
                106 => Reply::body(cluster.clone()),
                _ => Reply::code(0),
            })
        })
        .await;
        let old = model_cluster::start();
        let settings = configure(Settings::temporary(crate::BINARY, old.namesrv_address()));
        let proxy = ProxyProcess::start(settings);
        let producer = Producer::connect(&proxy.namesrv).await;
        Self { proxy, producer, old, broker, namesrv }
    }

    /// `name` is its body and its unique key.
    async fn hold(&mut self, name: &str, hours: u32) -> Command {
        let seconds = hours * 3_600;
        let properties = format!(
            "UNIQ_KEY\u{1}{name}\u{2}KEYS\u{1}key-{name}\u{2}TIMER_DELAY_SEC\u{1}{seconds}"
        );
        self.producer.call(send_v2("Orders", 0, &properties, name.to_owned())).await
    }

    async fn migrate(&self, flags: &[&str]) -> (String, bool) {
        let to = self.namesrv.address();
        let arguments = ["migrate", "--admin", self.proxy.admin.as_str(), "--to", to.as_str()];
        run(&[&arguments[..], flags].concat()).await
    }

    /// Runs `send --from` with an export of the pending messages.
    async fn send_export(&self) -> (String, bool) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("export.jsonl");
        let lines = self.export().await;
        let trailer = json!({"messages": lines.lines().count(), "complete": true});
        std::fs::write(&file, format!("{lines}{trailer}")).unwrap();
        let to = self.namesrv.address();
        run(&["send", "--from", file.to_str().unwrap(), "--namesrv", &to]).await
    }

    async fn api(&self, method: &str, path: &str, body: &str) -> Value {
        let path = format!("/api/v1/{path}");
        request(&self.proxy.admin, method, &path, &[], body).await.json()
    }

    async fn cancel(&self, id: &str) -> String {
        outcomes(&self.api("DELETE", &format!("timers/{id}"), "").await).join(" ")
    }

    async fn export(&self) -> String {
        request(&self.proxy.admin, "GET", "/api/v1/export", &[], "").await.body
    }

    /// The id and due time of each pending message.
    async fn exported(&self) -> Vec<Value> {
        let describe = |line: &str| {
            let line: Value = serde_json::from_str(line).unwrap();
            json!({"id": line["id"], "dueMs": line["dueMs"]})
        };
        self.export().await.lines().map(describe).collect()
    }

    /// Makes the requests of `migrate`, whatever the proxy's clock shows.
    async fn move_all(&self) {
        let body = json!({"to": "new:9876", "messages": self.exported().await}).to_string();
        let reserved = self.api("POST", "migration/reserve", &body).await;
        let report =
            json!({"reservation": reserved["reservation"], "moved": reserved["ids"], "kept": []});
        assert_eq!(self.api("POST", "migration/complete", &report.to_string()).await["inDoubt"], 0);
    }

    fn sent(&self) -> Vec<String> {
        self.broker.requests_of(SEND).iter().map(body_of).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cancel_of_a_moved_message_reports_success() {
    let mut test = Test::start(&[], "", store).await;
    let held = test.hold("A1", 1).await;
    let (output, succeeded) = test.migrate(&["--confirm"]).await;
    assert!(succeeded && output.contains("moved 1 message;"), "{output}");

    let found = test.api("GET", "timers/A1", "").await;
    assert_eq!(states(&found), ["moved"]);
    let place = format!("migrated to the cluster at {}", test.namesrv.address());
    assert!(found["messages"][0]["why"].as_str().unwrap().contains(&place), "{found}");

    let handle = ext_field(&held, "recallHandle");
    let ext = [("topic", "Orders"), ("recallHandle", handle.as_str())];
    let recall = Command::request(370, &ext, bytes::Bytes::new());
    for cancel in [recall, send_v2("Orders", 0, "TIMER_DEL_UNIQKEY\u{1}A1", "x")] {
        let response = test.producer.call_once(cancel).await;
        assert_ne!(response.header.code, 0);
        assert!(format!("{:?}", response.header.remark).contains(&place), "{response:?}");
    }

    let peers = format!("--peers={}", test.proxy.admin);
    let settings = Settings::temporary(crate::BINARY, test.old.namesrv_address());
    let peer = ProxyProcess::start(settings.flags(&[peers.as_str()]));
    let by_id = format!("/api/v1/timers/{}", ext_field(&held, "msgId"));
    for admin in [&test.proxy.admin, &peer.admin] {
        for path in [&by_id[..], "/api/v1/timers/A1", "/api/v1/timers?topic=Orders&key=key-A1"] {
            let response = request(admin, "DELETE", path, &[], "").await.json();
            assert_eq!(outcomes(&response), ["maybe"], "{path}");
        }
        let bulk = request(admin, "POST", "/api/v1/timers/cancel", &[], "A1").await;
        assert_eq!(bulk.body, "maybe A1\n");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_message_is_known_until_it_is_due() {
    let mut installed = None;
    let configure = |mut settings: Settings| {
        installed = Some(Clock::install(&mut settings, 0));
        settings.flags(&["--history=1m"])
    };
    let mut test = Test::start_with(configure, "", TimerBehavior::Works, store).await;
    let (mut clock, mut timeline) = installed.unwrap();
    let held = test.hold("A1", 1).await;
    test.move_all().await;
    clock.step(&mut timeline, 30 * MINUTE);

    let by_id = format!("timers/{}", ext_field(&held, "msgId"));
    let paths = [&by_id[..], "timers/A1", "timers?topic=Orders&key=key-A1"];
    for _ in 0..2 {
        for path in paths {
            assert_eq!(states(&test.api("GET", path, "").await), ["moved"], "{path}");
            let response = test.api("DELETE", path, "").await;
            assert_eq!(outcomes(&response), ["maybe"], "{path}");
            assert!(response.to_string().contains("migrated to a 5.x cluster"), "{response}");
        }
        test.proxy.restart();
    }
    clock.step(&mut timeline, 31 * MINUTE);
    assert!(!test.api("GET", "timers/A1", "").await.to_string().contains("migrated"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_moved_message_keeps_its_name() {
    let mut test = Test::start(&["--history=0s"], "", store).await;
    let named = |mode: &str| {
        let delay = if mode == "cancel" { "" } else { "\u{2}TIMER_DELAY_SEC\u{1}3600" };
        let properties = format!("SCHEDULE_NAME\u{1}n\u{2}SCHEDULE_MODE\u{1}{mode}{delay}");
        send_v2("Orders", 0, &properties, mode.to_owned())
    };
    let held = test.producer.call(named("replace")).await;
    assert!(test.migrate(&["--confirm", "--as-plain"]).await.1);

    let kept = test.producer.call_once(named("keep")).await;
    assert_eq!((kept.header.code, ext_field(&kept, "msgId")), (0, ext_field(&held, "msgId")));
    for mode in ["replace", "cancel", "cancel"] {
        let response = test.producer.call_once(named(mode)).await;
        assert_ne!(response.header.code, 0, "{mode}");
        assert!(format!("{:?}", response.header.remark).contains("migrated"), "{response:?}");
    }
    assert_eq!(test.export().await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_the_retention_would_lose_stays() {
    let mut test = Test::start(&[], "fileReservedTime=6", store).await;
    test.hold("near", 5).await;
    test.hold("far", 40).await;
    let (output, succeeded) = test.migrate(&["--confirm"]).await;
    assert!(succeeded && output.contains("raise its fileReservedTime of 6h above 2d"), "{output}");

    let (output, succeeded) = test.send_export().await;
    assert!(!succeeded && output.contains("fileReservedTime"), "{output}");
    assert_eq!(test.sent(), ["near"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_is_too_large_for_the_timer_stays() {
    let mut test = Test::start(&[], "maxMessageSize=65536", store).await;
    let sizes = [(64_000, 1), (65_500, 1), (40_000, 25_500), (1, 32_000)];
    for (body_bytes, property_bytes) in sizes {
        let properties =
            format!("TIMER_DELAY_SEC\u{1}3600\u{2}P\u{1}{}", "p".repeat(property_bytes));
        let send = send_v2("Orders", 0, &properties, "b".repeat(body_bytes));
        assert_eq!(test.producer.call(send).await.header.code, 0);
    }
    let (output, succeeded) = test.migrate(&["--confirm"]).await;
    assert!(succeeded && output.contains("staying at the proxy: 3"), "{output}");
    let (output, succeeded) = test.send_export().await;
    assert!(!succeeded && output.matches("maxMessageSize").count() == 2, "{output}");
    assert!(output.contains("leave no room"), "{output}");
    assert_eq!(Vec::from_iter(test.sent().iter().map(String::len)), [64_000]);
}

async fn nothing_is_sent_to_a_timer_that(behavior: TimerBehavior, cause: &str) {
    let mut test = Test::start_with(|proxy| proxy, "", behavior, store).await;
    test.hold("A1", 1).await;
    let results = tokio::join!(test.migrate(&["--confirm"]), test.send_export());
    for (output, succeeded) in [results.0, results.1] {
        assert!(!succeeded && output.contains(cause), "{output}");
    }
    assert!(test.sent().is_empty());
    assert_eq!(test.cancel("A1").await, "never");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timer_that_delivers_nothing_gets_no_message() {
    nothing_is_sent_to_a_timer_that(TimerBehavior::DeliversNothing, "has not delivered").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_timer_that_is_early_gets_no_message() {
    nothing_is_sent_to_a_timer_that(TimerBehavior::DeliversAtOnce, "arrived early").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_test_of_a_timer_names_the_permissions() {
    nothing_is_sent_to_a_timer_that(TimerBehavior::DeniesAccess, "SUB on BenchmarkTest").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_token_sends_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let [tokens, token] = ["tokens", "token"].map(|name| dir.path().join(name));
    std::fs::write(&tokens, "viewer read 0123456789abcdef\n").unwrap();
    std::fs::write(&token, "0123456789abcdef\n").unwrap();
    let flag = format!("--admin-token-file={}", tokens.display());
    let mut test = Test::start(&[flag.as_str()], "", store).await;
    test.hold("A1", 1).await;

    let token = token.to_str().unwrap();
    let (output, succeeded) = test.migrate(&["--token-file", token]).await;
    assert!(succeeded && output.contains("would move 1 message;"), "{output}");
    let (output, succeeded) = test.migrate(&["--token-file", token, "--confirm"]).await;
    assert!(!succeeded && output.contains("nothing was moved"), "{output}");
    assert!(test.sent().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_are_in_order_and_do_not_wait_for_responses() {
    let mut test = Test::start(&[], "", |_| Act::Never).await;
    let names = Vec::from_iter((0..20).map(|number| format!("A{number}")));
    for name in &names {
        test.hold(name, 1).await;
    }
    let respond = async {
        let sends = test.broker.until_requests(SEND, names.len()).await;
        let (second, succeeded) = test.migrate(&["--confirm"]).await;
        assert!(!succeeded && second.contains("is moving messages"), "{second}");
        for send in &sends {
            test.broker.respond(send, &Reply::stored(0, 0));
        }
        test.cancel("A0").await
    };
    let ((output, succeeded), outcome) = tokio::join!(test.migrate(&["--confirm"]), respond);
    assert!(succeeded && output.contains("moved 20 messages;"), "{output}");
    assert_eq!(outcome, "maybe");
    assert_eq!(test.sent(), names);
    assert_eq!(test.namesrv.requests_of(105).len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_delivery_time_allows_for_the_rocksdb_timer() {
    let settings = "timerRocksDBEnable=true timerPrecisionMs=100 timerRocksDBPrecisionMs=1000";
    let mut test = Test::start(&[], settings, store).await;
    test.hold("A1", 1).await;
    let due_ms = test.exported().await[0]["dueMs"].as_i64().unwrap();
    assert!(test.migrate(&["--confirm"]).await.1);
    let properties = test.broker.requests_of(SEND)[0].ext("i");
    let expected = format!("TIMER_DELIVER_MS\u{1}{}", due_ms + 1_100);
    assert!(properties.contains(&expected), "{properties:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn different_messages_do_not_share_a_key_in_the_rocksdb_timer() {
    let mut test = Test::start(&[], "timerRocksDBEnable=true", store).await;
    let second_ms = (now_ms() + 60 * MINUTE) / 1_000 * 1_000;
    for (body, after_ms) in [("one", 1), ("one", 2), ("other", 1_000), ("later", 1_001)] {
        let due_ms = second_ms + after_ms;
        let properties = format!("UNIQ_KEY\u{1}SHARED\u{2}TIMER_DELIVER_MS\u{1}{due_ms}");
        test.producer.call(send_v2("Orders", 0, &properties, body)).await;
    }
    assert!(test.migrate(&["--confirm"]).await.1);
    let sends = test.broker.requests_of(SEND);
    let keeps_key = Vec::from_iter(sends.iter().map(|it| it.ext("i").contains("SHARED")));
    assert_eq!(keeps_key, [true, true, false, true]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misspelled_topic_is_an_error_but_an_empty_one_is_not() {
    let test = Test::start(&[], "", store).await;
    let (output, succeeded) = test.migrate(&["--topic", "Ordres", "--confirm"]).await;
    assert!(!succeeded && output.contains("check its spelling"), "{output}");
    let (output, succeeded) = test.migrate(&["--topic", "Orders", "--confirm"]).await;
    assert!(succeeded && output.contains("moved 0 messages"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_whose_topic_has_an_expiry_stays() {
    let mut test = Test::start(&["--expire-after=Orders=1m"], "", store).await;
    test.hold("A1", 1).await;
    let (output, succeeded) = test.migrate(&["--confirm"]).await;
    assert!(succeeded && output.contains("--expire-after"), "{output}");
    assert!(test.sent().is_empty());
    assert!(test.migrate(&["--confirm", "--as-plain"]).await.1);
    assert_eq!(test.sent(), ["A1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_unconfirmed_sends_are_left_in_doubt() {
    let mut test = Test::start(&[], "", |send| match body_of(send).as_str() {
        "rejected" => Act::Reply(Reply::code(13)),
        "unconfirmed" => Act::Reply(Reply::code(12)),
        _ => store(send),
    })
    .await;
    for name in ["stored", "rejected", "unconfirmed"] {
        test.hold(name, 1).await;
    }
    let (output, succeeded) = test.migrate(&["--confirm"]).await;
    assert!(!succeeded && output.contains("1 message in doubt"), "{output}");
    assert_eq!(test.cancel("stored").await, "maybe");
    assert_eq!(test.cancel("rejected").await, "never");
    assert_eq!(test.cancel("unconfirmed").await, "undecided");
    let status = test.api("GET", "status", "").await.to_string();
    assert!(status.contains("handoff-in-doubt") && status.contains("--owner source"), "{status}");

    assert_eq!(test.api("POST", "handoff/resolve?owner=source", "").await["kept"], 1);
    assert_eq!(states(&test.api("GET", "timers/unconfirmed", "").await), ["pending"]);
    assert_eq!(test.cancel("unconfirmed").await, "maybe");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reservation_omits_changed_messages_and_survives_a_crash() {
    let mut test = Test::start(&[], "", store).await;
    for name in ["moved", "kept", "cancelled", "rescheduled"] {
        test.hold(name, 1).await;
    }
    let messages = test.exported().await;
    assert_eq!(test.cancel("cancelled").await, "never");
    test.api("PATCH", "timers/rescheduled", r#"{"due": "2h"}"#).await;
    let body = json!({"to": "new:9876", "messages": messages}).to_string();
    let reserved = test.api("POST", "migration/reserve", &body).await;
    let [moved, kept] = [&messages[0]["id"], &messages[1]["id"]];
    assert_eq!(reserved["ids"], json!([moved, kept]));

    test.proxy.restart_unsettled();
    assert_eq!(test.api("GET", "handoff", "").await["inDoubt"], 2);
    let report = json!({"reservation": reserved["reservation"], "moved": [moved], "kept": [kept]});
    for _ in 0..2 {
        let doubt = test.api("POST", "migration/complete", &report.to_string()).await;
        assert_eq!(doubt["inDoubt"], 0, "{doubt}");
    }
    test.proxy.settle();
    assert_eq!(test.cancel("moved").await, "maybe");
    assert_eq!(test.cancel("kept").await, "never");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reservation_without_a_report_ends_without_an_operator() {
    let mut installed = None;
    let configure = |mut settings: Settings| {
        installed = Some(Clock::install(&mut settings, 0));
        settings
    };
    let mut test = Test::start_with(configure, "", TimerBehavior::Works, store).await;
    let (mut clock, mut timeline) = installed.unwrap();
    test.hold("A1", 1).await;
    let body = json!({"to": "new:9876", "messages": test.exported().await}).to_string();
    test.api("POST", "migration/reserve", &body).await;

    clock.step(&mut timeline, 12 * MINUTE);
    test.proxy.restart_unsettled();
    let taken_back = async { while test.api("GET", "handoff", "").await["inDoubt"] != 0 {} };
    with_timeout("the end of the doubt", taken_back).await;
    test.proxy.settle();
    assert_eq!(states(&test.api("GET", "timers/A1", "").await), ["pending"]);
    assert_eq!(test.cancel("A1").await, "maybe");
}
