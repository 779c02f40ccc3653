//! Turns a send or a batch into records, and submits them to the store once it is admitted.

use std::sync::Arc;

use super::SessionShared;
use super::context::RequestContext;
use super::response_queue::Reservation;
use crate::admission::{AdmissionAction, Admitted, Rejection};
use crate::api::changes::Recall;
use crate::clock::EpochMs;
use crate::config::Policy;
use crate::intercept::batch::{BatchMember, split_batch};
use crate::intercept::delay::level_above_table;
use crate::intercept::hold::signed_record;
use crate::intercept::order::is_ordered;
use crate::intercept::validate::{self, StoredSize};
use crate::metrics::{Why, why};
use crate::remoting::code::response::MESSAGE_ILLEGAL;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::send::Send;
use crate::session::local_requests::recall::cancel_target;
use crate::timers::PendingCommit;

/// The validated contents of a send request.
pub(super) struct ValidatedMessages {
    pub(super) arrival: EpochMs,
    largest: StoredSize,
    contents: SendContents,
    /// Set if cancels wait for these messages.
    pub(super) announced: Vec<PendingCommit>,
}

enum SendContents {
    Single {
        due_ms: EpochMs,
        kind: &'static str,
    },
    Batch {
        held: Vec<BatchMember>,
        /// The cancelling members, with their positions in the batch.
        cancels: Vec<(usize, Recall)>,
    },
}

impl ValidatedMessages {
    fn new(arrival: EpochMs, largest: StoredSize, contents: SendContents) -> Self {
        Self { arrival, largest, contents, announced: Vec::new() }
    }

    /// Each message of `request` that is to be held, with its due time.
    pub(super) fn due_times<'a>(&'a self, request: &'a Command) -> Vec<(&'a Command, EpochMs)> {
        match &self.contents {
            SendContents::Single { due_ms, .. } => vec![(request, *due_ms)],
            SendContents::Batch { held, .. } => {
                held.iter().map(|member| (&member.send, member.due_ms)).collect()
            }
        }
    }

    /// The admission action for `request`, which contained these messages.
    pub(super) fn action<'a>(&'a self, request: &'a Command) -> AdmissionAction<'a> {
        let (first, cancels) = match &self.contents {
            SendContents::Single { .. } => (request, false),
            SendContents::Batch { held, cancels } => match held.first() {
                Some(first) => (&first.send, !cancels.is_empty()),
                None => return AdmissionAction::Cancel,
            },
        };
        AdmissionAction::Hold { first, largest: self.largest, cancels }
    }
}

impl RequestContext {
    /// Splits a request into its messages, and rejects it if any of them is invalid.
    pub(super) fn validate_messages(
        &self,
        send: &Command,
        arrival: EpochMs,
        due_ms: EpochMs,
        kind: &'static str,
        policy: &Policy,
    ) -> Result<ValidatedMessages, Rejection> {
        let validate = |send: &Command, position: Option<usize>| {
            validate::check(send, &self.port.broker.cluster).map_err(|fault| {
                let which =
                    position.map(|at| format!(" {} of the batch", at + 1)).unwrap_or_default();
                let remark = format!("invalid message{which}: {fault}");
                Rejection::new(MESSAGE_ILLEGAL, why::ILLEGAL, remark)
            })
        };
        if !Send::of(&send.header).is_some_and(|view| view.is_batch()) {
            let contents = SendContents::Single { due_ms, kind };
            return Ok(ValidatedMessages::new(arrival, validate(send, None)?, contents));
        }
        let (mut largest, mut held, mut cancels) = (StoredSize::default(), Vec::new(), Vec::new());
        for (position, member) in split_batch(send, arrival, policy).into_iter().enumerate() {
            if let Some(recall) = cancel_target(&member.send) {
                cancels.push((position, recall));
            } else {
                largest = largest.max(validate(&member.send, Some(position))?);
                held.push(member);
            }
        }
        Ok(ValidatedMessages::new(arrival, largest, SendContents::Batch { held, cancels }))
    }

    pub(super) fn hold(
        self: &Arc<Self>,
        request: &Command,
        messages: ValidatedMessages,
        admitted: &Admitted,
        reservation: Reservation,
    ) {
        let (shared, broker, arrival) = (&self.shared, &self.port.broker, messages.arrival);
        let record = |send: &Command, due_ms, kind: Option<&'static str>| {
            if let Some(kind) = kind {
                self.count_held(send, kind);
            }
            let ordered =
                is_ordered(send, &shared.policy.ordered_topics, &shared.order_topics.borrow());
            let client = self.admission.client.clone();
            signed_record(send, admitted.signer, &broker.name, due_ms, arrival, client, ordered)
        };
        let pending = self.pending_response(request, &admitted.config);
        let (held, cancels) = match messages.contents {
            SendContents::Batch { held, cancels } => (held, cancels),
            SendContents::Single { due_ms, kind } => {
                let hold = record(request, due_ms, Some(kind));
                let Reservation { budget: spent, permit } = reservation;
                let callback =
                    self.responses.hold_callback(pending.with_recall_handle(&hold), permit, spent);
                return shared.hold(
                    &broker.cluster,
                    hold,
                    shared.after_journal(&broker.name, callback),
                );
            }
        };
        let is_mixed = !cancels.is_empty() || held.iter().any(|member| member.kind.is_none());
        let holds: Vec<_> = held.iter().map(|it| record(&it.send, it.due_ms, it.kind)).collect();
        let (positions, cancels) = cancels.into_iter().unzip();
        let pending = pending.with_placeholders(positions);
        if let Some(requests) = shared.requests.as_ref().filter(|_| is_mixed) {
            return self.hold_mixed_batch(requests, holds, cancels, pending, reservation);
        }
        let Reservation { budget: spent, permit } = reservation;
        let callbacks = self.responses.batch_callbacks(pending, permit, spent, holds.len());
        let callbacks = callbacks.into_iter().map(|it| shared.after_journal(&broker.name, it));
        shared.hold_all(&broker.cluster, holds.into_iter().zip(callbacks).collect());
    }

    fn count_held(&self, send: &Command, kind: &'static str) {
        let SessionShared { policy, metrics, level_warnings, clock, .. } = &*self.shared;
        metrics.intercept_held.get_or_create(&Why { why: kind }).inc();
        let Some(view) = Send::of(&send.header).filter(|_| kind == name::DELAY) else { return };
        let Ok(policy) = self.admission.policy(policy) else { return };
        let Some(level) = level_above_table(view.properties(), &policy) else { return };
        metrics.intercept_level_above_table.inc();
        if level_warnings.may_log(view.topic(), clock.monotonic()) {
            tracing::warn!(
                client = self.admission.client,
                topic = %view.topic().escape_ascii(),
                level,
                levels = policy.delay_levels_ms.len(),
                "delay level exceeds the table; using the highest level (for a delay in \
                 seconds, set TIMER_DELAY_SEC)"
            );
        }
    }
}
