//! Holding and then delivering a send reproduces it, except for the properties that P10 removes.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use rocketmq_timer_proxy::dispatch::forward;
use rocketmq_timer_proxy::intercept::hold;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::{Frame, SerializeType};
use rocketmq_timer_proxy::remoting::properties::Properties;
use rocketmq_timer_proxy::store::{Held, TimerId};

use crate::support::client::{send_v1, send_v2};

/// Returns the request that the broker receives after `send` is encoded, held and delivered.
fn round_trip(send: &Command) -> Command {
    let frame = Frame::take(&mut BytesMut::from(&send.encode()[..]));
    let received = Command::decode(&frame.unwrap().unwrap()).unwrap();
    let hold = hold::record(&received, "a", 9, 1, String::new(), false);
    let id = TimerId(1);
    let command = forward::command(&Held { id, hold }, None).unwrap();
    let frame = Frame::take(&mut BytesMut::from(&command.encode()[..]));
    Command::decode(&frame.unwrap().unwrap()).unwrap()
}

fn fields(command: &Command, excluded: &str) -> Vec<(Bytes, Bytes)> {
    let ext = command.header.ext.iter();
    ext.filter(|(key, _)| *key != excluded)
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

const REMOVED: [&str; 3] = ["DELAY", "TIMER_DELAY_SEC", "TIMER_DELAY_MS"];

fn property() -> impl Strategy<Value = String> {
    let name = prop_oneof![
        Just("DELAY".to_owned()),
        Just("TIMER_DELAY_SEC".to_owned()),
        Just("TIMER_DELAY_MS".to_owned()),
        Just("TIMER_DELIVER_MS".to_owned()),
        Just("__STARTDELIVERTIME".to_owned()),
        Just("UNIQ_KEY".to_owned()),
        Just("DELAYED".to_owned()),
        "[a-zA-Zé\"\\\\]{1,9}",
    ];
    (name, "[ -~é\u{1}中]{1,12}").prop_map(|(name, value)| format!("{name}\u{1}{value}"))
}

proptest! {
    #![proptest_config(crate::support::seed::seeded_cases(256))]

    /// Every field and property byte is preserved, except for the changes of rule P10.
    #[test]
    fn delivered_request_matches_the_original(
        long_names: bool,
        binary: bool,
        oneway: bool,
        version: i16,
        properties in prop::collection::vec(property(), 0..8),
        separator_at_end: bool,
        body in prop::collection::vec(any::<u8>(), 0..200),
        extra in "[ -~é中]{1,20}",
    ) {
        let mut text = properties.join("\u{2}");
        if separator_at_end && !text.is_empty() {
            text.push('\u{2}');
        }
        let (mut sent, key) = if long_names {
            (send_v1("Orders", 3, &text, body), "properties")
        } else {
            (send_v2("Orders", 3, &text, body), "i")
        };
        sent.header.ext.set(Bytes::from_static(b"Extra"), extra.into());
        sent.header.flag = if oneway { 2 } else { 0 };
        sent.header.opaque = 77;
        sent.header.version = i32::from(version);
        sent.header.language = Bytes::from_static(b"GO");
        sent.serialize = if binary { SerializeType::RocketMq } else { SerializeType::Json };
        let delivered = round_trip(&sent);

        prop_assert_eq!(delivered.header.code, sent.header.code);
        prop_assert_eq!(delivered.header.version, sent.header.version);
        prop_assert_eq!(&delivered.header.language, &sent.header.language);
        prop_assert_eq!(delivered.header.flag, 0);
        prop_assert_eq!(delivered.serialize, SerializeType::Json);
        prop_assert_eq!(&delivered.body, &sent.body);
        prop_assert_eq!(fields(&delivered, key), fields(&sent, key));
        let after = delivered.header.ext.get(key).map_or(&[][..], |value| value);
        let is_removed = |name: &[u8]| REMOVED.iter().any(|removed| name == removed.as_bytes());
        let all: Vec<_> = Properties::new(text.as_bytes()).iter().collect();
        let mut kept = all.clone();
        kept.retain(|(name, _)| !is_removed(name));
        // The due time also corrects an absolute time that differs from it.
        let time = |name| {
            std::str::from_utf8(Properties::new(text.as_bytes()).get(name)?).ok()?.parse().ok()
        };
        let times: [Option<i64>; 2] = ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"].map(time);
        let is_stamped = kept.len() < all.len() || times != [None; 2] && !times.contains(&Some(9));
        if is_stamped {
            kept.push((b"DUE_TIMESTAMP", b"9"));
        }
        prop_assert_eq!(Properties::new(after).iter().collect::<Vec<_>>(), kept);
        if !is_stamped {
            prop_assert_eq!(after, text.as_bytes());
        }
    }
}
