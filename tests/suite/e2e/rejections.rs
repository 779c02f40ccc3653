//! Invalid, unsupported and past-due delays. Each send gets an immediate, consistent response, and
//! the connection remains usable.

use rocketmq_timer_proxy::clock::Clock;
use rocketmq_timer_proxy::metrics::{ByWhy, count};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::SerializeType;

use super::harness::{Proxy, START, TestClock, hold_all, is_from_proxy, oneway, until};
use crate::support::client::{RawClient, batch, send_v1, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer};

const TIME_PROPERTIES: [&str; 4] =
    ["__STARTDELIVERTIME", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"];

/// How the proxy should handle a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendOutcome {
    /// Passed to the broker unchanged.
    Relayed,
    Held,
    Rejected,
    /// Discarded, because a one-way send cannot be given a rejection.
    Dropped,
}

/// A broker that rejects an invalid delay level with the stock broker's remark.
async fn broker() -> ScriptedPeer {
    ScriptedPeer::start(|seen| match seen.request.body.as_ref() {
        _ if seen.request.is_oneway() => Act::Never,
        b"bad level" => Act::Reply(Reply::code(1).remark("java.lang.NumberFormatException")),
        _ => Act::Reply(Reply::stored(0, 0)),
    })
    .await
}

struct SendFixture {
    broker: ScriptedPeer,
    proxy: Proxy,
    client: RawClient,
    /// Requests that reached the broker so far.
    relayed: usize,
    /// Sends that should have been held so far.
    held: u64,
}

impl SendFixture {
    async fn new(clock: impl Clock) -> Self {
        let broker = broker().await;
        let proxy = Proxy::for_broker(&broker.address(), clock).await;
        let client = proxy.client().await;
        Self { broker, proxy, client, relayed: 0, held: 0 }
    }

    /// Asserts the outcome of a send. Then checks that a plain send on the same connection reaches
    /// the broker, with nothing unexpected before it.
    async fn assert_outcome(
        &mut self,
        send: Command,
        outcome: SendOutcome,
        what: &str,
    ) -> Option<Command> {
        let wire = {
            let mut send = send.clone();
            send.header.opaque = 5;
            send.encode()
        };
        // The wall clock stands still, so a response cannot have waited for a due time.
        self.client.send(send.clone(), 5).await;
        let response = if send.is_oneway() { None } else { Some(self.client.response(5).await) };
        match (outcome, &response) {
            (_, None) => {}
            (SendOutcome::Held, Some(response)) => {
                assert!(is_from_proxy(response), "{what}: {response:?}")
            }
            (SendOutcome::Relayed, Some(response)) => {
                assert!(!is_from_proxy(response), "{what}: {response:?}")
            }
            (SendOutcome::Rejected, Some(response)) => {
                assert_eq!(response.header.code, 13, "{what}")
            }
            (SendOutcome::Dropped, Some(_)) => panic!("{what}: a one-way send got a response"),
        }
        let plain = self.client.call(send_v2("Orders", 0, "KEYS\u{1}k", "plain"), 6).await;
        assert_eq!(plain.header.code, 0, "{what}");
        let requests = self.broker.requests();
        let tried = requests.len() - self.relayed - 1;
        assert_eq!(requests.last().unwrap().request.body, "plain", "{what}");
        match outcome {
            SendOutcome::Relayed => {
                assert_eq!(tried, 1, "{what}: not relayed");
                let seen = &requests[self.relayed];
                assert!(seen.frame.bytes() == &wire, "{what}: modified: {:?}", seen.request);
            }
            _ => assert_eq!(tried, 0, "{what}: unexpectedly relayed"),
        }
        self.held += u64::from(outcome == SendOutcome::Held);
        until(what, || self.proxy.metrics.store_accepted.get() == self.held).await;
        self.relayed = requests.len();
        response
    }
}

