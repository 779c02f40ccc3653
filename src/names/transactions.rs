//! Commits a named transaction. It is ordered among the requests for its name by its half message,
//! because the application cannot see when its commit arrives.

use std::time::Duration;

use anyhow::bail;
use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout_at};

use super::NameService;
use super::floors::Floor;
use super::report::log_ended_series;
use super::stamp_bound::is_in_future;
use crate::api::changes::{Outcome as ChangeOutcome, Results};
use crate::api::names::{
    NameAction, NameResult, NameSearch, NameStep, NameWithdrawal, TopicAndName, WithdrawalCause,
};
use crate::clock::EpochMs;
use crate::domain::actor::Actor;
use crate::domain::stamp::Stamp;
use crate::store::{CHECK_BACK_WINDOWS_MS, Hold, HoldError, LookupError, Outcome};
use crate::timers::{CHANGE_TIMEOUT, check_not_evacuated};
use crate::util::deadline::Deadline;

/// Well above 3 s, the time after a half message within which its commit counts as prompt.
const HALF_ENTRY_LIFETIME: Duration = Duration::from_secs(10);

const VOIDED: &str = "a transaction with this name has not been committed, and is now void";

const FIND_HIGHEST: NameAction = NameAction::Find(NameSearch {
    wants_survivor: false,
    awaits_commits: false,
    ignores_evacuated: true,
    wants_floor: true,
    wants_ending: false,
});

/// What a commit has done with its named message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum NamedCommit {
    /// An earlier commit or process has handled it.
    #[default]
    Unknown,
    /// A later request has replaced or cancelled it.
    Void,
    Held {
        latest_due_ms: EpochMs,
    },
}

/// When the floor of a cancel expires. It must outlast the check-backs of all earlier half
/// messages. It allows for a long broker outage only while named transactions are in use.
pub(super) fn floor_until_ms(now_ms: EpochMs, found: &NameResult) -> EpochMs {
    let [usual_ms, longest_ms] = CHECK_BACK_WINDOWS_MS;
    let latest_half_ms = (found.latest_half / 1_000).cast_signed().min(now_ms);
    (now_ms + usual_ms).max(latest_half_ms + longest_ms)
}

impl NameService {
    /// Voids the open transactions of these names. Every proxy runs this for a cancel over HTTP.
    /// Returns the results that each name gets if no message matches.
    pub(crate) async fn cancel_transactions(
        &self,
        topic: &str,
        names: &[&str],
    ) -> Result<Vec<Option<Results>>, LookupError> {
        let now_ms = self.timers.now_ms();
        let of = |name: &&str| TopicAndName { topic: topic.into(), name: (*name).into() };
        let entries: Vec<_> = names.iter().map(|name| self.table.enter(of(name))).collect();
        let floors = Vec::from_iter(entries.iter().filter_map(|entry| {
            let running = self.find_running(&entry.of);
            let names = std::slice::from_ref(entry);
            let stamp =
                self.table.stamp(names, now_ms, 0, |it| it.next(0, running.latest_time()))?;
            entry.raise_floor(stamp);
            Some(Floor { of: &entry.of, stamp, until_ms: floor_until_ms(now_ms, &running) })
        }));
        let deadline = Instant::now() + CHANGE_TIMEOUT.get();
        self.store_floors(&floors, deadline).await?;
        if let Some(floor) = floors.iter().find(|it| is_in_future(it.stamp.time, now_ms)) {
            self.announce_latest_half(floor.of, deadline).await;
        }
        let voided = || Results::without_id(ChangeOutcome::Cancelled, Some(VOIDED.to_owned()));
        let is_complete = check_not_evacuated(&self.overrides.snapshot(), &self.peers).is_ok();
        let mut results = Vec::with_capacity(entries.len());
        for entry in &entries {
            let is_voided = is_complete && self.open_halves.contains(&entry.of);
            results.push(if is_voided { Some(voided()) } else { None });
        }
        Ok(results)
    }

    /// Makes later requests get higher stamps. The name's entry sees their withdrawals, so a prompt
    /// commit needs no response from a peer.
    pub(super) fn expect_commit(&self, of: &TopicAndName, stamp: Stamp) {
        let name = self.table.enter(of.clone());
        self.open_halves.insert(of, stamp);
        name.record_half_message(stamp);
        tokio::spawn(sleep(HALF_ENTRY_LIFETIME).map(|()| drop(name)));
    }

