//! Handles the requests that [`super::inbound`] decodes: classify, pass the request gate, admit,
//! execute, respond.
//!
//! If the gate has room and admission needs only cached data, all of this happens inside the read
//! loop. Otherwise the request continues elsewhere, and the connection keeps relaying.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt;
use tokio::time::Instant;

use super::classify::{Intent, RequestClass};
use super::context::{LocalResponse, RequestContext};
use super::late_sends::SendTime;
use super::local_requests::ClientRequest;
use super::local_requests::consumer_list::without_repeated_consumers;
use super::named_send::reject_unheld;
use super::response_queue::Reservation;
use crate::admission::{AdmissionAction, Admitted, HoldScope, Rejection, topic_of};
use crate::api::names::TopicAndName;
use crate::clock::EpochMs;
use crate::intercept::decide::is_half;
use crate::intercept::half_message::rewrite_half;
use crate::intercept::schedule::{NameMode, Naming, Schedule};
use crate::journal::SendRefusal;
use crate::metrics::why;
use crate::peers::claims::Usage;
use crate::remoting::code::response::{SERVICE_NOT_AVAILABLE, SYSTEM_BUSY};
use crate::remoting::command::Command;
use crate::remoting::send::Send as SendView;
use crate::timers::{NOTHING_STORED, text};
use crate::upstream::capabilities::Capability;
use crate::upstream::settings::config_cache::ConfigState;
use crate::util::deadline::Deadline;
use crate::util::slowdown::RequestTimeout;

/// A request that has less time left does not start to write.
pub(super) const WRITE_RESERVE: RequestTimeout = RequestTimeout::from_millis(100);
const TOO_LATE: &str = "the request has waited for too long";

/// The frame to write to the broker for a request.
pub(super) enum Forward {
    /// The original frame.
    Unchanged,
    /// A half message with a delay: this request, or else the original frame.
    DelayedHalf(Option<Command>),
}

/// A request that goes to the broker after all.
pub(super) type Forwarded = (Forward, Command, Reservation);

/// A request that the proxy handles itself, before any work. It is large, so the steps pass it boxed.
pub(super) struct ClassifiedRequest {
    pub(super) request: Command,
    pub(super) intent: Intent,
    pub(super) send_time: Option<SendTime>,
    pub(super) deadline: Deadline,
    pub(super) reservation: Reservation,
}

impl ClassifiedRequest {
    /// The deadline for the gate and for admission.
    pub(super) fn start_deadline(&self) -> Deadline {
        self.deadline.leaving(WRITE_RESERVE)
    }
}

/// A request that has passed through admission.
pub(super) struct AdmissionDecision {
    pub(super) classified: Box<ClassifiedRequest>,
    /// `Ok(None)`: relay the request to the broker instead.
    pub(super) result: Result<Option<Admitted>, Rejection>,
}

impl AdmissionDecision {
    /// False if the request is rejected, or goes to the broker.
    fn starts_work(&self) -> bool {
        matches!(self.result, Ok(Some(_)))
            && !matches!(self.classified.intent, Intent::Prepare { .. })
    }
}

