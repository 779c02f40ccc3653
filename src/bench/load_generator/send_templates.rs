//! The send request of each kind of client, encoded once and patched per message.

use std::ops::Range;

use anyhow::Context;
use bytes::Bytes;

use super::{FIRST_OPAQUE, QUEUES, UNIQUE_KEY_PREFIX, Workload};
use crate::bench::traffic::{SHARED_KEY, Selection, Traffic, is_for_other_topic};
use crate::clock::{Clock, EpochMs, SystemClock};
use crate::remoting::code::request::{SEND_MESSAGE, SEND_MESSAGE_V2};
use crate::remoting::command::Command;
use crate::remoting::send::SendField;

const DUE_PLACEHOLDER: &str = "1000000000000";
const BORN_PLACEHOLDER: &str = "1700000000123";
const NUMBER_PLACEHOLDER: &str = "0000000000";
const NAME_PREFIX: &str = "timeout-";
const TOPIC_PLACEHOLDER: &str = "0000";
/// The unique key of a cancelling send itself.
const CANCEL_UNIQUE_KEY: &str = "7F0000010A2B63947C6B1B0000000000";
/// The body sizes of [`Traffic::Orders`], in eighths of the average.
const ORDER_SIZES: [usize; 8] = [1, 2, 2, 4, 4, 8, 11, 32];

/// How a request differs from that of a current Java client.
#[derive(Debug, Clone, Copy)]
enum Variant {
    Java,
    OtherGroup,
    OldJava,
    /// Go writes the fields in random order, here rotated by this many.
    Go(usize),
    /// C++ and Python sign every request, with or without ACL.
    Cpp,
    Resent,
    Compressed,
    Order {
        eighths: usize,
    },
    OtherTopic,
    Keyed,
    Cancel,
    NamedCancel,
}

/// Renders the requests of a workload.
pub(in crate::bench) struct SendTemplates {
    traffic: Traffic,
    templates: Vec<SendTemplate>,
    other_topic: Option<SendTemplate>,
    clock: SystemClock,
    clock_offset_ms: i64,
    first_number: usize,
}

impl SendTemplates {
    pub(in crate::bench) fn new(load: &Workload<'_>) -> anyhow::Result<Self> {
        use Variant::{Compressed, Cpp, Go, Java, Keyed, OldJava, Order, OtherGroup, Resent};
        let variants = match load.traffic {
            Traffic::Uniform | Traffic::OneQueue | Traffic::DelayLevel => vec![Java],
            Traffic::MixedClients => vec![Java, OtherGroup, OldJava, Go(3), Go(7), Cpp, Resent],
            Traffic::Compressed(interval) => [vec![Compressed], vec![Keyed; interval - 1]].concat(),
            Traffic::Orders { .. } => ORDER_SIZES.map(|eighths| Order { eighths }).to_vec(),
            Traffic::Keyed | Traffic::Named { .. } => vec![Keyed],
            Traffic::Cancels(_) | Traffic::OrderCancels { .. } => vec![Variant::Cancel],
            Traffic::NamedCancels { .. } => vec![Variant::NamedCancel],
        };
        let templates = variants.into_iter().map(|variant| SendTemplate::new(load, variant));
        let other_topic = load.other_topic.map(|_| SendTemplate::new(load, Variant::OtherTopic));
        Ok(Self {
            traffic: load.traffic,
            templates: templates.collect::<Result<_, _>>()?,
            other_topic: other_topic.transpose()?,
            clock: SystemClock::new(),
            clock_offset_ms: load.clock_offset.as_millis() as i64,
            first_number: load.first_number,
        })
    }

    /// Returns the frame for message `id`, which is also written to the start of the body.
    pub(in crate::bench) fn render(&mut self, id: usize, due_ms: EpochMs) -> &[u8] {
        self.render_at(id, self.clock.wall_ms(), due_ms)
    }

    /// Like [`Self::render`], for a message that its application has sent at `born_ms`.
    pub(in crate::bench) fn render_at(
        &mut self,
        id: usize,
        born_ms: EpochMs,
        due_ms: EpochMs,
    ) -> &[u8] {
        let index = xxhash_rust::xxh3::xxh3_64(&id.to_le_bytes()) as usize % self.templates.len();
        let other_topic = if is_for_other_topic(id) { self.other_topic.as_mut() } else { None };
        let (topic, queue) = match self.traffic {
            Traffic::OneQueue => (0, 0),
            Traffic::Orders { topics } => (id % topics, id / topics % QUEUES),
            _ => (0, id % QUEUES),
        };
        let number = self.first_number + id;
        let (number, name) = match self.traffic {
            Traffic::Cancels(selection) => (selection.get(number), 0),
            Traffic::OrderCancels { orders } => (number - orders, 0),
            Traffic::Named { names } | Traffic::NamedCancels { names } => {
                (number, Selection { first: 0, count: names }.get(number))
            }
            _ => (number, 0),
        };
        let template = other_topic.unwrap_or(&mut self.templates[index]);
        for (digits, value) in [
            (&template.opaque, FIRST_OPAQUE + id),
            (&template.number, number),
            (&template.queue, queue),
            (&template.topic, topic),
            (&template.key, number),
            (&template.name, name),
            (&template.due, (due_ms + self.clock_offset_ms) as usize),
            (&template.born, (born_ms + self.clock_offset_ms) as usize),
        ] {
            write_digits(&mut template.frame[digits.clone()], value);
        }
        template.frame[template.body_at..][..8].copy_from_slice(&(id as u64).to_be_bytes());
        &template.frame
    }
}

