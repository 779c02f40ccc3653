//! Cancels a recalled message and its retry copies.
//!
//! A recall selects the messages with its key, chooses the target among them, and only then
//! cancels. Usually the key has one message, and no body is read. In a group, each proxy runs the
//! steps that the coordinator asks for.

pub(super) mod decision;

use tokio::time::Instant;

use self::decision::{Decision, decide, needs_content, shortlist};
use super::change::{RECALL_TIMEOUT, UNSTORED_TIMEOUT};
use super::resolve::{Operation, with_deadline};
use super::target::{SearchScope, Target};
use super::timer::{Timer, TimerState};
use super::{MAX_BULK_RECORDS, MAX_MESSAGES, TimerError, TimerService};
use crate::api::changes::{Outcome, Recall, RecallOutcome, Recalled, Results};
use crate::api::copies::SendIdentity;
use crate::api::recall::{CandidateState, Fit, RecallCandidate, RecallStep};
use crate::clock::EpochMs;
use crate::domain::actor::Actor;
use crate::intercept::delay::{RequestedDelay, parse_level};
use crate::store::{HistoryQuery, HistoryRecord, Hold, KeyQuery, LookupError};

const AMBIGUOUS: &str = "nothing was cancelled, because messages with different content have this \
    unique key and due time; cancel one by its id, or all by their unique key, with the HTTP API";
const CHANGED: &str = "the messages with this unique key changed during the request; retry";
const UNKNOWN_LEVELS: &str = "a message with this unique key has a delay level and was \
    rescheduled, and its broker has not reported its delay levels; retry, or cancel it by its id";
const UNKNOWN_DUE: &str = "a message with this unique key and another due time was cancelled, but \
    the history does not say whether it is the one with this handle";

pub(crate) struct RecallRequest<'a> {
    service: &'a TimerService,
    recall: &'a Recall,
    actor: &'a Actor,
}

/// This proxy's messages with the key of a recall.
struct RecallMatches {
    target: Target,
    timers: Vec<Timer>,
    deadline: Instant,
}

impl<'a> RecallRequest<'a> {
    pub(crate) fn new(service: &'a TimerService, recall: &'a Recall, actor: &'a Actor) -> Self {
        Self { service, recall, actor }
    }

    /// Executes one step of a recall locally. Without a step, executes the whole recall.
    pub(crate) async fn run_here(&self, step: Option<&RecallStep>) -> Result<Recalled, TimerError> {
        let mut matches = self.select().await?;
        if matches.timers.is_empty() {
            let mut results = Results::default();
            matches.target.report(&mut results);
            return Ok(Recalled::new(results, RecallOutcome::Unknown));
        }
        if step.is_some() || matches.timers.len() > 1 {
            Box::pin(self.prepare_comparison(&mut matches)).await?;
        }
        let mut candidates = self.candidates(&matches.timers);
        let chosen = match step {
            Some(RecallStep::Select) => {
                return Ok(Recalled { selected: shortlist(candidates), ..Recalled::default() });
            }
            Some(RecallStep::Cancel(chosen)) => Some(&**chosen),
            None => None,
        };
        // Deciding again shows whether a message has arrived since the selection.
        candidates.splice(..0, chosen.cloned());
        let is_chosen = |target: &RecallCandidate| {
            chosen.is_none_or(|it| {
                it.fit != Fit::Other && it.send.accepted_ms == target.send.accepted_ms
            })
        };
        let has_record = matches.timers.iter().any(|it| it.record.is_some());
        let if_empty = if has_record { RecallOutcome::Mismatch } else { RecallOutcome::Unknown };
        let mut results = match decide(candidates) {
            Decision::NoMatch => Results::default(),
            Decision::Target(target) if is_chosen(&target) => {
                self.cancel_target(&target, matches.timers, matches.deadline).await?
            }
            Decision::Ambiguous if chosen.is_none() => undecided(AMBIGUOUS),
            Decision::Ambiguous | Decision::Target(_) => undecided(CHANGED),
        };
        if let Some(due_ms) = self.recall.due_ms.filter(|_| !results.is_empty()) {
            // The others only share the unique key with the target.
            matches.target.migrated.retain(|it| it.due_ms == due_ms);
        }
        matches.target.report(&mut results);
        Ok(Recalled::new(results, if_empty))
    }

    async fn cancel_target(
        &self,
        target: &RecallCandidate,
        mut timers: Vec<Timer>,
        deadline: Instant,
    ) -> Result<Results, LookupError> {
        match target.fit {
            Fit::Other | Fit::Unknown => {
                timers.retain(|it| self.candidate(it).fit == Fit::Unknown);
                Ok(Box::pin(self.uncertain_results(timers, deadline)).await)
            }
            Fit::Key => {
                self.service.apply(&mut timers, Operation::Cancel(self.actor), deadline).await;
                Ok(self.results_of(&timers))
            }
            Fit::CurrentDue | Fit::OriginalDue => {
                self.cancel_with_copies(target, timers, deadline).await
            }
        }
    }

