//! What proxies ask each other about named messages.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Merge, is_default};
use crate::domain::actor::Actor;
use crate::domain::ending::NameEnding;
use crate::domain::runs::RunHistory;
use crate::domain::stamp::Stamp;

/// The maximum number of steps per request. It fits the largest batch plus concurrent sends.
pub(crate) const MAX_STEPS: usize = 8_192;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameSteps {
    pub(crate) steps: Vec<NameStep>,
    /// The time of the latest stamp of a half message that the sender knows.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) latest_half: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct TopicAndName {
    pub(crate) topic: String,
    pub(crate) name: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct NameStep {
    pub(crate) of: TopicAndName,
    pub(crate) action: NameAction,
    /// Set for a search that may be the only exchange of its request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) intent: Option<NameIntent>,
}

/// What a request does after its search.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum NameIntent {
    Hold,
    /// A proxy withdraws the name's only message at once, if that needs no further step.
    Cancel(NameWithdrawal),
}

impl NameStep {
    pub(crate) fn new(of: TopicAndName, action: NameAction) -> Self {
        Self { of, action, intent: None }
    }

    pub(crate) fn find(of: TopicAndName, search: NameSearch) -> Self {
        Self::new(of, NameAction::Find(search))
    }

    /// The withdrawals in this step, whose actors a proxy must verify.
    pub(crate) fn withdrawals_mut(&mut self) -> impl Iterator<Item = &mut NameWithdrawal> {
        let of_action = match &mut self.action {
            NameAction::Withdraw(withdrawal) => Some(withdrawal),
            NameAction::Find(_) => None,
        };
        let of_intent = match &mut self.intent {
            Some(NameIntent::Cancel(withdrawal)) => Some(withdrawal),
            Some(NameIntent::Hold) | None => None,
        };
        of_action.into_iter().chain(of_intent)
    }

    pub(crate) fn wants_floor(&self) -> bool {
        matches!(self.action, NameAction::Find(search) if search.wants_floor)
    }

