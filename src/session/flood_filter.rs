//! Decides on a plain hold from its raw frame, while requests wait at the gate or are rejected.
//!
//! A connection's relayed requests are behind its holds in the socket, and the CPU time for a
//! rejection is lost to the admitted requests. So a hold is decoded only if it may start.

use std::borrow::Cow;

use bytes::Bytes;
use futures_util::FutureExt;

use super::context::RequestContext;
use super::gate::age_of;
use super::response_queue::{ResponseContent, ResponsePermit};
use super::undecoded_hold::UndecodedHold;
use crate::admission::HoldScope;
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::intercept::plain_hold::{HoldPattern, PlainHold, RawHold};
use crate::overload::{Busy, cost_of};
use crate::remoting::code::request::SEND_MESSAGE_V2;
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::header::raw_send::RawSend;
use crate::remoting::response_template::ResponseTemplate;

/// Enough for the rejections of a full read of small sends.
const BATCH_BYTES: usize = 32 * 1024;

/// What becomes of a frame that may request a delay.
pub(super) enum RawDecision {
    /// The filter responds to it.
    Rejected,
    /// It joins the gate's queue as this hold, or else it is decoded.
    /// Boxed, to keep a session's future small.
    Pass(Option<Box<UndecodedHold>>),
}

/// The filter for the frames of one read. Its responses are queued when it is dropped, so it must
/// not be kept while the connection waits.
pub(super) struct FloodFilter<'a> {
    context: &'a RequestContext,
    policy: Cow<'a, Policy>,
    /// When the frames were read.
    arrival: EpochMs,
    /// Whether a hold cannot start at once.
    must_wait: bool,
    /// The buffer for [`RawSend::parse`].
    properties: Vec<u8>,
    /// Made from the first plain hold that has one.
    pattern: Option<HoldPattern>,
    /// The topic of the last hold that had to wait, which the next one probably shares.
    waiting_topic: Bytes,
    rejections: Option<RejectionBatch<'a>>,
}

/// Rejections with the same cause and format. They are counted and queued together, on drop.
struct RejectionBatch<'a> {
    context: &'a RequestContext,
    busy: Busy,
    serialize: SerializeType,
    template: ResponseTemplate,
    /// The topic that the gate has rejected last.
    topic: Vec<u8>,
    /// The rejections of that topic which the gate has yet to count.
    uncounted: u64,
    total: u64,
    frames: Vec<u8>,
    permit: ResponsePermit,
}

impl<'a> FloodFilter<'a> {
    /// `None` if the gate is calm. `has_backlog` says whether requests have been waiting in the
    /// socket for some time.
    pub(super) fn open(
        context: &'a RequestContext,
        has_backlog: bool,
        arrival: EpochMs,
    ) -> Option<Box<Self>> {
        let must_wait = has_backlog || context.throttle.has_waiting();
        if context.port.broker.id != 0 || !(must_wait || context.shared.request_gate.may_reject()) {
            return None;
        }
        let configured = &context.shared.parts.policy;
        // Without the broker's table, no send with a level is a plain hold.
        let no_levels =
            |_| Cow::Owned(Policy { delay_levels_ms: Vec::new(), ..configured.clone() });
        Some(Box::new(Self {
            context,
            policy: context.admission.policy(configured).unwrap_or_else(no_levels),
            arrival,
            must_wait,
            properties: Vec::new(),
            pattern: None,
            waiting_topic: Bytes::new(),
            rejections: None,
        }))
    }

    /// `None` unless the frame is a plain hold.
    pub(super) fn decide(&mut self, frame: &[u8]) -> Option<RawDecision> {
        let mut properties = std::mem::take(&mut self.properties);
        let decision = RawSend::parse(frame, &mut properties).and_then(|send| {
            let hold = PlainHold::of(&send, self.arrival, &self.policy)?;
            let decision = self.decide_on(&RawHold::new(&send, hold))?;
            if self.pattern.is_none() {
                self.pattern = HoldPattern::new(frame, &send, hold);
            }
            Some(decision)
        });
        self.properties = properties;
        decision
    }

