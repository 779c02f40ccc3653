//! Keeps a cancel from being confirmed while only the master has its tombstone.
//!
//! The cancel is final in this store, so only its reported outcome changes.

use tokio::time::Instant;

use super::resolve::with_deadline;
use super::results::add_unconfirmed;
use super::timer::{Timer, TimerState};
use super::{MAX_BULK_RECORDS, TimerService};
use crate::api::changes::{Outcome, Results};
use crate::clock::EpochMs;
use crate::store::{HistoryQuery, LaneKey, LookupError, UnreplicatedCancels};
use crate::util::slowdown::RequestTimeout;

const HISTORY_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(500);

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

    /// Fails while any cancel may be unreplicated. Checking only one range of due times would
    /// require a scan of the whole history.
    pub(super) fn check_all_replicated(&self) -> Result<(), LookupError> {
        match self.store.unreplicated_cancels().iter().all(|it| it.is_forced) {
            true => Ok(()),
            false => Err(LookupError::Unconfirmed),
        }
    }

    /// Makes the results undecided if an earlier cancel among the query's matches may not be
    /// replicated.
    pub(super) async fn add_unreplicated(&self, results: &mut Results, query: HistoryQuery) {
        if results.messages.iter().any(|it| it.outcome == Outcome::Undecided) {
            return;
        }
        let deadline = Instant::now() + HISTORY_TIMEOUT.get();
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
        let lacks_history = |it: &&UnreplicatedCancels| {
            // After a takeover, the history includes the tombstones of the former owners.
            let from_ms =
                if it.from_ms == EpochMs::MIN { self.clock.wall_ms() } else { it.from_ms };
            !it.is_forced && !self.store.has_history_since(from_ms)
        };
        if let Some(cancels) = all.iter().find(lacks_history) {
            return Some(explain(cancels));
        }
        let query = query.ended_from(first.from_ms);
        let search = Box::pin(self.store.search_history(query, MAX_BULK_RECORDS));
        let found = with_deadline(deadline, search).await.ok();
        let whole = found.filter(|it| it.gap.is_none() && it.records.len() < MAX_BULK_RECORDS);
        let Some(found) = whole else { return Some(explain(first)) };
        let timers = Timer::join(Vec::new(), found.records);
        all.iter().find(|cancels| timers.iter().any(|it| may_include(cancels, it))).map(explain)
    }
}
