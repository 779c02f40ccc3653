//! Classifies a decoded request, before any authorization or I/O.

use super::context::RequestContext;
use super::hold::Messages;
use crate::admission::{Rejection, Scope, topic_of};
use crate::clock::EpochMs;
use crate::intercept::decide::{Decision, behind_others, decide, is_half, never_held};
use crate::intercept::hold::lane;
use crate::intercept::order::is_ordered;
use crate::intercept::validate;
use crate::metrics::{Why, why};
use crate::remoting::code::request::{END_TRANSACTION, RECALL_MESSAGE};
use crate::remoting::code::response::MESSAGE_ILLEGAL;
use crate::remoting::command::Command;
use crate::remoting::send::Send;
use crate::session::local_requests::looks_at_held;
use crate::session::local_requests::recall::names_others;

/// What the proxy does with a request if it is admitted.
pub(super) enum Intent {
    Hold(Messages),
    /// P2: a send that is already due waits behind earlier messages of its queue. It is relayed if
    /// it cannot be held.
    HoldForOrder(Messages),
    /// A half message with a delay.
    Prepare {
        due_ms: EpochMs,
        kind: &'static str,
    },
    /// A recall or a cancelling send.
    Cancel,
    Read,
}

pub(super) enum Class {
    Relay,
    Admit(Intent),
    /// Admitted later, once its half message has been fetched.
    EndTransaction,
}

impl RequestContext {
    pub(super) fn classify(&self, request: &Command, arrival: EpochMs) -> Result<Class, Rejection> {
        let (broker, send) = (&self.door.broker, Send::of(&request.header));
        let scope = self.admission.scope(topic_of(request));
        if let Some(requests) = self.shared.requests.as_ref().filter(|_| !request.is_response()) {
            let is_cancel = match &send {
                Some(send) => {
                    never_held(send, broker.id == 0).is_none() && names_others(request).is_some()
                }
                None => request.header.code == RECALL_MESSAGE,
            };
            // Messages held under an earlier configuration can be queried and cancelled even if
            // their topic is now out of scope.
            let may_hold = || scope == Scope::Held || !requests.store().is_known_empty();
            if is_cancel && is_half(request) {
                if scope == Scope::Held {
                    let remark = "TIMER_DEL_UNIQKEY cannot be used in a transaction, because a cancel \
                                  cannot be rolled back: send it as an ordinary message";
                    return Err(Rejection::new(MESSAGE_ILLEGAL, why::HALF, remark));
                }
            } else if is_cancel && may_hold() {
                return Ok(Class::Admit(Intent::Cancel));
            } else if looks_at_held(request, broker, may_hold) {
                return Ok(Class::Admit(Intent::Read));
            } else if request.header.code == END_TRANSACTION
                && !self.admission.only_observes()
                && requests.must_inspect(request, &broker.name)
            {
                return Ok(Class::EndTransaction);
            }
        }
        self.classify_send(request, scope, arrival)
    }

    fn classify_send(
        &self,
        send: &Command,
        scope: Scope,
        arrival: EpochMs,
    ) -> Result<Class, Rejection> {
        let decision = decide(send, arrival, self.door.broker.id == 0, &self.shared.policy);
        let relayed = match (decision, scope) {
            (Decision::Relay { why: Some(why::PAST) }, Scope::Held) => {
                match self.behind_backlog(send, arrival) {
                    Some(messages) => return Ok(Class::Admit(Intent::HoldForOrder(messages))),
                    None => Some(why::PAST),
                }
            }
            (Decision::Relay { why }, _) => why,
            (_, Scope::Skipped) => Some(why::LEFT_ALONE),
            (decision, Scope::Observed) => {
                self.observe(decision, send, arrival);
                Some(why::OBSERVED)
            }
            (Decision::Refuse { code, remark, why }, Scope::Held) => {
                return Err(Rejection { code, why, remark });
            }
            (Decision::Hold { due_ms, kind }, Scope::Held) => {
                return Ok(Class::Admit(match is_half(send) {
                    true => Intent::Prepare { due_ms, kind },
                    false => Intent::Hold(self.messages_of(send, arrival, due_ms, kind)?),
                }));
            }
        };
        if let Some(why) = relayed {
            self.count_relayed(why);
        }
        Ok(Class::Relay)
    }

    pub(super) fn count_relayed(&self, why: &'static str) {
        self.shared.metrics.intercept_relayed.get_or_create(&Why { why }).inc();
    }

    /// The message, if earlier ones of its queue are due and not delivered yet.
    fn behind_backlog(&self, send: &Command, arrival: EpochMs) -> Option<Messages> {
        let (shared, broker) = (&self.shared, &self.door.broker);
        let Decision::Hold { due_ms, kind } = behind_others(send, arrival, &shared.policy)? else {
            return None;
        };
        let ordered = is_ordered(send, &shared.policy.ordered_topics, &shared.ordered.borrow());
        let has_backlog = shared.bound.borrow().refusal(&broker.cluster).is_none()
            && shared.holder.is_leaving(&lane(send, &broker.name, ordered), arrival);
        has_backlog.then(|| self.messages_of(send, arrival, due_ms, kind).ok())?
    }

    /// Records what `--mode hold` would have done.
    fn observe(&self, mut decision: Decision, send: &Command, arrival: EpochMs) {
        let is_half = is_half(send);
        if matches!(decision, Decision::Hold { .. })
            && !is_half
            && let Err(fault) = validate::check(send, &self.door.broker.cluster)
        {
            let remark = format!("invalid message: {fault}");
            decision = Decision::Refuse { code: MESSAGE_ILLEGAL, remark, why: why::ILLEGAL };
        }
        let client = &self.admission.client;
        self.shared.observed.note(client, topic_of(send), &decision, is_half, arrival);
    }
}