    pub(crate) fn wants_ending(&self) -> bool {
        matches!(self.action, NameAction::Find(search) if search.wants_ending)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum NameAction {
    Find(NameSearch),
    Withdraw(NameWithdrawal),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameSearch {
    pub(crate) wants_survivor: bool,
    /// True if a commit that has reached a proxy must count as pending.
    pub(crate) awaits_commits: bool,
    /// True for an import, which may bring the evacuated messages back.
    pub(crate) ignores_evacuated: bool,
    /// Makes the highest stamp of the result include the stored floors.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) wants_floor: bool,
    /// Makes the result say how the name's last message has completed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) wants_ending: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameWithdrawal {
    pub(crate) below: Stamp,
    pub(crate) cause: WithdrawalCause,
    /// The hashes of the withdrawn messages' unique keys. A cancel adds the hash of its name. A late
    /// send that has one of them is rejected.
    pub(crate) key_hashes: Vec<u64>,
    /// For a cancel: each proxy stores `below` as a floor until then.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) floor_until_ms: Option<i64>,
    /// For a replace: the floor of the new message lasts at least until then. Zero if unknown.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) latest_due_ms: i64,
    /// Makes the result list the withdrawn messages.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) wants_report: bool,
    /// Who has requested it.
    #[serde(default)]
    #[schema(value_type = String)]
    pub(crate) actor: Actor,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum WithdrawalCause {
    Cancel,
    Replace,
    /// A cancel in a batch whose later member takes the name.
    CancelBeforeReplace,
}

impl NameWithdrawal {
    pub(crate) fn new(below: Stamp, cause: WithdrawalCause, actor: Actor) -> Self {
        Self {
            below,
            cause,
            key_hashes: Vec::new(),
            floor_until_ms: None,
            latest_due_ms: 0,
            wants_report: false,
            actor,
        }
    }
}

impl WithdrawalCause {
    /// Whether the sender must be told that a withdrawn message may have reached a broker.
    pub(crate) fn is_cancel(self) -> bool {
        self != Self::Replace
    }

    /// Whether a later message takes the name. It may be a retry, so the withdrawn messages do not
    /// end as cancelled.
    pub(crate) fn has_replacement(self) -> bool {
        self != Self::Cancel
    }
}

/// The newest pending message of a name, if a `keep` can rely on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Survivor {
    pub(crate) id: u64,
    pub(crate) stamp: Stamp,
    /// False while its journal lacks it.
    pub(crate) is_protected: bool,
}

/// A message that a withdrawal has completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct WithdrawnMessage {
    pub(crate) id: u64,
    pub(crate) due_ms: i64,
    pub(crate) is_series: bool,
    /// A broker may have it.
    pub(crate) may_arrive: bool,
    /// Set for a series whose record could be read.
    pub(crate) digests: Option<SeriesDigests>,
}

/// Shows which parts of two registrations differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct SeriesDigests {
    pub(crate) rule: u64,
    pub(crate) tag: u64,
    pub(crate) keys: u64,
    pub(crate) body: u64,
    /// Of the other properties.
    pub(crate) others: u64,
}

/// The occurrence that a series will send next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PendingOccurrence {
    pub(crate) due_ms: i64,
    /// Its rule gives another time.
    pub(crate) is_rescheduled: bool,
    /// A digest of its rule. Missing after the clock has stepped back.
    #[serde(default)]
    pub(crate) rule: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct NameResult {
    /// How many messages a search has found.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) pending: usize,
    /// The highest stamp of those messages, of the running withdrawals and of the wanted floors.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) highest: Stamp,
    /// The latest due time ever set for the messages found, or for the messages that they replaced.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) latest_due_ms: i64,
    /// The stamp time of the name's latest half message. Set only for a few seconds after its send.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) recent_half: u64,
    /// The time of the latest stamp that a proxy has given to a half message of any name.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) latest_half: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) survivor: Option<Survivor>,
    /// The earliest one of the series that a search has found.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) occurrence: Option<PendingOccurrence>,
    /// Those of all series that were found or withdrawn.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) occurrences: BTreeSet<PendingOccurrence>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) history: RunHistory,
    /// Set if a withdrawal wants a report.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) withdrawn: Vec<WithdrawnMessage>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) key_hashes: Vec<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_open_commit: bool,
    /// A message that a search has found may be in flight, so its withdrawal may wait for a broker.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_due: bool,
    /// Set if a broker may have one of the withdrawn messages.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) late: Option<String>,
    /// That of the last message that a withdrawal has found, or that a search was asked for.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ending: Option<NameEnding>,
    /// If floors are wanted: the latest completion that one of them records.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ended_ms: i64,
    /// If floors are wanted: one of them lacks the time of its completion.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_untimed_ending: bool,
    /// If floors are wanted: the latest reschedule of a pending message.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) rescheduled_ms: i64,
    /// A later message may have completed without `ending` or `ended_ms` showing it.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) may_miss_ending: bool,
    /// Set if a message may have been missed, or may still be delivered.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) undecided: Option<String>,
    /// Messages are being transferred, so both of their owners may have missed one.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_transferring: bool,
    /// A message has moved to another proxy before it could be withdrawn.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_moved: bool,
    /// The id of a message of the name that a stock broker has yet to deliver.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) migrated: Option<u64>,
    /// Set only for a search with an intent: its withdrawal would have nothing to do.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) needs_no_withdrawal: bool,
    /// This proxy's own store could not be searched.
    #[serde(skip)]
    pub(crate) has_failed: bool,
}

impl NameResult {
    pub(crate) fn undecided(cause: impl ToString) -> Self {
        Self { undecided: Some(cause.to_string()), ..Self::default() }
    }

    /// The result when this proxy's own store could not be searched.
    pub(crate) fn failure(cause: impl ToString) -> Self {
        Self { has_failed: true, ..Self::undecided(cause) }
    }

    pub(crate) fn include(&mut self, other: Self) {
        self.pending = self.pending.saturating_add(other.pending);
        self.highest = self.highest.max(other.highest);
        self.latest_due_ms = self.latest_due_ms.max(other.latest_due_ms);
        self.recent_half = self.recent_half.max(other.recent_half);
        self.latest_half = self.latest_half.max(other.latest_half);
        self.survivor = self.survivor.into_iter().chain(other.survivor).max_by_key(|it| it.stamp);
        self.occurrence = self.occurrence.into_iter().chain(other.occurrence).min();
        self.occurrences.extend(other.occurrences);
        self.history.include(other.history);
        self.withdrawn.extend(other.withdrawn);
        self.key_hashes.extend(other.key_hashes);
        self.is_due |= other.is_due;
        self.has_open_commit |= other.has_open_commit;
        self.late = self.late.take().or(other.late);
        self.ending = self.ending.max(other.ending);
        self.ended_ms = self.ended_ms.max(other.ended_ms);
        self.has_untimed_ending |= other.has_untimed_ending;
        self.rescheduled_ms = self.rescheduled_ms.max(other.rescheduled_ms);
        self.may_miss_ending |= other.may_miss_ending;
        self.undecided = self.undecided.take().or(other.undecided);
        self.is_transferring |= other.is_transferring;
        self.has_moved |= other.has_moved;
        self.migrated = self.migrated.or(other.migrated);
        self.needs_no_withdrawal &= other.needs_no_withdrawal;
        self.has_failed |= other.has_failed;
    }

