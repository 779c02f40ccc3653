//! Delayed transactional messages. The broker stores the half message until the producer commits
//! it. If the commit comes before the due time, the proxy holds the message from then on.
//!
//! The forwarded half message carries its due time, so any proxy that receives the commit can read
//! it, even after a restart. This module does no I/O. It is called by [`crate::session`] for half
//! messages and by [`crate::session::local_requests`] for commits.

use super::delay::{Kind, RequestedDelay};
use super::schedule::Schedule;
use crate::api::names::TopicAndName;
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::domain::stamp::Stamp;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::command::Command;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{Send, SendField};

/// `TRAN_MSG` and the properties that a proxy or a broker adds to a half message.
const HALF_MESSAGE_PROPERTIES: [&str; 7] = [
    name::TRAN_MSG,
    name::SCHEDULE_STAMP,
    name::REAL_TOPIC,
    name::REAL_QID,
    name::CLUSTER,
    name::TRANSACTION_CHECK_TIMES,
    name::TRAN_PREPARED_QUEUE_OFFSET,
];

/// Added to a broker's store time, so that a slow broker clock does not order a half message before
/// earlier requests.
const BROKER_CLOCK_MARGIN_MS: u64 = 5_000;

/// Where brokers keep half messages. The second is used with `transRocksDBEnable`, since 5.4.0.
const HALF_TOPICS: [&str; 2] = ["RMQ_SYS_TRANS_HALF_TOPIC", "RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC"];

/// Reads `TRAN_MSG` as a broker does, like Java's `Boolean.parseBoolean`.
pub(super) fn is_transactional(properties: Properties<'_>) -> bool {
    let value = properties.get(name::TRAN_MSG);
    value.is_some_and(|value| value.eq_ignore_ascii_case(b"true"))
}

/// The half message to store at the broker; `None` if it can go unchanged.
///
/// It carries exactly one delay property, an absolute time that the broker ignores. A 5.x broker
/// would move a half message with `TIMER_DELIVER_MS` into its own timer, and lose it there.
pub(crate) fn rewrite_half(
    send: &Command,
    kind: &str,
    due_ms: EpochMs,
    ignores_timers: bool,
    stamp: Option<Stamp>,
) -> Option<Command> {
    let original = Send::of(&send.header)?.properties();
    let is_kept =
        kind == name::START_DELIVER_TIME || (kind == name::TIMER_DELIVER_MS && ignores_timers);
    let all = Kind::ALL.map(Kind::property).into_iter().chain([name::DUE_TIMESTAMP]);
    let removed: Vec<_> = all.filter(|name| !is_kept || *name != kind).collect();
    let mut properties = original.without(&removed);
    if let Some(Stamp { time, store }) = stamp {
        let others = Properties::new(&properties).without(&[name::SCHEDULE_STAMP]);
        let text = format!("{time}.{store}");
        properties = Properties::new(&others).with_entries(&[(name::SCHEDULE_STAMP, &*text)]);
    }
    if !is_kept {
        let due = due_ms.to_string();
        let added = [(name::START_DELIVER_TIME, &*due), (name::DUE_TIMESTAMP, &*due)];
        properties = Properties::new(&properties).with_entries(&added);
    } else if properties == original.bytes() {
        return None;
    }
    let mut forwarded = send.clone();
    forwarded.header.set_field(SendField::Properties, properties);
    Some(forwarded)
}

/// The topic and queue that a commit sends a half message to. `None` for any other message.
pub(crate) fn destination(half: &BrokerMessage) -> Option<(&str, i32)> {
    if HALF_TOPICS.iter().any(|topic| half.topic == topic) {
        let text = |name| std::str::from_utf8(half.properties().get(name)?).ok();
        return Some((text(name::REAL_TOPIC)?, text(name::REAL_QID)?.parse().ok()?));
    }
    // Before 4.3.0, a half message is stored under its own topic, hidden by a flag.
    let topic = std::str::from_utf8(&half.topic).ok()?;
    half.is_prepared.then_some((topic, half.queue))
}

