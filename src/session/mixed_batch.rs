//! A held batch that also has members without a delay, or members that cancel other messages.
//!
//! The batch is stored first, so a rejected one cancels nothing. The response then waits until the
//! cancels are applied and the broker has the members that are due, so that the producer's next
//! send cannot overtake them. A cancel that fails gives the batch the code that it would get alone.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::context::RequestContext;
use super::response_queue::{Reservation, ResponseContent};
use crate::admission::Rejection;
use crate::api::changes::Recall;
use crate::intercept::hold::PendingResponse;
use crate::remoting::code::response::{FLUSH_DISK_TIMEOUT, SYSTEM_BUSY};
use crate::session::local_requests::LocalRequests;
use crate::store::{DeliverySubscription, Hold, HoldCallback, HoldError, Outcome};

/// Clients time out after 3 s.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
const UNCONFIRMED_REMARK: &str = "the batch is stored, but its cancels or the delivery of its messages without a delay \
                           are not confirmed yet";

impl RequestContext {
    pub(super) fn hold_mixed_batch(
        self: &Arc<Self>,
        requests: &Arc<LocalRequests>,
        holds: Vec<Hold>,
        cancels: Vec<Recall>,
        pending: PendingResponse,
        reservation: Reservation,
    ) {
        let with_callback = |hold: Hold| {
            let (sender, receiver) = oneshot::channel();
            let is_due = hold.due_ms <= hold.accepted_ms;
            let subscribe = requests.store().delivery_subscriber();
            let (subscribed, delivery) = oneshot::channel();
            let respond = Box::new(move |outcome| drop(sender.send(outcome)));
            let respond = self.shared.after_journal(&hold.lane.broker, respond);
            let callback: HoldCallback = Box::new(move |outcome| {
                if let (Outcome::Held(id), true) = (&outcome, is_due) {
                    drop(subscribed.send(subscribe(*id)));
                }
                respond(outcome);
            });
            let stored = async move {
                (receiver.await.unwrap_or(Outcome::Refused(HoldError::Closed)), delivery.await.ok())
            };
            ((hold, callback), stored)
        };
        let (holds, receivers): (Vec<_>, Vec<_>) = holds.into_iter().map(with_callback).unzip();
        self.shared.hold_all(&self.port.broker.cluster, holds);

        let (this, requests) = (Arc::clone(self), Arc::clone(requests));
        self.spawn(async move {
            let (outcomes, deliveries): (Vec<_>, Vec<_>) =
                join_all(receivers).await.into_iter().unzip();
            let Reservation { budget: spent, permit } = reservation;
            drop(spent);
            if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Refused(_))) {
                return this
                    .responses
                    .push(ResponseContent::BatchHeld { pending, outcomes }, permit);
            }
            this.shared.count_accepted(&outcomes);
            let cancelled = this.start_cancels(requests, cancels);
            let confirmed = async {
                join_all(deliveries.into_iter().flatten().map(DeliverySubscription::wait)).await;
                cancelled.await.ok()
            };
            let mut response = pending.batch_response(&outcomes);
            if let Some(success) =
                response.as_mut().filter(|it| it.header.code != FLUSH_DISK_TIMEOUT)
                && let Some((code, remark)) =
                    failure(timeout(CONFIRM_TIMEOUT, confirmed).await.ok().flatten())
            {
                success.header.code = code;
                success.header.remark = Some(remark.into());
            }
            this.respond((response, None), permit);
        });
    }

    /// Applies the cancels, even after the response has been sent. Reports those that failed.
    fn start_cancels(
        self: &Arc<Self>,
        requests: Arc<LocalRequests>,
        cancels: Vec<Recall>,
    ) -> oneshot::Receiver<Vec<(String, Rejection)>> {
        let (this, (sender, receiver)) = (Arc::clone(self), oneshot::channel());
        self.spawn(async move {
            let mut failed = Vec::new();
            // Without a history, a second cancel may no longer find the message.
            let mut applied = HashSet::new();
            for recall in cancels.into_iter().filter(|it| applied.insert(it.clone())) {
                let Err(rejection) = requests.recall(&recall).await else { continue };
                let cause = &rejection.remark;
                if let Some(unlogged) =
                    this.shared.log.may_log("cancel", this.shared.clock.monotonic())
                {
                    let client = &this.admission.client;
                    tracing::warn!(client, cause, unlogged, "a cancel in a batch failed");
                }
                failed.push((recall.key, rejection));
            }
            let _response_already_sent = sender.send(failed);
        });
        receiver
    }
}

/// The code and remark of a stored batch, unless its cancels have all succeeded. `failed` has the
/// keys of those that have not, and is `None` after a timeout.
fn failure(failed: Option<Vec<(String, Rejection)>>) -> Option<(i32, String)> {
    let unconfirmed = || (FLUSH_DISK_TIMEOUT, UNCONFIRMED_REMARK.to_owned());
    let Some(failed) = failed else { return Some(unconfirmed()) };
    // Clients would send the whole batch again after `SYSTEM_BUSY`.
    match failed.iter().find(|(_, it)| it.code != SYSTEM_BUSY) {
        Some((key, Rejection { code, remark, .. })) => {
            let count = failed.len();
            let stored = "The other messages of the batch are stored; do not send them again";
            Some((*code, format!("failed cancels: {count}; {key}: {remark}. {stored}")))
        }
        None => (!failed.is_empty()).then(unconfirmed),
    }
}
