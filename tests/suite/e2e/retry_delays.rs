//! `--retry-delays`: a send-back becomes a held message, or is relayed.

use std::collections::BTreeMap;

use rocketmq_timer_proxy::config::times::parse_time;
use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::Value;
use tempfile::TempDir;

use super::binary::{call_api, discover_broker, settings};
use super::harness::{namesrv_for, until};
use super::transactions::{BORN_MS, encode_stored, log_offset, number_at};
use crate::support::bytes;
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::process::ProxyProcess;

const DELAYS: [&str; 2] = ["--retry-delays", "pay=1h 2h,sms-*=5h"];
const HOUR: i64 = 3_600_000;
/// Those of a delayed transaction with a name, as they are after its delivery, and worse.
const PROPERTIES: &str = "UNIQ_KEY\u{1}AC11\u{2}KEYS\u{1}order-7\u{2}TRAN_MSG\u{1}true\u{2}\
    DELAY\u{1}3\u{2}WAIT\u{1}false\u{2}SCHEDULE_NAME\u{1}n\u{2}REAL_TOPIC\u{1}Orders\u{2}\
    __STARTDELIVERTIME\u{1}1700000000005\u{2}DUE_TIMESTAMP\u{1}1700000000005\u{2}a\u{1}b";
/// The broker has no such message.
const MISSING: usize = 99;

struct Fixture {
    broker: ScriptedPeer,
    proxy: ProxyProcess,
    client: RawClient,
    _keep: (ScriptedPeer, TempDir),
}

impl Fixture {
    /// The broker's message `n` has been retried `n` times.
    async fn start(flags: &[&str]) -> Self {
        let broker = ScriptedPeer::start(|seen| {
            Act::Reply(match (seen.code(), || number_at(seen, "offset")) {
                (33, number) if number() == MISSING => {
                    Reply::code(1).remark("can not find message")
                }
                (33, number) if number() == 0 => {
                    Reply::body(encode_stored(0, "Orders", 0, PROPERTIES, b"body"))
                }
                (33, number) => {
                    let properties = format!(
                        "{PROPERTIES}\u{2}RETRY_TOPIC\u{1}Orders\u{2}ORIGIN_MESSAGE_ID\u{1}FIRST"
                    );
                    let retries = number().try_into().unwrap();
                    Reply::body(encode_stored(
                        number(),
                        "%RETRY%pay",
                        retries,
                        &properties,
                        b"body",
                    ))
                }
                (36, _) => Reply::code(0).remark("relayed"),
                _ => Reply::stored(0, 0),
            })
        })
        .await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let dir = tempfile::tempdir().unwrap();
        let proxy =
            ProxyProcess::start(settings(&namesrv, dir.path()).flags(&[&DELAYS, flags].concat()));
        let client = RawClient::connect(discover_broker(&proxy).await.0).await;
        Self { broker, proxy, client, _keep: (namesrv, dir) }
    }

    /// Whether the proxy has held the retry, instead of relaying the request.
    async fn holds(&mut self, send_back: Command) -> bool {
        let response = self.client.call(send_back, 1).await;
        assert_eq!(response.header.code, 0, "{response:?}");
        response.header.remark.is_none()
    }

    async fn held_retries(&self) -> Vec<Value> {
        let (_, page) = call_api(&self.proxy, "GET", "timers?topic=%25RETRY%25pay", "").await;
        page["messages"].as_array().unwrap().clone()
    }

    fn relayed(&self, why: &str) -> u64 {
        self.proxy.metric(&format!("intercept_relayed_retries_total{{why=\"{why}\"}}"))
    }
}

fn send_back(group: &str, number: usize, level: &str, max_retries: Option<&str>) -> Command {
    let offset = log_offset(number).to_string();
    let mut fields = vec![("group", group), ("offset", &offset), ("delayLevel", level)];
    fields.extend(max_retries.map(|it| ("maxReconsumeTimes", it)));
    Command::request(36, &fields, bytes(""))
}