/// The name and the stamp of a half message. A missing stamp is derived from the broker's store
/// time and offset.
pub(crate) fn stamped_name(half: &BrokerMessage) -> Option<(TopicAndName, Stamp)> {
    let name = Schedule::of_transaction(half.properties()).naming?.name;
    let parse = |value| {
        let (time, store) = std::str::from_utf8(value).ok()?.split_once('.')?;
        Some(Stamp { time: time.parse().ok()?, store: store.parse().ok()? })
    };
    let stamp = half.properties().get(name::SCHEDULE_STAMP).and_then(parse).unwrap_or(Stamp {
        time: (half.stored_ms.unsigned_abs() + BROKER_CLOCK_MARGIN_MS).saturating_mul(1_000),
        store: half.log_offset.unsigned_abs(),
    });
    Some((TopicAndName { topic: destination(half)?.0.to_owned(), name }, stamp))
}

/// A committed half message that the proxy must hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommittedMessage {
    /// The equivalent ordinary send.
    pub(crate) send: Command,
    /// The earliest delivery time.
    pub(crate) due_ms: EpochMs,
    /// The property that requested the delay.
    pub(crate) kind: &'static str,
    pub(crate) schedule: Schedule,
    pub(crate) name: Option<(TopicAndName, Stamp)>,
}

/// Whether a half message has a delay property. Even a past time counts, because an earlier commit
/// may already have held the message.
pub(crate) fn has_delay_property(half: &BrokerMessage, now_ms: EpochMs, policy: &Policy) -> bool {
    RequestedDelay::of(half.properties(), now_ms, policy) != RequestedDelay::Nothing
}

