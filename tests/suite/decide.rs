//! Tests the relay, hold or reject decision for every delay kind and policy. Each case is encoded
//! and decoded in both header formats with every send code, and all results must agree.

mod case;
mod mistakes;

use std::fmt::Write;

use bytes::Bytes;
use rocketmq_timer_proxy::config::{BadDelay, Policy};
use rocketmq_timer_proxy::intercept::decide::{Decision, decide};
use rocketmq_timer_proxy::intercept::delay::Kind;
use rocketmq_timer_proxy::metrics::why;
use rocketmq_timer_proxy::remoting::command::Command;

use self::case::{NOW, SendCase};

fn relayed(why: &'static str) -> Decision {
    Decision::Relay { why: Some(why) }
}

const RELAY_NO_DELAY: Decision = Decision::Relay { why: None };

/// The metric label, if the decision is a rejection with code 13.
fn rejection_label(decision: &Decision) -> Option<&'static str> {
    match decision {
        Decision::Refuse { code: 13, why, .. } => Some(why),
        _ => None,
    }
}

/// For each delay kind, properties that request a 5 s delay.
fn five_second_delays() -> [(Kind, String); 5] {
    Kind::ALL.map(|kind| {
        let value = match kind {
            Kind::Level => "2".to_owned(),
            Kind::StartDeliverTime | Kind::DeliverMs => (NOW + 5_000).to_string(),
            Kind::DelaySec => "5".to_owned(),
            Kind::DelayMs => "5000".to_owned(),
        };
        (kind, format!("KEYS\x01k\x02{}\x01{value}\x02TAGS\x01t", kind.property()))
    })
}

/// One entry of a batch.
fn entry(properties: &str) -> Vec<u8> {
    let mut bytes = vec![0; 16];
    bytes.extend(5_i32.to_be_bytes());
    bytes.extend(b"DELAY");
    bytes.extend(i16::try_from(properties.len()).unwrap().to_be_bytes());
    bytes.extend(properties.as_bytes());
    bytes
}

fn batch(entries: &[&str]) -> SendCase {
    SendCase {
        batch: "true",
        body: entries.iter().flat_map(|properties| entry(properties)).collect(),
        properties: b"WAIT\x01true".to_vec(),
        ..SendCase::default()
    }
}

#[test]
fn every_kind_is_held_except_on_system_topics() {
    for (kind, properties) in five_second_delays() {
        for oneway in [false, true] {
            // A send to a retry topic is a client's own retry only if it has a level.
            let mut held_topics = vec!["T", "MQ_INST_1%T"];
            let mut relayed_topics = vec!["RMQ_SYS_TRACE_TOPIC"];
            match kind {
                Kind::Level => relayed_topics.extend(["%RETRY%g", "%DLQ%g"]),
                _ => held_topics.extend(["%RETRY%g", "%DLQ%g"]),
            }
            for topic in held_topics {
                let case = SendCase { oneway, topic, ..SendCase::with(&properties) };
                let held = Decision::Hold { due_ms: NOW + 5_000, kind: kind.property() };
                assert_eq!(case.decide(), held, "{case:?}");
            }
            for topic in relayed_topics {
                let case = SendCase { oneway, topic, ..SendCase::with(&properties) };
                assert_eq!(case.decide(), relayed("system_topic"), "{case:?}");
            }
        }
    }
}

/// All permutations of all subsets of `items`.
fn arrangements<T: Copy>(items: &[T]) -> Vec<Vec<T>> {
    let mut all = vec![Vec::new()];
    for (i, item) in items.iter().enumerate() {
        let rest = [&items[..i], &items[i + 1..]].concat();
        for mut arrangement in arrangements(&rest) {
            arrangement.insert(0, *item);
            all.push(arrangement);
        }
    }
    all
}

#[test]
fn the_latest_time_applies_in_any_property_order() {
    let values = ["3", "1800000020000", "30", "40000", "1800000050000"];
    let dues = [10_000, 20_000, 30_000, 40_000, 50_000];
    let all = arrangements(&[0, 1, 2, 3, 4]);
    assert_eq!(all.len(), 1 + 5 + 20 + 60 + 120 + 120);
    for chosen in all {
        let mut properties = String::from("KEYS\x01k");
        for i in &chosen {
            write!(properties, "\x02{}\x01{}", Kind::ALL[*i].property(), values[*i]).unwrap();
        }
        let expected = chosen.iter().max().map_or(RELAY_NO_DELAY, |winner| Decision::Hold {
            due_ms: NOW + dues[*winner],
            kind: Kind::ALL[*winner].property(),
        });
        assert_eq!(SendCase::with(&properties).decide(), expected, "{properties:?}");
        assert_eq!(
            SendCase::with(format!("{properties}\x02")).decide(),
            expected,
            "{properties:?}"
        );
    }
}

