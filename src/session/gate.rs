//! Passes a client's request through the request gate. The connection is read while it waits,
//! unless it is throttled.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::classify::Intent;
use super::context::RequestContext;
use super::handler::{AdmissionDecision, ClassifiedRequest};
use super::late_sends::SendTime;
use crate::admission::{Rejection, topic_of};
use crate::clock::{EpochMs, since_boot};
use crate::intercept::schedule::may_have_cancel;
use crate::overload::{Busy, GatePermit, RequestKind, WaitingRequest, cost_of};
use crate::remoting::code::response::SYSTEM_BUSY;
use crate::remoting::command::Command;
use crate::remoting::send::Send as SendView;
use crate::shutdown::Stage;

impl RequestContext {
    /// Rejects a hold of an overloaded topic before its messages are validated and their names
    /// registered. It serves the sends that [`super::flood_filter`] leaves to the decoder.
    pub(super) fn check_overload(&self, send: &Command, arrival: EpochMs) -> Result<(), Rejection> {
        let (gate, topic) = (&self.shared.request_gate, topic_of(send));
        if !gate.may_reject() || send.is_oneway() || may_cancel(send) {
            return Ok(());
        }
        let age = self.send_time(send, arrival).map_or(Duration::ZERO, |it| age_of(it, arrival));
        let Some(busy) = gate.rejects_holds(topic, age) else { return Ok(()) };
        gate.mark_overloaded(topic, &self.client_ip, busy, 1);
        Err(self.rejection(busy))
    }

    /// Hands the request back if it may start at once.
    pub(super) fn pass_gate(
        self: &Arc<Self>,
        mut classified: Box<ClassifiedRequest>,
        arrival: EpochMs,
        has_backlog: bool,
    ) -> Option<Box<ClassifiedRequest>> {
        let gate = &self.shared.request_gate;
        let cost = classified.cost();
        // Starting requests here would slow the reading down, and hide the overload from the gate.
        if !has_backlog && let Some(permit) = gate.try_enter(cost) {
            classified.reservation.permit.attach(permit);
            return Some(classified);
        }
        let send_time =
            classified.send_time.or_else(|| self.send_time(&classified.request, arrival));
        let waiting = WaitingRequest {
            topic: topic_of(&classified.request).clone(),
            client: Arc::clone(&self.client_ip),
            kind: classified.kind(),
            cost,
            bytes: classified.reservation.budget.bytes(),
            age: send_time.map(|it| age_of(it, arrival)),
            deadline: classified.start_deadline().instant(),
        };
        self.responses.move_to_overflow(&mut classified.reservation.permit);
        self.wait_at_gate(waiting, move |this, queued_at, result| {
            this.resume(classified, queued_at, result);
        });
        None
    }

    /// `resume` gets the time since boot at which the wait began, and the gate's decision.
    pub(super) fn wait_at_gate(
        self: &Arc<Self>,
        waiting: WaitingRequest,
        resume: impl FnOnce(&Arc<Self>, Duration, Result<GatePermit, Busy>) + Send + 'static,
    ) {
        self.throttle.on_wait(&waiting, &self.port.last_deep_pipeline, Instant::now());
        let (kind, cost) = (waiting.kind, waiting.cost);
        let (this, queued_at) = (Arc::clone(self), since_boot());
        // A graceful shutdown waits for the request, even if its client has disconnected.
        let task = self.shared.tasks.token();
        let resume = move |result| {
            this.throttle.on_wait_end(kind, cost);
            resume(&this, queued_at, result);
            drop(task);
        };
        self.shared.request_gate.enqueue(waiting, Box::new(resume));
    }

    pub(super) fn resume(
        self: &Arc<Self>,
        mut classified: Box<ClassifiedRequest>,
        queued_at: Duration,
        mut result: Result<GatePermit, Busy>,
    ) {
        if self.fence.is_fenced() || self.shared.parts.stopping.stage() == Stage::Cut {
            result = Err(Busy::Stalled);
        }
        let forwarded = match result {
            Ok(permit) => {
                classified.reservation.permit.attach(permit);
                if let Some(time) = &mut classified.send_time {
                    time.exclude_wait_since(queued_at);
                }
                self.start(classified)
            }
            Err(busy) => {
                self.execute(AdmissionDecision { classified, result: Err(self.rejection(busy)) })
            }
        };
        if let Some(forwarded) = forwarded {
            self.forward_later(forwarded);
        }
    }

    pub(super) fn rejection(&self, busy: Busy) -> Rejection {
        self.throttle.on_rejection(Instant::now());
        busy.into()
    }
}

impl From<Busy> for Rejection {
    fn from(busy: Busy) -> Self {
        Self::new(SYSTEM_BUSY, busy.why(), busy.to_string())
    }
}

/// The time from a send to its arrival.
pub(super) fn age_of(time: SendTime, arrival: EpochMs) -> Duration {
    Duration::from_millis(arrival.abs_diff(time.sent_ms))
}

/// Whether a send that is to be held may consist of cancels, which are rejected last.
fn may_cancel(send: &Command) -> bool {
    let is_batch = SendView::of(&send.header).is_some_and(|it| it.is_batch());
    may_have_cancel(send.header.properties().bytes()) || (is_batch && may_have_cancel(&send.body))
}

impl ClassifiedRequest {
    fn cost(&self) -> usize {
        let messages = match &self.intent {
            Intent::Hold(messages)
            | Intent::HoldForOrder(messages)
            | Intent::CheckNames(messages) => messages.count(),
            Intent::Prepare { .. } | Intent::AwaitLevels { .. } | Intent::Cancel | Intent::Read => {
                1
            }
        };
        cost_of(messages, self.request.body.len())
    }

    fn kind(&self) -> RequestKind {
        match &self.intent {
            _ if self.request.is_oneway() => RequestKind::OneWay,
            Intent::Cancel | Intent::Read => RequestKind::Change,
            Intent::Hold(messages) | Intent::CheckNames(messages) if messages.only_cancels() => {
                RequestKind::Change
            }
            _ => RequestKind::Hold,
        }
    }
}
