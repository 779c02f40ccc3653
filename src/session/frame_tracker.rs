//! Tracks frame boundaries in a relayed stream, and peeks at each header's code, opaque and flag.

use super::buffer_pool::CHUNK_BYTES;
use crate::remoting::frame::{PREFIX_LEN, Prefix, SerializeType};
use crate::remoting::header_peek::HeaderPeek;

/// The position within the current frame.
#[derive(Debug, Default)]
pub(super) struct FrameTracker {
    /// Bytes of the current frame that have not arrived yet.
    remaining: u64,
    /// The start of a frame whose header is incomplete.
    partial: Vec<u8>,
    /// The offset in the stream of the first frame that has not been parsed.
    next_frame: u64,
}

/// The result of parsing the start of a frame.
enum FrameStart<'a> {
    /// At least this many bytes are needed in total.
    Incomplete(usize),
    Parsed {
        frame_len: u64,
        peeked: Option<(HeaderPeek, RawHeader<'a>)>,
    },
}

/// The undecoded header of a relayed frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RawHeader<'a> {
    pub(super) serialize: SerializeType,
    pub(super) bytes: &'a [u8],
    /// The offsets in the stream at which the frame's body starts and ends.
    pub(super) body: (u64, u64),
}

impl FrameTracker {
    /// Whether the stream is between two frames.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.remaining == 0 && self.partial.is_empty()
    }

    /// Consumes `bytes`, and returns the offset of the last frame boundary in them.
    pub(super) fn advance(
        &mut self,
        bytes: &[u8],
        mut on_header: impl FnMut(HeaderPeek, RawHeader<'_>),
    ) -> Option<usize> {
        let mut last_boundary = None;
        let mut at = 0;
        while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
            at += match self.remaining {
                0 => self.consume_start(rest, &mut on_header),
                _ => self.skip(rest.len()),
            };
            if self.is_at_boundary() {
                last_boundary = Some(at);
            }
        }
        last_boundary
    }

    /// Consumes up to `max` bytes of the current frame, and returns the count.
    fn skip(&mut self, max: usize) -> usize {
        let count = usize::try_from(self.remaining).map_or(max, |remaining| remaining.min(max));
        self.remaining -= count as u64;
        count
    }

    /// Consumes the start of a frame, buffering an incomplete header. Returns the bytes consumed.
    fn consume_start(
        &mut self,
        bytes: &[u8],
        on_header: &mut impl FnMut(HeaderPeek, RawHeader<'_>),
    ) -> usize {
        if self.partial.is_empty()
            && let FrameStart::Parsed { frame_len, peeked } = parse_start(bytes, self.next_frame)
        {
            peeked.into_iter().for_each(|(peek, head)| on_header(peek, head));
            self.next_frame += frame_len;
            self.remaining = frame_len;
            return self.skip(bytes.len());
        }
        let mut taken = 0;
        loop {
            match parse_start(&self.partial, self.next_frame) {
                FrameStart::Parsed { frame_len, peeked } => {
                    peeked.into_iter().for_each(|(peek, head)| on_header(peek, head));
                    self.next_frame += frame_len;
                    self.remaining = frame_len - self.partial.len() as u64;
                    self.partial = Vec::new();
                    return taken;
                }
                FrameStart::Incomplete(len) => {
                    let missing = taken..taken + len - self.partial.len();
                    let more = bytes.get(missing).or(bytes.get(taken..)).unwrap_or_default();
                    if more.is_empty() {
                        return taken;
                    }
                    self.partial.extend_from_slice(more);
                    taken += more.len();
                }
            }
        }
    }
}

fn parse_start(bytes: &[u8], offset: u64) -> FrameStart<'_> {
    let Some(length_bytes) = bytes.first_chunk() else {
        return FrameStart::Incomplete(size_of::<u32>());
    };
    let frame_len = size_of::<u32>() as u64 + u64::from(u32::from_be_bytes(*length_bytes));
    // Invalid frames are relayed too; the client decides how to handle them.
    let peeked = match Prefix::parse(bytes) {
        Ok(None) => return FrameStart::Incomplete(PREFIX_LEN),
        Ok(Some(prefix)) if PREFIX_LEN + prefix.header_len <= CHUNK_BYTES => {
            let head = PREFIX_LEN + prefix.header_len;
            let Some(header) = bytes.get(PREFIX_LEN..head) else {
                return FrameStart::Incomplete(head);
            };
            let body = (offset + head as u64, offset + frame_len);
            let head = RawHeader { serialize: prefix.serialize, bytes: header, body };
            HeaderPeek::parse(prefix.serialize, header).map(|peek| (peek, head))
        }
        _ => None,
    };
    FrameStart::Parsed { frame_len, peeked }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::remoting::command::Command;

    #[test]
    fn finds_boundaries_and_headers_at_any_read_size() {
        let invalid_frame = |len: u32| {
            let mut bytes = len.to_be_bytes().to_vec();
            bytes.resize(4 + len as usize, 0xff);
            bytes
        };
        let response = |opaque: i32, body: usize| {
            let mut request = Command::request(10, &[], Bytes::new());
            request.header.opaque = opaque;
            let mut response = request.reply(0, None);
            response.body = vec![7; body].into();
            response.encode().to_vec()
        };
        let frames = [
            response(1, 0),
            invalid_frame(300),
            response(2, 70_000),
            invalid_frame(0),
            response(3, 0),
            invalid_frame(70_000),
            invalid_frame(4),
        ];
        let stream = frames.concat();
        let mut boundaries = vec![];
        for frame in &frames {
            boundaries.push(boundaries.last().unwrap_or(&0) + frame.len());
        }
        for read_size in [1, 2, 3, 5, 7, 64, 1024, 65_536, stream.len()] {
            let mut frames = FrameTracker::default();
            let mut opaques = vec![];
            let mut at = 0;
            for piece in stream.chunks(read_size) {
                let found = frames.advance(piece, |peek, head| {
                    assert_eq!(HeaderPeek::parse(head.serialize, head.bytes), Some(peek));
                    opaques.push(peek.opaque);
                });
                let found = found.map(|end| at + end);
                let read_range = at + 1..=at + piece.len();
                let expected = boundaries.iter().rev().find(|end| read_range.contains(end));
                assert_eq!(found.as_ref(), expected, "read size {read_size}, offset {at}");
                at += piece.len();
                assert_eq!(frames.is_at_boundary(), boundaries.contains(&at));
            }
            assert_eq!(opaques, [1, 2, 3], "read size {read_size}");
        }
    }
}