/// Users sometimes mistake the level for milliseconds.
#[test]
fn level_above_the_table_uses_the_last_level() {
    for (level, delay_ms) in
        [("17", 3_600_000), ("18", 7_200_000), ("19", 7_200_000), ("2000", 7_200_000)]
    {
        let case = SendCase::with(format!("DELAY\x01{level}"));
        let held = Decision::Hold { due_ms: NOW + delay_ms, kind: "DELAY" };
        assert_eq!(case.decide(), held, "{level}");
    }
    let policy = Policy { delay_levels_ms: vec![1_000, 7_000], ..Policy::default() };
    let case = SendCase { policy, ..SendCase::with("DELAY\x01999") };
    assert_eq!(case.decide(), Decision::Hold { due_ms: NOW + 7_000, kind: "DELAY" });
}

#[test]
fn every_kind_has_a_metric_label() {
    assert_eq!(why::HELD, Kind::ALL.map(Kind::property));
}

#[test]
fn sends_without_a_delay_are_relayed() {
    let later = NOW + 5_000;
    let user_properties = ["CONSUME_START_TIME", "DeliverTime"];
    let user_properties = user_properties.map(|name| format!("{name}\x01{later}"));
    let no_delay =
        ["", "KEYS\x01DELAY\x02", "DELAY\x010", "DELAY\x01-1\x02", "DELAY\x01", "delay\x013"];
    for properties in no_delay.into_iter().chain(user_properties.iter().map(String::as_str)) {
        for topic in ["T", "%RETRY%g"] {
            for master in [false, true] {
                let case = SendCase { topic, master, ..SendCase::with(properties) };
                assert_eq!(case.decide(), RELAY_NO_DELAY, "{case:?}");
            }
        }
    }
    let other = Command::request(36, &[("delayLevel", "3"), ("i", "DELAY\x013")], Bytes::new());
    assert_eq!(decide(&other, NOW, true, &Policy::default()), RELAY_NO_DELAY);
}

#[test]
fn past_due_sends_are_relayed() {
    for properties in [
        "__STARTDELIVERTIME\x011799999999999",
        "TIMER_DELIVER_MS\x011800000000000",
        "__STARTDELIVERTIME\x010",
        "TIMER_DELIVER_MS\x01-9223372036854775808",
        "TIMER_DELAY_SEC\x010",
        "TIMER_DELAY_MS\x010",
    ] {
        assert_eq!(SendCase::with(properties).decide(), relayed("past"), "{properties:?}");
        assert_eq!(SendCase::oneway(properties).decide(), relayed("past"));
        assert_eq!(batch(&[properties, ""]).decide(), relayed("past"));
        let half = SendCase::with(format!("TRAN_MSG\x01true\x02{properties}"));
        assert_eq!(half.decide(), relayed("past"));
    }
}

#[test]
fn rejects_delay_over_the_maximum() {
    let policy = Policy { max_delay_ms: 7_200_000, ..Policy::default() };
    for (kind, within, over) in [
        ("TIMER_DELAY_SEC", "7198".to_owned(), "7202".to_owned()),
        ("TIMER_DELAY_MS", "7198000".to_owned(), "7202000".to_owned()),
        ("TIMER_DELIVER_MS", (NOW + 7_198_000).to_string(), (NOW + 7_202_000).to_string()),
        ("__STARTDELIVERTIME", (NOW + 7_198_000).to_string(), (NOW + 7_202_000).to_string()),
    ] {
        let case = |value: &str| SendCase {
            policy: policy.clone(),
            ..SendCase::with(format!("{kind}\x01{value}"))
        };
        let due_ms = NOW + 7_198_000;
        assert_eq!(case(&within).decide(), Decision::Hold { due_ms, kind });
        let remark = case(&over).remark();
        assert_eq!(
            remark,
            format!(
                "{kind}=\"{over}\" requests a delay of 2h2s; the maximum delay is 2h \
                 (--max-delay)"
            )
        );
        let oneway = SendCase { oneway: true, ..case(&over) };
        assert_eq!(
            rejection_label(&oneway.decide()),
            Some("over_max_delay"),
            "must not be delivered early"
        );
    }
    let own_table = SendCase {
        policy: Policy { delay_levels_ms: vec![10_800_000], ..policy },
        ..SendCase::with("DELAY\x0118")
    };
    let due_ms = NOW + 10_800_000;
    let kind = "DELAY";
    assert_eq!(own_table.decide(), Decision::Hold { due_ms, kind }, "levels ignore --max-delay");
}