/// Builds a send with arbitrary bytes in a property value, which a JSON encoder would not allow.
fn raw_send(oneway: bool, kind: &str, value: &[u8]) -> Vec<u8> {
    let mut header = format!(
        r#"{{"code":310,"extFields":{{"a":"g","b":"Orders","e":"0","f":"0","g":"1","h":"0","i":"{kind}\u0001"#
    )
    .into_bytes();
    header.extend_from_slice(value);
    let flag = if oneway { 2 } else { 0 };
    let rest =
        format!(r#"","m":"false"}},"flag":{flag},"language":"JAVA","opaque":5,"version":409}}"#);
    header.extend_from_slice(rest.as_bytes());
    let len = u32::try_from(4 + header.len() + 3).unwrap();
    let header_len = u32::try_from(header.len()).unwrap();
    let mut frame = [len.to_be_bytes(), header_len.to_be_bytes()].concat();
    frame.extend_from_slice(&header);
    frame.extend_from_slice(b"raw");
    frame
}

/// Test values, each with its outcome as a timestamp, as a relative delay and as a delay level.
fn values() -> Vec<(String, [SendOutcome; 3])> {
    use SendOutcome::{Held, Rejected, Relayed};
    let non_numeric = [Rejected, Rejected, Relayed];
    let mut values: Vec<_> = [
        " ",
        "5e3",
        "5000L",
        "0x10",
        "1,000",
        "5.0",
        "--5",
        " 5000",
        "5000 ",
        "2041-01-01 00:00:00",
        "TIMER_DELAY_SEC",
        "ons-in-house-marker",
        "null",
        "5\0",
        "\0",
        "\u{2167}",
        "\u{1d7d8}",
    ]
    .map(|value| (value.to_owned(), non_numeric))
    .into();
    // Brokers ignore a property with an empty value.
    values.push((String::new(), [Relayed, Relayed, Relayed]));
    // Java parses these as 5000: a timestamp in 1970, or a valid delay.
    let readable = [Rejected, Held, Held];
    values.push(("+5000".to_owned(), readable));
    values.push(("005000".to_owned(), readable));
    values.push(("\u{ff15}\u{ff10}\u{ff10}\u{ff10}".to_owned(), readable));
    // The first overflows i64. The second is also larger than one socket read.
    for digits in ["9223372036854775808".to_owned(), "7".repeat(64 * 1024)] {
        values.push((digits, non_numeric));
    }
    values
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_numeric_delays_get_an_immediate_response() {
    let mut fixture = SendFixture::new(TestClock::new()).await;
    for (value, outcomes) in values() {
        let excerpt: String = value.chars().take(20).collect();
        for kind in ["DELAY"].iter().chain(&TIME_PROPERTIES) {
            let outcome = match *kind {
                "DELAY" => outcomes[2],
                "__STARTDELIVERTIME" | "TIMER_DELIVER_MS" => outcomes[0],
                _ => outcomes[1],
            };
            let properties = format!("UNIQ_KEY\u{1}U\u{2}{kind}\u{1}{value}");
            let body =
                if outcome == SendOutcome::Relayed && *kind == "DELAY" { "bad level" } else { "x" };
            for send in [send_v1, send_v2] as [fn(&str, i32, &str, &'static str) -> Command; 2] {
                let send = send("Orders", 0, &properties, body);
                let what = format!("{kind}={excerpt:?}, code {}", send.header.code);
                let response = fixture.assert_outcome(send, outcome, &what).await.unwrap();
                let remark = response.header.remark.unwrap_or_default();
                if outcome == SendOutcome::Rejected {
                    // The remark is short and printable for any value.
                    let text = std::str::from_utf8(&remark).unwrap();
                    assert!(text.contains(kind) && text.len() < 400, "{text}");
                    assert!(!text.chars().any(char::is_control), "{text:?}");
                    assert!(text.contains("--max-delay"), "{text}");
                } else if body == "bad level" {
                    assert_eq!(response.header.code, 1, "expected the broker's response");
                    assert_eq!(remark, "java.lang.NumberFormatException");
                }
            }
        }
    }
    let SendFixture { proxy, client, .. } = fixture;
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_way_sends_with_invalid_delays_are_corrected_relayed_or_dropped() {
    let mut fixture = SendFixture::new(TestClock::new()).await;
    let (mut unreadable, mut too_long) = (0, 0);
    for (value, outcomes) in values() {
        let excerpt: String = value.chars().take(20).collect();
        let is_huge = value.len() > 18 && value.bytes().all(|b| b.is_ascii_digit());
        let is_too_late = is_huge || value.starts_with("2041");
        let has_meaning = outcomes[1] == SendOutcome::Held
            || ["5e3", "5000L", "1,000", "5.0", " 5000", "5000 "].contains(&value.as_str());
        for kind in ["DELAY"].iter().chain(&TIME_PROPERTIES) {
            let outcome = match *kind {
                "DELAY" => outcomes[2],
                "__STARTDELIVERTIME" | "TIMER_DELIVER_MS" => outcomes[0],
                _ => outcomes[1],
            };
            // Relaying a huge number would deliver it early. A meaningless value has no due time.
            let outcome = match outcome {
                SendOutcome::Rejected if is_too_late => SendOutcome::Dropped,
                SendOutcome::Rejected if has_meaning => SendOutcome::Held,
                SendOutcome::Rejected => SendOutcome::Relayed,
                outcome => outcome,
            };
            too_long += u64::from(outcome == SendOutcome::Dropped);
            unreadable += u64::from(
                outcomes[0] == SendOutcome::Rejected
                    && outcome == SendOutcome::Relayed
                    && *kind != "DELAY",
            );
            let send = oneway(send_v2("Orders", 0, &format!("{kind}\u{1}{value}"), "x"));
            fixture.assert_outcome(send, outcome, &format!("{kind}={excerpt:?}")).await;
        }
    }
    let metrics = &fixture.proxy.metrics;
    assert_eq!(count(&metrics.intercept_relayed, "oneway_unreadable"), unreadable);
    assert_eq!(count(&metrics.intercept_dropped, "over_max_delay"), too_long);
    assert_eq!(total(&metrics.intercept_refused, &["unreadable", "over_max_delay"]), 0);
    assert!(unreadable > 0 && too_long == 12, "{unreadable} {too_long}");
    let SendFixture { proxy, client, .. } = fixture;
    drop(client);
    proxy.stop().await;
}

fn total(family: &ByWhy, reasons: &[&'static str]) -> u64 {
    reasons.iter().map(|why| count(family, why)).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_delay_values_that_are_not_utf8() {
    let SendFixture { broker, proxy, mut client, .. } = SendFixture::new(TestClock::new()).await;
    let mut relayed = 0;
    for kind in TIME_PROPERTIES {
        for value in [&b"5\xff"[..], b"\xc3\x28", b"\xed\xa0\x80", b"5000\xf0\x9f"] {
            client.send_bytes(&raw_send(false, kind, value)).await;
            let response = client.response(5).await;
            assert_eq!(response.header.code, 13, "{kind} {value:?}");
            let remark = response.header.remark.unwrap();
            assert!(remark.starts_with(format!("{kind}=\"").as_bytes()), "{remark:?}");
            assert!(std::str::from_utf8(&remark).unwrap().contains("\\x"), "{remark:?}");
            client.send_bytes(&raw_send(true, kind, value)).await;
            relayed += 1;
            let seen = broker.until_requests(310, relayed).await.pop().unwrap();
            assert!(seen.frame.bytes() == &raw_send(true, kind, value));
        }
    }
    assert_eq!(count(&proxy.metrics.intercept_refused, "unreadable"), relayed as u64);
    drop(client);
    proxy.stop().await;
}

/// Seen in production: a marker instead of a timestamp, together with a huge delay level.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn huge_level_with_invalid_timestamp_uses_the_last_level() {
    let clock = TestClock::new();
    let SendFixture { broker, proxy, mut client, .. } = SendFixture::new(clock.clone()).await;
    let properties = "__STARTDELIVERTIME\u{1}marker\u{2}DELAY\u{1}2147483647\u{2}KEYS\u{1}k";
    hold_all(&mut client, vec![send_v2("Orders", 0, properties, "x")]).await;
    clock.advance(7_200_000 - 1);
    hold_all(&mut client, vec![send_v2("Orders", 0, "TIMER_DELAY_MS\u{1}1", "after")]).await;
    assert_eq!(broker.requests().len(), 0);
    clock.advance(1);
    let seen = broker.until_requests(310, 2).await;
    // The order may vary: only "x" is loaded from a slot file, and the clock jump leaves no time to
    // preload it.
    let held = seen.iter().find(|seen| seen.request.body == "x").unwrap();
    let due = START + 7_200_000;
    let remaining =
        format!("__STARTDELIVERTIME\u{1}marker\u{2}KEYS\u{1}k\u{2}DUE_TIMESTAMP\u{1}{due}\u{2}");
    assert_eq!(held.ext("i"), remaining);
    drop(client);
    proxy.stop().await;
}

// === Past due times and zero delays ===

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn handles_past_zero_and_negative_times() {
    use SendOutcome::{Held, Rejected, Relayed};
    let clock = TestClock::new();
    let mut fixture = SendFixture::new(clock.clone()).await;
    let now = START;
    let low = i64::MIN;
    let mut cases = Vec::new();
    for kind in ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"] {
        for past in [now - 1, now, 0, -1, low, 1_000_000_000_000] {
            cases.push((kind, past, Relayed));
        }
        cases.push((kind, now + 1, Held));
        cases.push((kind, now + 3, Held));
        // Timestamps in seconds instead of milliseconds.
        cases.extend(
            [now / 1_000 - 86_400, now / 1_000 - 1, now / 1_000].map(|s| (kind, s, Rejected)),
        );
    }
    for kind in ["TIMER_DELAY_SEC", "TIMER_DELAY_MS"] {
        cases.push((kind, 0, Relayed));
        cases.extend([-1, low].map(|value| (kind, value, Rejected)));
    }
    cases.extend([0, -1, i64::from(i32::MIN)].map(|level| ("DELAY", level, Relayed)));
    for (kind, value, outcome) in cases {
        for send in [send_v1, send_v2] as [fn(&str, i32, &str, &'static str) -> Command; 2] {
            let properties = format!("KEYS\u{1}k\u{2}{kind}\u{1}{value}\u{2}");
            let send = send("Orders", 1, &properties, "x");
            let what = format!("{kind}={value}, code {}", send.header.code);
            let response = fixture.assert_outcome(send.clone(), outcome, &what).await.unwrap();
            let remark = response.header.remark.unwrap_or_default();
            if outcome == Rejected && value > 0 {
                assert!(std::str::from_utf8(&remark).unwrap().contains("seconds"), "{remark:?}");
            }
            // One-way sends have the same outcome, except that these are taken to be due.
            let outcome = if outcome == Rejected { Relayed } else { outcome };
            fixture.assert_outcome(oneway(send), outcome, &format!("{what}, one-way")).await;
        }
    }
    let SendFixture { broker, proxy, client, .. } = fixture;
    let metrics = &proxy.metrics;
    // These are lower bounds, because a slow response causes a retry.
    assert!(count(&metrics.intercept_relayed, "past") >= 2 * (2 * 12 + 2 * 2));
    assert!(count(&metrics.intercept_refused, "seconds") >= 2 * 6);
    assert!(count(&metrics.intercept_refused, "unreadable") >= 2 * 4);
    assert_eq!(count(&metrics.intercept_relayed, "oneway_unreadable"), 0);
    assert_eq!(count(&metrics.intercept_relayed, "bad_level"), 0);
    // The held messages are delivered when due, and the pending gauge returns to zero.
    let held = usize::try_from(proxy.held()).unwrap();
    assert!(held >= 16);
    assert_eq!(metrics.store_pending.get(), proxy.held().cast_signed());
    let relayed = broker.requests().len();
    clock.set(START + 3);
    proxy.delivered(held).await;
    proxy.pending(0).await;
    assert_eq!(broker.requests().len(), relayed + held);
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_delays_over_the_maximum_and_names_the_limit() {
    const DAY: i64 = 86_400_000;
    let mut fixture = SendFixture::new(TestClock::new()).await;
    for (kind, max, unit) in [
        ("__STARTDELIVERTIME", START + 3_660 * DAY, 1),
        ("TIMER_DELIVER_MS", START + 3_660 * DAY, 1),
        ("TIMER_DELAY_MS", 3_660 * DAY, 1),
        ("TIMER_DELAY_SEC", 3_660 * DAY, 1_000),
    ] {
        let send = |value: i64| send_v2("Orders", 0, &format!("{kind}\u{1}{value}"), "x");
        fixture.assert_outcome(send(max / unit), SendOutcome::Held, kind).await;
        for value in [max / unit + 1, i64::MAX / 1_000, i64::MAX] {
            let response =
                fixture.assert_outcome(send(value), SendOutcome::Rejected, kind).await.unwrap();
            let remark = response.header.remark.unwrap();
            let text = std::str::from_utf8(&remark).unwrap();
            for expected in [kind, "3660d", "--max-delay", &value.to_string()] {
                assert!(text.contains(expected), "{text}");
            }
            fixture.assert_outcome(oneway(send(value)), SendOutcome::Dropped, kind).await;
        }
    }
    assert_eq!(count(&fixture.proxy.metrics.intercept_dropped, "over_max_delay"), 12);
    let SendFixture { proxy, client, .. } = fixture;
    drop(client);
    proxy.stop().await;
}

// === Sends that cannot be held ===

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_invalid_batches_and_half_messages_with_a_reason() {
    let mut fixture = SendFixture::new(TestClock::new()).await;
    let future = format!("__STARTDELIVERTIME\u{1}{}", START + 1_000);
    let past = format!("__STARTDELIVERTIME\u{1}{}", START - 1_000);
    let as_batch = |entries: &[(&str, &str)]| {
        let mut send = send_v2("Orders", 0, "WAIT\u{1}true", batch(entries));
        send.header.ext.set("m".into(), "true".into());
        send.header.code = 320;
        send
    };
    let binary = |mut send: Command| {
        send.serialize = SerializeType::RocketMq;
        send
    };
    let half = |delay: &str| send_v2("Orders", 0, &format!("TRAN_MSG\u{1}true\u{2}{delay}"), "x");
    let signed = |mut send: Command| {
        send.header.ext.set("Signature".into(), "s".into());
        send
    };
    let truncated = |mut send: Command| {
        send.body = send.body.slice(..send.body.len() - 1);
        send
    };
    let unreadable = [(&*future, "one"), ("TIMER_DELAY_SEC\u{1}99999999999", "two")];
    for (send, expected) in [
        (as_batch(&unreadable), "message 2 of the batch"),
        (binary(as_batch(&unreadable)), "message 2 of the batch"),
        (truncated(as_batch(&[("", "one"), (&future, "two")])), "the batch is malformed"),
        (half("TIMER_DEL_UNIQKEY\u{1}A1"), "cannot be used in a transaction"),
    ] {
        let encoding = send.serialize;
        let response =
            fixture.assert_outcome(send.clone(), SendOutcome::Rejected, expected).await.unwrap();
        let remark = response.header.remark.unwrap();
        let text = std::str::from_utf8(&remark).unwrap();
        assert!(text.contains(expected), "{text}");
        assert_eq!(response.serialize, encoding, "the response must use the request's encoding");
        fixture.assert_outcome(oneway(send), SendOutcome::Dropped, expected).await;
    }
    // A topic's first request waits for its claim, and a half message then gets another opaque.
    fixture.assert_outcome(send_v2("Orders", 0, &future, "x"), SendOutcome::Held, "claim").await;
    // Without a future due time, they are relayed.
    for send in [
        as_batch(&[("KEYS\u{1}a", "one"), (&past, "two")]),
        as_batch(&[("KEYS\u{1}DELAY", "one"), ("", "DELAY\u{2}")]),
        half(&past),
        // The broker stores a half message until its commit, and has no ACL.
        signed(half(&future)),
        half("KEYS\u{1}k"),
        binary(send_v2("Orders", 0, &past, "x")),
        binary(send_v2("Orders", 0, "KEYS\u{1}k", "x")),
    ] {
        fixture.assert_outcome(send, SendOutcome::Relayed, "no future due time").await;
    }
    let dropped = &fixture.proxy.metrics.intercept_dropped;
    assert_eq!(["batch", "half"].map(|why| count(dropped, why)), [3, 1]);
    let SendFixture { proxy, client, .. } = fixture;
    drop(client);
    proxy.stop().await;
}

/// If the proxy closed the connection instead, the client would retry without learning the cause.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_oversized_request_and_keeps_the_connection() {
    let broker = broker().await;
    let proxy = Proxy::for_broker(&broker.address(), TestClock::new()).await;
    let mut client = proxy.client().await;
    let body = vec![b'x'; 17 << 20];
    let header = Command::request(310, &[("b", "Orders"), ("i", "")], Default::default()).encode();
    let mut frame = header.to_vec();
    frame.extend_from_slice(&body);
    let length = u32::try_from(frame.len() - 4).unwrap();
    frame[..4].copy_from_slice(&length.to_be_bytes());
    for _ in 0..2 {
        client.send_bytes(&frame).await;
        let response = client.response(0).await;
        let remark = String::from_utf8(response.header.remark.clone().unwrap().to_vec()).unwrap();
        assert!(response.header.code == 13 && remark.contains("--max-frame"), "{response:?}");
        assert_eq!(client.call(send_v2("Orders", 0, "", "plain"), 1).await.header.code, 0);
    }
    assert_eq!(broker.requests().len(), 2);
    drop(client);
    proxy.stop().await;
}