/// An encoded send request, and the digits that are overwritten per message. A range is empty if
/// this kind of request lacks the placeholder.
struct SendTemplate {
    frame: Vec<u8>,
    opaque: Range<usize>,
    number: Range<usize>,
    queue: Range<usize>,
    topic: Range<usize>,
    key: Range<usize>,
    name: Range<usize>,
    due: Range<usize>,
    born: Range<usize>,
    body_at: usize,
}

impl SendTemplate {
    fn new(load: &Workload<'_>, variant: Variant) -> anyhow::Result<Self> {
        let mut command = request(load, variant);
        command.header.opaque = FIRST_OPAQUE as i32;
        let frame = command.encode().to_vec();
        let find = |prefix: &str, placeholder: &str| {
            let needle = format!("{prefix}{placeholder}");
            let at = memchr::memmem::find(&frame, needle.as_bytes())?;
            Some(at + prefix.len()..at + needle.len())
        };
        let queue_key = format!("\"{}\":\"", SendField::QueueId.key(command.header.code));
        let missing = "the send template lacks a placeholder";
        Ok(Self {
            opaque: find("\"opaque\":", &FIRST_OPAQUE.to_string()).context(missing)?,
            number: find(UNIQUE_KEY_PREFIX, NUMBER_PLACEHOLDER).context(missing)?,
            queue: find(&queue_key, "0").context(missing)?,
            topic: find(&format!(":\"{}", load.topic), TOPIC_PLACEHOLDER).unwrap_or_default(),
            key: find("order-", NUMBER_PLACEHOLDER).unwrap_or_default(),
            name: find(NAME_PREFIX, NUMBER_PLACEHOLDER).unwrap_or_default(),
            due: match find("TIMER_DELIVER_MS", "") {
                Some(_) => find("TIMER_DELIVER_MS\\u0001", DUE_PLACEHOLDER).context(missing)?,
                None => 0..0,
            },
            born: find("", BORN_PLACEHOLDER).context(missing)?,
            body_at: frame.len() - command.body.len(),
            frame,
        })
    }
}

fn properties(load: &Workload<'_>, variant: Variant) -> String {
    let keys = match variant {
        Variant::Order { .. } | Variant::Keyed | Variant::Compressed => {
            format!("order-{NUMBER_PLACEHOLDER}")
        }
        _ => format!("order-4711 {SHARED_KEY}"),
    };
    let unique_key = format!("{UNIQUE_KEY_PREFIX}{NUMBER_PLACEHOLDER}");
    let mut properties = match variant {
        Variant::Cancel => format!(
            "TIMER_DEL_UNIQKEY\u{1}{}+{unique_key}\u{2}UNIQ_KEY\u{1}{CANCEL_UNIQUE_KEY}\u{2}\
             WAIT\u{1}true",
            load.topic
        ),
        Variant::NamedCancel => format!("UNIQ_KEY\u{1}{unique_key}\u{2}SCHEDULE_MODE\u{1}cancel"),
        _ => format!(
            "KEYS\u{1}{keys}\u{2}UNIQ_KEY\u{1}{unique_key}\u{2}WAIT\u{1}true\u{2}TAGS\u{1}created"
        ),
    };
    if let Variant::Resent = variant {
        properties.push_str("\u{2}BORN_TIMESTAMP\u{1}1600000000123");
    }
    if let Traffic::Named { .. } | Traffic::NamedCancels { .. } = load.traffic {
        properties.push_str(&format!("\u{2}SCHEDULE_NAME\u{1}{NAME_PREFIX}{NUMBER_PLACEHOLDER}"));
    }
    if load.delayed && load.traffic != Traffic::DelayLevel {
        // Supported by this proxy and by brokers since 5.0.
        properties.push_str(&format!("\u{2}TIMER_DELIVER_MS\u{1}{DUE_PLACEHOLDER}"));
    } else if load.delayed {
        properties.push_str("\u{2}DELAY\u{1}18");
    }
    properties
}

