//! Passes a recall or a cancelling send to a round, and responds. Only a cancel that the round has
//! not confirmed gets a task.

use std::pin::pin;
use std::sync::Arc;

use super::context::RequestContext;
use super::local_requests::recall::{illegal, target_of};
use super::local_requests::reply_with_ext;
use super::response_queue::{Reservation, ResponseContent};
use crate::admission::Rejection;
use crate::api::cancel_steps::CancelStep;
use crate::api::changes::Outcome;
use crate::coordinator::RoundOutcome;
use crate::domain::actor::Means;
use crate::intercept::hold::PendingResponse;
use crate::remoting::code::response::SUCCESS;
use crate::remoting::command::Command;
use crate::remoting::send::is_send;
use crate::store::{self, TimerId};
use crate::util::deadline::Deadline;

/// Enough for a successful response.
const RESPONSE_BYTES: usize = 384;
const UNDECIDED: &str = "undecided: the disk or a peer has not responded in time";

impl RequestContext {
    pub(super) fn cancel(
        self: &Arc<Self>,
        request: Command,
        deadline: Deadline,
        reservation: Reservation,
    ) {
        let recall = match target_of(&request) {
            Ok(recall) => recall,
            Err(cause) => {
                return self.respond_to_cancel(&request, Err(illegal(cause)), reservation);
            }
        };
        let (this, rounds) = (Arc::clone(self), Arc::clone(self.shared.parts.requests.cancels()));
        let means = if is_send(&request) { Means::CancellingSend } else { Means::Recall };
        let actor = self.actor(means, &request);
        let step_actor = actor.clone();
        let reply = move |step: &CancelStep, outcome| {
            let CancelStep::Recall(recall) = step else { unreachable!("it was submitted as one") };
            if let RoundOutcome::Done(results) = &outcome
                && results.worst().is_some_and(|it| it.outcome == Outcome::Cancelled)
            {
                return this.respond_to_cancel(&request, Ok(&recall.key), reservation);
            }
            let recall = recall.clone();
            Arc::clone(&this).spawn(async move {
                let alone = Box::pin(this.shared.parts.requests.recall(
                    &recall,
                    &actor,
                    deadline,
                    Some(outcome),
                ));
                let mut alone = pin!(this.fence.guard(alone));
                match deadline.limit(alone.as_mut()).await {
                    Some(Some(done)) => {
                        this.respond_to_cancel(&request, done.map(|()| &*recall.key), reservation)
                    }
                    Some(None) => this.respond((None, None), reservation.permit),
                    None => {
                        let undecided = Rejection::unavailable(UNDECIDED);
                        this.respond_to_cancel(&request, Err(undecided), reservation);
                        // The cancel may have begun to write.
                        alone.await;
                    }
                }
            });
        };
        let step = CancelStep::Recall(recall);
        rounds.submit(step, step_actor, None, self.fence.clone(), deadline, Box::new(reply));
    }

    /// A success has the message's unique key.
    fn respond_to_cancel(
        &self,
        request: &Command,
        result: Result<&str, Rejection>,
        reservation: Reservation,
    ) {
        let send =
            is_send(request).then(|| PendingResponse::of(request, self.host, self.port.port));
        let response = match (result, send) {
            // Clients expect a message id, although nothing is stored.
            (Ok(_), Some(send)) => {
                let mut frame = Vec::with_capacity(RESPONSE_BYTES);
                send.write_answer(&[store::Outcome::Held(TimerId(0))], &mut frame);
                let content = ResponseContent::Frame { frame: frame.into(), _lookup: None };
                return self.responses.push(content, reservation.permit);
            }
            (Ok(key), None) => Some(reply_with_ext(request, SUCCESS, &[("msgId", key)])),
            (Err(err), Some(send)) => send.error_response(err.code, &err.remark),
            (Err(err), None) => Some(request.reply(err.code, Some(&err.remark))),
        };
        let response = if request.is_oneway() { None } else { response };
        self.respond((response, None), reservation.permit);
    }
}
