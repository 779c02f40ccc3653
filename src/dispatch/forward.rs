//! Converts a held record into the send request that delivers it; the inverse of `intercept::hold`.
//!
//! These pure functions implement rule P10. Relative delays are removed. The delay level is removed
//! from plain sends, where the broker would apply it again, but kept in batches. A due timestamp
//! for consumers replaces the removed properties. Absolute times are kept, unless they are after
//! the due time or the broker's own timer would act on them.

use bytes::Bytes;
use jiff::Timestamp;
use jiff::tz::Offset;
use xxhash_rust::xxh3::xxh3_128;

use crate::acl::signature::remove_credentials;
use crate::acl::{Grant, Signer};
use crate::clock::EpochMs;
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::header::{Header, VERSION_4_9_7};
use crate::remoting::properties::name;
use crate::remoting::send::{SIGNATURE, Send, SendField};
use crate::remoting::stored::{self, StoredError};
use crate::store::{Held, Hold};
use crate::upstream::capabilities::{BrokerKind, Capability};

/// With longer properties, an added due time could exceed the broker's limit of 32,767 bytes.
const MAX_BYTES_BEFORE_DUE: usize = 32_000;

/// Builds the request that delivers `held`. If given, `queue` replaces the producer's queue.
///
/// The request is never oneway, even if the original was, because a message completes only when the
/// broker confirms it. The connection sets the opaque.
pub fn command(held: &Held, queue: Option<i32>) -> Result<Command, StoredError> {
    batchable_send(held, queue, None).map(|(send, _)| into_plain(send, held.hold.due_ms))
}

/// How a delivery gets past the broker's ACL.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Credentials {
    /// Permission to sign it with the proxy's account.
    pub(super) grant: Option<Grant>,
    /// The request exactly as its sender signed it, to send if the broker denies the first one.
    pub(super) fallback: Option<Box<Command>>,
}

/// Like [`command`], but keeps the delay level for use in a batch. `version` is the broker's.
pub(super) fn batchable_send(
    held: &Held,
    queue: Option<i32>,
    version: Option<i32>,
) -> Result<(Command, Credentials), StoredError> {
    let (header, signer) = Signer::decode(&held.hold.header)?;
    // A redirect that keeps the queue id also keeps the sender's signature valid.
    let queue = queue.filter(|queue| Send::of(&header).is_none_or(|it| it.queue_id() != *queue));
    let mut send = Command { serialize: SerializeType::Json, header, body: held.hold.body.clone() };
    let has = |capability| version.is_some_and(|it| BrokerKind::of_version(it).has(capability));
    let ignores_timers = has(Capability::IgnoresTimers);
    let delays = DelayProperties::of(&send.header, held.hold.due_ms);
    // Earlier releases held such messages for any 4.x build. Editing one would invalidate the
    // sender's signature and make it undeliverable.
    let was_held_for_4x = signer == Signer::SenderVerbatim
        && version.is_some_and(|it| BrokerKind::of_version(it).predates_5x());
    let has_live_delay = delays.has_relative && !ignores_timers && !was_held_for_4x;
    // A live timer is tolerated in the fallback: the message is late, but would otherwise be stuck.
    let would_delay_again = delays.has_level || has_live_delay;
    let is_signed = send.header.ext.get(SIGNATURE).is_some();
    let has_schedule = held.hold.has_schedule();
    let can_send_verbatim = is_signed && !would_delay_again && !has_schedule && queue.is_none();
    if can_send_verbatim && signer == Signer::SenderVerbatim {
        return Ok((send, Credentials::default()));
    }
    let original = can_send_verbatim.then(|| Box::new(send.clone()));

    let has_live_timer = delays.deliver_ms.is_some() && version.is_some() && !ignores_timers;
    let mut keeps_timer = false;
    if Send::of(&send.header).is_some_and(|it| it.is_held_retry()) {
        // Like a broker's own retry, it keeps the due timestamp of the message that it repeats.
        remove(&mut send.header, &delays.obsolete(has_live_timer));
    } else {
        // After a reschedule, or beside another delay property, the timer can still be ahead.
        keeps_timer = has_live_timer
            && has(Capability::HonorsTimerOutMs)
            && delays.deliver_ms <= Some(delays.due_ms);
        delays.replace(&mut send.header, held.hold.accepted_ms, has_live_timer && !keeps_timer);
    }
    if held.hold.is_series() {
        make_occurrence(&mut send.header, &held.hold);
    }
    if has_schedule {
        remove(&mut send.header, &name::SCHEDULE);
    }
    if let Some(queue) = queue {
        send.header.set_field(SendField::QueueId, queue.to_string());
    }
    let grant = signer.grant();
    if grant.is_some() {
        remove_credentials(&mut send.header);
    }
    if version.is_some() && send.header.ext.get(SIGNATURE).is_none() {
        if keeps_timer {
            // A 5.x broker's own timer marks a message so. Otherwise the broker would reject it
            // under `timerWheelEnable=false`, or delay it again if its clock is behind.
            set_property(&mut send.header, name::TIMER_OUT_MS, &delays.due_ms.to_string());
        }
        if !has(Capability::DefaultsHeaderFlags) {
            add_missing_flags(&mut send.header);
        }
    }
    let fallback = original.filter(|original| original.header != send.header);
    Ok((send, Credentials { grant, fallback }))
}

