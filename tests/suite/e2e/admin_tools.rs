//! The requests that admin tools send about held and delivered messages.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use rocketmq_timer_proxy::config::failover::FailoverAfter;
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Proxy, START, TestClock, namesrv_for};
use super::validation::{NO_KEY_REMARK, start_with_acl_probe};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer, without_acl};

/// The store host that the scripted brokers report.
pub(super) const BROKER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 10_911);
/// The broker's id for the message at queue offset 44.
const BROKER_ID: &str = "7F00000100002A9F000000000000002C";
const DUE: i64 = START + 5_000;

/// A message in queue 3 of `Orders`, in the broker's format. Its log offset equals `offset`.
pub(super) fn stored(unique_key: &str, offset: i64, store_host: SocketAddr) -> Vec<u8> {
    let properties = format!("UNIQ_KEY\u{1}{unique_key}\u{2}DUE_TIMESTAMP\u{1}{DUE}");
    let mut rest = Vec::new();
    for int in [0xDAA3_20A7, 0, 3, 0] {
        rest.put_u32(int);
    }
    rest.put_i64(offset);
    rest.put_i64(offset);
    rest.put_i32(0);
    for port in [4_711, store_host.port()] {
        rest.put_i64(START);
        rest.put_slice(&[127, 0, 0, 1]);
        rest.put_u32(port.into());
    }
    // No reconsume times, no transaction offset and no body.
    rest.put_bytes(0, 16);
    rest.put_slice(b"\x06Orders");
    rest.put_u16(properties.len().try_into().unwrap());
    rest.put_slice(properties.as_bytes());
    [&u32::try_from(4 + rest.len()).unwrap().to_be_bytes(), &rest[..]].concat()
}

/// A broker that stores sends at offset 44, and has the message with `unique_key` there.
fn broker_with(unique_key: &'static str) -> impl Fn(&ReceivedRequest) -> Act {
    move |seen| {
        Act::Reply(match seen.code() {
            11 => Reply::body(stored(unique_key, 44, BROKER)),
            309 => Reply::body("consumed"),
            _ => Reply::stored(3, 44),
        })
    }
}

fn signed(mut request: Command) -> Command {
    request.header.ext.set("Signature".into(), "s".into());
    request
}

/// Holds the message with unique key A1, and returns its id.
async fn hold(client: &mut RawClient) -> String {
    hold_as(client, "A1").await
}

async fn hold_as(client: &mut RawClient, unique_key: &str) -> String {
    let properties =
        format!("UNIQ_KEY\u{1}{unique_key}\u{2}KEYS\u{1}order-1\u{2}TIMER_DELIVER_MS\u{1}{DUE}");
    let response = client.call(signed(send_v2("Orders", 3, &properties, "hello")), 1).await;
    String::from_utf8(response.header.ext.get("msgId").unwrap().to_vec()).unwrap()
}

fn view(id: &str) -> Command {
    let offset = u64::from_str_radix(&id[16..], 16).unwrap().to_string();
    Command::request(33, &[("offset", &offset)], Bytes::new())
}

fn push(id: &str) -> Command {
    let ext = [("consumerGroup", "billing"), ("clientId", "c1"), ("msgId", id)];
    Command::request(309, &ext, Bytes::new())
}

async fn assert_fails(client: &mut RawClient, request: Command, expected: &str) {
    let response = client.call(request, 2).await;
    let remark = String::from_utf8_lossy(response.header.remark.as_deref().unwrap_or_default());
    assert!(response.header.code == 1 && remark.contains(expected), "{response:?}");
}

