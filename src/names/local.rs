//! Finds and withdraws the messages of a name in this proxy's store.

use std::sync::atomic::Ordering;

use futures_util::future::{join, join_all};
use tokio::time::{Instant, timeout_at};

use super::NameService;
use super::endings::ending_of;
use super::floors::Floor;
use super::report::withdrawn_among;
use super::series::series_result;
use super::table::{NameGuard, hash_of};
use crate::api::changes::Transferred;
use crate::api::names::{
    NameAction, NameResult, NameResults, NameSearch, NameStep, NameWithdrawal, Survivor,
    TopicAndName,
};
use crate::clock::since_boot;
use crate::domain::actor::Actor;
use crate::remoting::message_id;
use crate::store::{Found, KeyQuery, LookupError, Mark, Replacement, unique_key_hash};
use crate::timers::{
    CHANGE_TIMEOUT, MAX_BULK_RECORDS, Operation, SendStage, Target, Timer, TimerState,
    UNSTORED_TIMEOUT, Undecided, check_not_evacuated,
};

/// A name has one message, apart from those of unfinished sends.
const MAX_KEY_HASHES: usize = 16;
/// How long a transfer still counts as running after its end. Longer than any round.
const TRANSFER_MARGIN_MS: i64 = 5_000;

/// The open records of a name, and whether a message may have been missed.
pub(super) type Matches = ([Target; 1], Vec<Found>);

pub(super) fn target_of(of: &TopicAndName) -> Target {
    Target::key(Some(of.topic.as_bytes()), Mark::Name(&of.name).to_word().as_bytes())
}

fn query_of(of: &TopicAndName) -> KeyQuery {
    KeyQuery::name(of.topic.as_bytes(), &of.name)
}

/// No proxy can withdraw a migrated message, so it has its name until it is due.
fn migrated_result(target: &Target, search: NameSearch) -> NameResult {
    let Some(id) = target.migrated.first().map(|it| it.id.0) else { return NameResult::default() };
    let survivor = Survivor { id, stamp: Default::default(), is_protected: true };
    NameResult {
        migrated: Some(id),
        survivor: search.wants_survivor.then_some(survivor),
        ..NameResult::default()
    }
}

/// A message may have been migrated while its withdrawal waited.
fn migrated_id(target: &Target, timers: &[Timer]) -> Option<u64> {
    let is_migrated = |it: &&Timer| match &it.state {
        TimerState::Transferred(to) => Transferred::is_cluster(to),
        _ => false,
    };
    let awaited = timers.iter().find(is_migrated).map(|it| it.id);
    awaited.or(target.migrated.first().map(|it| it.id)).map(|id| id.0)
}

pub(super) fn replacement_of(withdrawal: &NameWithdrawal) -> Replacement {
    Replacement { stamp: withdrawal.below, latest_due_ms: withdrawal.latest_due_ms }
}

impl NameService {
    /// Runs the steps of this proxy's own requests, which are in its table themselves.
    pub(crate) async fn run_here(&self, steps: &[NameStep]) -> NameResults {
        self.run_steps(steps, false).await
    }

    /// A peer's search first marks its name as contended, if a request is using it here.
    pub(crate) async fn run_for_peer(&self, steps: &[NameStep]) -> NameResults {
        self.run_steps(steps, true).await
    }

    async fn run_steps(&self, steps: &[NameStep], is_for_peer: bool) -> NameResults {
        let run = async |NameStep { of, action, intent }: &NameStep| match action {
            NameAction::Find(search) => {
                let is_contended = is_for_peer && self.table.mark_contended(of);
                match intent {
                    Some(intent) => self.find_with_intent(of, *search, intent, is_contended).await,
                    None => self.find_here(of, *search).await.0,
                }
            }
            NameAction::Withdraw(withdrawal) => {
                self.timers.claims.share_named_claim(of.topic.as_bytes());
                let mut result = self.withdraw_here(of, withdrawal, None).await;
                // A concurrent request may have withdrawn the series that had these runs.
                result.history.include(self.recent_runs.get(hash_of(of)));
                result
            }
        };
        let mut results = join_all(steps.iter().map(run)).await;
        // Read the floors after the search, because a message's floor is written before it is
        // removed.
        self.find_floors(steps, &mut results).await;
        self.find_endings(steps, &mut results).await;
        NameResults::new(results)
    }

