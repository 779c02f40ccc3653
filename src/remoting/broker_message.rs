//! The broker's stored message format, also used in pull responses, query responses and transaction
//! check-backs.
//!
//! ```text
//! i32 size │ i32 magic │ i32 body crc │ i32 queue │ i32 flag │ i64 queue offset │ i64 log offset
//! i32 sysFlag │ i64 born time │ born host │ i64 store time │ store host │ i32 reconsume times
//! i64 prepared transaction offset │ i32 + n body │ u8 + n topic │ i16 + n properties
//! host: 4 address bytes (16 if sysFlag marks it as IPv6) │ i32 port
//! ```

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::{Buf, BufMut, Bytes};

use super::code::request::SEND_MESSAGE_V2;
use super::command::Command;
use super::properties::Properties;
use super::send::SendField;

const MAGIC: i32 = -626_843_481;
/// Since 5.x, for a topic of over 127 bytes.
const LONG_TOPIC_MAGIC: i32 = -626_843_477;
/// sysFlag bits: the born host or the store host has an IPv6 address.
const BORN_HOST_V6: i32 = 1 << 4;
const STORE_HOST_V6: i32 = 1 << 5;
/// sysFlag bits that hold the transaction state.
const TRANSACTION_BITS: i32 = 0b1100;
const PREPARED: i32 = 0b0100;

/// A message as a broker stores it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BrokerMessage {
    pub(crate) queue: i32,
    pub(crate) flag: i32,
    pub(crate) queue_offset: i64,
    pub(crate) log_offset: i64,
    /// With the IPv6 and transaction bits cleared.
    pub(crate) sys_flag: i32,
    /// Whether sysFlag marks it as prepared, which hides it from consumers.
    pub(crate) is_prepared: bool,
    pub(crate) born_ms: i64,
    pub(crate) born_host: SocketAddr,
    pub(crate) stored_ms: i64,
    pub(crate) store_host: SocketAddr,
    pub(crate) reconsume_times: i32,
    pub(crate) topic: Bytes,
    pub(crate) properties: Bytes,
    pub(crate) body: Bytes,
}

/// What the start of an encoded message says about the rest.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MessageLayout {
    pub(crate) size: u64,
    pub(crate) store_host_offset: u64,
    pub(crate) has_ipv6_store_host: bool,
}

impl MessageLayout {
    /// Up to and including `sysFlag`.
    pub(crate) const START_BYTES: usize = 40;

    pub(crate) fn of(start: &[u8; Self::START_BYTES]) -> Option<Self> {
        let int_at = |at: usize| start.get(at..)?.try_get_i32().ok();
        let (size, magic, sys_flag) = (u64::try_from(int_at(0)?).ok()?, int_at(4)?, int_at(36)?);
        let host_bytes = |ipv6_bit: i32| if sys_flag & ipv6_bit == 0 { 8 } else { 20 };
        let store_host_offset = Self::START_BYTES as u64 + 8 + host_bytes(BORN_HOST_V6) + 8;
        let is_valid = [MAGIC, LONG_TOPIC_MAGIC].contains(&magic)
            && size > store_host_offset + host_bytes(STORE_HOST_V6);
        let has_ipv6_store_host = sys_flag & STORE_HOST_V6 != 0;
        is_valid.then_some(Self { size, store_host_offset, has_ipv6_store_host })
    }
}

// === impl BrokerMessage ===

impl BrokerMessage {
    /// Decodes the first message in a response body.
    pub(crate) fn read(bytes: &Bytes) -> Option<Self> {
        let mut rest = split_first(&mut bytes.clone())?;
        let _size = rest.try_get_i32().ok()?;
        let is_message = rest.try_get_i32().ok()? == MAGIC;
        let _crc = rest.try_get_i32().ok()?;
        let queue = rest.try_get_i32().ok()?;
        let flag = rest.try_get_i32().ok()?;
        let queue_offset = rest.try_get_i64().ok()?;
        let log_offset = rest.try_get_i64().ok()?;
        let sys_flag = rest.try_get_i32().ok()?;
        let born_ms = rest.try_get_i64().ok()?;
        let born_host = take_host(&mut rest, sys_flag & BORN_HOST_V6 != 0)?;
        let stored_ms = rest.try_get_i64().ok()?;
        let store_host = take_host(&mut rest, sys_flag & STORE_HOST_V6 != 0)?;
        let reconsume_times = rest.try_get_i32().ok()?;
        let _prepared_offset = rest.try_get_i64().ok()?;
        let body = rest.try_get_i32().ok().and_then(|len| take(&mut rest, len))?;
        let topic = rest.try_get_u8().ok().and_then(|len| take(&mut rest, len.into()))?;
        let properties = rest.try_get_i16().ok().and_then(|len| take(&mut rest, len.into()))?;
        is_message.then_some(Self {
            queue,
            flag,
            queue_offset,
            log_offset,
            sys_flag: sys_flag & !(BORN_HOST_V6 | STORE_HOST_V6 | TRANSACTION_BITS),
            is_prepared: sys_flag & TRANSACTION_BITS == PREPARED,
            born_ms,
            born_host,
            stored_ms,
            store_host,
            reconsume_times,
            topic,
            properties,
            body,
        })
    }