/// The delay properties of a held send, and its actual due time.
struct DelayProperties {
    due_ms: EpochMs,
    has_level: bool,
    has_relative: bool,
    start_ms: Option<EpochMs>,
    deliver_ms: Option<EpochMs>,
    /// The due timestamp of an earlier delivery.
    reported_ms: Option<EpochMs>,
}

impl DelayProperties {
    fn of(header: &Header, due_ms: EpochMs) -> Self {
        let [level, seconds, millis, times @ ..] = header.properties().find([
            name::DELAY,
            name::TIMER_DELAY_SEC,
            name::TIMER_DELAY_MS,
            name::START_DELIVER_TIME,
            name::TIMER_DELIVER_MS,
            name::DUE_TIMESTAMP,
        ]);
        let [start_ms, deliver_ms, reported_ms] =
            times.map(|time| std::str::from_utf8(time?).ok()?.parse().ok());
        let (has_level, has_relative) = (level.is_some(), seconds.or(millis).is_some());
        Self { due_ms, has_level, has_relative, start_ms, deliver_ms, reported_ms }
    }

    /// Those that would delay the message again, here or when a consumer forwards it.
    fn obsolete(&self, drops_timer: bool) -> Vec<&'static str> {
        let is_ahead = |time| time > Some(self.due_ms);
        let mut names = vec![name::TIMER_DELAY_SEC, name::TIMER_DELAY_MS];
        if is_ahead(self.start_ms) {
            names.push(name::START_DELIVER_TIME);
        }
        if drops_timer || is_ahead(self.deliver_ms) {
            names.push(name::TIMER_DELIVER_MS);
        }
        names
    }

    /// Replaces the obsolete properties with a due timestamp.
    fn replace(&self, header: &mut Header, accepted_ms: EpochMs, drops_timer: bool) {
        // A message that was due on arrival already says when it was due, if it ever had a delay.
        // A later time is wrong, as after a reschedule to the time of its arrival.
        let was_delayed = self.due_ms != accepted_ms || self.reported_ms > Some(self.due_ms);
        let mut obsolete = self.obsolete(drops_timer);
        if was_delayed {
            obsolete.push(name::DUE_TIMESTAMP);
        }
        let times = [self.start_ms, self.deliver_ms];
        let has_other_time = times != [None; 2] && !times.contains(&Some(self.due_ms));
        if remove(header, &obsolete)
            || (was_delayed && has_other_time && header.properties().len() <= MAX_BYTES_BEFORE_DUE)
        {
            set_property(header, name::DUE_TIMESTAMP, &self.due_ms.to_string());
        }
    }
}

