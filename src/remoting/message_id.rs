//! Offset message ids for held messages, in the broker's format (`MessageDecoder.createMessageId`):
//! address, i32 port and i64 offset in uppercase hex.

use std::net::IpAddr;

use bytes::Bytes;

/// Set in the offset of every held message's id, so that it cannot collide with a commit log
/// offset.
pub const TIMER_BIT: u64 = 1 << 62;

/// The id returned to a producer connected to `host:port`: 32 hex digits, or 56 with IPv6.
pub fn encode(host: IpAddr, port: u16, timer: u64) -> Bytes {
    let mut text = Vec::with_capacity(56);
    write(host, port, timer, &mut text);
    text.into()
}

/// Like [`encode`], but appends to `out`.
pub(crate) fn write(host: IpAddr, port: u16, timer: u64, out: &mut Vec<u8>) {
    let mut put = |bytes: &[u8]| bytes.iter().for_each(|byte| out.extend_from_slice(&hex(*byte)));
    match host {
        IpAddr::V4(host) => put(&host.octets()),
        IpAddr::V6(host) => put(&host.octets()),
    }
    put(&u32::from(port).to_be_bytes());
    put(&(timer | TIMER_BIT).to_be_bytes());
}

/// The last 16 digits of an id, which are enough for the proxy to find the message.
pub fn short(timer: u64) -> String {
    format!("{:016X}", timer | TIMER_BIT)
}

/// A unique key with the low 80 of these bits, in the Java client's layout: address, process, class
/// loader, time in the month and counter. The process is not zero, which would make it an offset id.
/// A time of zero lets a broker's query cover the whole month.
pub(crate) fn unique_key(bits: u128) -> String {
    let (address, class_loader, counter) = ((bits >> 48) as u32, (bits >> 16) as u32, bits as u16);
    format!("{address:08X}FFFF{class_loader:08X}00000000{counter:04X}")
}

/// Extracts the timer id from a full or short id. Returns `None` for a broker's id or any other
/// text.
pub fn decode(text: &str) -> Option<u64> {
    if ![16, 32, 56].contains(&text.len()) || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    // The upper 16 bits of the port field are zero. A unique key has its process id there.
    if text.len() > 16 && text.get(text.len() - 24..text.len() - 20) != Some("0000") {
        return None;
    }
    let offset = u64::from_str_radix(text.get(text.len() - 16..)?, 16).ok()?;
    (offset >> 62 == 1).then_some(offset & !TIMER_BIT)
}

/// The commit log offset in a broker's message id.
pub(crate) fn offset(id: &str) -> Option<u64> {
    u64::from_str_radix(id.get(id.len().checked_sub(16)?..)?, 16).ok()
}

fn hex(byte: u8) -> [u8; 2] {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_and_short_ids_round_trip() {
        for (host, digits) in [("192.168.1.10", 32), ("2001:db8::1", 56)] {
            let id = encode(host.parse().unwrap(), 65_535, 0xAB_CDEF);
            let id = std::str::from_utf8(&id).unwrap();
            assert_eq!((id.len(), decode(id)), (digits, Some(0xAB_CDEF)), "{id}");
            assert!(id.ends_with(&short(0xAB_CDEF)));
        }
        assert_eq!(decode(&short(7).to_lowercase()), Some(7));
    }

    #[test]
    fn decode_rejects_other_ids() {
        let broker_id = "C0A8010A00002A9F00000000001A2B3C";
        let unique_key = "7F0000010DC818B4AAC2A4B4C5F10000";
        for text in [
            "",
            "7",
            broker_id,
            "7F0000010A2B63947C6B1A0000000038",
            unique_key,
            "+000000000000007",
            "400000000000000G",
            "4000 0000 0000 07",
        ] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