    /// Searches this proxy's store for the name. Returns the result and the matching records.
    pub(super) async fn find_here(
        &self,
        of: &TopicAndName,
        search: NameSearch,
    ) -> (NameResult, Matches) {
        if search.awaits_commits
            && !self.timers.commits.wait(&[hash_of(of)], UNSTORED_TIMEOUT.get()).await.is_empty()
        {
            return (
                NameResult { has_open_commit: true, ..NameResult::default() },
                Matches::default(),
            );
        }
        // Read the table before the store: if the entry is gone, its withdrawals have finished.
        let running = self.find_running(of);
        let (mut targets, deadline) = ([target_of(of)], Instant::now() + CHANGE_TIMEOUT.get());
        let records = match self.open_records(of, &mut targets, SendStage::Stored, deadline).await {
            Ok(records) => records,
            Err(cause) => return (NameResult::failure(cause), Matches::default()),
        };
        self.timers.check_after_lookup(&mut targets).await;
        let mut result = self.result_of_search(&targets[0], &records, running, search);
        let newest = records.iter().max_by_key(|it| it.held.hold.stamp());
        if search.wants_survivor
            && let Some(newest) = newest
        {
            let lane = &newest.held.hold.lane;
            // Without the lease, a standby may have delivered or cancelled the message.
            if self.journal.as_ref().is_some_and(|journal| journal.may_be_replaced(&lane.broker)) {
                let broker = lane.broker_name();
                result.undecided = Some(format!("the journal on {broker} cannot be written"));
            } else {
                result.survivor = Box::pin(self.as_survivor(newest)).await;
            }
        }
        if search.wants_floor
            && let Some(journal) = &self.journal
            && let Some(newest) = newest
        {
            // This message can make a commit void, so wait for it to be journaled.
            drop(Box::pin(journal.confirm(&newest.held.hold.lane, newest.lsn)).await);
        }
        (result, (targets, records))
    }

    /// What a lookup and its checks have found. `running` must have been read before the lookup.
    pub(super) fn result_of_search(
        &self,
        target: &Target,
        records: &[Found],
        running: NameResult,
        search: NameSearch,
    ) -> NameResult {
        let unique_keys = records.iter().rev().map(|it| &it.held.hold.unique_key);
        let unique_keys = unique_keys.filter(|key| !key.is_empty()).take(MAX_KEY_HASHES);
        let mut result = NameResult {
            pending: records.len(),
            is_due: records.iter().any(|it| self.timers.may_be_in_flight(it)),
            latest_due_ms: records.iter().map(|it| it.held.hold.latest_due_ms()).max().unwrap_or(0),
            highest: records.iter().map(|it| it.held.hold.stamp()).max().unwrap_or_default(),
            key_hashes: unique_keys.map(|key| unique_key_hash(key)).collect(),
            undecided: self.explain_incomplete(target, search.ignores_evacuated),
            ..self.empty_result()
        };
        if search.wants_floor {
            let reschedules = records.iter().filter_map(|it| it.held.hold.rescheduling());
            result.rescheduled_ms = reschedules.map(|it| it.at_ms).max().unwrap_or(0);
        }
        result.include(running);
        result.include(migrated_result(target, search));
        self.include_series(&mut result, records);
        result
    }

    /// The records of the name's messages that are pending or temporarily withdrawn. Stamps order
    /// the sends that have not reached the stage `first`.
    async fn open_records(
        &self,
        of: &TopicAndName,
        targets: &mut [Target; 1],
        first: SendStage,
        deadline: Instant,
    ) -> Result<Vec<Found>, Undecided> {
        let find = async {
            self.timers.check_before_lookup(targets, first, CHANGE_TIMEOUT.get()).await;
            targets[0].check()?;
            let (view, query) = (self.timers.store.current(), query_of(of));
            Ok(view.search_key(&query, MAX_BULK_RECORDS, CHANGE_TIMEOUT.get()).await?.open)
        };
        let found = timeout_at(deadline, find).await.unwrap_or(Err(LookupError::Busy.into()));
        found.map_err(|cause| match self.timers.store.is_key_index_starting() {
            true => LookupError::NotReady.into(),
            false => cause,
        })
    }

