//! Keeps a cancel from being confirmed while only the master has its tombstone.
//!
//! The cancel is final in this store, so only its reported outcome changes.

use std::time::Duration;

use tokio::time::Instant;

use super::resolve::with_deadline;
use super::results::add_unconfirmed;
use super::timer::{Timer, TimerState};
use super::{MAX_BULK_RECORDS, TimerService};
use crate::api::changes::{Outcome, Results};
use crate::store::{HistoryQuery, LaneKey, LookupError, UnreplicatedCancels};

const HISTORY_TIMEOUT: Duration = Duration::from_millis(500);

fn explain(cancels: &UnreplicatedCancels) -> String {
    let cause = &cancels.cause;
    format!("this proxy has withdrawn it, but a broker failover can still undo that; {cause}")
}

/// Whether the timer's cancel may be one of `cancels`.
fn may_include(cancels: &UnreplicatedCancels, timer: &Timer) -> bool {
    let has_same_queue = match (&timer.record, timer.details()) {
        (Some(record), _) => record.held.hold.lane.broker == cancels.lane_broker,
        (None, Some(details)) if !details.broker.is_empty() => {
            let broker = String::from_utf8_lossy(&details.broker);
            LaneKey::split_broker(&broker).0 == LaneKey::split_broker(&cancels.lane_broker).0
        }
        (None, _) => true,
    };
    timer.state == TimerState::Cancelled
        && has_same_queue
        && timer.history.as_ref().is_none_or(|it| it.ending.at_ms >= cancels.from_ms)
}

impl TimerService {
    /// Sets [`Timer::unreplicated`].
    pub(super) fn mark_unreplicated(&self, timers: &mut [&mut Timer]) {
        if timers.iter().all(|it| it.state != TimerState::Cancelled) {
            return;
        }
        let all = self.store.unreplicated_cancels();
        for timer in timers {
            let cancels = all.iter().find(|cancels| may_include(cancels, timer));
            timer.unreplicated = cancels.map(|it| explain(it).into());
        }
    }

    /// Makes the results undecided if an earlier cancel among the query's matches may not be
    /// replicated.
    pub(super) async fn add_unreplicated(&self, results: &mut Results, query: HistoryQuery) {
        if results.messages.iter().any(|it| it.outcome == Outcome::Undecided) {
            return;
        }
        let deadline = Instant::now() + HISTORY_TIMEOUT;
        if self.explain_unreplicated(query, deadline).await.is_some() {
            add_unconfirmed(results, Err(LookupError::Unconfirmed));
        }
    }

    /// Why an earlier cancel among the query's matches may not be replicated.
    pub(crate) async fn explain_unreplicated(
        &self,
        query: HistoryQuery,
        deadline: Instant,
    ) -> Option<String> {
        let all = self.store.unreplicated_cancels();
        let first = all.iter().min_by_key(|it| it.from_ms)?;
        if self.settings.history.is_zero() {
            return Some(explain(first));
        }
        let query = query.ended_from(first.from_ms);
        let search = Box::pin(self.whole_history(query, MAX_BULK_RECORDS));
        let Ok(history) = with_deadline(deadline, search).await else {
            return Some(explain(first));
        };
        let timers = Timer::join(Vec::new(), history);
        all.iter().find(|cancels| timers.iter().any(|it| may_include(cancels, it))).map(explain)
    }
}
