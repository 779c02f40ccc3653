//! Client requests that recall or query held messages through a broker port.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rocketmq_timer_proxy::remoting::command::Command;

use super::admin_tools::{BROKER, stored};
use super::harness::{Proxy, START, TestClock, until};
use super::validation::{NO_KEY_REMARK, acl_broker, start_with_acl_probe};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer};

pub(super) fn ext_field(response: &Command, key: &str) -> String {
    let value = response.header.ext.get(key).unwrap_or_else(|| panic!("no {key}: {response:?}"));
    String::from_utf8(value.to_vec()).unwrap()
}

fn delayed(key: &str, delay_ms: i64) -> Command {
    let properties =
        format!("UNIQ_KEY\u{1}{key}\u{2}KEYS\u{1}order-1\u{2}TIMER_DELAY_MS\u{1}{delay_ms}");
    send_v2("Orders", 0, &properties, "hello")
}

pub(super) async fn recall(client: &mut RawClient, topic: &str, handle: &str) -> Command {
    let ext = [("topic", topic), ("recallHandle", handle)];
    client.call(Command::request(370, &ext, bytes::Bytes::new()), 5).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recall_cancels_pending_messages_and_explains_failures() {
    let clock = TestClock::new();
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let first = ext_field(&client.call(delayed("A1", 5_000), 1).await, "recallHandle");
    let second = ext_field(&client.call(delayed("A2", 5_000), 2).await, "recallHandle");
    let text = String::from_utf8(STANDARD.decode(&first).unwrap()).unwrap();
    for (original, other) in [("broker-a", "broker-b"), ("5001 ", "5002 "), ("5001 ", "9001 ")] {
        assert!(text.contains(original), "{text}");
        let altered = STANDARD.encode(text.replacen(original, other, 1));
        let rejected = recall(&mut client, "Orders", &altered).await;
        let remark = String::from_utf8(rejected.header.remark.clone().unwrap().to_vec()).unwrap();
        assert!(
            remark.contains("has a different due time or broker"),
            "{original} {other}: {remark}"
        );
    }
    proxy.pending(2).await;
    for _ in 0..2 {
        let recalled = recall(&mut client, "Orders", &first).await;
        assert_eq!((recalled.header.code, ext_field(&recalled, "msgId").as_str()), (0, "A1"));
    }
    clock.advance(5_000);
    proxy.delivered(1).await;
    for (topic, handle, text) in [
        ("Orders", &*second, "too late: it was delivered at 2027-01-15T08:00:05.000Z"),
        ("Orders", &second[..20], "recallHandle: corrupt, or"),
        ("Orders", "", "not the handle of a delayed message"),
        ("Others", &second, "issued for topic \"Orders\""),
        ("Orders", "djEgT3JkZXJzIGIgMSBBMw==", "no such message"),
    ] {
        let rejected = recall(&mut client, topic, handle).await;
        let remark = String::from_utf8(rejected.header.remark.clone().unwrap().to_vec()).unwrap();
        assert!(rejected.header.code == 604 && remark.contains(text), "{remark}");
    }
    assert_eq!(broker.requests().len(), 1, "recall requests must not reach the broker");
    drop(client);
    proxy.stop().await;
}

/// A unique key repeats when a producer retries or a consumer resends a message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handle_recalls_only_its_own_message_when_keys_repeat() {
    let clock = TestClock::new();
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let mut handles = Vec::new();
    for (number, delay_ms) in (1..).zip([300, 15_000, 15_000, 20_000]) {
        handles
            .push(ext_field(&client.call(delayed("A1", delay_ms), number).await, "recallHandle"));
        clock.advance(300);
        proxy.delivered(1).await;
    }
    for _ in 0..2 {
        let recalled = recall(&mut client, "Orders", &handles[2]).await;
        assert_eq!(recalled.header.code, 0, "{recalled:?}");
        proxy.pending(1).await;
    }
    let late = recall(&mut client, "Orders", &handles[0]).await;
    assert_eq!(late.header.code, 604, "{late:?}");
    proxy.pending(1).await;
    assert_eq!(recall(&mut client, "Orders", &handles[3]).await.header.code, 0);
    proxy.pending(0).await;
    // The same delay as the first message, but sent much later.
    clock.advance(600_000);
    let last = ext_field(&client.call(delayed("A1", 300), 9).await, "recallHandle");
    assert_eq!(recall(&mut client, "Orders", &last).await.header.code, 0);
    proxy.pending(0).await;
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancel_send_cancels_its_target_and_is_not_stored() {
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    client.call(delayed("A1", 5_000), 1).await;
    client.call(delayed("A2", 5_000), 2).await;
    for (number, target) in (3..).zip(["A1", "Orders+A2"]) {
        let delete =
            format!("TIMER_DELIVER_MS\u{1}{}\u{2}TIMER_DEL_UNIQKEY\u{1}{target}", START + 5_000);
        let response = client.call(send_v2("Orders", 0, &delete, "x"), number).await;
        assert_eq!(
            (response.header.code, ext_field(&response, "queueId").as_str()),
            (0, "0"),
            "{response:?}"
        );
    }
    proxy.pending(0).await;
    let unknown = send_v2("Orders", 0, "TIMER_DEL_UNIQKEY\u{1}A3", "x");
    assert_eq!(client.call(unknown, 9).await.header.code, 604);
    assert_eq!(broker.requests().len(), 0);
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_merge_held_messages_with_broker_results() {
    let clock = TestClock::new();
    let broker = ScriptedPeer::start(|seen| {
        Act::Reply(match (seen.code(), seen.ext("key").as_str()) {
            (12, "order-1") => Reply::body("broker's").with("indexLastUpdateTimestamp", "1"),
            (12, _) => Reply::code(22),
            (11, _) => Reply::body([stored("A1", 44, BROKER), stored("A2", 45, BROKER)].concat()),
            _ => Reply::stored(3, 44),
        })
    })
    .await;
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let id = ext_field(&client.call(delayed("A1", 5_000), 1).await, "msgId");
    let offset = u64::from_str_radix(&id[16..], 16).unwrap().to_string();
    let view = || Command::request(33, &[("offset", &offset)], bytes::Bytes::new());
    let query = |key: &str, is_unique: &str| {
        let ext =
            [("topic", "Orders"), ("key", key), ("maxNum", "32"), ("_UNIQUE_KEY_QUERY", is_unique)];
        Command::request(12, &ext, bytes::Bytes::new())
    };

    let viewed = client.call(view(), 2).await;
    let body = String::from_utf8_lossy(&viewed.body).into_owned();
    assert_eq!(viewed.header.code, 0);
    assert!(
        body.contains("hello") && body.contains("HELD_UNTIL\u{1}2027-01-15T08:00:05.000Z"),
        "{body}"
    );
    let by_user_key = client.call(query("order-1", "false"), 3).await;
    assert!(by_user_key.body.starts_with(b"broker's") && by_user_key.body.ends_with(&viewed.body));
    let by_unique_key = client.call(query("A1", "true"), 4).await;
    assert_eq!((by_unique_key.header.code, &by_unique_key.body), (0, &viewed.body));
    assert!(
        by_unique_key.header.ext.get("indexLastUpdatePhyoffset").is_some(),
        "required by clients"
    );
    assert_eq!(client.call(query("A1", "false"), 5).await.header.code, 22);

    clock.advance(5_000);
    proxy.delivered(1).await;
    until("the broker to receive the message", || broker.requests_of(310).len() == 1).await;
    let delivered = client.call(view(), 6).await;
    assert_eq!(
        (delivered.header.code, delivered.body.as_ref()),
        (0, &stored("A1", 44, proxy.port_of("broker-a", 0))[..])
    );
    let pull = broker.requests_of(11).pop().unwrap();
    assert_eq!((pull.ext("queueId").as_str(), pull.ext("queueOffset").as_str()), ("3", "44"));
    assert_eq!(client.call(query("A1", "true"), 7).await.header.code, 22);
    drop(client);
    proxy.stop().await;
}

/// A broker with ACL enabled rejects unsigned queries, so the proxy must too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsigned_clients_cannot_query_or_recall_with_acl() {
    let (clock, broker) = (TestClock::new(), acl_broker(false).await);
    let (proxy, _namesrv) = start_with_acl_probe(&broker, &clock).await;
    let mut client = proxy.client().await;
    let signed = |mut command: Command| {
        command.header.ext.set("Signature".into(), "s".into());
        command
    };
    let due = START + 5_000;
    let properties = format!("UNIQ_KEY\u{1}A1\u{2}__STARTDELIVERTIME\u{1}{due}");
    let held = client.call(signed(send_v2("Orders", 0, &properties, "secret")), 1).await;
    let (handle, id) = (ext_field(&held, "recallHandle"), ext_field(&held, "msgId"));
    let offset = u64::from_str_radix(&id[16..], 16).unwrap().to_string();
    let command = |code, ext: &[(&str, &str)]| Command::request(code, ext, bytes::Bytes::new());
    let requests = [
        command(33, &[("offset", &offset)]),
        command(12, &[("topic", "Orders"), ("key", "A1"), ("_UNIQUE_KEY_QUERY", "true")]),
        command(370, &[("topic", "Orders"), ("recallHandle", &handle)]),
        send_v2("Orders", 0, "TIMER_DEL_UNIQKEY\u{1}A1", "x"),
    ];
    for request in requests.clone() {
        let rejected = client.call(request, 2).await;
        let remark = rejected.header.remark.as_deref().unwrap_or_default();
        assert_eq!((rejected.header.code, remark), (1, NO_KEY_REMARK.as_bytes()));
        assert!(rejected.body.is_empty());
    }
    proxy.pending(1).await;
    for request in requests.into_iter().take(3) {
        assert_eq!(client.call(signed(request), 3).await.header.code, 0);
    }
    proxy.pending(0).await;
    drop(client);
    proxy.stop().await;
}