    /// Why the name may have a message that no lookup finds.
    fn explain_incomplete(&self, target: &Target, ignores_evacuated: bool) -> Option<String> {
        let checked = target.check().and_then(|()| match ignores_evacuated {
            true => Ok(()),
            false => check_not_evacuated(&self.overrides.snapshot(), &self.peers),
        });
        checked.err().map(|cause| cause.to_string())
    }

    /// `None` unless the message will be delivered, and no broker can have it yet.
    async fn as_survivor(&self, record: &Found) -> Option<Survivor> {
        let timers = &self.timers;
        let hold = &record.held.hold;
        let is_protected = match &self.journal {
            Some(journal) => journal.confirm(&hold.lane, record.lsn).await.is_ok(),
            None => true,
        };
        let is_waiting =
            timeout_at(Instant::now() + CHANGE_TIMEOUT.get(), timers.store.is_unsent(record));
        let is_usable = is_waiting.await == Ok(Ok(true))
            && !hold.is_maybe_sent()
            && !timers.maybe_sent_before_start(record.lsn, hold)
            && timers.expiry_deadline_ms(hold).is_none_or(|at_ms| timers.now_ms() <= at_ms);
        if !is_usable {
            return None;
        }
        Some(Survivor { id: record.held.public_id().0, stamp: hold.stamp(), is_protected })
    }

    /// Stops the earlier sends that are still on their way.
    pub(super) fn begin_withdrawal(&self, name: &NameGuard, withdrawal: &NameWithdrawal) {
        name.raise_floor(withdrawal.below);
        if withdrawal.cause.has_replacement() {
            self.open_halves.remove_up_to(&name.of, withdrawal.below);
        }
        self.timers.recent_changes.record(withdrawal.key_hashes.iter().copied(), since_boot());
    }

    /// With `only_broker`, withdraws only the messages that have this value in their lane.
    pub(super) async fn withdraw_here(
        &self,
        of: &TopicAndName,
        withdrawal: &NameWithdrawal,
        only_broker: Option<&str>,
    ) -> NameResult {
        let deadline = Instant::now() + CHANGE_TIMEOUT.get();
        let name = self.table.enter(of.clone());
        self.begin_withdrawal(&name, withdrawal);
        // Concurrent replaces share one withdrawal. A cancel needs the outcome of each message.
        let is_shared = !withdrawal.cause.is_cancel() && only_broker.is_none();
        let number = if is_shared {
            Some(name.request_replace(replacement_of(withdrawal), &withdrawal.actor))
        } else {
            None
        };
        let Ok(_permit) = timeout_at(deadline, name.withdrawal_permit()).await else {
            return NameResult::undecided(
                "an earlier cancel or replace of this name has not finished",
            );
        };
        let (by, actor, count) = match number.map(|number| name.unserved_replaces(number)) {
            None => (replacement_of(withdrawal), withdrawal.actor.clone(), 0),
            Some(Some(requested)) => requested,
            Some(None) => return self.empty_result(),
        };
        let mut targets = [target_of(of)];
        if only_broker.is_some() {
            targets[0].request = None;
        }
        let mut records =
            match self.open_records(of, &mut targets, SendStage::Queued, deadline).await {
                Ok(records) => records,
                Err(cause) => return NameResult::failure(cause),
            };
        records.retain(|it| it.held.hold.stamp() < by.stamp);
        records.retain(|it| only_broker.is_none_or(|broker| it.held.hold.lane.broker == broker));
        let result =
            self.withdraw_records(of, (targets, records), withdrawal, by, &actor, deadline).await;
        if result.undecided.is_none() && !result.has_moved {
            name.set_served(count);
        }
        result
    }

