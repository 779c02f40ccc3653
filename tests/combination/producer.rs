//! Builds a producer's messages and send requests.

use crate::scenario::{Header, Kind, Message, MessageId, Property, QUEUES, Send};
use crate::wire::{Packet, Record, SEND_FIELDS, encode_properties, fields, request};

/// Bits of `sysFlag`.
const COMPRESSED: i32 = 1;
const PREPARED: i32 = 4;

/// One message of `send`. `name` is the producer group and a key of every message.
pub(crate) fn record(
    name: &str,
    topic: &str,
    send: &Send,
    id: MessageId,
    message: Message,
    now: i64,
) -> Record {
    let mut record = Record {
        topic: topic.into(),
        queue: send.queue,
        flag: id as i32 + 1,
        sys_flag: if send.kind != Kind::Batch && id % 3 == 2 { COMPRESSED } else { 0 },
        born_ms: now,
        body: (0..=id * 37 % 300).map(|byte| (byte + id) as u8).collect(),
        ..Record::default()
    };
    record.set("UNIQ_KEY", format!("{name}-m{id}"));
    record.set("KEYS", format!("{name} order-{id}"));
    record.set("TAGS", "tag");
    record.set("note", format!("订单 \"{id}\""));
    if send.kind == Kind::Half {
        record.set("TRAN_MSG", true);
        record.set("PGROUP", name);
    }
    if let Some((property, delay_ms)) = message.delay() {
        record.set(property.name(), property.value(delay_ms, now));
    } else if message == Message::Unreadable {
        record.set(Property::StartDeliverTime.name(), "tomorrow");
    }
    record
}

pub(crate) fn send_request(group: &str, send: &Send, records: &[Record]) -> Packet {
    let mut outer = records[0].clone();
    let mut code = if send.header == Header::LongNames { request::SEND_V1 } else { request::SEND };
    match send.kind {
        Kind::Single => {}
        Kind::Half => outer.sys_flag |= PREPARED,
        Kind::Batch => {
            code = request::SEND_BATCH;
            outer.body = records.iter().flat_map(Record::encode_batch_member).collect();
            (outer.flag, outer.properties) = (0, fields(&[("WAIT", "true")]));
        }
    }
    let values = fields(&[
        ("producerGroup", group),
        ("topic", &outer.topic),
        ("defaultTopic", "TBW102"),
        ("defaultTopicQueueNums", &QUEUES.to_string()),
        ("queueId", &outer.queue.to_string()),
        ("sysFlag", &outer.sys_flag.to_string()),
        ("bornTimestamp", &outer.born_ms.to_string()),
        ("flag", &outer.flag.to_string()),
        ("properties", &encode_properties(&outer.properties)),
        ("reconsumeTimes", "0"),
        ("unitMode", "false"),
        ("batch", &(send.kind == Kind::Batch).to_string()),
    ]);
    let ext = SEND_FIELDS
        .map(|(long, short)| (if code == request::SEND_V1 { long } else { short }, &*values[long]));
    Packet { binary: send.header == Header::Binary, body: outer.body, ..Packet::new(code, &ext) }
}