    /// Merges two exchanges of a step. Keeps the findings that only the first one may have seen.
    pub(crate) fn followed_by(self, mut second: Self) -> Self {
        second.occurrences.extend(self.occurrences);
        second.history.include(self.history);
        second.withdrawn.retain(|it| self.withdrawn.iter().all(|first| first.id != it.id));
        second.withdrawn.extend(self.withdrawn);
        Self {
            pending: self.pending.max(second.pending),
            highest: self.highest.max(second.highest),
            late: self.late.or(second.late),
            ending: self.ending.max(second.ending),
            ended_ms: self.ended_ms.max(second.ended_ms),
            has_untimed_ending: self.has_untimed_ending || second.has_untimed_ending,
            rescheduled_ms: self.rescheduled_ms.max(second.rescheduled_ms),
            occurrence: second.occurrence.or(self.occurrence),
            needs_no_withdrawal: self.needs_no_withdrawal && second.needs_no_withdrawal,
            ..second
        }
    }

    /// Finishes the last exchange of a step: a message that has moved makes the result undecided.
    pub(crate) fn into_final(mut self) -> Self {
        if self.has_moved && self.undecided.is_none() {
            self.undecided = Some("a message has moved to another proxy".to_owned());
        }
        self
    }

    /// The time that the name's next stamp must exceed.
    pub(crate) fn latest_time(&self) -> u64 {
        self.highest.time.max(self.latest_half)
    }

    /// The survivor, unless a later message or a withdrawal has superseded it.
    pub(crate) fn current(&self) -> Option<Survivor> {
        self.survivor.filter(|it| it.stamp >= self.highest)
    }

    /// The stamp of the survivor, if its send has not withdrawn the older messages yet.
    pub(crate) fn unfinished_replace(&self) -> Option<Stamp> {
        self.current().filter(|it| it.is_protected && self.pending > 1).map(|it| it.stamp)
    }
}

/// One result for each step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NameResults {
    pub(crate) results: Vec<NameResult>,
    /// Always true. Release 0.6.0 registers no series without it.
    #[serde(default)]
    supports_series: bool,
    /// Always true. Release 0.6.0 pauses no series without it.
    #[serde(default)]
    supports_pauses: bool,
    /// False if the results include those of release 0.6.0, which has no endings.
    #[serde(default)]
    reports_endings: bool,
}

impl NameResults {
    pub(crate) fn new(results: Vec<NameResult>) -> Self {
        Self { results, supports_series: true, supports_pauses: true, reports_endings: true }
    }

    /// Adds the results of a later exchange of the same steps.
    pub(crate) fn append_exchange(&mut self, later: Self) {
        self.reports_endings &= later.reports_endings;
        for (first, second) in self.results.iter_mut().zip(later.results) {
            *first = std::mem::take(first).followed_by(second);
        }
    }

    /// Call it after the last merge.
    pub(crate) fn into_results(mut self) -> Vec<NameResult> {
        for result in &mut self.results {
            result.may_miss_ending |= !self.reports_endings;
        }
        self.results
    }
}

impl Merge for NameResults {
    fn merge(&mut self, other: Self) {
        self.reports_endings &= other.reports_endings;
        let mut others = other.results.into_iter();
        for own in &mut self.results {
            own.include(
                others.next().unwrap_or_else(|| NameResult::undecided("a result is missing")),
            );
        }
    }

    fn label(&mut self, proxy: &str) {
        for cause in self.results.iter_mut().filter_map(|it| it.undecided.as_mut()) {
            *cause = format!("{proxy}: {cause}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_survivor_counts_only_if_no_proxy_knows_a_higher_stamp() {
        let stamp = |time| Stamp { time, store: 1 };
        let survivor = Some(Survivor { id: 7, stamp: stamp(5), is_protected: true });
        let mut result = NameResult { survivor, highest: stamp(5), ..NameResult::default() };
        result.include(NameResult { highest: stamp(4), ..NameResult::default() });
        assert_eq!(result.current(), survivor);
        result.include(NameResult { highest: stamp(6), ..NameResult::default() });
        assert_eq!(result.current(), None);
    }

    #[test]
    fn no_withdrawal_is_needed_only_if_every_proxy_says_so() {
        let done = r#"{"results": [{"needsNoWithdrawal": true}]}"#;
        for (peer, needs_no_withdrawal) in [(done, true), (r#"{"results": [{}]}"#, false)] {
            let mut own: NameResults = serde_json::from_str(done).unwrap();
            own.merge(serde_json::from_str(peer).unwrap());
            assert_eq!(own.results[0].needs_no_withdrawal, needs_no_withdrawal);
        }
    }

    #[test]
    fn a_missing_result_is_undecided() {
        let mut own = NameResults::new(vec![NameResult::default(); 2]);
        own.merge(NameResults::new(vec![NameResult::default()]));
        assert_eq!(
            Vec::from_iter(own.results.iter().map(|it| it.undecided.is_some())),
            [false, true]
        );
    }
}
