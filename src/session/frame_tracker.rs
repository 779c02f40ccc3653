//! Tracks frame boundaries in a relayed stream, and peeks at each header's code, opaque and flag.

use super::buffer_pool::CHUNK;
use crate::remoting::frame::{PREFIX_LEN, Prefix, SerializeType};
use crate::remoting::header_peek::Numbers;

/// The position within the current frame.
#[derive(Debug, Default)]
pub(super) struct Frames {
    /// Bytes of the current frame that have not arrived yet.
    left: u64,
    /// The start of a frame whose header is incomplete.
    begun: Vec<u8>,
}

/// The result of parsing the start of a frame.
enum Start<'a> {
    /// At least this many bytes are needed in total.
    Short(usize),
    Known {
        frame_len: u64,
        seen: Option<(Numbers, Head<'a>)>,
    },
}

/// The undecoded header of a relayed frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Head<'a> {
    pub(super) serialize: SerializeType,
    pub(super) bytes: &'a [u8],
}

impl Frames {
    /// Whether the stream is between two frames.
    pub(super) fn between(&self) -> bool {
        self.left == 0 && self.begun.is_empty()
    }

    /// Consumes `bytes`, and returns the offset of the last frame boundary in them.
    pub(super) fn pass(
        &mut self,
        bytes: &[u8],
        mut seen: impl FnMut(Numbers, Head<'_>),
    ) -> Option<usize> {
        let mut last_end = None;
        let mut at = 0;
        while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
            at += match self.left {
                0 => self.begin(rest, &mut seen),
                _ => self.skip(rest.len()),
            };
            if self.between() {
                last_end = Some(at);
            }
        }
        last_end
    }

    /// Consumes up to `max` bytes of the current frame, and returns the count.
    fn skip(&mut self, most: usize) -> usize {
        let here = usize::try_from(self.left).map_or(most, |left| left.min(most));
        self.left -= here as u64;
        here
    }

    /// Consumes the start of a frame, buffering an incomplete header. Returns the bytes consumed.
    fn begin(&mut self, bytes: &[u8], see: &mut impl FnMut(Numbers, Head<'_>)) -> usize {
        if self.begun.is_empty()
            && let Start::Known { frame_len, seen } = start(bytes)
        {
            seen.into_iter().for_each(|(numbers, head)| see(numbers, head));
            self.left = frame_len;
            return self.skip(bytes.len());
        }
        let mut taken = 0;
        loop {
            match start(&self.begun) {
                Start::Known { frame_len, seen } => {
                    seen.into_iter().for_each(|(numbers, head)| see(numbers, head));
                    self.left = frame_len - self.begun.len() as u64;
                    self.begun = Vec::new();
                    return taken;
                }
                Start::Short(len) => {
                    let missing = taken..taken + len - self.begun.len();
                    let more = bytes.get(missing).or(bytes.get(taken..)).unwrap_or_default();
                    if more.is_empty() {
                        return taken;
                    }
                    self.begun.extend_from_slice(more);
                    taken += more.len();
                }
            }
        }
    }
}

fn start(bytes: &[u8]) -> Start<'_> {
    let Some(word) = bytes.first_chunk() else {
        return Start::Short(size_of::<u32>());
    };
    let frame_len = size_of::<u32>() as u64 + u64::from(u32::from_be_bytes(*word));
    // Invalid frames are relayed too; the client decides how to handle them.
    let seen = match Prefix::parse(bytes) {
        Ok(None) => return Start::Short(PREFIX_LEN),
        Ok(Some(prefix)) if PREFIX_LEN + prefix.header_len <= CHUNK => {
            let head = PREFIX_LEN + prefix.header_len;
            let Some(header) = bytes.get(PREFIX_LEN..head) else {
                return Start::Short(head);
            };
            let head = Head { serialize: prefix.serialize, bytes: header };
            Numbers::of(prefix.serialize, header).map(|numbers| (numbers, head))
        }
        _ => None,
    };
    Start::Known { frame_len, seen }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::remoting::command::Command;

    #[test]
    fn ends_and_numbers_are_found_however_the_stream_is_cut() {
        let foreign = |len: u32| {
            let mut bytes = len.to_be_bytes().to_vec();
            bytes.resize(4 + len as usize, 0xff);
            bytes
        };
        let answer = |opaque: i32, body: usize| {
            let mut request = Command::request(10, &[], Bytes::new());
            request.header.opaque = opaque;
            let mut answer = request.reply(0, None);
            answer.body = vec![7; body].into();
            answer.encode().to_vec()
        };
        let frames = [
            answer(1, 0),
            foreign(300),
            answer(2, 70_000),
            foreign(0),
            answer(3, 0),
            foreign(70_000),
            foreign(4),
        ];
        let stream = frames.concat();
        let mut ends = vec![];
        for frame in &frames {
            ends.push(ends.last().unwrap_or(&0) + frame.len());
        }
        for cut in [1, 2, 3, 5, 7, 64, 1024, 65_536, stream.len()] {
            let mut frames = Frames::default();
            let mut opaques = vec![];
            let mut at = 0;
            for piece in stream.chunks(cut) {
                let found = frames.pass(piece, |numbers, head| {
                    assert_eq!(Numbers::of(head.serialize, head.bytes), Some(numbers));
                    opaques.push(numbers.opaque);
                });
                let found = found.map(|end| at + end);
                let within = at + 1..=at + piece.len();
                let expected = ends.iter().rev().find(|end| within.contains(end));
                assert_eq!(found.as_ref(), expected, "read size {cut}, offset {at}");
                at += piece.len();
                assert_eq!(frames.between(), ends.contains(&at));
            }
            assert_eq!(opaques, [1, 2, 3], "read size {cut}");
        }
    }
}
