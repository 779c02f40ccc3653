//! The remoting protocol as plain values. Only the frame codec comes from the library; properties,
//! batches and stored messages are encoded independently of the code under test.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::frame::{Frame, SerializeType};

/// Request codes.
pub mod request {
    pub const SEND_V1: i32 = 10;
    pub const PULL: i32 = 11;
    pub const QUERY: i32 = 12;
    pub const CONSUMER_OFFSET: i32 = 14;
    pub const CREATE_TOPIC: i32 = 17;
    pub const CONFIG: i32 = 26;
    pub const RUNTIME_INFO: i32 = 28;
    pub const OFFSET_BY_TIME: i32 = 29;
    pub const MAX_OFFSET: i32 = 30;
    pub const MIN_OFFSET: i32 = 31;
    pub const VIEW: i32 = 33;
    pub const HEARTBEAT: i32 = 34;
    pub const UNREGISTER: i32 = 35;
    pub const SEND_BACK: i32 = 36;
    pub const END_TRANSACTION: i32 = 37;
    pub const CONSUMER_LIST: i32 = 38;
    pub const CHECK_BACK: i32 = 39;
    pub const ROUTE: i32 = 105;
    pub const CLUSTER_INFO: i32 = 106;
    pub const CONSUMER_CONNECTIONS: i32 = 203;
    pub const PRODUCER_LIST: i32 = 204;
    pub const KV_LIST: i32 = 219;
    pub const GROUPS_OF_TOPIC: i32 = 300;
    pub const SEND: i32 = 310;
    pub const SEND_BATCH: i32 = 320;
    pub const RECALL: i32 = 370;
    pub const ALL_SENDS: &[i32] = &[SEND_V1, SEND, SEND_BATCH];
}

/// Response codes.
pub mod response {
    pub const OK: i32 = 0;
    pub const ERROR: i32 = 1;
    pub const BUSY: i32 = 2;
    pub const UNSUPPORTED: i32 = 3;
    pub const UNCONFIRMED: i32 = 10;
    pub const NO_SLAVE: i32 = 11;
    pub const ILLEGAL: i32 = 13;
    pub const UNAVAILABLE: i32 = 14;
    pub const FORBIDDEN: i32 = 16;
    pub const NO_TOPIC: i32 = 17;
    pub const END_OF_QUEUE: i32 = 19;
    pub const PULL_AGAIN: i32 = 20;
    pub const OFFSET_MOVED: i32 = 21;
    pub const NOT_FOUND: i32 = 22;
    pub const NOT_ONLINE: i32 = 206;
    pub const NOT_CANCELLED: i32 = 604;
}

pub const RESPONSE: i32 = 1;
pub const ONE_WAY: i32 = 2;
pub const COMMIT: &str = "8";
pub const ROLLBACK: &str = "12";

/// The fields of a send header: names in request 10, and in requests 310 and 320.
pub const SEND_FIELDS: [(&str, &str); 12] = [
    ("producerGroup", "a"),
    ("topic", "b"),
    ("defaultTopic", "c"),
    ("defaultTopicQueueNums", "d"),
    ("queueId", "e"),
    ("sysFlag", "f"),
    ("bornTimestamp", "g"),
    ("flag", "h"),
    ("properties", "i"),
    ("reconsumeTimes", "j"),
    ("unitMode", "k"),
    ("batch", "m"),
];

/// Header fields or message properties, sorted by name.
pub type Fields = BTreeMap<String, String>;

pub fn fields(pairs: &[(&str, &str)]) -> Fields {
    pairs.iter().map(|&(name, value)| (name.into(), value.into())).collect()
}

/// A request or a response.
#[derive(Debug, Clone, Default)]
pub struct Packet {
    pub code: i32,
    pub flag: i32,
    pub opaque: i32,
    pub binary: bool,
    /// Written instead of the default.
    pub language: Option<&'static str>,
    pub remark: String,
    pub ext: Fields,
    pub body: Bytes,
}

