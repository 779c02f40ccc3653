//! JSON and binary headers on one connection. Every request gets exactly one response in its own
//! encoding, regardless of the other header fields.

use std::collections::BTreeMap;

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::SerializeType;

use super::harness::{Proxy, START, TestClock};
use crate::support::bytes;
use crate::support::client::{send_v1, send_v2};
use crate::support::peer::ScriptedPeer;

/// How the proxy should handle a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handling {
    Held,
    Rejected,
    Relayed,
}

/// Request codes other than sends, all of which are relayed.
const NON_SEND_CODES: [i32; 5] = [11, 34, 36, 105, 31_999];
/// Client language names. The binary encoding uses one byte for each.
const LANGUAGES: [&str; 6] = ["JAVA", "CPP", "GO", "RUST", "OTHER", "PYTHON"];
/// Version numbers of 3.x, 4.x and 5.x clients.
const VERSIONS: [i32; 4] = [79, 253, 407, 477];

fn send(n: i32, properties: &str) -> Command {
    let make = if n % 4 < 2 { send_v1 } else { send_v2 };
    make("T", n % 8, properties, format!("body {n}"))
}

/// Request `n` and its expected handling. Even requests use JSON, odd ones binary headers.
fn request(n: i32) -> (Command, Handling) {
    let due = START + 60_000;
    let (mut command, handling) = match n % 7 {
        0 => (send(n, ""), Handling::Relayed),
        1 => (send(n, &format!("__STARTDELIVERTIME\u{1}{due}\u{2}KEYS\u{1}k")), Handling::Held),
        2 => (send(n, "DELAY\u{1}3"), Handling::Held),
        3 => (send(n, "TIMER_DELAY_MS\u{1}soon"), Handling::Rejected),
        4 => (send(n, "KEYS\u{1}DELAY"), Handling::Relayed),
        5 => (send(n, "TIMER_DELAY_SEC\u{1}9\u{2}"), Handling::Held),
        _ => {
            let code = NON_SEND_CODES[usize::try_from(n).unwrap() % NON_SEND_CODES.len()];
            (Command::request(code, &[("topic", "T")], bytes("other")), Handling::Relayed)
        }
    };
    if n % 5 == 0 {
        for key in 0..200 {
            command.header.ext.set(format!("unknown {key}").into(), format!("{n}").into());
        }
    }
    let index = usize::try_from(n).unwrap();
    command.header.language = bytes(LANGUAGES[index % LANGUAGES.len()]);
    command.header.version = VERSIONS[index % VERSIONS.len()];
    if n % 3 == 0 {
        command.header.remark = Some(bytes(["", "r", &"long ".repeat(500)][index / 3 % 3]));
    }
    if n % 2 == 1 {
        command.serialize = SerializeType::RocketMq;
    }
    (command, handling)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_gets_one_response_in_its_own_encoding() {
    const COUNT: i32 = 420;
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    let mut expected = BTreeMap::new();
    let mut frames = BTreeMap::new();
    let mut all = Vec::new();
    for n in 0..COUNT {
        let (mut command, handling) = request(n);
        command.header.opaque = n;
        let frame = command.encode();
        all.extend_from_slice(&frame);
        expected.insert(n, (command.serialize, handling));
        if handling == Handling::Relayed {
            frames.insert(n, frame);
        }
    }
    // Pipeline all requests, in chunks that ignore frame boundaries.
    for piece in all.chunks(1_021) {
        client.send_bytes(piece).await;
    }
    while !expected.is_empty() {
        let frame = client.next_frame().await.expect("the connection stays open");
        let response = Command::decode(&frame).unwrap();
        let n = response.header.opaque;
        let (encoding, handling) =
            expected.remove(&n).unwrap_or_else(|| panic!("{n}: duplicate response"));
        assert_eq!(response.serialize, encoding, "{n}");
        assert!(response.is_response(), "{n}");
        let code = if handling == Handling::Rejected { 13 } else { 0 };
        assert_eq!(response.header.code, code, "{n}: {handling:?} {:?}", response.header.remark);
    }
    // Relayed requests are byte-identical, and no other request reached the broker.
    let is_test_body = |body: &[u8]| body == b"other" || body.starts_with(b"body ");
    for seen in broker.requests().iter().filter(|seen| is_test_body(&seen.request.body)) {
        let n = seen.request.header.opaque;
        let frame = frames.remove(&n).unwrap_or_else(|| panic!("{n} must not be relayed"));
        assert!(*seen.frame.bytes() == frame, "{n} was modified");
    }
    assert!(frames.is_empty(), "{:?}", frames.keys());
    let held = (0..COUNT).filter(|n| request(*n).1 == Handling::Held).count();
    proxy.pending(held as i64).await;
    drop(client);
    proxy.stop().await;
}