    /// `records` must be all those below the stamp of `by`.
    pub(super) async fn withdraw_records(
        &self,
        of: &TopicAndName,
        (mut targets, records): Matches,
        withdrawal: &NameWithdrawal,
        by: Replacement,
        actor: &Actor,
        deadline: Instant,
    ) -> NameResult {
        targets[0].stamps_below = Some(by.stamp);
        let is_replace = withdrawal.cause.has_replacement();
        let mut described = Vec::new();
        if withdrawal.wants_report {
            described = Box::pin(self.describe_records(&records)).await;
        }
        let mut timers = Timer::join(records, Vec::new());
        let operation =
            if is_replace { Operation::Replace(by, actor) } else { Operation::Cancel(actor) };
        let apply = self.timers.execute_change(operation, &mut targets, &mut timers, deadline);
        let floor = withdrawal.floor_until_ms.map(|until_ms| Floor {
            of,
            stamp: withdrawal.below,
            until_ms,
        });
        let (stored, ()) = join(self.store_floors(floor.as_slice(), deadline), apply).await;
        let mut result = self.result_of_withdrawal(&targets[0], &timers, is_replace);
        result.undecided = result.undecided.or(stored.err().map(|err| err.to_string()));
        result.withdrawn = withdrawn_among(described, &timers);
        result
    }

    /// What the states of the messages mean after their withdrawal. Counts the withdrawn ones.
    pub(super) fn result_of_withdrawal(
        &self,
        target: &Target,
        timers: &[Timer],
        is_replace: bool,
    ) -> NameResult {
        let ending = timers.iter().filter_map(ending_of).max();
        let mut result = NameResult { ending, ..self.empty_result() };
        if let Some(id) = migrated_id(target, timers) {
            let why = TimerState::migrated().explanation().unwrap_or_default();
            result.late = Some(format!("{}: {why}", message_id::short(id)));
            result.migrated = Some(id);
        }
        self.include_series(&mut result, timers.iter().filter_map(|it| it.record.as_ref()));
        for timer in timers {
            let id = || message_id::short(timer.id.0);
            let explain = || format!("{}: {}", id(), timer.state.explanation().unwrap_or_default());
            match &timer.state {
                TimerState::Cancelled | TimerState::Delivered => {}
                TimerState::MaybeDelivered | TimerState::Ended => result.late = Some(explain()),
                TimerState::Transferred(to) if Transferred::is_cluster(to) => {
                    result.late = Some(explain());
                }
                TimerState::Transferred(_) => result.has_moved = true,
                TimerState::Held
                | TimerState::Rescheduled
                | TimerState::InDoubt(_)
                | TimerState::Changing
                | TimerState::Unknown(_) => result.undecided = Some(explain()),
            }
        }
        // Count only this request's withdrawals. Messages that completed earlier have a history
        // entry.
        let is_own = |it: &&Timer| {
            matches!(it.state, TimerState::Cancelled | TimerState::MaybeDelivered)
                && it.history.is_none()
        };
        let counter = if is_replace { &self.metrics.replaced } else { &self.metrics.cancelled };
        counter.inc_by(timers.iter().filter(is_own).count() as u64);
        let incomplete = || self.explain_incomplete(target, false);
        NameResult { undecided: result.undecided.take().or_else(incomplete), ..result }
    }

    fn include_series<'a>(
        &self,
        result: &mut NameResult,
        records: impl IntoIterator<Item = &'a Found>,
    ) {
        let now_ms = self.timers.now_ms();
        let series = records.into_iter().filter_map(|it| series_result(&it.held.hold, now_ms));
        series.for_each(|it| result.include(it));
    }

    fn empty_result(&self) -> NameResult {
        let handoffs_until_ms = self.timers.handoffs_until_ms.load(Ordering::Acquire);
        let is_transferring = handoffs_until_ms >= self.timers.now_ms() - TRANSFER_MARGIN_MS;
        NameResult { is_transferring, ..NameResult::default() }
    }
}
