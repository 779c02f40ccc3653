//! Fuzz target for splitting a stream into frames.

use bytes::BytesMut;

use super::frame_tracker::FrameTracker;
use crate::remoting::command::Command;
use crate::remoting::frame::{Frame, foreign_protocol};

/// The decoder and the relay's tracker find the same frames, however the stream is split. The
/// first byte is the size of the reads.
pub(crate) fn frames(input: &[u8]) -> bool {
    let Some((read_len, stream)) = input.split_first() else { return false };
    foreign_protocol(stream);
    let (mut buffer, mut ends) = (BytesMut::from(stream), vec![0]);
    while let Ok(Some(frame)) = Frame::take(&mut buffer) {
        let (start, end) = (ends[ends.len() - 1], stream.len() - buffer.len());
        assert_eq!(frame.bytes(), &stream[start..end]);
        drop(Command::decode(&frame));
        ends.push(end);
    }
    let track = |read_len: usize| {
        let (mut tracker, mut headers, mut at) = (FrameTracker::default(), Vec::new(), 0);
        for read in stream.chunks(read_len.max(1)) {
            let found = tracker.advance(read, |peek, raw| headers.push((peek, raw.bytes.to_vec())));
            let expected = ends.iter().rfind(|end| (at + 1..=at + read.len()).contains(end));
            // After an invalid frame, only the tracker continues.
            if at + read.len() <= ends[ends.len() - 1] {
                assert_eq!(found.map(|offset| at + offset).as_ref(), expected);
            }
            at += read.len();
        }
        (headers, tracker.is_at_boundary())
    };
    assert_eq!(track(usize::from(*read_len)), track(stream.len()));
    buffer.is_empty()
}
