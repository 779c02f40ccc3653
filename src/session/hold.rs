//! Turns a send or a batch into records, and submits them to the store once it is admitted.

use std::sync::Arc;

use super::Shared;
use super::context::RequestContext;
use super::response_queue::Reservation;
use crate::admission::{Action, Admitted, Rejection};
use crate::api::changes::Recall;
use crate::clock::EpochMs;
use crate::intercept::batch::{Member, members};
use crate::intercept::delay::level_above_table;
use crate::intercept::hold::signed_record;
use crate::intercept::order::is_ordered;
use crate::intercept::validate::{self, Size};
use crate::metrics::{Why, why};
use crate::remoting::code::response::MESSAGE_ILLEGAL;
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::send::Send;
use crate::session::local_requests::recall::names_others;

/// The validated contents of a send request.
pub(super) struct Messages {
    arrival: EpochMs,
    largest: Size,
    contents: Contents,
}

enum Contents {
    Single {
        due_ms: EpochMs,
        kind: &'static str,
    },
    Batch {
        held: Vec<Member>,
        /// The cancelling members, with their positions in the batch.
        cancels: Vec<(usize, Recall)>,
    },
}

impl Messages {
    /// The admission action for `request`, which contained these messages.
    pub(super) fn action<'a>(&'a self, request: &'a Command) -> Action<'a> {
        let (first, cancels) = match &self.contents {
            Contents::Single { .. } => (request, false),
            Contents::Batch { held, cancels } => match held.first() {
                Some(first) => (&first.send, !cancels.is_empty()),
                None => return Action::Cancel,
            },
        };
        Action::Hold { first, largest: self.largest, cancels }
    }
}

impl RequestContext {
    /// Splits a request into its messages, and rejects it if any of them is invalid.
    pub(super) fn messages_of(
        &self,
        send: &Command,
        arrival: EpochMs,
        due_ms: EpochMs,
        kind: &'static str,
    ) -> Result<Messages, Rejection> {
        let validate = |send: &Command, position: Option<usize>| {
            validate::check(send, &self.door.broker.cluster).map_err(|fault| {
                let which =
                    position.map(|at| format!(" {} of the batch", at + 1)).unwrap_or_default();
                let remark = format!("invalid message{which}: {fault}");
                Rejection::new(MESSAGE_ILLEGAL, why::ILLEGAL, remark)
            })
        };
        if !Send::of(&send.header).is_some_and(|view| view.is_batch()) {
            let contents = Contents::Single { due_ms, kind };
            return Ok(Messages { arrival, largest: validate(send, None)?, contents });
        }
        let (mut largest, mut held, mut cancels) = (Size::default(), Vec::new(), Vec::new());
        for (position, member) in
            members(send, arrival, &self.shared.policy).into_iter().enumerate()
        {
            if let Some(named) = names_others(&member.send) {
                cancels.push((position, named));
            } else {
                largest = largest.max(validate(&member.send, Some(position))?);
                held.push(member);
            }
        }
        Ok(Messages { arrival, largest, contents: Contents::Batch { held, cancels } })
    }

    pub(super) fn hold(
        self: &Arc<Self>,
        request: &Command,
        messages: Messages,
        admitted: &Admitted,
        reservation: Reservation,
    ) {
        let (shared, broker, arrival) = (&self.shared, &self.door.broker, messages.arrival);
        let record = |send: &Command, due_ms, kind: Option<&'static str>| {
            if let Some(kind) = kind {
                self.count_held(send, kind);
            }
            let ordered = is_ordered(send, &shared.policy.ordered_topics, &shared.ordered.borrow());
            let client = self.admission.client.clone();
            signed_record(send, admitted.signer, &broker.name, due_ms, arrival, client, ordered)
        };
        let pending = self.pending(request, &admitted.config);
        let (held, cancels) = match messages.contents {
            Contents::Batch { held, cancels } => (held, cancels),
            Contents::Single { due_ms, kind } => {
                let hold = record(request, due_ms, Some(kind));
                let Reservation { spent, permit } = reservation;
                let receipt = self.outbox.receipt(pending.recalled(&hold), permit, spent);
                return shared.hold(&broker.cluster, hold, receipt);
            }
        };
        let is_mixed = !cancels.is_empty() || held.iter().any(|member| member.kind.is_none());
        let holds: Vec<_> = held.iter().map(|it| record(&it.send, it.due_ms, it.kind)).collect();
        let (positions, cancels) = cancels.into_iter().unzip();
        let pending = pending.without(positions);
        if let Some(requests) = shared.requests.as_ref().filter(|_| is_mixed) {
            return self.hold_mixed_batch(requests, holds, cancels, pending, reservation);
        }
        let Reservation { spent, permit } = reservation;
        let receipts = self.outbox.receipts(pending, permit, spent, holds.len());
        shared.hold_all(&broker.cluster, holds.into_iter().zip(receipts).collect());
    }

    fn count_held(&self, send: &Command, kind: &'static str) {
        let Shared { policy, metrics, levels, clock, .. } = &*self.shared;
        metrics.intercept_held.get_or_create(&Why { why: kind }).inc();
        let Some(view) = Send::of(&send.header).filter(|_| kind == name::DELAY) else { return };
        let Some(level) = level_above_table(view.properties(), policy) else { return };
        metrics.intercept_level_above_table.inc();
        if levels.may_log(view.topic(), clock.monotonic()) {
            tracing::warn!(
                client = self.admission.client,
                topic = %view.topic().escape_ascii(),
                level,
                levels = policy.delay_levels_ms.len(),
                "delay level exceeds --delay-levels; using the highest level (for a delay in \
                 seconds, set TIMER_DELAY_SEC)"
            );
        }
    }
}
