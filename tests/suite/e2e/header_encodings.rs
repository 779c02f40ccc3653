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
enum Fate {
    Held,
    Refused,
    Relayed,
}

/// Request codes other than sends, all of which are relayed.
const OTHERS: [i32; 5] = [11, 34, 36, 105, 31_999];
/// Client language names. The binary encoding uses one byte for each.
const LANGUAGES: [&str; 6] = ["JAVA", "CPP", "GO", "RUST", "OTHER", "PYTHON"];
/// Version numbers of 3.x, 4.x and 5.x clients.
const VERSIONS: [i32; 4] = [79, 253, 407, 477];

fn send(n: i32, properties: &str) -> Command {
    let make = if n % 4 < 2 { send_v1 } else { send_v2 };
    make("T", n % 8, properties, format!("body {n}"))
}

/// Request `n` and its expected handling. Even requests use JSON, odd ones binary headers.
fn request(n: i32) -> (Command, Fate) {
    let due = START + 60_000;
    let (mut command, fate) = match n % 7 {
        0 => (send(n, ""), Fate::Relayed),
        1 => (send(n, &format!("__STARTDELIVERTIME\u{1}{due}\u{2}KEYS\u{1}k")), Fate::Held),
        2 => (send(n, "DELAY\u{1}3"), Fate::Held),
        3 => (send(n, "TIMER_DELAY_MS\u{1}soon"), Fate::Refused),
        4 => (send(n, "KEYS\u{1}DELAY"), Fate::Relayed),
        5 => (send(n, "TIMER_DELAY_SEC\u{1}9\u{2}"), Fate::Held),
        _ => {
            let code = OTHERS[usize::try_from(n).unwrap() % OTHERS.len()];
            (Command::request(code, &[("topic", "T")], bytes("other")), Fate::Relayed)
        }
    };
    if n % 5 == 0 {
        for key in 0..200 {
            command.header.ext.set(format!("unknown {key}").into(), format!("{n}").into());
        }
    }
    let at = usize::try_from(n).unwrap();
    command.header.language = bytes(LANGUAGES[at % LANGUAGES.len()]);
    command.header.version = VERSIONS[at % VERSIONS.len()];
    if n % 3 == 0 {
        command.header.remark = Some(bytes(["", "r", &"long ".repeat(500)][at / 3 % 3]));
    }
    if n % 2 == 1 {
        command.serialize = SerializeType::RocketMq;
    }
    (command, fate)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_answer_has_the_form_of_its_request_and_comes_once() {
    const COUNT: i32 = 420;
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::before(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    let mut expected = BTreeMap::new();
    let mut frames = BTreeMap::new();
    let mut all = Vec::new();
    for n in 0..COUNT {
        let (mut command, fate) = request(n);
        command.header.opaque = n;
        let frame = command.encode();
        all.extend_from_slice(&frame);
        expected.insert(n, (command.serialize, fate));
        if fate == Fate::Relayed {
            frames.insert(n, frame);
        }
    }
    // Pipeline all requests, in chunks that ignore frame boundaries.
    for piece in all.chunks(1_021) {
        client.send_bytes(piece).await;
    }
    while !expected.is_empty() {
        let frame = client.next_frame().await.expect("the connection stays open");
        let answer = Command::decode(&frame).unwrap();
        let n = answer.header.opaque;
        let (form, fate) = expected.remove(&n).unwrap_or_else(|| panic!("{n}: duplicate response"));
        assert_eq!(answer.serialize, form, "{n}");
        assert!(answer.is_response(), "{n}");
        let code = if fate == Fate::Refused { 13 } else { 0 };
        assert_eq!(answer.header.code, code, "{n}: {fate:?} {:?}", answer.header.remark);
    }
    // Relayed requests are byte-identical, and no other request reached the broker.
    let ours = |body: &[u8]| body == b"other" || body.starts_with(b"body ");
    for seen in broker.requests().iter().filter(|seen| ours(&seen.request.body)) {
        let n = seen.request.header.opaque;
        let frame = frames.remove(&n).unwrap_or_else(|| panic!("{n} must not be relayed"));
        assert!(*seen.frame.bytes() == frame, "{n} was modified");
    }
    assert!(frames.is_empty(), "{:?}", frames.keys());
    let held = (0..COUNT).filter(|n| request(*n).1 == Fate::Held).count();
    proxy.pending(held as i64).await;
    drop(client);
    proxy.stop().await;
}
