//! Lets the writers of saved files wait until a peer has a copy. One task makes the copies, in
//! rounds that all waiting writers share.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::Peers;
use crate::api::status::{Condition, ConditionCode, Severity};

/// How long a writer or a new peer waits for a round.
pub(super) const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
const SLOW_ROUND: &str = "the files are still being copied";

#[derive(Default)]
pub(crate) struct FileReplication(watch::Sender<State>);

/// Requests are numbered from 1.
#[derive(Default)]
struct State {
    last_request: u64,
    /// The last request that was made before the last finished round began.
    last_served: u64,
    /// The last request whose writer has gone on without a copy.
    last_abandoned: u64,
    problem: Option<String>,
}

/// Covers the files that were written before it began.
pub(crate) struct Round {
    last_request: u64,
    pub(crate) is_requested: bool,
}

impl FileReplication {
    /// Waits for a new round. Fails unless a peer has every file whose messages have completed.
    pub(crate) async fn check(&self) -> Result<(), String> {
        let mut request = 0;
        self.0.send_modify(|state| {
            state.last_request += 1;
            request = state.last_request;
        });
        let is_decided = |state: &State| match state.problem {
            Some(_) => state.last_served >= request,
            None => state.last_served >= request.max(state.last_abandoned),
        };
        let mut changes = self.0.subscribe();
        match timeout(ROUND_TIMEOUT, changes.wait_for(is_decided)).await {
            Ok(Ok(state)) => state.problem.clone().map_or(Ok(()), Err),
            _ => Err(SLOW_ROUND.to_owned()),
        }
    }

    /// Does not wait while no peer takes the files, because the messages hold up their lanes.
    async fn wait_for_copies(&self) {
        let is_failing = self.problem().is_some();
        if !is_failing && self.check().await.is_ok() {
            return;
        }
        self.0.send_modify(|state| {
            state.last_request += 1;
            state.last_abandoned = state.last_request;
            if !is_failing {
                state.problem.get_or_insert_with(|| SLOW_ROUND.to_owned());
            }
        });
    }

    pub(crate) fn problem(&self) -> Option<String> {
        self.0.borrow().problem.clone()
    }

    /// Returns once a round is requested.
    pub(crate) async fn requested(&self) {
        let mut changes = self.0.subscribe();
        // The sender outlives the call.
        drop(changes.wait_for(|state| state.last_request > state.last_served).await);
    }

    /// Call it before the files are listed.
    pub(crate) fn begin_round(&self) -> Round {
        let State { last_request, last_served, .. } = *self.0.borrow();
        Round { last_request, is_requested: last_request > last_served }
    }

    pub(crate) fn end_round(&self, round: Round, problem: Option<String>) {
        self.0.send_modify(|state| {
            state.last_served = round.last_request;
            state.problem = problem;
        });
    }
}

impl Peers {
    /// Call it after a saved file is written, and before its messages complete. If no peer takes
    /// the copy, `status` reports that, and no new peer becomes ready.
    pub(crate) async fn copy_saved_files(&self) {
        if self.has_journal() {
            self.file_replication.wait_for_copies().await;
        }
    }

    pub(super) fn saved_files_condition(&self) -> Option<Condition> {
        let cause = self.file_replication.problem()?;
        let mut condition = ConditionCode::SavedFilesUnprotected.condition().with_detail(cause);
        if !self.is_enabled() {
            // The files have their own alert, with the only remedy.
            condition.severity = Severity::Info;
        }
        Some(condition)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::{FutureExt, poll};

    use super::*;

    fn failing() -> FileReplication {
        let replication = FileReplication::default();
        replication.end_round(replication.begin_round(), Some("no peer".to_owned()));
        replication
    }

    #[tokio::test(start_paused = true)]
    async fn a_writer_waits_for_a_round_that_begins_after_its_write() {
        let replication = FileReplication::default();
        let earlier = replication.begin_round();
        let mut writer = pin!(replication.wait_for_copies());
        assert!(poll!(&mut writer).is_pending());
        replication.end_round(earlier, None);
        assert!(poll!(&mut writer).is_pending());
        assert!(replication.requested().now_or_never().is_some());
        replication.end_round(replication.begin_round(), None);
        assert!(poll!(&mut writer).is_ready());
        assert!(replication.requested().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn only_one_writer_waits_for_a_round_that_hangs() {
        let replication = FileReplication::default();
        replication.wait_for_copies().await;
        assert_eq!(replication.problem().as_deref(), Some(SLOW_ROUND));
        assert!(replication.wait_for_copies().now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_covers_a_writer_that_has_not_waited() {
        let replication = failing();
        let mut check = pin!(replication.check());
        assert!(poll!(&mut check).is_pending());
        let round = replication.begin_round();
        assert!(replication.wait_for_copies().now_or_never().is_some());
        replication.end_round(round, None);
        assert!(poll!(&mut check).is_pending());
        replication.end_round(replication.begin_round(), None);
        assert_eq!(check.now_or_never(), Some(Ok(())));
    }
}