    pub(crate) fn properties(&self) -> Properties<'_> {
        Properties::new(&self.properties)
    }

    /// The offset message id that clients derive: store host and log offset in uppercase hex.
    pub(crate) fn id(&self) -> String {
        let mut bytes = Vec::new();
        put_host(&mut bytes, self.store_host);
        bytes.put_i64(self.log_offset);
        bytes.iter().map(|byte| format!("{byte:02X}")).collect()
    }

    /// A send that stores this message again, in another queue and with other properties.
    pub(crate) fn to_send(
        &self,
        group: &str,
        (topic, queue): (&str, i32),
        properties: Vec<u8>,
    ) -> Command {
        let [queue, flag, sys_flag, reconsumed] =
            [queue, self.flag, self.sys_flag, self.reconsume_times].map(|it| it.to_string());
        let fields = [
            (SendField::ProducerGroup, group),
            (SendField::Topic, topic),
            // The stock client's default.
            (SendField::DefaultTopic, "TBW102"),
            (SendField::DefaultTopicQueueNums, "4"),
            (SendField::QueueId, &queue),
            (SendField::SysFlag, &sys_flag),
            (SendField::BornTimestamp, &self.born_ms.to_string()),
            (SendField::Flag, &flag),
            (SendField::Properties, ""),
            (SendField::ReconsumeTimes, &reconsumed),
            (SendField::UnitMode, "false"),
            (SendField::Batch, "false"),
        ];
        let fields = fields.map(|(field, value)| (field.key(SEND_MESSAGE_V2), value));
        let mut send = Command::request(SEND_MESSAGE_V2, &fields, self.body.clone());
        // Set separately because the properties may not be valid UTF-8.
        send.header.ext.set(SendField::Properties.key(SEND_MESSAGE_V2).into(), properties.into());
        send
    }

    /// Appends the encoded message. Returns `None` and writes nothing if a part overflows its
    /// length field.
    pub(crate) fn write(&self, out: &mut Vec<u8>) -> Option<()> {
        let v6 = |host: &SocketAddr, bit| if host.is_ipv6() { bit } else { 0 };
        let hosts = v6(&self.born_host, BORN_HOST_V6) | v6(&self.store_host, STORE_HOST_V6);
        let mut rest = Vec::with_capacity(128 + self.body.len() + self.properties.len());
        rest.put_i32(MAGIC);
        rest.put_u32(crc32fast::hash(&self.body) & 0x7FFF_FFFF);
        rest.put_i32(self.queue);
        rest.put_i32(self.flag);
        rest.put_i64(self.queue_offset);
        rest.put_i64(self.log_offset);
        rest.put_i32(self.sys_flag | hosts);
        rest.put_i64(self.born_ms);
        put_host(&mut rest, self.born_host);
        rest.put_i64(self.stored_ms);
        put_host(&mut rest, self.store_host);
        rest.put_i32(self.reconsume_times);
        rest.put_i64(0);
        rest.put_i32(i32::try_from(self.body.len()).ok()?);
        rest.put_slice(&self.body);
        rest.put_u8(u8::try_from(self.topic.len()).ok()?);
        rest.put_slice(&self.topic);
        rest.put_i16(i16::try_from(self.properties.len()).ok()?);
        rest.put_slice(&self.properties);
        out.put_i32(i32::try_from(size_of::<i32>() + rest.len()).ok()?);
        out.put_slice(&rest);
        Some(())
    }
}

/// Removes the first encoded message from a response body. Leaves the body as it is if the size
/// field is invalid.
pub(crate) fn split_first(body: &mut Bytes) -> Option<Bytes> {
    let size = body.as_ref().try_get_i32().ok().filter(|size| *size > 0)?;
    take(body, size)
}