#[test]
fn rejects_invalid_values() {
    let digits = "9".repeat(65_536);
    let zeros = format!("x{}", "0".repeat(65_536));
    let values: [(&[u8], &str); 10] = [
        (b" ", "unreadable"),
        (b"0x10", "unreadable"),
        (b"TIMER_DELAY_MS", "unreadable"),
        (zeros.as_bytes(), "unreadable"),
        (b"50\0", "unreadable"),
        (b"-99999999999999999999", "unreadable"),
        (digits.as_bytes(), "over_max_delay"),
        (b"9223372036854775808", "over_max_delay"),
        (b"-9223372036854775809", "unreadable"),
        (b"1000000000000000000000000000000", "over_max_delay"),
    ];
    for kind in ["__STARTDELIVERTIME", "TIMER_DELIVER_MS", "TIMER_DELAY_SEC", "TIMER_DELAY_MS"] {
        for (value, why) in values {
            let properties = [kind.as_bytes(), b"\x01", value].concat();
            let case = SendCase::with(&properties);
            assert_eq!(
                rejection_label(&case.decide()),
                Some(why),
                "{kind} {:?}",
                Bytes::copy_from_slice(value)
            );
            let remark = case.remark();
            assert!(remark.starts_with(&format!("{kind}=\"")), "{remark}");
            assert!(remark.ends_with("the maximum delay is 3660d (--max-delay)"), "{remark}");
            assert!(remark.len() < 300 && !remark.contains(char::is_control), "{remark}");
            let oneway = SendCase::oneway(&properties).decide();
            match why {
                "unreadable" if value.starts_with(b"-") => assert_eq!(oneway, relayed("past")),
                "unreadable" => assert_eq!(oneway, relayed("oneway_unreadable")),
                _ => assert_eq!(rejection_label(&oneway), Some(why), "must not be delivered early"),
            }
        }
    }
    for kind in ["TIMER_DELAY_SEC", "TIMER_DELAY_MS"] {
        let properties = format!("{kind}\x01-1");
        assert!(SendCase::with(&properties).remark().contains("is negative"));
        assert_eq!(SendCase::oneway(&properties).decide(), relayed("past"));
    }
    let too_small = SendCase::with("TIMER_DELIVER_MS\x01-9223372036854775809").remark();
    assert!(too_small.contains(" is below the smallest 64-bit number; "), "{too_small}");
    // A binary header can contain invalid UTF-8.
    let broken = SendCase::with(b"TIMER_DELAY_MS\x0150\xff");
    assert_eq!(rejection_label(&broken.decide()), Some("unreadable"));
}

#[test]
fn values_that_java_accepts_are_held() {
    for (value, delay_ms) in [
        ("+5000", 5_000),
        ("\u{ff15}\u{ff10}\u{ff10}\u{ff10}", 5_000),
        ("0000000000000000000000000001", 1),
    ] {
        let due_ms = NOW + delay_ms;
        let kind = "TIMER_DELAY_MS";
        let case = SendCase::with(format!("TIMER_DELAY_MS\x01{value}"));
        assert_eq!(case.decide(), Decision::Hold { due_ms, kind });
    }
}

#[test]
fn non_numeric_level_is_left_to_the_broker() {
    // "3sw8" occurs when a tracing agent appends to properties without a trailing separator.
    for value in ["x", "5e3", " ", "2147483648", "3sw8"] {
        let properties = format!("DELAY\x01{value}");
        assert_eq!(SendCase::with(&properties).decide(), relayed("bad_level"));
        assert_eq!(SendCase::oneway(&properties).decide(), relayed("bad_level"));
    }
}

#[test]
fn rejects_epoch_seconds_and_names_the_unit() {
    for kind in ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"] {
        let properties = format!("{kind}\x011800000005");
        let case = SendCase::with(&properties);
        assert_eq!(rejection_label(&case.decide()), Some("seconds"));
        let remark = case.remark();
        assert!(remark.contains("is a time in seconds"), "{remark}");
        assert!(remark.contains("takes milliseconds since 1970"), "{remark}");
    }
}