fn failed(number: usize) -> Command {
    send_back("pay", number, "0", Some("16"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_retry_has_its_delay_and_looks_like_the_brokers_own() {
    let mut test = Fixture::start(&[]).await;
    for (number, delay_ms, origin) in [
        (0, HOUR, "7F00000100002A9F0000000000001388"),
        (1, 2 * HOUR, "FIRST"),
        (15, 2 * HOUR, "FIRST"),
    ] {
        assert!(test.holds(failed(number)).await);
        let [held] = &test.held_retries().await[..] else { panic!("expected one retry") };
        let time = |field: &str| parse_time(held[field].as_str().unwrap(), 0).unwrap();
        assert_eq!(time("due") - time("accepted"), delay_ms, "{held}");
        test.broker.clear_requests();
        let path = format!("timers/{}", held["id"].as_str().unwrap());
        assert_eq!(call_api(&test.proxy, "PATCH", &path, r#"{"due":"0s"}"#).await.0, 200);

        let is_delivery = |it: &&ReceivedRequest| it.request.body == "body";
        let log = test
            .broker
            .until("the retry", |log| log.requests.iter().any(|it| is_delivery(&it)))
            .await;
        let send = log.requests.iter().find(is_delivery).unwrap();
        let fields = ["a", "b", "e", "g", "j", "l"].map(|key| send.ext(key)).join(" ");
        assert_eq!(fields, format!("pay %RETRY%pay 0 {BORN_MS} {} {}", number + 1, number + 2));
        let properties = send.ext("i");
        let properties = properties.split('\u{2}').filter_map(|it| it.split_once('\u{1}'));
        let expected = [
            ("UNIQ_KEY", "AC11"),
            ("KEYS", "order-7"),
            ("__STARTDELIVERTIME", "1700000000005"),
            ("DUE_TIMESTAMP", "1700000000005"),
            ("a", "b"),
            ("RETRY_TOPIC", "Orders"),
            ("ORIGIN_MESSAGE_ID", origin),
            ("REAL_TOPIC", "%RETRY%pay"),
            ("REAL_QID", "0"),
        ];
        assert_eq!(BTreeMap::from_iter(properties), expected.into());
        until("its completion", || test.proxy.metric("store_pending") == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_cannot_be_held_is_relayed() {
    let mut test =
        Fixture::start(&["--max-pending", "%RETRY%pay=1", "--skip-topics", "%RETRY%sms-2"]).await;
    let mut old_client = failed(0);
    old_client.header.version = 120;
    for (what, request, counted) in [
        ("another group", send_back("other", 0, "0", Some("16")), None),
        ("an explicit level", send_back("pay", 0, "2", Some("16")), None),
        ("a request for a dead letter", send_back("pay", 0, "-1", Some("16")), None),
        ("the last attempt", failed(16), None),
        ("no limit", send_back("pay", 0, "0", None), Some(("unreadable", 1))),
        ("an ignored limit", old_client, Some(("unreadable", 2))),
        ("a missing message", failed(MISSING), Some(("unreadable", 3))),
        ("a skipped topic", send_back("sms-2", 0, "0", Some("16")), Some(("left_alone", 1))),
    ] {
        assert!(!test.holds(request.clone()).await, "{what}");
        let relayed = test.broker.requests_of(36).pop().unwrap().request.header.ext;
        assert_eq!(relayed, request.header.ext, "{what}");
        let (why, count) = counted.unwrap_or(("unreadable", 0));
        assert_eq!(test.relayed(why), count, "{what}");
    }
    assert!(test.holds(failed(0)).await);
    assert!(!test.holds(failed(1)).await);
    assert_eq!((test.relayed("quota"), test.proxy.metric("store_pending")), (1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_that_holds_nothing_relays_retries() {
    for (flags, counted) in [
        (["--mode", "observe"], None),
        (["--hold-topics", "Refunds"], Some("left_alone")),
        (["--near-memory", "64KiB"], Some("unavailable")),
    ] {
        let mut test = Fixture::start(&flags).await;
        let fill = || send_v2("Orders", 0, "TIMER_DELAY_SEC\u{1}60", "fills the memory");
        while counted == Some("unavailable") && test.client.call(fill(), 2).await.header.code == 0 {
        }
        assert!(!test.holds(failed(1)).await, "{flags:?}");
        assert!(counted.is_none_or(|why| test.relayed(why) == 1), "{flags:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_expires_only_through_a_pattern() {
    for (rules, expires) in [("10s", false), ("%RETRY%*=10s", true)] {
        let mut test = Fixture::start(&["--expire-after", rules]).await;
        assert!(test.holds(failed(1)).await);
        let held = test.held_retries().await;
        assert_eq!(held[0].get("expires").is_some(), expires, "{held:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_cancel_of_the_original_touches_its_retry() {
    let mut test = Fixture::start(&[]).await;
    assert!(test.holds(failed(0)).await);
    let export = test.proxy.admin_get("/api/v1/export");
    let mut importer = Fixture::start(&[]).await;
    assert_eq!(call_api(&importer.proxy, "POST", "import", &export).await.0, 200);
    for test in [&mut test, &mut importer] {
        for route in [
            "timers/AC11",
            "timers/{id}",
            "timers?topic=Orders&key=order-7",
            "timers?topic=Orders&name=n",
        ] {
            let original = "UNIQ_KEY\u{1}AC11\u{2}KEYS\u{1}order-7\u{2}SCHEDULE_NAME\u{1}n\u{2}TIMER_DELAY_SEC\u{1}3600";
            let mut original = send_v2("Orders", 0, original, "body");
            original.header.ext.set("g".into(), "9999999999999".into());
            let held = test.client.call(original, 2).await;
            let id = String::from_utf8_lossy(held.header.ext.get("msgId").unwrap());
            let (status, cancelled) =
                call_api(&test.proxy, "DELETE", &route.replace("{id}", &id), "").await;
            assert_eq!(status, 200, "{route}: {cancelled}");
            let [retry] = &test.held_retries().await[..] else {
                panic!("{route} has cancelled it")
            };
            assert_eq!(retry["uniqueKey"], "AC11-retry-1");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_id_that_a_consumer_logs_finds_the_retry_with_its_number() {
    let mut test = Fixture::start(&[]).await;
    assert!(test.holds(failed(2)).await);
    let offset_id = |host| format!("{host}{:016X}", log_offset(2));
    for id in ["AC11".to_owned(), offset_id("7F00000100002A9F"), offset_id("0A00000700004E22")] {
        let (_, found) = call_api(&test.proxy, "GET", &format!("timers/{id}"), "").await;
        assert_eq!(found["messages"][0]["retry"], 3, "{id}: {found}");
        assert_eq!(found["messages"][0]["keys"], "order-7");
    }
    assert_eq!(call_api(&test.proxy, "GET", "timers/AC12", "").await.0, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_that_a_consumer_logs_changes_the_only_waiting_retry() {
    let mut test = Fixture::start(&[]).await;
    assert!(test.holds(failed(2)).await);
    let retry = test.held_retries().await.remove(0);
    for route in ["timers/AC11", "timers?topic=%25RETRY%25pay&key=AC11"] {
        let (_, moved) = call_api(&test.proxy, "PATCH", route, r#"{"due":"9h"}"#).await;
        assert_eq!(moved["messages"][0]["outcome"], "moved", "{route}: {moved}");
        assert_eq!(moved["messages"][0]["id"], retry["id"]);
    }

    assert_eq!(call_api(&test.proxy, "DELETE", "timers/AC11", "").await.0, 404);
    let at_another_broker = format!("timers/0A00000700004E22{:016X}", log_offset(2));
    let (status, refused) =
        call_api(&test.proxy, "PATCH", &at_another_broker, r#"{"due":"0s"}"#).await;
    assert_eq!(status, 409, "{refused}");
    assert!(refused.to_string().contains(retry["id"].as_str().unwrap()), "{refused}");

    assert!(test.holds(send_back("sms-1", 2, "0", Some("16"))).await);
    let (status, refused) = call_api(&test.proxy, "PATCH", "timers/AC11", r#"{"due":"0s"}"#).await;
    assert_eq!(status, 409, "{refused}");
    let route = "timers?topic=%25RETRY%25pay&key=AC11";
    let (_, cancelled) = call_api(&test.proxy, "DELETE", route, "").await;
    assert_eq!(cancelled["messages"][0]["outcome"], "never", "{cancelled}");
    assert!(test.held_retries().await.is_empty());
    assert_eq!(call_api(&test.proxy, "DELETE", "timers/AC12", "").await.0, 404);
}