    fn results_of(&self, cancelled: &[Timer]) -> Results {
        self.service.results_of(
            Operation::Cancel(self.actor),
            &Target::of_recall(self.recall),
            cancelled,
        )
    }

    /// Reports on messages that may or may not be the recall's target. Never reports success.
    async fn uncertain_results(&self, mut timers: Vec<Timer>, deadline: Instant) -> Results {
        self.service.apply(&mut timers, Operation::Inspect, deadline).await;
        let mut results = self.service.results(&timers);
        for result in &mut results.messages {
            if result.outcome == Outcome::Cancelled {
                result.outcome = Outcome::MaybeDelivered;
                result.why = Some(UNKNOWN_DUE.to_owned());
            } else if result.outcome == Outcome::Undecided {
                result.why.get_or_insert_with(|| UNKNOWN_LEVELS.to_owned());
            }
        }
        results
    }

    async fn cancel_with_copies(
        &self,
        target: &RecallCandidate,
        mut timers: Vec<Timer>,
        deadline: Instant,
    ) -> Result<Results, LookupError> {
        let sent = &target.send;
        if sent.content_hash.is_some() {
            let unread = timers.iter_mut().filter(|it| it.content_hash.is_none());
            let unread = unread.filter(|it| {
                may_be_transferred_back(sent, it) || sent.may_be_same_send(&it.send_identity())
            });
            Box::pin(with_deadline(deadline, self.service.read_content_hashes(unread.collect())))
                .await?;
        }
        let is_proven = |timer: &Timer| {
            let RecallCandidate { fit, send, .. } = self.candidate(timer);
            let has_same_content =
                sent.content_hash.is_some() && sent.content_hash == send.content_hash;
            sent.is_same_message(&send)
                || sent.is_proven_copy(&send)
                || (fit == target.fit && has_same_content)
                || may_be_transferred_back(sent, timer)
        };
        let (mut proven, mut possible): (Vec<_>, Vec<_>) = timers.into_iter().partition(is_proven);
        possible.retain(|it| sent.may_be_same_send(&it.send_identity()));
        self.service.apply(&mut proven, Operation::Cancel(self.actor), deadline).await;
        let mut results = self.results_of(&proven);
        let Results { messages, transferred, .. } = self.service.results_of_copies(sent, &possible);
        results.transferred.extend(transferred);
        for copy in messages {
            match results.messages.first_mut() {
                Some(original) => original.include_copy(&copy),
                // The original is at another proxy, which reports on it.
                None => results.messages.push(copy),
            }
        }
        Ok(results)
    }

    // === This proxy's messages with the key, and how well each fits ===

    async fn select(&self) -> Result<RecallMatches, TimerError> {
        let deadline = Instant::now() + RECALL_TIMEOUT.get();
        let mut targets = [Target::of_recall(self.recall)];
        self.service.begin_change(&mut targets, UNSTORED_TIMEOUT.get()).await;
        // The choice needs every match.
        targets[0].check()?;
        let timers = with_deadline(deadline, self.with_unique_key()).await?;
        targets[0].search_scope = SearchScope::of_send(&timers);
        // Record and check it now, because the chosen message may be at another proxy.
        self.service
            .execute_change(Operation::Cancel(self.actor), &mut targets, &mut [], deadline)
            .await;
        let [target] = targets;
        if timers.iter().all(|it| it.record.is_none()) {
            target.check()?;
        }
        Ok(RecallMatches { target, timers, deadline })
    }

    /// Finds out the states, and the content of the messages that a decision compares.
    async fn prepare_comparison(
        &self,
        RecallMatches { timers, deadline, .. }: &mut RecallMatches,
    ) -> Result<(), LookupError> {
        self.service.apply(timers, Operation::Inspect, *deadline).await;
        let candidates = self.candidates(timers);
        let best = candidates.iter().map(|it| it.fit).max().unwrap_or_default();
        let compared = timers.iter_mut().zip(candidates);
        let compared = compared.filter(|(_, it)| needs_content(it.fit, it.state, best));
        let compared = compared.map(|(timer, _)| timer).collect();
        with_deadline(*deadline, self.service.read_content_hashes(compared)).await
    }

    /// Whether the message has what the recall says about its target.
    pub(super) fn is_target(&self, timer: &Timer) -> bool {
        // The usual case needs no decoding.
        let is_as_sent = timer.first_record().is_some_and(|hold| {
            Some(hold.due_ms) == self.recall.due_ms
                && self.recall.broker.iter().all(|it| hold.has_had_broker(it))
        });
        is_as_sent || self.recall.due_ms.is_none() || self.candidate(timer).fit >= Fit::CurrentDue
    }

    fn candidates(&self, timers: &[Timer]) -> Vec<RecallCandidate> {
        timers.iter().map(|it| self.candidate(it)).collect()
    }