    /// Passes the latest stamp of a half message to the peers. A standby that has taken over this
    /// proxy's queues does not ask for it.
    pub(super) async fn announce_latest_half(&self, of: &TopicAndName, deadline: Instant) {
        if self.journal.is_some() && self.peers.is_enabled() {
            // Every round carries that stamp, and a plain search is the cheapest step.
            let step = NameStep::find(of.clone(), NameSearch::default());
            let round =
                Box::pin(self.run_everywhere(&self.commit_rounds, vec![step], Deadline::NONE));
            // A silent peer must not fail the request.
            drop(timeout_at(deadline, round).await);
        }
    }

    /// Call it after the last request, so that the next process knows the exact stamp.
    pub(crate) async fn save_latest_half(&self) {
        if let Err(cause) = self.save_bound(self.table.latest_half()).await {
            tracing::warn!(%cause, "cannot save the latest stamp of a half message");
        }
    }

    /// Makes later stamps exceed that of a peer's half message.
    pub(crate) fn raise_latest_half(&self, time: u64) {
        self.table.raise_latest_half(time);
    }

    /// `None` if a later request has replaced or cancelled the message. After an error, nothing is
    /// stored.
    pub(crate) async fn hold_committed(
        &self,
        (of, stamp): (TopicAndName, Stamp),
        mut hold: Hold,
        is_prompt: bool,
    ) -> anyhow::Result<Option<(Outcome, NamedCommit)>> {
        let name = self.table.enter(of);
        let found = self.run_for_commit(&name.of, FIND_HIGHEST).await;
        if found.highest > stamp {
            return Ok(None);
        } else if !is_prompt && let Some(cause) = found.undecided {
            bail!(cause);
        }
        self.timers.claims.record_named_message(name.of.topic.as_bytes());
        hold.set_name(&name.of.name, stamp);
        hold.inherit_latest_due(found.latest_due_ms);
        if found.pending > 0 {
            hold.set_replacing();
        }
        let held = NamedCommit::Held { latest_due_ms: hold.latest_due_ms() };
        let submit = || self.timers.store.submit_async(hold);
        let Some(stored) = name.unless_withdrawn(stamp, submit) else { return Ok(None) };
        let outcome = stored.await.unwrap_or(Outcome::Refused(HoldError::Closed));
        if matches!(outcome, Outcome::Unconfirmed { .. }) {
            self.keep_until_synced(vec![name]);
        }
        Ok(Some((outcome, held)))
    }

    /// Withdraws the messages that a committed one replaces. Call it once the new one is journaled.
    pub(crate) async fn finish_commit(
        &self,
        (of, stamp): (TopicAndName, Stamp),
        commit: NamedCommit,
        actor: Actor,
    ) -> anyhow::Result<()> {
        let mut withdrawal = NameWithdrawal::new(stamp, WithdrawalCause::Replace, actor);
        let mut undecided = None;
        match commit {
            NamedCommit::Void => return Ok(()),
            NamedCommit::Held { latest_due_ms } => withdrawal.latest_due_ms = latest_due_ms,
            NamedCommit::Unknown => {
                // Release 0.2.0 (format 4) may have held the message itself with a lower stamp.
                let found = self.run_for_commit(&of, FIND_HIGHEST).await;
                withdrawal.below = stamp.min(found.highest);
                undecided = found.undecided;
            }
        }
        let withdrawn = self.run_for_commit(&of, NameAction::Withdraw(withdrawal)).await;
        if !withdrawn.occurrences.is_empty() {
            log_ended_series(&of);
        }
        let Some(cause) = undecided.or(withdrawn.undecided) else { return Ok(()) };
        self.metrics.unconfirmed.inc();
        bail!(cause)
    }

    async fn run_for_commit(&self, of: &TopicAndName, action: NameAction) -> NameResult {
        let steps = vec![NameStep::new(of.clone(), action)];
        self.run_everywhere(&self.commit_rounds, steps, Deadline::NONE).await.remove(0)
    }
}