/// Makes a series look like a message that was sent at its due time.
fn make_occurrence(header: &mut Header, hold: &Hold) {
    remove(header, &name::RULE);
    set_property(header, name::DUE_TIMESTAMP, &hold.due_ms.to_string());
    set_property(header, name::UNIQ_KEY, &occurrence_key(hold, hold.due_ms));
    set_property(header, name::SERIES_NAME, hold.name().unwrap_or_default());
    header.set_field(SendField::BornTimestamp, hold.due_ms.to_string());
}

/// A unique key that depends only on the topic, the name and the due time.
///
/// Java tools read bytes 10 to 13 as the time since the start of the month, in their own time zone,
/// and search from then on. The time here is a day early, which suits every zone.
pub(crate) fn occurrence_key(hold: &Hold, due_ms: EpochMs) -> String {
    occurrence_key_of(&hold.lane.topic, hold.name().unwrap_or_default(), due_ms)
}

/// Like [`occurrence_key`], without the record.
pub(crate) fn occurrence_key_of(topic: &[u8], name: &str, due_ms: EpochMs) -> String {
    const DAY_MS: i64 = 86_400_000;
    let hash = xxh3_128(&[topic, name.as_bytes(), &due_ms.to_be_bytes()].join(&b' '));
    let early_ms = due_ms.saturating_sub(DAY_MS);
    let day =
        Timestamp::from_millisecond(early_ms).map_or(1, |it| Offset::UTC.to_datetime(it).day());
    let in_month_ms = i64::from(day - 1) * DAY_MS + early_ms.rem_euclid(DAY_MS);
    format!("{:020X}{in_month_ms:08X}{:04X}", hash >> 48, hash & 0xFFFF)
}

fn add_missing_flags(header: &mut Header) {
    for field in [SendField::UnitMode, SendField::Batch] {
        let key = field.key(header.code);
        if header.ext.get(key).is_none() {
            header.ext.set(key.into(), "false".into());
        }
    }
}

/// Whether the request for this message differs between 4.x and 5.x brokers.
pub(super) fn depends_on_version(held: &Held) -> bool {
    const UNLISTED_VERSION: i32 = 0;
    batchable_send(held, None, Some(VERSION_4_9_7))
        != batchable_send(held, None, Some(UNLISTED_VERSION))
}

/// Converts a result of [`batchable_send`] into a plain send by removing the delay level.
pub(super) fn into_plain(mut send: Command, due_ms: EpochMs) -> Command {
    if remove(&mut send.header, &[name::DELAY]) {
        set_property(&mut send.header, name::DUE_TIMESTAMP, &due_ms.to_string());
    }
    send
}

/// Empties `defaultTopic` (usually TBW102), without which a broker cannot create the send's topic.
///
/// A sender's signature covers the concatenated values, sorted by field name. It stays valid
/// because the value moves to a field that sorts next, and that brokers do not read.
pub(super) fn forbid_topic_creation(header: &mut Header) {
    let key = SendField::DefaultTopic.key(header.code);
    let Some(template) = header.ext.get(key).cloned() else { return };
    if header.ext.get(SIGNATURE).is_some() {
        let next = format!("{key}0");
        let is_between = |name: &Bytes| key.as_bytes() < &name[..] && &name[..] <= next.as_bytes();
        if header.ext.iter().any(|(name, _)| is_between(name)) {
            // No client sends such a field. Delivering the message matters more.
            return;
        }
        header.ext.set(next.into(), template);
    }
    header.ext.set(key.into(), Bytes::new());
}

/// Returns whether the send had any of these properties.
fn remove(header: &mut Header, names: &[&str]) -> bool {
    let without = header.properties().without(names);
    let had_any = without.len() != header.properties().len();
    if had_any {
        header.set_field(SendField::Properties, without);
    }
    had_any
}

fn set_property(header: &mut Header, name: &str, value: &str) {
    remove(header, &[name]);
    header.set_field(SendField::Properties, header.properties().with_entries(&[(name, value)]));
}

