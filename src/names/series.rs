//! Keeps exactly one series running for a name, without skipping an occurrence.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::NameService;
use crate::api::names::{
    NameAction, NameResult, NameSearch, NameStep, NameWithdrawal, PendingOccurrence, TopicAndName,
    WithdrawalCause,
};
use crate::intercept::recurrence::Recurrence;
use crate::store::Hold;

const MAX_QUEUED_NAMES: usize = 100_000;
/// Few enough that the lookups of requests do not wait long behind them.
const NAMES_PER_ROUND: usize = 256;
/// Lets names share a round, and lets the other series of a name finish the same occurrence.
const LINGER: Duration = Duration::from_millis(250);

pub(super) fn pending_occurrence(hold: &Hold) -> Option<PendingOccurrence> {
    let is_rescheduled = !Recurrence::of_record(hold)?.has_occurrence_at(hold.due_ms);
    Some(PendingOccurrence { due_ms: hold.due_ms, is_rescheduled })
}

/// Gives a new series the overdue or rescheduled occurrence of the one that it replaces.
pub(super) fn inherit_occurrence(hold: &mut Hold, pending: Option<PendingOccurrence>) {
    if let Some(PendingOccurrence { due_ms, is_rescheduled }) = pending
        && (is_rescheduled || due_ms <= hold.accepted_ms)
        && Recurrence::of_record(hold).is_some_and(|rule| rule.start_ms <= Some(due_ms))
    {
        hold.due_ms = hold.due_ms.min(due_ms);
    }
}

/// Returns a queue for the names of series, and the task that finishes their unconfirmed replaces.
/// Unlike a single message, a replaced series would otherwise run forever.
pub(crate) fn series_checker(
    service: Arc<NameService>,
) -> (mpsc::Sender<TopicAndName>, impl Future<Output = ()>) {
    let (sender, mut receiver) = mpsc::channel(MAX_QUEUED_NAMES);
    let task = async move {
        let mut names = Vec::new();
        while receiver.recv_many(&mut names, MAX_QUEUED_NAMES).await > 0 {
            sleep(LINGER).await;
            for round in std::mem::take(&mut names).chunks(NAMES_PER_ROUND) {
                finish_replaces(&service, round).await;
            }
        }
    };
    (sender, task)
}

async fn finish_replaces(service: &NameService, names: &[TopicAndName]) {
    // Finding a survivor costs more, and nearly every name has one message.
    let found = names.iter().zip(find(service, names, false).await);
    let contested = Vec::from_iter(found.filter(|(_, it)| it.pending > 1).map(|it| it.0.clone()));
    let found = find(service, &contested, true).await;
    let withdrawals = contested.into_iter().zip(found).filter_map(|(of, found)| {
        let withdrawal = NameWithdrawal::new(found.unfinished_replace()?, WithdrawalCause::Replace);
        Some(NameStep { of, action: NameAction::Withdraw(withdrawal) })
    });
    let withdrawals = withdrawals.collect();
    // A later advance repeats what stays undecided.
    service.run_everywhere(&service.commit_rounds, withdrawals).await;
}

/// Ignores the floors, because a `keep` or a skewed clock can leave a live message below one.
async fn find(
    service: &NameService,
    names: &[TopicAndName],
    wants_survivor: bool,
) -> Vec<NameResult> {
    let action = NameAction::Find(NameSearch { wants_survivor, ..NameSearch::default() });
    let steps =
        names.iter().map(|of| NameStep { of: of.clone(), action: action.clone() }).collect();
    service.run_once(&service.commit_rounds, steps).await
}
