//! The part of a scripted 5.x broker that serves the test of its timer.

use std::sync::Mutex;

use crate::child_guard::now_ms;
use crate::peer::{Act, ReceivedRequest, Reply};
use crate::wire::{Record, decode_properties, request, response};

const TOPIC: &str = "BenchmarkTest";
/// What a command adds to the due time for the default `timerPrecisionMs`.
const LEAD_MS: i64 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimerBehavior {
    Works,
    /// It accepts messages, as that of 5.0.0 does with DLedger.
    DeliversNothing,
    DeliversAtOnce,
    DeniesAccess,
}

pub struct ProbedTimer {
    behavior: TimerBehavior,
    /// The store time of each is that of its delivery.
    messages: Mutex<Vec<Record>>,
}

impl ProbedTimer {
    pub fn new(behavior: TimerBehavior) -> Self {
        Self { behavior, messages: Mutex::default() }
    }

    pub fn is_probe(received: &ReceivedRequest) -> bool {
        received.ext("topic") == TOPIC
    }

    pub fn respond(&self, received: &ReceivedRequest) -> Act {
        Act::Reply(if self.behavior == TimerBehavior::DeniesAccess {
            Reply::code(response::FORBIDDEN).remark("no permission")
        } else if received.code() == request::PULL {
            self.pull(received.ext("queueOffset").parse().unwrap())
        } else {
            self.store(received)
        })
    }

    fn store(&self, send: &ReceivedRequest) -> Reply {
        let mut record = Record {
            topic: TOPIC.to_owned(),
            properties: decode_properties(&send.ext("properties")),
            body: send.request.body.clone(),
            ..Record::default()
        };
        let earliest_ms = record.number("TIMER_DELIVER_MS").unwrap() - LEAD_MS;
        record.stored_ms = match self.behavior {
            // Allows for a shorter lead.
            TimerBehavior::Works => earliest_ms.max(send.at_ms + 1_000),
            TimerBehavior::DeliversAtOnce => send.ext("bornTimestamp").parse().unwrap(),
            TimerBehavior::DeliversNothing | TimerBehavior::DeniesAccess => i64::MAX,
        };
        self.messages.lock().unwrap().push(record);
        Reply::stored(0, 0)
    }

    fn pull(&self, offset: usize) -> Reply {
        let (messages, now_ms) = (self.messages.lock().unwrap(), now_ms());
        let end = messages.iter().take_while(|it| it.stored_ms < now_ms).count();
        let reply = match &messages[offset..end] {
            [] => Reply::code(response::END_OF_QUEUE),
            found => Reply::body(Vec::from_iter(found.iter().flat_map(Record::encode))),
        };
        reply.with("maxOffset", &end.to_string()).with("nextBeginOffset", &end.to_string())
    }
}
