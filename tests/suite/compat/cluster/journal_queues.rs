//! The journal topics of the scripted broker. Each has one queue.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::CommitLogRecord;
use crate::support::peer::{ReceivedRequest, Reply};

#[derive(Clone, Default)]
pub(crate) struct JournalQueues(BTreeMap<String, Vec<Bytes>>);

impl JournalQueues {
    /// Appends the message that `body` builds for its offset, and returns the offset.
    pub(crate) fn append(&mut self, topic: &str, body: impl Fn(u64) -> Bytes) -> u64 {
        let queue = self.0.entry(topic.to_owned()).or_default();
        let offset = queue.len() as u64;
        queue.push(body(offset));
        offset
    }

    pub(crate) fn entries(&self, topic: &str) -> &[Bytes] {
        self.0.get(topic).map_or(&[][..], Vec::as_slice)
    }

    /// Returns `None` for a request that is not about a journal.
    pub(super) fn handle(&mut self, seen: &ReceivedRequest) -> Option<Reply> {
        let topic = seen.ext(if seen.code() == 310 { "b" } else { "topic" });
        if !topic.starts_with("RTP_JOURNAL_") {
            return None;
        }
        let queue = self.entries(&topic);
        match seen.code() {
            11 => Some(pull(&topic, queue, seen.ext("queueOffset").parse().unwrap())),
            30 => Some(Reply::code(0).with("offset", &queue.len().to_string())),
            31 => Some(Reply::code(0).with("offset", "0")),
            310 => {
                let offset = self.append(&topic, |_| seen.request.body.clone());
                Some(Reply::stored(0, offset.cast_signed()))
            }
            _ => None,
        }
    }
}

/// Returns at most one message, as a broker may.
fn pull(topic: &str, queue: &[Bytes], offset: usize) -> Reply {
    let reply = match queue.get(offset) {
        Some(body) => {
            let record = CommitLogRecord { topic, flag: 0, properties: "", body };
            Reply::body(record.encode(offset))
        }
        None => Reply::code(19),
    };
    reply
        .with("minOffset", "0")
        .with("maxOffset", &queue.len().to_string())
        .with("nextBeginOffset", &queue.len().min(offset + 1).to_string())
}