impl RequestContext {
    /// Returns what the caller has to write to the broker, if anything. `has_backlog` says whether
    /// requests have been waiting in the socket for some time.
    pub(super) fn handle(
        self: &Arc<Self>,
        request: Command,
        arrival: EpochMs,
        deadline: Deadline,
        reservation: Reservation,
        has_backlog: bool,
    ) -> Option<Forward> {
        let class = self.classify(&request, arrival, || self.check_overload(&request, arrival));
        // The session reports relayed requests itself.
        if let Ok(
            RequestClass::EndTransaction | RequestClass::ConsumerList | RequestClass::SendBack(_),
        ) = class
        {
            self.throttle.on_other_traffic(Instant::now());
        }
        let intent = match class {
            Ok(RequestClass::Admit(intent)) => intent,
            Ok(RequestClass::Relay) => return Some(Forward::Unchanged),
            Ok(RequestClass::EndTransaction) => {
                self.end_transaction(request, reservation);
                return None;
            }
            Ok(RequestClass::ConsumerList) => {
                self.respond_later(request, reservation, |request| async move {
                    (request.forward().await.map(without_repeated_consumers), None)
                });
                return None;
            }
            Ok(RequestClass::SendBack(send_back)) => {
                self.respond_later(request, reservation, |request| async move {
                    (request.send_back(send_back).await, None)
                });
                return None;
            }
            Err(rejection) => {
                self.reject(&request, &rejection, reservation);
                return None;
            }
        };
        // Estimate the send time now: the connection may be drained before admission finishes.
        let may_be_held = matches!(intent, Intent::Hold(_) | Intent::AwaitLevels { .. });
        let send_time = if may_be_held { self.send_time(&request, arrival) } else { None };
        // Clients wait much longer for a lookup, which changes nothing.
        let is_awaited = !request.is_oneway() && !matches!(intent, Intent::Read);
        let deadline = if is_awaited { deadline } else { Deadline::NONE };
        let classified =
            Box::new(ClassifiedRequest { request, intent, send_time, deadline, reservation });
        let (forward, ..) = self.start(self.pass_gate(classified, arrival, has_backlog)?)?;
        Some(forward)
    }

