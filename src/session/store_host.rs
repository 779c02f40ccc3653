//! Overwrites the store hosts in pull responses while they are streamed. No length changes.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use crate::remoting::broker_message::{MessageLayout, put_host};

/// The unpatched rest of one response. Offsets count from the start of the stream.
pub(super) struct PullResponse {
    pub(super) group: Vec<u8>,
    pub(super) messages: Range<u64>,
    pub(super) host: SocketAddr,
    /// Only Java decodes an IPv6 field correctly.
    pub(super) reads_ipv6: bool,
}

pub(super) struct StoreHostPatcher {
    /// At most one remains after a call of [`Self::patch`].
    responses: VecDeque<PullResponse>,
    /// The bytes of the stream so far.
    offset: u64,
    /// Of the current message.
    start: [u8; MessageLayout::START_BYTES],
}

impl Default for StoreHostPatcher {
    fn default() -> Self {
        Self { responses: VecDeque::new(), offset: 0, start: [0; _] }
    }
}

impl StoreHostPatcher {
    pub(super) fn add(&mut self, response: PullResponse) {
        self.responses.push_back(response);
    }

    /// Takes the next bytes of the stream. Returns a group whose address did not fit its field.
    pub(super) fn patch(&mut self, bytes: &mut [u8]) -> Option<Vec<u8>> {
        let (offset, mut unpatched) = (self.offset, None);
        self.offset += bytes.len() as u64;
        while let Some(response) = self.responses.front_mut() {
            let Range { start, end } = response.messages;
            copy_overlap((bytes, offset), (&mut self.start, start));
            if self.offset < end.min(start + self.start.len() as u64) {
                break;
            }
            let Some(layout) = MessageLayout::of(&self.start).filter(|it| start + it.size <= end)
            else {
                self.responses.pop_front();
                continue;
            };
            match response.field(layout.has_ipv6_store_host) {
                Some(field) => {
                    copy_overlap((&field, start + layout.store_host_offset), (bytes, offset))
                }
                None => unpatched = Some(response.group.clone()),
            }
            if self.offset < start + layout.size {
                break;
            }
            response.messages.start += layout.size;
        }
        unpatched
    }
}

impl PullResponse {
    fn field(&self, is_ipv6: bool) -> Option<Vec<u8>> {
        let ip = match self.host.ip() {
            IpAddr::V4(ip) if is_ipv6 => ip.to_ipv6_mapped().into(),
            ip => ip,
        };
        let mut field = Vec::new();
        put_host(&mut field, SocketAddr::new(ip, self.host.port()));
        (ip.is_ipv6() == is_ipv6 && (self.reads_ipv6 || !is_ipv6)).then_some(field)
    }
}

/// Each slice comes with its offset in the stream.
fn copy_overlap((from, from_offset): (&[u8], u64), (to, to_offset): (&mut [u8], u64)) {
    let from = from.iter().skip(to_offset.saturating_sub(from_offset) as usize);
    let to = to.iter_mut().skip(from_offset.saturating_sub(to_offset) as usize);
    to.zip(from).for_each(|(to, from)| *to = *from);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::broker_message::BrokerMessage;
    use crate::remoting::command::Command;
    use crate::session::frame_tracker::FrameTracker;

    const V4: &str = "192.0.2.1:10911";
    const V6: &str = "[2001:db8::1]:10911";

    fn message(born_host: &str, store_host: &str) -> Vec<u8> {
        let message = BrokerMessage {
            queue: 1,
            flag: 2,
            queue_offset: 3,
            log_offset: 4,
            sys_flag: 0,
            is_prepared: false,
            born_ms: 5,
            born_host: born_host.parse().unwrap(),
            stored_ms: 6,
            store_host: store_host.parse().unwrap(),
            reconsume_times: 7,
            topic: "T".into(),
            properties: "".into(),
            body: "body".into(),
        };
        let mut bytes = Vec::new();
        message.write(&mut bytes).unwrap();
        bytes
    }

    /// The frames with code 0 are patched. Only the messages that have `host` may change.
    fn stream(host: &str) -> Vec<u8> {
        let (valid, other) = (message(V4, host), message(V4, V4));
        let with_byte = |at: usize, byte| [&other[..at], &[byte], &other[at + 1..]].concat();
        let frames = [
            (0, vec![valid.clone(), message(V6, host), valid.clone()]),
            (1, vec![other.clone()]),
            (0, vec![]),
            (0, vec![valid.clone(), with_byte(4, 0), other.clone()]),
            (0, vec![with_byte(3, 0), other.clone()]),
            (0, vec![valid.clone(), other[..80].to_vec()]),
            (0, vec![other[..9].to_vec()]),
            (0, vec![valid]),
        ];
        frames
            .map(|(code, body)| Command::request(code, &[], body.concat().into()).encode())
            .concat()
    }

    #[test]
    fn only_store_hosts_change_at_every_read_size() {
        for (broker, proxy, reads_ipv6, expected) in [
            (V4, "10.0.0.7:20002", false, "10.0.0.7:20002"),
            (V6, "10.0.0.7:20002", true, "[::ffff:10.0.0.7]:20002"),
            (V6, "[fd00::7]:20002", true, "[fd00::7]:20002"),
            (V6, "10.0.0.7:20002", false, V6),
            (V4, "[fd00::7]:20002", true, V4),
        ] {
            let (original, patched, host) =
                (stream(broker), stream(expected), proxy.parse().unwrap());
            for read_size in 1..=original.len() {
                let (mut tracker, mut patcher) =
                    (FrameTracker::default(), StoreHostPatcher::default());
                let (mut bytes, mut fits) = (original.clone(), true);
                for read in bytes.chunks_mut(read_size) {
                    tracker.advance(read, |peek, head| {
                        if peek.code == 0 {
                            patcher.add(PullResponse {
                                group: Vec::new(),
                                messages: head.body.0..head.body.1,
                                host,
                                reads_ipv6,
                            });
                        }
                    });
                    fits &= patcher.patch(read).is_none();
                    assert!(patcher.responses.len() <= 1);
                }
                assert!(bytes == patched, "{broker} to {proxy} in reads of {read_size}");
                assert_eq!(fits, broker != expected);
            }
        }
    }
}