fn pushed_ids(broker: &ScriptedPeer) -> Vec<String> {
    broker.requests_of(309).iter().map(|seen| seen.ext("msgId")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_id_is_pushed_only_after_delivery_and_only_as_its_own_message() {
    let (clock, broker) = (TestClock::new(), ScriptedPeer::start(broker_with("A1")).await);
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    let id = hold(&mut client).await;
    let cancelled = hold_as(&mut client, "A2").await;
    assert_eq!(proxy.http("DELETE", &format!("/api/v1/timers/{cancelled}"), "").await.0, 200);

    let queue_offset = client.call(view(&id), 2).await.body.slice(20..28);
    assert_eq!(queue_offset, i64::MAX.to_be_bytes()[..]);
    assert_fails(&mut client, push(&id), "held until 2027-01-15T08:00:05.000Z").await;
    assert_fails(&mut client, push(&cancelled), "cancelled at").await;
    assert_fails(&mut client, push(&format!("{}4000000000000001", &id[..16])), "").await;
    assert!(pushed_ids(&broker).is_empty());

    clock.set(DUE);
    proxy.delivered(1).await;
    let response = client.call(push(&id), 3).await;
    assert_eq!((response.header.code, &response.body[..]), (0, &b"consumed"[..]));
    assert_eq!(pushed_ids(&broker), [BROKER_ID]);

    // The broker was replaced, and has another message at the same offset.
    broker.script(broker_with("B7"));
    for request in [view(&id), push(&id)] {
        assert_fails(&mut client, request, "the broker did not return it").await;
    }
    // Other ids are relayed.
    for other in [BROKER_ID, "not an id"] {
        assert_eq!(client.call(push(other), 4).await.header.code, 0);
    }
    assert_eq!(pushed_ids(&broker), [BROKER_ID, BROKER_ID, "not an id"]);
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queries_change_only_the_store_host_of_delivered_messages() {
    // A relayed message, the delivered one, a relayed copy of that, and an unknown format.
    let results = |host| {
        let unknown = b"\0\0\0\x08????rest".to_vec();
        [stored("P1", 43, BROKER), stored("A1", 44, host), stored("A1", 45, BROKER), unknown]
            .concat()
    };
    let broker = ScriptedPeer::start(move |seen| match seen.code() {
        12 => Act::Reply(Reply::body(results(BROKER))),
        _ => broker_with("A1")(seen),
    })
    .await;
    let clock = TestClock::new();
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    hold(&mut client).await;
    clock.set(DUE);
    proxy.delivered(1).await;
    let port = proxy.port_of("broker-a", 0);
    for (key, is_unique, host) in
        [("order-1", "false", port), ("A1", "true", port), ("order-2", "false", BROKER)]
    {
        let ext = [("topic", "Orders"), ("key", key), ("_UNIQUE_KEY_QUERY", is_unique)];
        let response = client.call(Command::request(12, &ext, Bytes::new()), 2).await;
        assert_eq!(response.body, results(host), "{key}");
    }
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_over_message_never_gets_the_port_of_its_first_broker() {
    let a = ScriptedPeer::start(without_acl(|_| Act::Reply(Reply::code(14)))).await;
    let b = ScriptedPeer::start(broker_with("A1")).await;
    let namesrv =
        namesrv_for(&[("broker-a", 0, &a.address()), ("broker-b", 0, &b.address())]).await;
    let (clock, dir) = (TestClock::new(), Arc::new(tempfile::tempdir().unwrap()));
    let mut proxy = Proxy::with_settings(dir, vec![namesrv.address()], clock.clone(), |settings| {
        settings.failover_after = FailoverAfter::all(Duration::from_millis(100));
    })
    .await;
    proxy.ready().await;
    let mut client = proxy.client().await;
    let id = hold(&mut client).await;
    clock.set(DUE);
    proxy.delivered(1).await;
    assert_eq!(client.call(view(&id), 2).await.body, stored("A1", 44, BROKER));
    assert_eq!(client.call(push(&id), 3).await.header.code, 0);
    assert_eq!((pushed_ids(&a), pushed_ids(&b)), (vec![], vec![BROKER_ID.to_owned()]));
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_acl_a_push_needs_a_signature_and_is_not_signed_again() {
    let broker = ScriptedPeer::start(|seen| match seen.code() {
        // Stands in for the proxy's account.
        11 => broker_with("A1")(seen),
        code if code == 309 || seen.ext("Signature") != "s" => {
            Act::Reply(Reply::code(1).remark(NO_KEY_REMARK))
        }
        26 => Act::Reply(Reply::body("aclEnable=true\n")),
        _ => broker_with("A1")(seen),
    })
    .await;
    let clock = TestClock::new();
    let (proxy, _namesrv) = start_with_acl_probe(&broker, &clock).await;
    let mut client = proxy.client().await;
    let id = hold(&mut client).await;
    assert_fails(&mut client, push(&id), NO_KEY_REMARK).await;
    assert_fails(&mut client, signed(push(&id)), "held until").await;
    clock.set(DUE);
    proxy.delivered(1).await;
    assert_fails(&mut client, push(&id), NO_KEY_REMARK).await;
    assert!(pushed_ids(&broker).is_empty());
    assert_fails(&mut client, signed(push(&id)), &format!("repeat it with {BROKER_ID}")).await;
    assert_eq!(broker.requests_of(309)[0].ext("Signature"), "s");
    drop(client);
    proxy.stop().await;
}