#[test]
fn bad_delays_are_relayed_if_configured() {
    let policy = Policy { bad_delay: BadDelay::Relay, ..Policy::default() };
    for properties in [
        "TIMER_DELAY_SEC\x01999999999",
        "TIMER_DELAY_MS\x01x",
        "TIMER_DELAY_SEC\x01-1",
        "TIMER_DELIVER_MS\x011800000005",
        "__STARTDELIVERTIME\x011800000",
        "__STARTDELIVERTIME\x0199999999999999999999",
    ] {
        for oneway in [false, true] {
            let case = SendCase { oneway, policy: policy.clone(), ..SendCase::with(properties) };
            assert_eq!(case.decide(), relayed("bad_delay"), "{properties:?}");
        }
        let in_batch = SendCase { policy: policy.clone(), ..batch(&["", properties]) };
        assert_eq!(in_batch.decide(), relayed("bad_delay"));
    }
    let with_future_due = SendCase {
        policy: policy.clone(),
        ..batch(&["TIMER_DELAY_MS\x01x", "TIMER_DELAY_MS\x0150"])
    };
    let held = Decision::Hold { due_ms: NOW + 50, kind: "TIMER_DELAY_MS" };
    assert_eq!(with_future_due.decide(), held, "the second message must not be delivered early");
}

#[test]
fn without_a_level_table_only_levels_are_relayed() {
    for (kind, properties) in five_second_delays() {
        let case = SendCase {
            policy: Policy { delay_levels_ms: Vec::new(), ..Policy::default() },
            ..SendCase::with(&properties)
        };
        let held = Decision::Hold { due_ms: NOW + 5_000, kind: kind.property() };
        let expected = if kind == Kind::Level { relayed("levels_off") } else { held };
        assert_eq!(case.decide(), expected);
    }
}

#[test]
fn slaves_are_relayed() {
    for (_, properties) in five_second_delays() {
        let slave = SendCase { master: false, ..SendCase::with(&properties) };
        assert_eq!(slave.decide(), relayed("slave"));
    }
}

/// A send with the properties that the Java client's `request(message, timeout)` adds.
fn request(ttl: &str, properties: &str) -> SendCase {
    SendCase::with(format!(
        "CORRELATION_ID\x01c\x02REPLY_TO_CLIENT\x01c\x02TTL\x01{ttl}\x02{properties}"
    ))
}

#[test]
fn request_is_held_only_within_its_reply_timeout() {
    for (kind, properties) in five_second_delays() {
        let held = Decision::Hold { due_ms: NOW + 5_000, kind: kind.property() };
        assert_eq!(request("5001", &properties).decide(), held);
        for ttl in ["5000", "1", "0", "-1"] {
            let case = request(ttl, &properties);
            assert_eq!(rejection_label(&case.decide()), Some("over_max_delay"), "{ttl}");
            let oneway = SendCase { oneway: true, ..case };
            assert_eq!(
                rejection_label(&oneway.decide()),
                Some("over_max_delay"),
                "dropped, never early"
            );
        }
        let remark = request("4000", &properties).remark();
        assert!(remark.contains("reply timeout of 4s"), "{remark}");
        assert!(remark.contains(&format!("({}=", kind.property())), "{remark}");
        // The Go client writes seconds.
        let go = |ttl| SendCase { language: "GO", ..request(ttl, &properties) };
        assert_eq!(go("6").decide(), held);
        assert_eq!(rejection_label(&go("5").decide()), Some("over_max_delay"));
        // These have no valid reply timeout, or are not request messages.
        for other in [
            "REPLY_TO_CLIENT\x01c\x02",
            "REPLY_TO_CLIENT\x01c\x02TTL\x01soon\x02",
            "CORRELATION_ID\x01c\x02",
            "TTL\x013000\x02",
        ] {
            assert_eq!(SendCase::with(format!("{other}{properties}")).decide(), held, "{other:?}");
        }
    }
}

#[test]
fn request_without_a_future_due_time_is_relayed() {
    assert_eq!(request("3000", "").decide(), RELAY_NO_DELAY);
    for properties in ["TIMER_DELAY_MS\x010", "__STARTDELIVERTIME\x010", "DELAY\x01x"] {
        assert_eq!(request("3000", properties).decide(), relayed("request"), "{properties:?}");
    }
    assert_eq!(
        rejection_label(&request("3000", "TIMER_DELAY_MS\x01x").decide()),
        Some("unreadable")
    );
}