    /// Starts a request that has passed the gate. Hands it back if it goes to the broker at once.
    pub(super) fn start(self: &Arc<Self>, classified: Box<ClassifiedRequest>) -> Option<Forwarded> {
        let topic = topic_of(&classified.request).clone();
        let mut deciding = Box::pin(Arc::clone(self).decide(classified));
        if self.sequencer.is_idle(&topic)
            && let Poll::Ready(mut decided) =
                deciding.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            if !decided.starts_work() {
                decided.classified.reservation.permit.ignore_latency();
            }
            return self.execute(decided);
        }
        let (position, this) = (self.sequencer.enqueue(&topic), Arc::clone(self));
        self.spawn(async move {
            let Some(decided) = this.fence.guard(deciding).await else { return };
            let executed = this.sequencer.run(position, || this.execute(decided));
            if let Some(forwarded) = executed.await {
                this.forward_later(forwarded);
            }
        });
        None
    }

    /// The read loop has moved on, so the request goes over the proxy's own connection.
    pub(super) fn forward_later(self: &Arc<Self>, (forward, original, reservation): Forwarded) {
        let request = match forward {
            Forward::DelayedHalf(Some(changed)) => changed,
            Forward::DelayedHalf(None) | Forward::Unchanged => original,
        };
        self.respond_later(request, reservation, |request| async move {
            (request.forward().await, None)
        });
    }

    async fn decide(self: Arc<Self>, mut classified: Box<ClassifiedRequest>) -> AdmissionDecision {
        let deadline = classified.start_deadline();
        let ClassifiedRequest { request, intent, send_time, .. } = &mut *classified;
        let (request, send_time) = (&*request, *send_time);
        if let Intent::AwaitLevels { arrival } = *intent {
            let class = Box::pin(self.classify_with_levels(request, arrival, deadline)).await;
            match class {
                Ok(RequestClass::Admit(next)) => *intent = next,
                other => return AdmissionDecision { result: other.map(|_| None), classified },
            }
        }
        let mut result = self.admit(request, intent, deadline).await;
        if matches!(result, Ok(Some(_)))
            && let Err(rejection) = self.claim_topic(request, intent, deadline).await
        {
            result = Err(rejection);
        }
        if let (Ok(Some(_)), Intent::Hold(messages)) = (&result, &mut *intent)
            && let Some(time) = send_time.filter(|time| self.may_be_overtaken(request, *time))
            && let Err(rejection) = self.check_late(request, messages, time)
        {
            result = Err(rejection);
        }
        if let (Ok(Some(_)), Intent::Prepare { named, stamp, .. }) = (&result, &mut *intent)
            && let Some(send) = named.take()
        {
            let names = self.shared.parts.requests.names();
            match Box::pin(names.stamp_half_message(*send, deadline)).await {
                Ok(issued) => *stamp = Some(issued),
                Err(cause) => {
                    result = Err(Rejection::unavailable(format!("{cause}{NOTHING_STORED}")))
                }
            }
        }
        AdmissionDecision { classified, result }
    }

    /// Waits briefly for the broker's level table, and classifies the send with it.
    async fn classify_with_levels(
        &self,
        send: &Command,
        arrival: EpochMs,
        deadline: Deadline,
    ) -> Result<RequestClass, Rejection> {
        self.admission.admit(send, AdmissionAction::ReadLevels, deadline).await?;
        let is_single =
            SendView::of(&send.header).is_some_and(|it| !it.is_batch()) && !is_half(send);
        match self.admission.policy(&self.shared.parts.policy) {
            // The send has already passed the request gate.
            Ok(_) => self.classify(send, arrival, || Ok(())),
            // Rejecting a one-way send would lose it, so let the broker apply its own table.
            Err(_) if send.is_oneway() && is_single => {
                self.count_relayed(why::LEVELS_OFF);
                Ok(RequestClass::Relay)
            }
            Err(rejection) => Err(rejection),
        }
    }

    async fn admit(
        &self,
        request: &Command,
        intent: &Intent,
        deadline: Deadline,
    ) -> Result<Option<Admitted>, Rejection> {
        let action = match intent {
            Intent::Hold(messages) | Intent::HoldForOrder(messages) => messages.action(request),
            Intent::CheckNames(messages) => {
                let namings = messages.namings().collect();
                if !Box::pin(self.must_apply_names(request, namings, deadline)).await? {
                    return Ok(None);
                }
                let admitted =
                    self.admission.admit(request, AdmissionAction::Cancel, deadline).await?;
                return match messages.action(request) {
                    AdmissionAction::Cancel => Ok(Some(admitted)),
                    _ => Err(reject_unheld()),
                };
            }
            Intent::Prepare { .. } => self.check_store().map(|()| AdmissionAction::Prepare)?,
            Intent::AwaitLevels { .. } => {
                return Err(Rejection::unavailable("the broker has not reported its delay levels"));
            }
            Intent::Read => AdmissionAction::Read,
            Intent::Cancel => {
                if self.admission.scope(topic_of(request)) != HoldScope::Held
                    && !Box::pin(self.holds_target(request, deadline)).await?
                {
                    return Ok(None);
                }
                AdmissionAction::Cancel
            }
        };
        let is_hold = matches!(action, AdmissionAction::Hold { .. });
        let mut result = self.admission.admit(request, action, deadline).await;
        if result.is_ok() && (is_hold || matches!(action, AdmissionAction::Prepare)) {
            result = self.check_quota(request, intent, deadline).await.and(result);
        }
        if let (Ok(_), Intent::Prepare { .. }) = (&result, intent)
            && let Some(journal) = &self.shared.parts.journal
        {
            journal.serve_cluster_of(&self.port.broker.name);
        }
        match result {
            Ok(admitted) if is_hold => {
                self.await_journal(request, deadline).await.map(|()| Some(admitted))
            }
            result => result.map(Some),
        }
    }

    async fn holds_target(&self, cancel: &Command, deadline: Deadline) -> Result<bool, Rejection> {
        let found = deadline.limit(pin!(self.shared.parts.requests.holds_target(cancel))).await;
        found.ok_or_else(|| Rejection::timed_out("the disk"))?.map_err(Rejection::unavailable)
    }

    /// Rejects a named send while a proxy that is not a peer has messages of its topic.
    async fn claim_topic(
        &self,
        request: &Command,
        intent: &Intent,
        deadline: Deadline,
    ) -> Result<(), Rejection> {
        let usage = match intent {
            Intent::Hold(it) | Intent::HoldForOrder(it) | Intent::CheckNames(it) => {
                match (it.named.is_some(), it.only_cancels()) {
                    (true, true) => Usage::NamedChange,
                    (true, false) => Usage::NamedHold,
                    (false, true) => return Ok(()),
                    (false, false) => Usage::Hold,
                }
            }
            Intent::Prepare { named: Some(_), .. } => Usage::NamedTransaction,
            Intent::Prepare { named: None, .. } => Usage::Hold,
            Intent::AwaitLevels { .. } | Intent::Read | Intent::Cancel => return Ok(()),
        };
        let claims = &self.shared.parts.requests.timers().claims;
        let claimed = deadline.limit(pin!(claims.claim(topic_of(request), usage))).await;
        let claimed = claimed.ok_or_else(|| Rejection::timed_out("a broker or another proxy"))?;
        let Err(shared) = claimed else { return Ok(()) };
        if !request.is_oneway() {
            let remark = format!("{shared}{NOTHING_STORED}");
            return Err(Rejection::new(SYSTEM_BUSY, why::UNAVAILABLE, remark));
        }
        // Rejecting a one-way send would lose it, and nothing is confirmed to its producer.
        if usage != Usage::NamedChange {
            claims.share_named_claim(topic_of(request));
        }
        Ok(())
    }

    /// Rejects a send that is known not to reach the journal in time.
    async fn await_journal(&self, send: &Command, deadline: Deadline) -> Result<(), Rejection> {
        let Some(journal) = &self.shared.parts.journal else { return Ok(()) };
        let admitted = deadline.limit(pin!(journal.admit_send(&self.port.broker.name, send))).await;
        admitted.ok_or_else(|| Rejection::timed_out("the journal"))?.map_err(
            |refusal| match refusal {
                SendRefusal::PeerServes => Rejection::unavailable(format!(
                    "this proxy cannot write its journal; try another one{NOTHING_STORED}"
                )),
                // With this code, the client tries another broker.
                SendRefusal::Unwritable(cause) => {
                    let remark = format!("{cause}{NOTHING_STORED}");
                    Rejection::new(SERVICE_NOT_AVAILABLE, why::UNAVAILABLE, remark)
                }
            },
        )
    }

    /// Rejects a half message that could not be held if it were committed now.
    fn check_store(&self) -> Result<(), Rejection> {
        let index_failed = self.shared.parts.requests.store().key_index_failed();
        let remark = match self.shared.hold_error(&self.port.broker.cluster) {
            Some(err) => err.to_string(),
            None if index_failed => "delayed transactions are unavailable while the proxy rebuilds its key index; retry later".to_owned(),
            None => return Ok(()),
        };
        Err(Rejection::new(SYSTEM_BUSY, why::HALF, remark))
    }

    /// Acts on a decision. Hands the request back if it goes to the broker.
    pub(super) fn execute(
        self: &Arc<Self>,
        AdmissionDecision { classified, mut result }: AdmissionDecision,
    ) -> Option<Forwarded> {
        if !matches!(result, Ok(None)) && classified.start_deadline().has_passed() {
            result = result
                .and_then(|_| Err(Rejection::unavailable(format!("{TOO_LATE}{NOTHING_STORED}"))));
        }
        let ClassifiedRequest { request, intent, deadline, reservation, .. } = *classified;
        match (result, intent) {
            (Err(_), Intent::HoldForOrder(_)) => {
                self.count_relayed(why::PAST);
                return Some((Forward::Unchanged, request, reservation));
            }
            (Err(rejection), _) => self.reject(&request, &rejection, reservation),
            (Ok(None), _) | (Ok(Some(_)), Intent::AwaitLevels { .. }) => {
                return Some((Forward::Unchanged, request, reservation));
            }
            (
                Ok(Some(admitted)),
                Intent::Hold(mut messages)
                | Intent::HoldForOrder(mut messages)
                | Intent::CheckNames(mut messages),
            ) => {
                let announced = std::mem::take(&mut messages.announced);
                self.hold(&request, messages, &admitted, deadline, reservation);
                // From here on, cancels find the messages in the store's queue.
                drop(announced);
            }
            (
                Ok(Some(Admitted { signer, config })),
                Intent::Prepare { due_ms, kind, stamp, .. },
            ) => {
                let ignores_timers = match &config {
                    ConfigState::Current(config) => config.kind.has(Capability::IgnoresTimers),
                    ConfigState::LastKnown(_) | ConfigState::Unknown => false,
                };
                self.shared.parts.requests.commits.note_delayed_half(&request);
                let mut half = rewrite_half(&request, kind, due_ms, ignores_timers, stamp);
                if let (Some(account), Some(grant)) = (&self.admission.acl.account, signer.grant())
                {
                    account.sign(half.get_or_insert_with(|| request.clone()), grant);
                }
                return Some((Forward::DelayedHalf(half), request, reservation));
            }
            (Ok(Some(_)), Intent::Cancel) => self.cancel(request, deadline, reservation),
            (Ok(Some(admitted)), Intent::Read) => {
                self.respond_later(request, reservation, |request| {
                    request.lookup(admitted).map(|(response, permit)| (Some(response), permit))
                });
            }
        }
        None
    }

    fn end_transaction(self: &Arc<Self>, request: Command, reservation: Reservation) {
        if !request.is_oneway() {
            self.respond_later(request, reservation, |request| {
                request.end_transaction().map(|response| (Some(response), None))
            });
        } else if let Ok(request) = self.client_request(request) {
            // Release the reservation at once, so that slow commits do not block the connection.
            self.spawn(request.end_transaction().map(drop));
        }
    }

    /// Hands the command back while the broker has no address, which also ends the session.
    fn client_request(&self, command: Command) -> Result<ClientRequest, Box<Command>> {
        let Some(address) = self.port.target.borrow().clone() else { return Err(command.into()) };
        let shared = Arc::clone(&self.shared.parts.requests);
        let admission = Arc::clone(&self.admission);
        let store_host = SocketAddr::new(self.host, self.port.port);
        Ok(ClientRequest { shared, command, admission, address, store_host })
    }

    fn respond_later<F: Future<Output = LocalResponse> + Send + 'static>(
        self: &Arc<Self>,
        request: Command,
        reservation: Reservation,
        work: impl FnOnce(ClientRequest) -> F,
    ) {
        let (this, is_oneway) = (Arc::clone(self), request.is_oneway());
        let work = match self.client_request(request) {
            Ok(request) => work(request),
            Err(request) => {
                let rejection = Rejection::unavailable("the broker has no address");
                return self.reject(&request, &rejection, reservation);
            }
        };
        self.spawn(async move {
            let (response, lookup_permit) = work.await;
            drop(reservation.budget);
            let response = if is_oneway { None } else { response };
            this.respond((response, lookup_permit), reservation.permit);
        });
    }

    /// P21: rejects a request for a topic at its quota, unless it cancels a message or has a name that
    /// may be pending. Rejecting a heartbeat would deliver the timeout that it replaces.
    async fn check_quota(
        &self,
        request: &Command,
        intent: &Intent,
        deadline: Deadline,
    ) -> Result<(), Rejection> {
        let requests = &self.shared.parts.requests;
        let topic = topic_of(request);
        let Err(rejection) = requests.check_quota(topic) else { return Ok(()) };
        let namings: Vec<Naming> = match intent {
            Intent::Hold(messages) if messages.has_recalls() => return Ok(()),
            Intent::Hold(messages) => messages.namings().cloned().collect(),
            _ => Vec::from_iter(Schedule::of_transaction(request.header.properties()).naming),
        };
        if namings.iter().any(|it| it.mode == NameMode::Cancel) {
            return Ok(());
        }
        let of = |it: Naming| TopicAndName { topic: text(topic), name: it.name };
        let names: Vec<_> = namings.into_iter().map(of).collect();
        match names.is_empty()
            || matches!(Box::pin(requests.names().has_pending(names, deadline)).await, Ok(false))
        {
            true => Err(rejection),
            false => Ok(()),
        }
    }
}