    fn candidate(&self, timer: &Timer) -> RecallCandidate {
        let mut send = SendIdentity { unique_key: None, ..timer.send_identity() };
        let record = timer.record.as_ref();
        // Only the first record has the original due time, so derive it from the delay level.
        if let Some((record, level)) = record.zip(send.level.as_ref())
            && record.lsn.0 != timer.id.0
        {
            send.sent_due_ms = self.due_by_level(&record.held.hold, level);
        }
        let is_for_broker = record
            .zip(self.recall.broker.as_ref())
            .is_none_or(|(record, broker)| record.held.hold.has_had_broker(broker));
        let fit = if is_for_broker { fit_of(self.recall, &send) } else { Fit::Other };
        let state = match &timer.state {
            state if state.may_be_held() => CandidateState::Pending,
            TimerState::Cancelled => CandidateState::Cancelled,
            TimerState::Transferred(_) => CandidateState::Transferred,
            _ => CandidateState::Late,
        };
        RecallCandidate { fit, state, send }
    }

    /// The due time that a message with this level got. `None` if the table is not known.
    fn due_by_level(&self, hold: &Hold, level: &str) -> Option<EpochMs> {
        let delay_levels_ms = (self.service.settings.delay_levels)(hold.lane.broker_name())?;
        match parse_level(level.as_bytes(), hold.accepted_ms, &delay_levels_ms) {
            RequestedDelay::Later { due_ms, .. } => Some(due_ms),
            _ => None,
        }
    }

    /// Finds the messages with the recall's key. Skips history entries that cannot affect it.
    async fn with_unique_key(&self) -> Result<Vec<Timer>, LookupError> {
        let (topic, query) = (&self.recall.topic, query_of(self.recall));
        let view = self.service.store.current();
        let candidates = view.search_key(&query, MAX_MESSAGES, RECALL_TIMEOUT.get()).await?;
        let timers = Timer::join(candidates.into_records(), Vec::new());
        let targets = timers.iter().filter(|it| self.is_target(it));
        let targets: Vec<_> = targets.map(|it| self.candidate(it).send).collect();
        let mut history = if targets.is_empty() || self.service.has_recent_transfers() {
            self.history_of_key(&timers).await?
        } else {
            let latest_ms = self.service.settings.attempts.recent_ms();
            self.service
                .in_history(targets.iter().filter(|it| it.earliest_copy_ms() <= latest_ms))
                .await?
        };
        history.retain(|it| it.details.as_ref().is_some_and(|details| details.topic == topic));
        Ok(Timer::join(timers.into_iter().filter_map(|it| it.record).collect(), history))
    }

    /// Returns the history of the recall's key. If there are too many entries, returns only those
    /// near the due times of the recall and of `timers`.
    async fn history_of_key(&self, timers: &[Timer]) -> Result<Vec<HistoryRecord>, LookupError> {
        let with_key = || HistoryQuery::default().or_key(None, self.recall.key.as_bytes());
        let newest =
            self.service.store.current().query_history(with_key(), MAX_MESSAGES + 1).await?;
        if newest.len() <= MAX_MESSAGES {
            return Ok(newest);
        }
        let named = self.recall.due_ms.map(SendIdentity::due_at);
        let sends: Vec<_> = timers.iter().map(Timer::send_identity).chain(named).collect();
        match SendIdentity::all_copy_due_times(&sends) {
            Some(due_ms) => {
                self.service.query_full_history(with_key().due_in(due_ms), MAX_BULK_RECORDS).await
            }
            None => Ok(newest),
        }
    }
}

/// The result if the candidates of the group do not show which message is meant.
pub(crate) fn ambiguous_recall() -> Recalled {
    Recalled::new(undecided(AMBIGUOUS), RecallOutcome::Unknown)
}

fn undecided(why: &str) -> Results {
    Results::without_id(Outcome::Undecided, Some(why.to_owned()))
}

/// Whether `timer` may be the message `sent`, transferred back from a proxy that rescheduled it.
fn may_be_transferred_back(sent: &SendIdentity, timer: &Timer) -> bool {
    let has_other_content = timer.content_hash.zip(sent.content_hash).is_some_and(|(a, b)| a != b);
    timer.has_changed_owner() && timer.accepted_ms == sent.accepted_ms && !has_other_content
}

pub(super) fn query_of(Recall { topic, key, .. }: &Recall) -> KeyQuery {
    KeyQuery::id_or_unique_key(None, Some(topic.as_bytes()), key.as_bytes())
}

/// How well a message fits the recall, assuming that the broker matches.
fn fit_of(recall: &Recall, send: &SendIdentity) -> Fit {
    let Some(due_ms) = recall.due_ms else { return Fit::Key };
    let has_handle = recall.broker.is_some();
    // The table of levels may have changed since the send.
    let is_original_certain = send.sent_due_ms.is_some() && send.level.is_none();
    if send.sent_due_ms == Some(due_ms) {
        Fit::OriginalDue
    } else if send.due_ms == due_ms && !(has_handle && is_original_certain) {
        Fit::CurrentDue
    } else if !has_handle {
        Fit::Key
    } else if send.sent_due_ms.is_none() && send.accepted_ms <= due_ms {
        Fit::Unknown
    } else {
        Fit::Other
    }
}