#[test]
fn delayed_half_messages_are_held() {
    for (kind, properties) in five_second_delays() {
        let held = Decision::Hold { due_ms: NOW + 5_000, kind: kind.property() };
        for mark in ["true", "TRUE", "false"] {
            let case = SendCase::with(format!("TRAN_MSG\x01{mark}\x02{properties}"));
            assert_eq!(case.decide(), held);
        }
    }
    assert_eq!(SendCase::with("TRAN_MSG\x01true").decide(), RELAY_NO_DELAY);
    // A broker would lose a half message with a delay level.
    let policy = Policy { delay_levels_ms: Vec::new(), ..Policy::default() };
    let level = SendCase { policy, ..SendCase::with("TRAN_MSG\x01true\x02DELAY\x013") };
    assert_eq!(rejection_label(&level.decide()), Some("half"));
    assert!(level.remark().contains("--delay-levels off"), "{}", level.remark());
}

#[test]
fn batch_with_a_future_due_time_is_held_entirely() {
    for (kind, properties) in five_second_delays() {
        let held = Decision::Hold { due_ms: NOW + 5_000, kind: kind.property() };
        for entries in
            [vec![&*properties, ""], vec!["", &properties], vec!["TAGS\x01a", &properties]]
        {
            for oneway in [false, true] {
                let case = SendCase { oneway, ..batch(&entries) };
                assert_eq!(case.decide(), held, "{case:?}");
            }
        }
        let in_header =
            SendCase { properties: properties.clone().into_bytes(), ..batch(&["", ""]) };
        assert_eq!(in_header.decide(), held, "batch-level properties apply to every message");
        let as_one = SendCase { batch: "false", ..batch(&[&properties]) };
        assert_eq!(as_one.decide(), RELAY_NO_DELAY, "the body of a single send is not inspected");
    }
    for unreadable in ["TIMER_DELAY_MS\x01x", "DELAY\x01x", "TIMER_DELAY_SEC\x0199999999999"] {
        let case = batch(&["TIMER_DELAY_MS\x0150", unreadable]);
        assert_eq!(rejection_label(&case.decide()), Some("batch"));
        let remark = case.remark();
        assert!(
            remark.starts_with("message 2 of the batch: ")
                && remark.ends_with("; nothing was stored"),
            "{remark}"
        );
    }
    let last = batch(&["TIMER_DELAY_MS\x0150", "TIMER_DELAY_MS\x0170", "TIMER_DELAY_MS\x0160"]);
    assert_eq!(last.decide(), Decision::Hold { due_ms: NOW + 70, kind: "TIMER_DELAY_MS" });
    let many = vec!["TIMER_DELAY_MS\x0150"; 16_385];
    assert!(batch(&many).remark().contains("at most 16384 can be held together"));
}

#[test]
fn batches_without_a_delay_are_relayed() {
    assert_eq!(batch(&["KEYS\x01DELAY", "TAGS\x01a"]).decide(), RELAY_NO_DELAY);
    assert_eq!(batch(&[]).decide(), RELAY_NO_DELAY);
    assert_eq!(batch(&["DELAY\x010"]).decide(), RELAY_NO_DELAY);
    let levels_off = SendCase {
        policy: Policy { delay_levels_ms: Vec::new(), ..Policy::default() },
        ..batch(&["DELAY\x013"])
    };
    assert_eq!(levels_off.decide(), relayed("levels_off"));
}

/// An earlier timer proxy in the path already held these messages until they were due.
#[test]
fn previously_held_batch_is_relayed() {
    let marked =
        |value, case| SendCase { extra: Some(("heldUntilDueByTimerProxy", value)), ..case };
    for (_, properties) in five_second_delays() {
        assert_eq!(marked("true", batch(&["", &properties])).decide(), RELAY_NO_DELAY);
        // The field takes effect only on a batch, and only with the value "true".
        let other = marked("false", batch(&[&properties])).decide();
        assert!(matches!(other, Decision::Hold { .. }), "{other:?}");
        let single = marked("true", SendCase::with(&properties)).decide();
        assert!(matches!(single, Decision::Hold { .. }), "{single:?}");
    }
}

#[test]
fn malformed_batch_is_relayed_only_without_a_delay() {
    let truncated = |properties: &str| {
        let mut case = batch(&["", properties]);
        case.body.pop();
        case
    };
    assert_eq!(truncated("TAGS\x01a").decide(), RELAY_NO_DELAY);
    for properties in ["TIMER_DELAY_MS\x0150", "__STARTDELIVERTIME\x010"] {
        let case = truncated(properties);
        assert_eq!(rejection_label(&case.decide()), Some("batch"));
        assert!(case.remark().contains("malformed"), "{}", case.remark());
    }
}
