//! The recent runs of a series.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) const MAX_RUNS: usize = 5;
/// A past event that seems further ahead than this shows that a clock has stepped back.
pub(crate) const MAX_CLOCK_DIFFERENCE_MS: i64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RunOutcome {
    Delivered,
    Expired,
    /// By a pause of the series.
    Skipped,
}

/// What became of an occurrence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Run {
    pub(crate) due_ms: i64,
    pub(crate) lateness_ms: i64,
    pub(crate) outcome: RunOutcome,
    /// It also stands for later occurrences that were missed.
    pub(crate) merged: bool,
    /// Consecutive skipped or expired runs share the entry of the latest one.
    pub(crate) count: u32,
}

/// What a series passes on to its next occurrence and its next registration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RunHistory {
    /// Newest first.
    pub(crate) runs: Vec<Run>,
    /// The due time of the last run that an operator has started, or zero.
    pub(crate) manual_ms: i64,
}

impl Run {
    pub(crate) fn ended_ms(&self) -> i64 {
        self.due_ms.saturating_add(self.lateness_ms)
    }
}

impl RunHistory {
    pub(crate) fn last_due_ms(&self) -> Option<i64> {
        self.runs.first().map(|it| it.due_ms)
    }

    pub(crate) fn add(&mut self, mut run: Run) {
        if run.outcome != RunOutcome::Delivered
            && self.runs.first().is_some_and(|it| it.outcome == run.outcome)
        {
            let earlier = self.runs.remove(0);
            run.count = earlier.count.saturating_add(1);
            run.merged |= earlier.merged;
        }
        self.runs.insert(0, run);
        self.runs.truncate(MAX_RUNS);
    }

    /// Takes the other's runs if they are newer.
    pub(crate) fn include(&mut self, other: Self) {
        self.manual_ms = self.manual_ms.max(other.manual_ms);
        if other.last_due_ms() > self.last_due_ms() {
            self.runs = other.runs;
        }
    }

    /// Leaves out the runs that a wrong clock has caused.
    pub(crate) fn until(mut self, now_ms: i64) -> Self {
        self.runs.retain(|it| it.ended_ms() <= now_ms + MAX_CLOCK_DIFFERENCE_MS);
        self
    }
}
