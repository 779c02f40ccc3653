//! A delivered message matches the original send byte for byte, except for the properties that
//! would delay it again.

use std::fmt::Write;

use rocketmq_timer_proxy::clock::EpochMs;
use rocketmq_timer_proxy::remoting::command::Command;

use super::harness::{Proxy, START, TestClock, is_from_proxy, until};
use crate::support::peer::ScriptedPeer;

/// A send request as a Java client encodes it.
#[derive(Clone)]
struct WireSend {
    code: i32,
    /// The ext fields. `?` is a placeholder for the properties.
    ext: Vec<(&'static str, &'static str)>,
    properties: String,
    flag: i32,
    language: &'static str,
    version: i32,
    body: Vec<u8>,
}

impl WireSend {
    fn new(code: i32, properties: impl Into<String>) -> Self {
        let ext: &[_] = match code {
            10 => &[
                ("batch", "false"),
                ("bornTimestamp", "1700000000123"),
                ("defaultTopic", "TBW102"),
                ("defaultTopicQueueNums", "4"),
                ("flag", "7"),
                ("maxReconsumeTimes", "0"),
                ("producerGroup", "group"),
                ("properties", "?"),
                ("queueId", "2"),
                ("reconsumeTimes", "0"),
                ("sysFlag", "3"),
                ("topic", "Orders"),
                ("unitMode", "false"),
            ],
            _ => &[
                ("a", "group"),
                ("b", "Orders"),
                ("c", "TBW102"),
                ("d", "4"),
                ("e", "2"),
                ("f", "3"),
                ("g", "1700000000123"),
                ("h", "7"),
                ("i", "?"),
                ("j", "0"),
                ("k", "false"),
                ("m", "false"),
                ("n", "broker-a"),
            ],
        };
        Self {
            code,
            ext: ext.to_vec(),
            properties: properties.into(),
            flag: 0,
            language: "JAVA",
            version: 409,
            body: b"body".to_vec(),
        }
    }