/// When the message's broker is known to have had its topic. For a transaction, that is when the
/// half message was sent: the broker can lose its store before the proxy accepts the commit.
pub(super) fn topic_seen_ms(held: &Held) -> EpochMs {
    let hold = &held.hold;
    if !hold.is_from_transaction() {
        return hold.accepted_ms;
    }
    let born_ms = stored::decode(&hold.header).ok().and_then(|it| Send::of(&it)?.born_ms());
    born_ms.unwrap_or(EpochMs::MAX).min(hold.accepted_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::stamp::Stamp;
    use crate::store::{LaneKey, Mark, TimerId};

    fn held(code: i32, ext: &[(&str, &str)]) -> Held {
        let mut header = Header {
            code,
            opaque: 5,
            flag: 2,
            version: 2_147_483_459,
            language: Bytes::from_static(b"CPP"),
            ..Header::default()
        };
        for (key, value) in ext {
            let value = Bytes::copy_from_slice(value.as_bytes());
            header.ext.set(Bytes::copy_from_slice(key.as_bytes()), value);
        }
        Held {
            id: TimerId(1),
            hold: Hold {
                due_ms: 77,
                accepted_ms: 0,
                lane: LaneKey {
                    broker: "a".to_owned(),
                    topic: Bytes::from_static(b"T"),
                    queue: 3,
                    ordered: false,
                },
                unique_key: Bytes::new(),
                keys: Bytes::new(),
                client: String::new(),
                header: stored::encode(&header),
                body: Bytes::from_static(b"body"),
            },
        }
    }

    fn ext(command: &Command) -> Vec<(String, String)> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let ext = command.header.ext.iter();
        ext.map(|(key, value)| (text(key), text(value))).collect()
    }

    fn pairs(ext: &[(&str, &str)]) -> Vec<(String, String)> {
        let pair = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        ext.iter().map(pair).collect()
    }

    #[test]
    fn a_transaction_has_seen_its_topic_when_the_half_message_was_sent() {
        let committed = format!("order-1 {}", Mark::Transaction("ab12"));
        for (keys, born, expected) in
            [(&*committed, "40", 40), (&*committed, "60", 50), ("order-1", "40", 50)]
        {
            let mut held = held(310, &[("g", born)]);
            held.hold.keys = keys.to_owned().into();
            held.hold.accepted_ms = 50;
            assert_eq!(topic_seen_ms(&held), expected, "{keys:?}, born at {born}");
        }
    }

    #[test]
    fn removes_only_properties_that_would_delay_again() {
        let properties = "TIMER_DELAY_MS\u{1}1\u{2}DELAY\u{1}3\u{2}DUE_TIMESTAMP\u{1}5\u{2}a\u{1}b\u{2}\
            __STARTDELIVERTIME\u{1}69\u{2}DELAYS\u{1}4\u{2}TIMER_DELIVER_MS\u{1}68\u{2}\
            TIMER_DELAY_SEC\u{1}2\u{2}WAIT\u{1}true";
        let expected = "a\u{1}b\u{2}__STARTDELIVERTIME\u{1}69\u{2}DELAYS\u{1}4\u{2}\
            TIMER_DELIVER_MS\u{1}68\u{2}WAIT\u{1}true\u{2}DUE_TIMESTAMP\u{1}77\u{2}";
        for (code, queue, key) in [(10, "queueId", "properties"), (310, "e", "i")] {
            let before = [(queue, "3"), (key, properties), ("x", "é\u{1}"), ("i2", "")];
            let held = held(code, &before);
            let command = command(&held, None).unwrap();
            let after = [(queue, "3"), (key, expected), ("x", "é\u{1}"), ("i2", "")];
            assert_eq!(ext(&command), pairs(&after));
            let header = &command.header;
            assert_eq!((header.code, header.version), (code, 2_147_483_459));
            assert_eq!(header.language, "CPP");
            assert_eq!((header.flag, header.remark.as_ref()), (0, None));
            assert_eq!(command.serialize, SerializeType::Json);
            // Shared, not copied.
            assert_eq!(command.body.as_ptr(), held.hold.body.as_ptr());
            let level = format!("DELAY\u{1}3\u{2}{expected}");
            let after = [(queue, "3"), (key, level.as_str()), ("x", "é\u{1}"), ("i2", "")];
            assert_eq!(ext(&batchable_send(&held, None, None).unwrap().0), pairs(&after));
        }
    }

    #[test]
    fn signed_relative_delay_is_sent_verbatim_only_to_v4() {
        let signed = [("i", "TIMER_DELAY_MS\u{1}9\u{2}"), (SIGNATURE, "s"), ("e", "3")];
        let mut held = held(310, &signed);
        let header = stored::decode(&held.hold.header).unwrap();
        held.hold.header = Signer::SenderVerbatim.encode(&header);
        let changed = pairs(&[("i", "DUE_TIMESTAMP\u{1}77\u{2}"), signed[1], signed[2]]);
        for (version, sent) in [(407, pairs(&signed)), (408, pairs(&signed)), (479, changed)] {
            assert_eq!(
                ext(&batchable_send(&held, None, Some(version)).unwrap().0),
                sent,
                "{version}"
            );
        }
    }

    #[test]
    fn replaces_due_timestamp_of_earlier_delivery() {
        let stale = "__STARTDELIVERTIME\u{1}77\u{2}DUE_TIMESTAMP\u{1}5\u{2}a\u{1}b";
        let updated = "__STARTDELIVERTIME\u{1}77\u{2}a\u{1}b\u{2}DUE_TIMESTAMP\u{1}77\u{2}";
        for (accepted_ms, signed, expected) in
            [(0, "x", updated), (77, "x", stale), (0, SIGNATURE, updated)]
        {
            let mut held = held(310, &[("i", stale), (signed, "s")]);
            held.hold.accepted_ms = accepted_ms;
            assert_eq!(
                ext(&command(&held, None).unwrap()),
                pairs(&[("i", expected), (signed, "s")])
            );
        }
    }

    #[test]
    fn a_message_that_is_rescheduled_to_its_arrival_reports_that_time() {
        let mut held = held(310, &[("i", "DUE_TIMESTAMP\u{1}99\u{2}")]);
        held.hold.accepted_ms = 77;
        assert_eq!(ext(&command(&held, None).unwrap())[0].1, "DUE_TIMESTAMP\u{1}77\u{2}");
    }

    #[test]
    fn a_rescheduled_message_reports_its_new_time_and_is_not_delayed_again() {
        let signed = [("i", "TIMER_DELIVER_MS\u{1}99\u{2}"), (SIGNATURE, "s")];
        let held = held(310, &signed);
        let due = "DUE_TIMESTAMP\u{1}77\u{2}";
        for version in [407, 479] {
            let (send, credentials) = batchable_send(&held, None, Some(version)).unwrap();
            assert_eq!(ext(&send)[0].1, due);
            assert_eq!(ext(&credentials.fallback.unwrap()), pairs(&signed));
        }
    }

    #[test]
    fn absolute_timer_never_reaches_a_brokers_own_timer() {
        let timer = "TIMER_DELIVER_MS\u{1}77\u{2}";
        for (version, expected) in [
            (407, timer.to_owned()),
            (479, format!("{timer}TIMER_OUT_MS\u{1}77\u{2}")),
            (999, "DUE_TIMESTAMP\u{1}77\u{2}".to_owned()),
        ] {
            let (send, _) =
                batchable_send(&held(310, &[("i", timer)]), None, Some(version)).unwrap();
            assert_eq!(ext(&send)[0].1, expected, "{version}");
        }
    }

    #[test]
    fn an_absolute_time_after_the_due_time_is_removed() {
        for name in ["__STARTDELIVERTIME", "TIMER_DELIVER_MS"] {
            for version in [None, Some(407), Some(479)] {
                let held = held(310, &[("i", &format!("{name}\u{1}78\u{2}"))]);
                let (send, _) = batchable_send(&held, None, version).unwrap();
                assert_eq!(ext(&send)[0].1, "DUE_TIMESTAMP\u{1}77\u{2}", "{name} {version:?}");
            }
        }
    }

    #[test]
    fn adds_the_header_flags_that_5_2_0_requires() {
        let held = held(310, &[("k", "true")]);
        let sent = |version| ext(&batchable_send(&held, None, Some(version)).unwrap().0);
        assert_eq!(sent(441), pairs(&[("k", "true")]));
        assert_eq!(sent(453), pairs(&[("k", "true"), ("m", "false")]));
    }

    #[test]
    fn queue_override_changes_only_the_queue_id() {
        for (code, queue, other) in [(10, "queueId", "e"), (310, "e", "queueId")] {
            let held = held(code, &[("b", "T"), (queue, "7"), (other, "7")]);
            let command = command(&held, Some(3)).unwrap();
            let after = [("b", "T"), (queue, "3"), (other, "7")];
            assert_eq!(ext(&command), pairs(&after));
        }
    }

    #[test]
    fn forbidding_topic_creation_keeps_the_signed_content() {
        let signed_content = |send: &Command| {
            let mut fields = ext(send);
            fields.sort();
            fields.into_iter().map(|(_, value)| value).collect::<String>()
        };
        for (code, keys) in
            [(10, ["topic", "defaultTopic", "defaultTopicQueueNums"]), (310, ["b", "c", "d"])]
        {
            let fields = [(keys[0], "T"), (keys[1], "TBW102"), (keys[2], "4"), (SIGNATURE, "s")];
            let original = Command::request(code, &fields, Bytes::new());
            let mut send = original.clone();
            forbid_topic_creation(&mut send.header);
            assert_eq!(send.header.ext.get(keys[1]).unwrap(), "");
            assert_eq!(signed_content(&send), signed_content(&original));
        }
    }

    fn occurrence(name: &str, due_ms: i64) -> Hold {
        let mut hold = Hold { due_ms, ..held(310, &[]).hold };
        hold.set_name(name, Stamp { time: 1, store: 1 });
        hold
    }

    fn occurrence_key(hold: &Hold) -> String {
        super::occurrence_key(hold, hold.due_ms)
    }

    #[test]
    fn bytes_10_to_13_of_an_occurrence_key_are_the_time_in_the_month_a_day_earlier() {
        for (due_ms, expected) in [
            // 15 January 2027, 08:00 UTC: 13 days and 8 hours.
            (1_800_000_000_000, "44AA2000"),
            // The start of 2 January, and the millisecond before it.
            (1_798_848_000_000, "00000000"),
            (1_798_847_999_999, "9FA523FF"),
        ] {
            let key = occurrence_key(&occurrence("report", due_ms));
            assert_eq!((key.len(), &key[20..28]), (32, expected));
            assert!(key.bytes().all(|it| b"0123456789ABCDEF".contains(&it)), "{key}");
        }
    }

    #[test]
    fn an_occurrence_key_depends_only_on_the_topic_the_name_and_the_due_time() {
        let key = occurrence_key(&occurrence("report", 77));
        // Consumers compare the keys from proxies of different releases.
        assert_eq!(&key[..20], "1CA4BAA650672393A9F5");
        let mut other = Hold { accepted_ms: 5, unique_key: "AB".into(), ..held(10, &[]).hold };
        other.set_name("report", Stamp { time: 2, store: 2 });
        other.lane.broker.push('2');
        assert_eq!(occurrence_key(&other), key);
        other.lane.topic = "U".into();
        for different in [other, occurrence("backup", 77), occurrence("report", 78)] {
            assert_ne!(occurrence_key(&different)[..20], key[..20]);
        }
    }

    #[test]
    fn corrupt_header_is_an_error() {
        let mut held = held(10, &[]);
        held.hold.header = Bytes::from_static(b"\x07");
        assert_eq!(command(&held, None), Err(StoredError("unknown version")));
    }
}