fn request(load: &Workload<'_>, variant: Variant) -> Command {
    use SendField::*;
    let (topic, body_size) = match variant {
        Variant::Order { eighths } => {
            (format!("{}{TOPIC_PLACEHOLDER}", load.topic), load.body_size * eighths / 8)
        }
        Variant::OtherTopic => (load.other_topic.unwrap_or_default().to_owned(), load.body_size),
        Variant::Cancel | Variant::NamedCancel => (load.topic.to_owned(), 0),
        _ => (load.topic.to_owned(), load.body_size),
    };
    let (code, language, version, group) = match variant {
        Variant::OtherGroup => (SEND_MESSAGE_V2, "JAVA", 475, "billing"),
        Variant::OldJava => (SEND_MESSAGE_V2, "JAVA", 273, "legacy"),
        Variant::Go(_) => (SEND_MESSAGE, "GO", 317, "go"),
        Variant::Cpp => (SEND_MESSAGE, "CPP", 63, "cpp"),
        _ => (SEND_MESSAGE_V2, "JAVA", 407, "rocketmq-timer-proxy-bench"),
    };
    let (queues, properties) = (QUEUES.to_string(), properties(load, variant));
    let fields = [
        (ProducerGroup, group),
        (Topic, &topic),
        (DefaultTopic, "TBW102"),
        (DefaultTopicQueueNums, &queues),
        (QueueId, "0"),
        // Neither the proxy nor a broker decompresses, so the flag is enough.
        (SysFlag, if let Variant::Compressed = variant { "1" } else { "0" }),
        (BornTimestamp, BORN_PLACEHOLDER),
        (Flag, "0"),
        (Properties, &properties),
        (ReconsumeTimes, "0"),
        (UnitMode, "false"),
        (Batch, "false"),
    ];
    let mut ext = fields.map(|(field, value)| (field.key(code), value)).to_vec();
    match variant {
        Variant::Go(rotation) => {
            ext.push((MaxReconsumeTimes.key(code), "0"));
            ext.rotate_left(rotation);
        }
        Variant::Cpp => {
            ext.extend([("AccessKey", "a"), ("OnsChannel", "ALIYUN"), ("Signature", "s")])
        }
        _ => {}
    }
    let mut command = Command::request(code, &ext, Bytes::from(vec![b'x'; body_size.max(8)]));
    (command.header.language, command.header.version) = (language.into(), version);
    command
}

/// The request of a Java client, for callers that build each message themselves.
pub(in crate::bench) fn java_request(load: &Workload<'_>, properties: String) -> Command {
    let mut command = request(load, Variant::Java);
    command.header.set_field(SendField::Properties, properties);
    command.header.set_field(SendField::BornTimestamp, SystemClock::new().wall_ms().to_string());
    command
}

pub(in crate::bench) fn write_digits(digits: &mut [u8], mut number: usize) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::SocketAddr;
    use std::time::Duration;

    use bytes::BytesMut;

    use super::*;
    use crate::bench::traffic::{message_number, order_of};
    use crate::remoting::frame::Frame;
    use crate::remoting::send::Send;

    fn render(traffic: Traffic, id: usize) -> Command {
        let load = Workload {
            clock_offset: Duration::from_millis(5),
            first_number: 1_000_000,
            traffic,
            ..Workload::delayed(SocketAddr::from(([127, 0, 0, 1], 1)), "t", 100, 0)
        };
        let mut templates = SendTemplates::new(&load).unwrap();
        let mut bytes = BytesMut::from(templates.render(id, 1_700_000_000_000));
        Command::decode(&Frame::take(&mut bytes).unwrap().unwrap()).unwrap()
    }

    #[test]
    fn every_client_gets_its_number_queue_and_due_time() {
        let mut headers = BTreeSet::new();
        for id in 4_700..4_760 {
            let command = render(Traffic::MixedClients, id);
            let send = Send::of(&command.header).unwrap();
            assert_eq!(command.header.opaque as usize, 1_000_000_000 + id);
            assert_eq!((send.topic(), send.queue_id() as usize), (&b"t"[..], id % 8));
            assert_eq!(send.properties().get("TIMER_DELIVER_MS"), Some(&b"1700000000005"[..]));
            let unique_key = format!("7F0000010A2B63947C6B1A000100{id}");
            assert_eq!(send.properties().get("UNIQ_KEY"), Some(unique_key.as_bytes()));
            assert_eq!((message_number(&command.body), command.body.len()), (Some(id), 100));
            let first_field = send.ext().iter().next().unwrap().0.clone();
            headers.insert((command.header.version, first_field, send.properties().len()));
        }
        assert_eq!(headers.len(), 7);
    }

    #[test]
    fn a_delay_level_replaces_the_due_time() {
        let command = render(Traffic::DelayLevel, 4_711);
        let send = Send::of(&command.header).unwrap();
        assert_eq!(send.properties().get("DELAY"), Some(&b"18"[..]));
        assert_eq!(send.properties().get("TIMER_DELIVER_MS"), None);
    }

    #[test]
    fn a_cancelling_send_names_the_selected_message() {
        let command = render(Traffic::Cancels(Selection { first: 42, count: 1 }), 7);
        let send = Send::of(&command.header).unwrap();
        let target = b"t+7F0000010A2B63947C6B1A0000000042";
        assert_eq!(send.properties().get("TIMER_DEL_UNIQKEY"), Some(&target[..]));
    }

    #[test]
    fn an_order_has_the_topic_and_key_that_cancel_it() {
        let command = render(Traffic::Orders { topics: 1_000 }, 4_711);
        let send = Send::of(&command.header).unwrap();
        let (topic, key) = order_of("t", 1_000, 1_004_711);
        assert_eq!((topic.as_str(), send.topic()), ("t0711", topic.as_bytes()));
        assert_eq!(send.properties().get("KEYS"), Some(key.as_bytes()));
    }
}