    /// Encodes a frame with a binary header. Java's encoder repeats ext fields that a hook has also
    /// set, so every field is written twice here. The last occurrence takes precedence.
    fn binary_frame(&self, opaque: i32) -> Vec<u8> {
        let low_16 = |value: i32| [value.to_be_bytes()[2], value.to_be_bytes()[3]];
        let long = |text: &str| {
            [&u32::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat()
        };
        let mut ext = Vec::new();
        for round in 0..2 {
            for (key, value) in &self.ext {
                let value = value.replace('?', &self.properties);
                let value = if round == 0 { "overwritten".to_owned() } else { value };
                ext.extend(u16::try_from(key.len()).unwrap().to_be_bytes());
                ext.extend([key.as_bytes(), &long(&value)].concat());
            }
        }
        let mut header = low_16(self.code).to_vec();
        header.push(if self.language == "GO" { 9 } else { 0 });
        header.extend(low_16(self.version));
        header.extend([opaque, self.flag, 0].map(i32::to_be_bytes).concat());
        header.extend(u32::try_from(ext.len()).unwrap().to_be_bytes());
        header.extend(ext);
        let len = u32::try_from(4 + header.len() + self.body.len()).unwrap();
        let header_len = u32::try_from(header.len()).unwrap() | 1 << 24;
        let mut frame = [len.to_be_bytes(), header_len.to_be_bytes()].concat();
        frame.extend([&header[..], &self.body].concat());
        frame
    }

    /// Encodes a frame with a JSON header, independently of the encoder under test.
    fn json_frame(&self, opaque: i32) -> Vec<u8> {
        let properties = self.properties.replace('\u{1}', "\\u0001").replace('\u{2}', "\\u0002");
        let mut ext = String::new();
        for (key, value) in &self.ext {
            let value = value.replace('?', &properties);
            write!(ext, r#","{key}":"{value}""#).unwrap();
        }
        let Self { code, flag, language, version, .. } = self;
        let header = format!(
            r#"{{"code":{code},"extFields":{{{}}},"flag":{flag},"language":"{language}","opaque":{opaque},"serializeTypeCurrentRPC":"JSON","version":{version}}}"#,
            &ext[1..]
        );
        let len = u32::try_from(4 + header.len() + self.body.len()).unwrap();
        let header_len = u32::try_from(header.len()).unwrap();
        let mut frame = [len.to_be_bytes(), header_len.to_be_bytes()].concat();
        frame.extend_from_slice(header.as_bytes());
        frame.extend_from_slice(&self.body);
        frame
    }

    /// The expected delivery: the same send with these properties, never one-way, and without the
    /// template from which a broker would create a deleted topic again.
    fn delivered_with(&self, properties: impl Into<String>) -> Self {
        let mut ext = self.ext.clone();
        for (key, value) in &mut ext {
            if matches!(*key, "c" | "defaultTopic") {
                *value = "";
            }
        }
        Self { ext, properties: properties.into(), flag: 0, ..self.clone() }
    }
}

/// Checks each (sent, expected at the broker) pair with both header encodings.
async fn assert_delivered_as(pairs: &[(WireSend, WireSend)]) {
    assert_delivered_with_encoding(WireSend::json_frame, pairs).await;
    let in_16_bits = |(sent, expected): &(WireSend, WireSend)| {
        let version = i32::from(expected.version as i16);
        (sent.clone(), WireSend { version, ..expected.clone() })
    };
    let pairs: Vec<_> = pairs.iter().map(in_16_bits).collect();
    assert_delivered_with_encoding(WireSend::binary_frame, &pairs).await;
}

async fn assert_delivered_with_encoding(
    encode: fn(&WireSend, i32) -> Vec<u8>,
    pairs: &[(WireSend, WireSend)],
) {
    let clock = TestClock::new();
    let broker = ScriptedPeer::broker().await;
    let proxy = Proxy::for_broker(&broker.address(), clock.clone()).await;
    let mut client = proxy.client().await;
    for (n, (sent, expected)) in (0..).zip(pairs) {
        let opaque = i32::try_from(n).unwrap();
        clock.set(START);
        client.send_bytes(&encode(sent, opaque)).await;
        if sent.flag == 0 {
            let response = client.response(opaque).await;
            assert!(response.header.code == 0 && is_from_proxy(&response), "{response:?}");
            assert_eq!(response.encode()[4], encode(sent, 0)[4], "wrong response encoding");
        } else {
            until("the hold", || proxy.metrics.store_accepted.get() > n as u64).await;
        }
        assert_eq!(broker.requests().len(), n, "relayed");
        clock.set(DUE);
        until("the delivery", || broker.requests().len() > n).await;
        let seen = &broker.requests()[n];
        let expected = expected.json_frame(seen.request.header.opaque);
        assert!(
            seen.frame.bytes() == &expected,
            "sent     {}\nexpected {}\ngot      {}",
            sent.properties.escape_debug(),
            String::from_utf8_lossy(&expected[8..]).escape_debug(),
            String::from_utf8_lossy(&seen.frame.bytes()[8..]).escape_debug(),
        );
        proxy.pending(0).await;
    }
    // One-way sends got no response, so the next frame is the response to this request.
    client.send_bytes(&encode(&WireSend::new(310, "KEYS\u{1}last"), i32::MAX)).await;
    let next = Command::decode(&client.next_frame().await.unwrap()).unwrap();
    assert_eq!(next.header.opaque, i32::MAX);
    drop(client);
    proxy.stop().await;
}

/// The due time of every message in these tests.
const DUE: EpochMs = START + 10_000;
/// Each delay property, with the value that results in [`DUE`].
const DELAY_PROPERTIES: [(&str, &str); 5] = [
    ("DELAY", "3"),
    ("__STARTDELIVERTIME", "1800000010000"),
    ("TIMER_DELAY_SEC", "10"),
    ("TIMER_DELAY_MS", "10000"),
    ("TIMER_DELIVER_MS", "1800000010000"),
];

fn is_absolute(kind: &str) -> bool {
    matches!(kind, "__STARTDELIVERTIME" | "TIMER_DELIVER_MS")
}

/// Appends `DUE_TIMESTAMP`, which replaces a relative delay.
fn with_due(properties: &str) -> String {
    let separator =
        if properties.is_empty() || properties.ends_with('\u{2}') { "" } else { "\u{2}" };
    format!("{properties}{separator}DUE_TIMESTAMP\u{1}{DUE}\u{2}")
}

/// Joins properties, optionally with a trailing separator (as in Go, and Java up to 4.9.0).
fn joined(parts: &[String], trailing: bool) -> String {
    let mut text = parts.join("\u{2}");
    if trailing && !parts.is_empty() {
        text.push('\u{2}');
    }
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strips_relative_delay_property_at_any_position() {
    let others = ["UNIQ_KEY\u{1}AC11", "KEYS\u{1}k1 k2 k3", "WAIT\u{1}false"].map(str::to_owned);
    let mut pairs = Vec::new();
    for code in [10, 310] {
        for (kind, value) in DELAY_PROPERTIES {
            for trailing in [false, true] {
                for position in [Some(0), Some(1), Some(3), None] {
                    let delay = format!("{kind}\u{1}{value}");
                    let mut parts = position.map_or_else(Vec::new, |_| others.to_vec());
                    let without = if is_absolute(kind) {
                        let mut parts = parts.clone();
                        parts.insert(position.unwrap_or(0), delay.clone());
                        parts
                    } else {
                        parts.clone()
                    };
                    parts.insert(position.unwrap_or(0), delay);
                    let sent = WireSend::new(code, joined(&parts, trailing));
                    let without = joined(&without, trailing);
                    let expected = sent.delivered_with(if is_absolute(kind) {
                        without
                    } else {
                        with_due(&without)
                    });
                    pairs.push((sent, expected));
                }
            }
        }
    }
    assert_eq!(pairs.len(), 80);
    assert_delivered_as(&pairs).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strips_all_relative_delays_when_a_message_has_several() {
    let all = DELAY_PROPERTIES.map(|(kind, value)| format!("{kind}\u{1}{value}"));
    let absolute = [all[1].clone(), all[4].clone()];
    let mut pairs = Vec::new();
    for code in [10, 310] {
        for trailing in [false, true] {
            let mut add = |parts: &[&str], remaining: &[&str]| {
                let own = |parts: &[&str]| parts.iter().map(|p| (*p).to_owned()).collect();
                let (parts, remaining): (Vec<_>, Vec<_>) = (own(parts), own(remaining));
                let sent = WireSend::new(code, joined(&parts, trailing));
                let expected = sent.delivered_with(with_due(&joined(&remaining, trailing)));
                pairs.push((sent, expected));
            };
            let [level, start, sec, ms, deliver] = all.each_ref().map(String::as_str);
            add(&[ms, start, level, deliver, sec], &[&absolute[0], &absolute[1]]);
            for other in [start, sec, ms, deliver] {
                let kind = other.split('\u{1}').next().unwrap();
                let remaining: &[&str] = if is_absolute(kind) { &[other] } else { &[] };
                add(&[level, other], remaining);
                add(&[other, level], remaining);
            }
            // Duplicate property names, and names that only resemble delay properties.
            add(&["DELAY\u{1}9", "A\u{1}b", level], &["A\u{1}b"]);
            add(&["DELAY\u{1}0", ms, "DELAY\u{1}-1"], &[]);
            let similar = ["DELAYS\u{1}1", "XDELAY\u{1}1", "TIMER_DELAY_MSX\u{1}1", "delay\u{1}1"];
            add(&[similar[0], sec, similar[1], similar[2], similar[3]], &similar);
        }
    }
    assert_delivered_as(&pairs).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preserves_body_header_fields_and_other_properties() {
    let mut pairs = Vec::new();
    let mut properties =
        "UNIQ_KEY\u{1}7F00000100002A9F18B4AAC2000001\u{2}TAGS\u{1}A||B\u{2}KEYS\u{1}one two three\u{2}WAIT\u{1}false".to_owned();
    for n in 0..20 {
        write!(properties, "\u{2}user-{n}\u{1}gr\u{fc}n {n} \u{1f34f}").unwrap();
    }
    for code in [10, 310] {
        let delayed = |properties: &str| format!("{properties}\u{2}TIMER_DELAY_MS\u{1}10000");
        let java = WireSend::new(code, delayed(&properties));
        let remaining = with_due(&properties);
        pairs.push((java.clone(), java.delivered_with(&remaining)));
        // `TAGS` set to the string "null", as seen in production traffic.
        let null =
            WireSend::new(code, delayed("KEYS\u{1}4711\u{2}TAGS\u{1}null\u{2}WAIT\u{1}false"));
        pairs.push((
            null.clone(),
            null.delivered_with(with_due("KEYS\u{1}4711\u{2}TAGS\u{1}null\u{2}WAIT\u{1}false")),
        ));
        let mut go = WireSend { language: "GO", version: 317, ..java.clone() };
        go.properties.push('\u{2}');
        pairs.push((go.clone(), go.delivered_with(&remaining)));
        // The ONS client sends version numbers close to 2^31.
        let ons = WireSend { version: 2_147_483_459, ..java.clone() };
        pairs.push((ons.clone(), ons.delivered_with(&remaining)));
        let oneway = WireSend { flag: 2, ..java.clone() };
        pairs.push((oneway.clone(), oneway.delivered_with(&remaining)));
        let mut more = java.clone();
        more.ext.push(("zz-later", "field"));
        more.ext.insert(0, ("AccessKey", "key"));
        pairs.push((more.clone(), more.delivered_with(&remaining)));
        // The sysFlag says compressed. Sizes: one read, several reads, and the broker's maximum.
        for len in [0, 256, 100_000, 4 << 20] {
            let body = (0..len).map(|n: usize| (n ^ (n >> 8)) as u8).collect();
            let sized = WireSend { body, ..java.clone() };
            pairs.push((sized.clone(), sized.delivered_with(&remaining)));
        }
    }
    assert_delivered_as(&pairs).await;
}