    /// Like [`Self::decide`], but much quicker, and only for a frame that resembles an earlier one.
    pub(super) fn decide_by_pattern(&mut self, frame: &[u8]) -> Option<RawDecision> {
        let send = self.pattern.as_ref()?.recognize(frame, self.arrival, &self.policy)?;
        self.decide_on(&send)
    }

    /// The gate is not asked again about the topic that it has rejected last.
    fn decide_on(&mut self, send: &RawHold<'_>) -> Option<RawDecision> {
        let (context, arrival, hold) = (self.context, self.arrival, send.hold);
        if self.rejections.as_mut().is_some_and(|batch| batch.add(send)) {
            return Some(RawDecision::Rejected);
        }
        if context.admission.scope(send.topic) != HoldScope::Held {
            return None;
        }
        let send_time = context.send_time_from(send.born_ms, arrival);
        // A throttled sender is slowed down instead.
        if context.throttle.ready().now_or_never().is_some()
            && let Some(busy) =
                context.shared.request_gate.rejects_holds(send.topic, age_of(send_time, arrival))
        {
            let new_batch = || RejectionBatch::new(context, busy, send.serialize);
            let batch = self.rejections.get_or_insert_with(new_batch);
            if batch.add_with_topic(send, busy) {
                return Some(RawDecision::Rejected);
            }
        }
        // A named send takes its place among the requests of its name when it arrives.
        if !self.must_wait || hold.names > 0 {
            return Some(RawDecision::Pass(None));
        }
        if self.waiting_topic != *send.topic {
            self.waiting_topic = Bytes::copy_from_slice(send.topic);
        }
        Some(RawDecision::Pass(Some(Box::new(UndecodedHold {
            topic: self.waiting_topic.clone(),
            cost: cost_of(hold.messages, send.body_len),
            opaque: send.opaque,
            send_time,
        }))))
    }
}

impl<'a> RejectionBatch<'a> {
    fn new(context: &'a RequestContext, busy: Busy, serialize: SerializeType) -> Self {
        let response =
            context.error_response(&Command::stub(SEND_MESSAGE_V2, serialize, 0), &busy.into());
        let header = response.map(|it| it.header).unwrap_or_default();
        Self {
            context,
            busy,
            serialize,
            template: ResponseTemplate::new(serialize, header),
            topic: Vec::new(),
            uncounted: 0,
            total: 0,
            frames: Vec::with_capacity(BATCH_BYTES),
            permit: ResponsePermit::default(),
        }
    }

    /// Rejects a send, if it has the topic that was rejected last and its response has room.
    fn add(&mut self, send: &RawHold<'_>) -> bool {
        self.uncounted > 0 && self.topic == send.topic && self.write(send)
    }

    /// Like [`Self::add`], for a send whose topic the gate has just rejected.
    fn add_with_topic(&mut self, send: &RawHold<'_>, busy: Busy) -> bool {
        self.count_at_gate();
        send.topic.clone_into(&mut self.topic);
        busy == self.busy && self.write(send)
    }

    fn write(&mut self, send: &RawHold<'_>) -> bool {
        if send.serialize != self.serialize || !self.context.responses.try_extend(&mut self.permit)
        {
            return false;
        }
        self.uncounted += 1;
        self.total += 1;
        self.template.write(send.opaque, &mut self.frames);
        true
    }

    fn count_at_gate(&mut self) {
        let (context, count) = (self.context, std::mem::take(&mut self.uncounted));
        if count > 0 {
            let gate = &context.shared.request_gate;
            gate.mark_overloaded(&self.topic, &context.client_ip, self.busy, count);
        }
    }
}

impl Drop for RejectionBatch<'_> {
    fn drop(&mut self) {
        self.count_at_gate();
        let (context, busy, total) = (self.context, self.busy, self.total);
        if total == 0 {
            return;
        }
        let send = Command::stub(SEND_MESSAGE_V2, self.serialize, 0);
        context.record_rejections(&send, &context.rejection(busy), total);
        // A client that does not read its responses must not hold much unused memory.
        self.frames.shrink_to(4 * self.frames.len());
        let content = ResponseContent::Rejections(std::mem::take(&mut self.frames));
        context.responses.push(content, std::mem::take(&mut self.permit));
    }
}
