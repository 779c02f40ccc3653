//! Turns a consumer's send-back into the send that retries its message (policy P20). Does no I/O.

use xxhash_rust::xxh3::xxh3_64;

use super::java_number;
use crate::remoting::broker_message::BrokerMessage;
use crate::remoting::code::request::CONSUMER_SEND_MSG_BACK;
use crate::remoting::command::Command;
use crate::remoting::message_id;
use crate::remoting::properties::{Properties, name};
use crate::remoting::send::{HELD_RETRY, RETRY_PREFIX, SendField};
use crate::store::Mark;

/// The `MQVersion` ordinal of 3.4.9. For earlier clients, brokers ignore `maxReconsumeTimes`.
pub(crate) const FIRST_VERSION_WITH_LIMIT: i32 = 121;
/// In a send, these would ask the broker for a delay or a transaction. `WAIT=false`, which a broker
/// gives its own retries, would let it acknowledge the delivery before it is replicated.
const REMOVED: [&str; 7] = [
    name::DELAY,
    name::TIMER_DELAY_SEC,
    name::TIMER_DELAY_MS,
    name::TRAN_MSG,
    name::WAIT,
    name::REAL_TOPIC,
    name::REAL_QID,
];

/// A send-back that leaves the delay to the broker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SendBack {
    pub(crate) group: String,
    /// The message's offset in the commit log.
    pub(crate) offset: i64,
    /// `None` if only the broker knows the limit.
    pub(crate) max_retries: Option<i32>,
}

impl SendBack {
    /// `None` for other requests, and if the consumer asks for a level or for a dead letter.
    pub(crate) fn of(request: &Command) -> Option<Self> {
        let header = &request.header;
        if header.code != CONSUMER_SEND_MSG_BACK {
            return None;
        }
        let int = |key| java_number::parse_int(header.ext.get(key)?);
        let offset = java_number::parse_long(header.ext.get("offset")?).ok()?;
        let group = std::str::from_utf8(header.ext.get("group")?).ok()?.to_owned();
        let max_retries =
            int("maxReconsumeTimes").filter(|_| header.version >= FIRST_VERSION_WITH_LIMIT);
        (int("delayLevel")? == 0).then_some(Self { group, offset, max_retries })
    }

    /// The send that gives consumers what the broker's own retry of `message` would.
    pub(crate) fn retry_of(&self, message: &BrokerMessage) -> Command {
        let topic = format!("{RETRY_PREFIX}{}", self.group);
        let (original, id) = (String::from_utf8_lossy(&message.topic), message.id());
        let mut added = vec![(name::RETRY_TOPIC, &*original), (name::ORIGIN_MESSAGE_ID, &*id)];
        added.retain(|(name, _)| message.properties().get(name).is_none());
        added.extend([(name::REAL_TOPIC, &*topic), (name::REAL_QID, "0")]);
        let kept = message.properties().without(&[&REMOVED[..], &name::SCHEDULE].concat());
        let properties = Properties::new(&kept).with_entries(&added);
        let mut send = message.to_send(&self.group, (&topic, 0), properties);
        let retries = message.reconsume_times.saturating_add(1);
        // A 4.x broker turns a send into a dead letter if its count has reached its limit.
        let limit = retries.saturating_add(1);
        send.header.set_field(SendField::ReconsumeTimes, retries.to_string());
        send.header.set_field(SendField::MaxReconsumeTimes, limit.to_string());
        send.header.ext.set(HELD_RETRY.into(), "true".into());
        send
    }
}

/// The marks by which a lookup finds the retry of `message`: one for each id that consumers log.
pub(crate) fn retry_marks(message: &BrokerMessage) -> Vec<Mark<'static>> {
    let [key, origin] = message.properties().find([name::UNIQ_KEY, name::ORIGIN_MESSAGE_ID]);
    let offsets = [Some(message.id().as_bytes()), origin].map(|id| offset_mark(id?));
    offsets.into_iter().flatten().chain(key.map(|it| Mark::RetryOf(xxh3_64(it)))).collect()
}

/// The marks to search for. An id does not show whether it is a unique key or an offset id.
pub(crate) fn marks_of_logged_id(id: &str) -> impl Iterator<Item = Mark<'static>> + use<> {
    offset_mark(id.as_bytes()).into_iter().chain([Mark::RetryOf(xxh3_64(id.as_bytes()))])
}

/// Ignores the host in the id, which is the proxy's for some consumers.
fn offset_mark(id: &[u8]) -> Option<Mark<'static>> {
    message_id::offset(std::str::from_utf8(id).ok()?).map(Mark::RetryOf)
}

/// The topic to which the producer has sent the message.
pub(crate) fn original_topic(message: &BrokerMessage) -> &[u8] {
    message.properties().get(name::RETRY_TOPIC).unwrap_or(&message.topic)
}