/// Converts a half message that is committed at `now_ms` into a message to hold. Returns `None` if
/// the broker should commit it: it has no delay, or an absolute time set by the producer has
/// passed and it has neither a name nor an expiry.
pub(crate) fn committed_message(
    half: &BrokerMessage,
    now_ms: EpochMs,
    policy: &Policy,
) -> Option<CommittedMessage> {
    let properties = half.properties();
    // The message was already accepted, even if `--max-delay` has been lowered since.
    let policy = Policy { max_delay_ms: i64::MAX, ..policy.clone() };
    let due = properties.get(name::DUE_TIMESTAMP);
    // Consumers must not see a delivery time that a proxy added.
    let is_added_by_proxy = due.is_some() && due == properties.get(name::START_DELIVER_TIME);
    let schedule = Schedule::of_transaction(properties);
    let (due_ms, kind) = match RequestedDelay::of(properties, now_ms, &policy) {
        RequestedDelay::Later { kind, due_ms, .. } => (due_ms, kind),
        delay @ RequestedDelay::Past(kind) if is_added_by_proxy || !schedule.is_empty() => {
            (schedule.past_due_ms(delay, properties).unwrap_or(now_ms), kind)
        }
        _ => return None,
    };
    let mut removed = HALF_MESSAGE_PROPERTIES.to_vec();
    removed.extend(is_added_by_proxy.then_some(name::START_DELIVER_TIME));
    let group = std::str::from_utf8(properties.get(name::PGROUP)?).ok()?;
    let send = half.to_send(group, destination(half)?, properties.without(&removed));
    Some(CommittedMessage {
        send,
        due_ms,
        kind: kind.property(),
        schedule,
        name: stamped_name(half),
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::remoting::broker_message::tests::sample;

    const NOW: EpochMs = 1_766_000_000_000;

    fn half(properties: &str) -> BrokerMessage {
        let added = "TRAN_MSG\u{1}true\u{2}REAL_TOPIC\u{1}Orders\u{2}REAL_QID\u{1}2\u{2}PGROUP\u{1}shop\u{2}";
        let topic = Bytes::from_static(b"RMQ_SYS_TRANS_HALF_TOPIC");
        BrokerMessage { topic, properties: format!("{added}{properties}").into(), ..sample() }
    }

    fn properties(send: &Command) -> String {
        let properties = Send::of(&send.header).unwrap().properties();
        String::from_utf8(properties.bytes().to_vec()).unwrap()
    }

    #[test]
    fn half_message_is_forwarded_with_an_absolute_time() {
        for (code, key) in [(10, "properties"), (310, "i")] {
            let text = "TIMER_DELAY_SEC\u{1}5\u{2}KEYS\u{1}k\u{2}DELAY\u{1}3\u{2}TRAN_MSG\u{1}true";
            let send = Command::request(code, &[(key, text)], Bytes::from_static(b"body"));
            let sent = rewrite_half(&send, "DELAY", NOW + 5, true, None).unwrap();
            let due = NOW + 5;
            let expected = format!(
                "KEYS\u{1}k\u{2}TRAN_MSG\u{1}true\u{2}__STARTDELIVERTIME\u{1}{due}\u{2}DUE_TIMESTAMP\u{1}{due}\u{2}"
            );
            assert_eq!(properties(&sent), expected);
            assert_eq!((sent.header.code, sent.body), (code, send.body.clone()));
        }
    }

    #[test]
    fn half_message_keeps_only_a_delay_its_broker_ignores() {
        let (start, timer) = ("__STARTDELIVERTIME\u{1}9\u{2}", "TIMER_DELIVER_MS\u{1}9\u{2}");
        let sent = |text: &str, ignores_timers| {
            let send = Command::request(310, &[("i", text)], Bytes::new());
            let kind = text.split('\u{1}').next().unwrap();
            rewrite_half(&send, kind, 9, ignores_timers, None).map(|send| properties(&send))
        };
        assert_eq!((sent(start, false), sent(timer, true)), (None, None), "byte for byte");
        assert_eq!(sent(timer, false), Some(format!("{start}DUE_TIMESTAMP\u{1}9\u{2}")));
        let second_delay = format!("{start}TIMER_DELAY_SEC\u{1}5\u{2}");
        assert_eq!(sent(&second_delay, true).as_deref(), Some(start));
    }

    #[test]
    fn commit_yields_ordinary_send_with_producer_properties() {
        let own = format!("KEYS\u{1}k\u{2}__STARTDELIVERTIME\u{1}{}\u{2}UNIQ_KEY\u{1}A1", NOW + 7);
        let added = format!("{own}\u{2}CLUSTER\u{1}c\u{2}TRANSACTION_CHECK_TIMES\u{1}1");
        let CommittedMessage { send, due_ms, kind, .. } =
            committed_message(&half(&added), NOW, &Policy::default()).unwrap();
        assert_eq!((due_ms, kind), (NOW + 7, "__STARTDELIVERTIME"));
        assert_eq!(properties(&send), format!("PGROUP\u{1}shop\u{2}{own}"));
        let view = Send::of(&send.header).unwrap();
        assert_eq!((view.topic(), view.queue_id(), view.is_batch()), (&b"Orders"[..], 2, false));
        assert_eq!(send.header.ext.get("g").unwrap(), &sample().born_ms.to_string());
        assert_eq!(send.body, sample().body);
        for not_delayed in ["", "__STARTDELIVERTIME\u{1}0", "DELAY\u{1}x"] {
            assert_eq!(
                committed_message(&half(not_delayed), NOW, &Policy::default()),
                None,
                "{not_delayed}"
            );
        }
    }

    #[test]
    fn destination_is_known_for_each_way_to_store_a_half_message() {
        let stored_in = |topic: &'static str, is_prepared| BrokerMessage {
            topic: topic.into(),
            queue: 7,
            is_prepared,
            ..half("")
        };
        for (message, expected) in [
            (half(""), Some(("Orders", 2))),
            (stored_in("RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC", false), Some(("Orders", 2))),
            (stored_in("Bills", true), Some(("Bills", 7))),
            (stored_in("Bills", false), None),
        ] {
            assert_eq!(destination(&message), expected);
        }
    }

    #[test]
    fn removes_proxy_added_time_even_if_already_due() {
        for (due, due_ms) in [(NOW + 7, NOW + 7), (NOW - 7, NOW)] {
            let text = format!("__STARTDELIVERTIME\u{1}{due}\u{2}DUE_TIMESTAMP\u{1}{due}\u{2}");
            let policy = Policy { max_delay_ms: 1, ..Policy::default() };
            let held = committed_message(&half(&text), NOW, &policy).unwrap();
            assert_eq!(held.due_ms, due_ms);
            let expected = format!("PGROUP\u{1}shop\u{2}DUE_TIMESTAMP\u{1}{due}\u{2}");
            assert_eq!(properties(&held.send), expected);
        }
    }
}
