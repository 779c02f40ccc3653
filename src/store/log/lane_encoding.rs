//! On-disk encoding of a [`LaneKey`]:
//! `i32 queue │ u16 broker bytes │ u16 topic bytes │ u16 flags │ broker │ topic`.

use bytes::Bytes;

use super::super::encoding::{u16_at, u32_at};
use super::super::message::LaneKey;

/// Flag bit for an ordered lane.
pub(crate) const ORDERED: u16 = 1;

pub(crate) fn encode_lane(lane: &LaneKey, out: &mut Vec<u8>) {
    out.extend_from_slice(&lane.queue.to_le_bytes());
    for len in [lane.broker.len(), lane.topic.len()] {
        out.extend_from_slice(&u16::try_from(len).unwrap_or(u16::MAX).to_le_bytes());
    }
    let flags = if lane.ordered { ORDERED } else { 0 };
    out.extend_from_slice(&flags.to_le_bytes());
    out.extend_from_slice(lane.broker.as_bytes());
    out.extend_from_slice(&lane.topic);
}

/// Decodes a lane key and advances `rest` past it.
pub(crate) fn decode_lane(rest: &mut &[u8]) -> Option<LaneKey> {
    let fixed = rest.split_off(..10)?;
    let flags = u16_at(fixed, 8)?;
    let broker = rest.split_off(..usize::from(u16_at(fixed, 4)?))?;
    let topic = rest.split_off(..usize::from(u16_at(fixed, 6)?))?;
    Some(LaneKey {
        broker: String::from_utf8(broker.to_vec()).ok()?,
        topic: Bytes::copy_from_slice(topic),
        queue: u32_at(fixed, 0)?.cast_signed(),
        ordered: flags & ORDERED != 0,
    })
}