fn take(rest: &mut Bytes, len: i32) -> Option<Bytes> {
    let len = usize::try_from(len).ok().filter(|len| *len <= rest.len())?;
    Some(rest.split_to(len))
}

fn take_host(rest: &mut Bytes, is_v6: bool) -> Option<SocketAddr> {
    let ip: IpAddr = match is_v6 {
        true => Ipv6Addr::from_bits(rest.try_get_u128().ok()?).into(),
        false => Ipv4Addr::from_bits(rest.try_get_u32().ok()?).into(),
    };
    // The port is the low 16 bits of a 32-bit field.
    Some(SocketAddr::new(ip, rest.try_get_u32().ok()? as u16))
}

pub(crate) fn put_host(out: &mut Vec<u8>, host: SocketAddr) {
    match host.ip() {
        IpAddr::V4(ip) => out.put_slice(&ip.octets()),
        IpAddr::V6(ip) => out.put_slice(&ip.octets()),
    }
    out.put_u32(host.port().into());
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn sample() -> BrokerMessage {
        BrokerMessage {
            queue: 3,
            flag: -7,
            queue_offset: 5,
            log_offset: 1 << 40,
            sys_flag: 1,
            is_prepared: false,
            born_ms: 1_766_000_000_000,
            born_host: "10.0.0.9:4711".parse().unwrap(),
            stored_ms: 1_766_000_000_001,
            store_host: "[2001:db8::1]:10911".parse().unwrap(),
            reconsume_times: 0,
            topic: Bytes::from_static(b"Orders"),
            properties: Bytes::from_static(b"KEYS\x01k\x02"),
            body: Bytes::from_static(b"hello"),
        }
    }

    #[test]
    fn round_trips_and_rejects_truncated_input() {
        let mut bytes = Vec::new();
        sample().write(&mut bytes).unwrap();
        let len = bytes.len();
        assert_eq!(bytes[..4], u32::try_from(len).unwrap().to_be_bytes());
        bytes.extend(b"the next one");
        let bytes = Bytes::from(bytes);
        assert_eq!(BrokerMessage::read(&bytes), Some(sample()));
        for cut in 0..len {
            assert_eq!(BrokerMessage::read(&bytes.slice(..cut)), None, "{cut}");
            let short_size = [&(cut as u32).to_be_bytes(), &bytes[4..]].concat();
            assert_eq!(BrokerMessage::read(&short_size.into()), None, "size {cut}");
        }
        let long = BrokerMessage { topic: vec![b't'; 256].into(), ..sample() };
        let mut out = Vec::new();
        assert_eq!(long.write(&mut out), None);
        assert!(out.is_empty());
    }

    #[test]
    fn splitting_stops_at_an_invalid_size() {
        for tail in [&b""[..], b"\0\0", b"\0\0\0\0", b"\0\0\0\x06x", b"\xff\xff\xff\xff"] {
            let mut body = Bytes::from([b"\0\0\0\x05a", tail].concat());
            assert_eq!(split_first(&mut body).unwrap(), b"\0\0\0\x05a"[..]);
            assert_eq!((split_first(&mut body), &body[..]), (None, tail));
        }
    }

    #[test]
    fn id_has_the_store_host_and_the_log_offset() {
        let v4 = BrokerMessage { store_host: "10.0.0.1:10911".parse().unwrap(), ..sample() };
        assert_eq!(v4.id(), "0A00000100002A9F0000010000000000");
        assert_eq!(sample().id(), "20010DB800000000000000000000000100002A9F0000010000000000");
    }

    /// The layout is that of a stock 4.9.8 broker, except for the transaction bits in sysFlag.
    #[test]
    fn layout_matches_stock_broker() {
        let mut message = sample();
        message.store_host = "10.0.0.1:10911".parse().unwrap();
        let mut bytes = Vec::new();
        message.write(&mut bytes).unwrap();
        let fixed = 91;
        assert_eq!(bytes.len(), fixed + "hello".len() + "Orders".len() + message.properties.len());
        assert_eq!(bytes[4..8], 0xDAA3_20A7_u32.to_be_bytes());
        // The sysFlag values of a half message and of a committed message.
        for transaction in [4, 8] {
            bytes[39] = 1 | transaction;
            let expected = BrokerMessage { is_prepared: transaction == 4, ..message.clone() };
            assert_eq!(BrokerMessage::read(&Bytes::from(bytes.clone())), Some(expected));
        }
    }
}