impl Packet {
    pub fn new(code: i32, ext: &[(&str, &str)]) -> Self {
        Self { code, ext: fields(ext), ..Self::default() }
    }

    pub fn error(code: i32, remark: impl Into<String>) -> Self {
        Self { code, remark: remark.into(), ..Self::default() }
    }

    pub fn with_body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// The value of a header field, or the empty string.
    pub fn get(&self, name: &str) -> &str {
        self.ext.get(name).map_or("", String::as_str)
    }

    /// A field of a send header by its long name, whichever form the request uses.
    pub fn send_field(&self, name: &str) -> &str {
        let (long, short) = SEND_FIELDS.iter().find(|(long, _)| *long == name).unwrap();
        self.get(if self.code == request::SEND_V1 { long } else { short })
    }
}

/// One end of a connection. Clones share it, so any thread can write.
#[derive(Clone)]
pub struct Socket {
    stream: Arc<Mutex<TcpStream>>,
    version: i32,
}

impl PartialEq for Socket {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.stream, &other.stream)
    }
}

impl Socket {
    /// `version` is the release number written into every header.
    pub fn new(stream: TcpStream, version: i32) -> Self {
        drop(stream.set_nodelay(true));
        Self { stream: Arc::new(Mutex::new(stream)), version }
    }

    /// Ignores errors: the reader notices a closed connection.
    pub fn write(&self, packet: &Packet) {
        let ext: Vec<_> = packet.ext.iter().map(|(name, value)| (&**name, &**value)).collect();
        let mut command = Command::request(packet.code, &ext, packet.body.clone());
        let header = &mut command.header;
        (header.flag, header.opaque, header.version) = (packet.flag, packet.opaque, self.version);
        header.remark = (!packet.remark.is_empty()).then(|| packet.remark.clone().into());
        if let Some(language) = packet.language {
            header.language = language.into();
        }
        if packet.binary {
            command.serialize = SerializeType::RocketMq;
        }
        drop(self.stream.lock().unwrap().write_all(&command.encode()));
    }

    pub fn close(&self) {
        drop(self.stream.lock().unwrap().shutdown(Shutdown::Both));
    }

    /// Incoming packets, until the connection closes.
    pub fn packets(&self) -> impl Iterator<Item = Packet> + use<> {
        let mut stream = self.stream.lock().unwrap().try_clone().unwrap();
        let (mut buffer, mut chunk) = (BytesMut::new(), [0; 8192]);
        std::iter::from_fn(move || {
            loop {
                if let Some(frame) = Frame::take(&mut buffer).expect("a valid frame") {
                    return Some(decode(&frame));
                }
                let count = stream.read(&mut chunk).ok().filter(|&count| count > 0)?;
                buffer.extend_from_slice(&chunk[..count]);
            }
        })
    }
}

