//! The steps of every cancel, replace and reschedule. A route adds only its selection.
//!
//! ```text
//! begin_change ─► the route selects ─► execute_change ─► results_of
//! ```

use std::time::Duration;

use futures_util::future::{OptionFuture, join3};
use tokio::time::Instant;

use super::TimerService;
use super::completeness::{SendStage, topics_for_claims};
use super::resolve::Operation;
use super::target::{SearchScope, Target};
use super::timer::{Timer, TimerState};
use crate::api::changes::{MessageResult, Outcome, Results, Transferred};
use crate::api::copies::SendIdentity;
use crate::clock::since_boot;
use crate::domain::ending::EndedAs;
use crate::remoting::message_id;
use crate::store::KeyChange;
use crate::util::slowdown::RequestTimeout;

/// Shorter than the clients' timeout of 3 s.
pub(crate) const RECALL_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(2_500);
/// How long a request waits for a matching send that is being committed or stored.
pub(crate) const UNSTORED_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(600);

const REPLACED_SERIES: &str =
    "a later send has replaced this series, and may still be running; address it by its name";

fn mark_replaced_series(result: &mut MessageResult) {
    result.outcome = result.outcome.max(Outcome::MaybeDelivered);
    result.why = Some(REPLACED_SERIES.to_owned());
}

impl TimerService {
    /// Covers the sends that are not stored yet. Those in the network are rejected on arrival.
    pub(super) async fn begin_change(&self, targets: &mut [Target], max_wait: Duration) {
        self.recent_changes.record(targets.iter().filter_map(|it| it.key_hash), since_boot());
        self.check_before_lookup(targets, SendStage::Received, max_wait).await;
    }

    /// Applies the operation to the selected messages, and checks the selection meanwhile.
    pub(crate) async fn execute_change(
        &self,
        operation: Operation<'_>,
        targets: &mut [Target],
        selected: &mut [Timer],
        deadline: Instant,
    ) {
        let topics = topics_for_claims(targets, selected);
        // The proxies that this standby responds for may have unjournaled messages.
        let recorded = OptionFuture::from(self.store.record_changes(&|| {
            // A record says "cancel" or gives a due time, so it cannot describe a shift.
            let targets = targets.iter().filter(|_| !matches!(operation, Operation::Shift(..)));
            let requests = targets.filter_map(|it| Some(it.scope.restrict(it.request?, &topics)));
            let change = |request| KeyChange { request, new_due_ms: operation.new_due_ms() };
            requests.flatten().map(change).collect()
        }));
        let check = async {
            self.check_after_lookup(targets).await;
            self.check_not_shared(targets, &topics).await;
        };
        join3(check, self.apply(selected, operation, deadline), recorded).await;
        self.cancel_saved_matches(targets, operation, deadline).await;
    }

    /// The results of a change. They are undecided if the target may have further messages.
    pub(super) fn results_of<'a>(
        &self,
        operation: Operation<'_>,
        target: &Target,
        timers: impl IntoIterator<Item = &'a Timer>,
    ) -> Results {
        let mut results = Results::default();
        let is_selection = matches!(target.search_scope, SearchScope::Topic(_));
        let mut is_replaced_series = true;
        for timer in timers {
            is_replaced_series &= target.is_replaced_series(timer);
            // Such a selection does not include the copies, so a second stage needs their identity.
            let is_original = timer.has_id(target.id) || is_selection;
            let new_due_ms = match timer.state {
                TimerState::Rescheduled => operation.new_due_ms(),
                _ => None,
            };
            let ended_ms =
                timer.history.as_ref().filter(|_| is_selection).map(|it| it.ending.at_ms);
            let send =
                is_original.then(|| SendIdentity { new_due_ms, ended_ms, ..timer.send_identity() });
            let earlier = results.messages.len();
            self.add_result(operation, timer, send, &mut results);
            // A selection does not include the successor, which was sent after its preview.
            if is_selection && timer.is_replaced_series() {
                results.messages[earlier..].iter_mut().for_each(mark_replaced_series);
            }
        }
        if is_replaced_series {
            results.messages.iter_mut().for_each(mark_replaced_series);
        }
        target.report(&mut results);
        results
    }

    pub(super) fn results<'a>(&self, timers: impl IntoIterator<Item = &'a Timer>) -> Results {
        self.results_of(Operation::Inspect, &Target::default(), timers)
    }

    fn add_result(
        &self,
        operation: Operation<'_>,
        timer: &Timer,
        send: Option<SendIdentity>,
        results: &mut Results,
    ) {
        let id = message_id::short(timer.id.0);
        let outcome = match &timer.state {
            TimerState::Cancelled => Outcome::Cancelled,
            TimerState::Rescheduled => Outcome::Rescheduled,
            TimerState::Delivered => Outcome::Delivered,
            TimerState::MaybeDelivered | TimerState::Ended => Outcome::MaybeDelivered,
            TimerState::Held
            | TimerState::InDoubt(_)
            | TimerState::Changing
            | TimerState::Unknown(_) => Outcome::Undecided,
            TimerState::Transferred(to) if Transferred::is_cluster(to) => Outcome::MaybeDelivered,
            TimerState::Transferred(to) => {
                // History files outlive `--history`, and the new owner's entry may have expired.
                if timer
                    .history
                    .as_ref()
                    .is_some_and(|it| it.ending.at_ms >= self.history_start_ms())
                {
                    let accepted_ms = (!timer.id.is_unique()).then_some(timer.accepted_ms);
                    results.transferred.push(Transferred { id, to: to.clone(), accepted_ms });
                }
                return;
            }
        };
        // A bulk cancel has one list per line, nearly always with one entry.
        results.messages.reserve_exact(usize::from(results.messages.is_empty()));
        results.messages.push(MessageResult {
            id,
            outcome,
            at: timer.ended_at(),
            delivered: timer.delivered(),
            why: timer.explanation(operation),
            accepted_ms: Some(timer.accepted_ms),
            forgotten: timer.state == TimerState::Ended,
            replaced: timer.ended_as() == Some(EndedAs::Replaced),
            series: timer.series_name().map(Box::new),
            series_ended: timer.is_cancelled_series(operation),
            send: send.map(Box::new),
            ..MessageResult::default()
        });
    }
}
