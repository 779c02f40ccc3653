//! A held batch that also has members without a delay, or members that cancel other messages.
//!
//! The batch is stored first, so a rejected one cancels nothing. The response then waits until the
//! cancels are applied and the broker has the members that are due, so that the producer's next
//! send cannot overtake them. A cancel that fails gives the batch the code that it would get alone.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::context::RequestContext;
use super::response_queue::{Reservation, ResponseContent};
use crate::admission::Rejection;
use crate::api::cancel_steps::{CancelStep, MAX_CANCEL_STEPS};
use crate::api::changes::Recall;
use crate::domain::actor::Actor;
use crate::intercept::hold::PendingResponse;
use crate::remoting::code::response::{FLUSH_DISK_TIMEOUT, SYSTEM_BUSY};
use crate::remoting::command::Command;
use crate::store::{DeliverySubscription, Hold, HoldCallback, HoldError, Outcome};
use crate::util::deadline::Deadline;

const UNCONFIRMED_REMARK: &str = "the batch is stored, but its cancels or the delivery of its messages without a delay \
                           are not confirmed yet";

/// What the response to a stored batch waits for.
pub(super) struct StoredBatch {
    pub(super) deliveries: Vec<oneshot::Receiver<DeliverySubscription>>,
    pub(super) recalls: Vec<(Recall, Actor)>,
    pub(super) deadline: Deadline,
}

impl RequestContext {
    pub(super) fn hold_mixed_batch(
        self: &Arc<Self>,
        holds: Vec<Hold>,
        recalls: Vec<(Recall, Actor)>,
        pending: PendingResponse,
        deadline: Deadline,
        reservation: Reservation,
    ) {
        let (outcomes, deliveries) = self.submit_batch(holds, deadline);
        let this = Arc::clone(self);
        self.spawn(async move {
            let outcomes = outcomes.await;
            let Reservation { budget: spent, permit } = reservation;
            drop(spent);
            if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Refused(_))) {
                return this
                    .responses
                    .push(ResponseContent::BatchHeld { pending, outcomes }, permit);
            }
            this.shared.count_accepted(&outcomes);
            let mut response = pending.batch_response(&outcomes);
            let stored = StoredBatch { deliveries, recalls, deadline };
            this.confirm_batch(stored, &mut response).await;
            this.respond((response, None), permit);
        });
    }

    /// Queues the messages as one group. Also subscribes to the deliveries of those that are due,
    /// unless they may be replaced or expire instead.
    pub(super) fn submit_batch(
        &self,
        holds: Vec<Hold>,
        deadline: Deadline,
    ) -> (impl Future<Output = Vec<Outcome>> + use<>, Vec<oneshot::Receiver<DeliverySubscription>>)
    {
        let mut deliveries = Vec::new();
        let with_callback = |hold: Hold| {
            let (sender, receiver) = oneshot::channel();
            let respond = Box::new(move |outcome| drop(sender.send(outcome)));
            let mut callback = self.shared.after_journal(&hold.lane.broker, deadline, respond);
            if hold.due_ms <= hold.accepted_ms && !hold.has_schedule() {
                let subscribe = self.shared.parts.requests.store().delivery_subscriber();
                let (subscribed, delivery) = oneshot::channel();
                deliveries.push(delivery);
                callback = Box::new(move |outcome| {
                    if let Outcome::Held(id) = &outcome {
                        drop(subscribed.send(subscribe(*id)));
                    }
                    callback(outcome);
                });
            }
            let stored =
                async move { receiver.await.unwrap_or(Outcome::Refused(HoldError::Closed)) };
            ((hold, callback), stored)
        };
        let (holds, outcomes): (Vec<(_, HoldCallback)>, Vec<_>) =
            holds.into_iter().map(with_callback).unzip();
        self.shared.hold_all(&self.port.broker.cluster, holds, deadline);
        (join_all(outcomes), deliveries)
    }

    /// Applies the recalls, waits for the deliveries, and adds a failure to the response.
    pub(super) async fn confirm_batch(
        self: &Arc<Self>,
        StoredBatch { deliveries, recalls, deadline }: StoredBatch,
        response: &mut Option<Command>,
    ) {
        if deliveries.is_empty() && recalls.is_empty() {
            return;
        }
        let cancelled = self.start_cancels(recalls);
        let confirmed = async {
            let subscriptions = join_all(deliveries).await.into_iter().flatten();
            join_all(subscriptions.map(DeliverySubscription::wait)).await;
            cancelled.await.ok()
        };
        // Also overwrite "too late" from a cancel by name. That result is final, and would hide a
        // failure that needs a retry.
        let is_success =
            |it: &&mut Command| ![FLUSH_DISK_TIMEOUT, SYSTEM_BUSY].contains(&it.header.code);
        if let Some(success) = response.as_mut().filter(is_success)
            && let Some((code, remark)) =
                failure(timeout_at(deadline.step_end(), confirmed).await.ok().flatten())
        {
            success.header.code = code;
            success.header.remark = Some(remark.into());
        }
    }

    /// Applies the cancels, even after the response has been sent. Reports those that failed.
    fn start_cancels(
        self: &Arc<Self>,
        cancels: Vec<(Recall, Actor)>,
    ) -> oneshot::Receiver<Vec<(String, Rejection)>> {
        let (this, (sender, receiver)) = (Arc::clone(self), oneshot::channel());
        self.spawn(async move {
            let mut failed = Vec::new();
            // Without a history, a second cancel may no longer find the message.
            let mut applied = HashSet::new();
            let distinct: Vec<_> =
                cancels.into_iter().filter(|it| applied.insert(it.0.clone())).collect();
            let requests = &this.shared.parts.requests;
            let cancel = async |cancel: (Recall, Actor)| {
                let (recall, actor) = cancel;
                let step = CancelStep::Recall(recall.clone());
                let round =
                    requests.cancels().join(step, actor.clone(), None, this.fence.clone()).await;
                let result = requests.recall(&recall, &actor, Deadline::NONE, round).await;
                (result, recall)
            };
            let mut results = stream::iter(distinct).map(cancel).buffered(MAX_CANCEL_STEPS);
            while let Some((result, recall)) = results.next().await {
                let Err(rejection) = result else { continue };
                let cause = &rejection.remark;
                if let Some(unlogged) = this.shared.may_log("cancel") {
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

/// The error code and remark for a stored batch, or `None` if all its cancels succeeded. `failed`
/// lists the failed cancels by key, and is `None` after a timeout.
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
        None if failed.is_empty() => None,
        None => Some(unconfirmed()),
    }
}