fn decode(frame: &Frame) -> Packet {
    let Command { serialize, header, body } = Command::decode(frame).expect("a valid header");
    Packet {
        code: header.code,
        flag: header.flag,
        opaque: header.opaque,
        binary: serialize == SerializeType::RocketMq,
        language: None,
        remark: text(&header.remark.unwrap_or_default()),
        ext: header.ext.iter().map(|(name, value)| (text(name), text(value))).collect(),
        body,
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn encode_properties(properties: &Fields) -> String {
    properties.iter().map(|(name, value)| format!("{name}\u{1}{value}\u{2}")).collect()
}

pub fn decode_properties(text: &str) -> Fields {
    let pairs = text.split('\u{2}').filter_map(|pair| pair.split_once('\u{1}'));
    fields(&pairs.filter(|(_, value)| !value.is_empty()).collect::<Vec<_>>())
}

/// The commit-log offset in the `msgId` of a send response.
pub fn offset_of(message_id: &str) -> i64 {
    i64::from_str_radix(&message_id[message_id.len() - 16..], 16).expect("a message id")
}

/// A message as a broker stores it.
#[derive(Debug, Clone, Default)]
pub struct Record {
    pub topic: String,
    pub queue: i32,
    pub queue_offset: i64,
    pub log_offset: i64,
    pub flag: i32,
    pub sys_flag: i32,
    pub born_ms: i64,
    pub stored_ms: i64,
    pub properties: Fields,
    pub body: Bytes,
}

impl Record {
    /// The value of a property, or the empty string.
    pub fn get(&self, name: &str) -> &str {
        self.properties.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> Option<i64> {
        self.get(name).parse().ok()
    }

    pub fn set(&mut self, name: &str, value: impl ToString) {
        self.properties.insert(name.into(), value.to_string());
    }

    pub fn key(&self) -> &str {
        self.get("UNIQ_KEY")
    }

    pub fn encode(&self) -> Vec<u8> {
        const HOST: [u8; 8] = [127, 0, 0, 1, 0, 0, 0, 0];
        let mut out = Vec::new();
        out.put_u32(0xDAA3_20A7);
        out.put_u32(crc32fast::hash(&self.body) & 0x7FFF_FFFF);
        out.put_i32(self.queue);
        out.put_i32(self.flag);
        out.put_i64(self.queue_offset);
        out.put_i64(self.log_offset);
        out.put_i32(self.sys_flag);
        for time in [self.born_ms, self.stored_ms] {
            out.put_i64(time);
            out.put_slice(&HOST);
        }
        out.put_bytes(0, 12); // Reconsume count and prepared offset.
        put_sized(&mut out, 4, &self.body);
        put_sized(&mut out, 1, self.topic.as_bytes());
        put_sized(&mut out, 2, encode_properties(&self.properties).as_bytes());
        with_total_size(&out)
    }

    /// Decodes the body of a pull, query or view response. Hosts must be IPv4.
    pub fn decode_all(mut bytes: Bytes) -> Vec<Self> {
        let mut records = Vec::new();
        while !bytes.is_empty() {
            bytes.advance(12); // Size, magic and checksum.
            records.push(Self {
                queue: bytes.get_i32(),
                flag: bytes.get_i32(),
                queue_offset: bytes.get_i64(),
                log_offset: bytes.get_i64(),
                sys_flag: bytes.get_i32(),
                born_ms: bytes.split_to(8 + 8).get_i64(),
                stored_ms: bytes.split_to(8 + 8 + 12).get_i64(),
                body: take_sized(&mut bytes, 4),
                topic: text(&take_sized(&mut bytes, 1)),
                properties: decode_properties(&text(&take_sized(&mut bytes, 2))),
            });
        }
        records
    }

    pub fn encode_batch_member(&self) -> Vec<u8> {
        let mut out = vec![0; 8];
        out.put_i32(self.flag);
        put_sized(&mut out, 4, &self.body);
        put_sized(&mut out, 2, encode_properties(&self.properties).as_bytes());
        with_total_size(&out)
    }

    /// Splits a batch. As at a broker, the batch's properties override those of its members.
    pub fn batch_members(&self) -> Vec<Self> {
        let (mut bytes, mut members) = (self.body.clone(), Vec::new());
        while !bytes.is_empty() {
            bytes.advance(12);
            let (flag, body) = (bytes.get_i32(), take_sized(&mut bytes, 4));
            let mut properties = decode_properties(&text(&take_sized(&mut bytes, 2)));
            properties.extend(self.properties.clone());
            members.push(Self { flag, body, properties, ..self.clone() });
        }
        members
    }
}

fn with_total_size(rest: &[u8]) -> Vec<u8> {
    [&(rest.len() as u32 + 4).to_be_bytes(), rest].concat()
}

fn put_sized(out: &mut Vec<u8>, width: usize, bytes: &[u8]) {
    out.put_uint(bytes.len() as u64, width);
    out.put_slice(bytes);
}

fn take_sized(bytes: &mut Bytes, width: usize) -> Bytes {
    let length = bytes.get_uint(width) as usize;
    bytes.split_to(length)
}
