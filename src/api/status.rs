//! The state of proxies, topics and brokers, and the forecast.

mod codes;
mod conditions;
mod overrides;
mod summary;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

pub(crate) use self::codes::{ConditionCode, Severity};
pub(crate) use self::conditions::{Condition, ConditionParams, consolidate};
pub(crate) use self::overrides::{ActiveOverride, OverrideKind};
use super::journal::JournalQueue;
use super::{Merge, combine, is_default};
use crate::domain::unfinished::Unfinished;

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ForecastQuery {
    pub(crate) topic: Option<String>,
    /// The width of a bar, 10s to 366d. By default, bars further in the future are wider.
    pub(crate) step: Option<String>,
    /// With `step`: the number of bars, 1 to 1000, default 60. With `to`, the default is 1000.
    #[param(minimum = 1, maximum = 1000, default = 60)]
    pub(crate) count: Option<usize>,
    /// When the first bar starts. Default: now.
    pub(crate) from: Option<String>,
    /// Leaves out the bars that start at or after this time.
    pub(crate) to: Option<String>,
    /// Another name for `from`.
    pub(crate) at: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct LateQuery {
    /// The tolerated lateness. Default: 1m.
    pub(crate) by: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Live {
    pub(crate) live: bool,
    pub(crate) wheel_stuck_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ready {
    pub(crate) ready: bool,
    pub(crate) missing: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Late {
    pub(crate) late: bool,
    pub(crate) oldest_late_ms: i64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    /// A summary in one sentence.
    pub(crate) says: String,
    /// Some messages are not counted, so more may be late.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) incomplete: bool,
    pub(crate) pending: u64,
    pub(crate) overdue: u64,
    /// Messages overdue by more than a second, in topics that are not paused.
    pub(crate) late: u64,
    /// Overdue messages in paused topics.
    pub(crate) paused: u64,
    pub(crate) parked: u64,
    /// Messages in an unresolved handoff.
    #[serde(default)]
    pub(crate) in_doubt: u64,
    /// The due time of the oldest late message.
    pub(crate) oldest_ms: Option<i64>,
    pub(crate) at_ms: i64,
    /// Corrupt records found since startup.
    pub(crate) damaged: u64,
    /// Why new delayed messages are rejected.
    pub(crate) refuses: Option<String>,
    /// Brokers that refuse connections.
    pub(crate) closed: BTreeSet<String>,
    /// Unmet conditions of `/ready`.
    pub(crate) missing: BTreeSet<String>,
    /// Everything that is wrong: causes before their effects, and then by severity. At most 50 for
    /// each code and proxy.
    pub(crate) conditions: Vec<Condition>,
    /// The background work that is running or blocked.
    pub(crate) unfinished: Vec<Unfinished>,
    /// The overrides that are in effect.
    pub(crate) overrides: Vec<ActiveOverride>,
    pub(crate) causes: Vec<Cause>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) warnings: BTreeSet<String>,
    /// Only with `--journal`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) journals: Vec<JournalQueue>,
    /// The name servers in use, if they come from an address server.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) name_servers: BTreeSet<String>,
}

/// One reason why messages are waiting.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Cause {
    #[serde(default)]
    pub(crate) kind: CauseKind,
    pub(crate) topic: Option<String>,
    pub(crate) broker: Option<String>,
    pub(crate) messages: u64,
    pub(crate) oldest_ms: Option<i64>,
    pub(crate) why: String,
    pub(crate) remedy: Option<Remedy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum CauseKind {
    BrokerFailing,
    NoLease,
    NotWritable,
    Rejected,
    Paused,
    RateLimited,
    InDoubt,
    /// Reported by a peer of another release.
    #[default]
    #[serde(other)]
    Other,
}

/// An admin API request that fixes the cause.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Remedy {
    pub(crate) label: String,
    pub(crate) method: String,
    pub(crate) path: String,
}

impl Merge for Status {
    fn merge(&mut self, other: Self) {
        add(&mut self.pending, other.pending);
        add(&mut self.overdue, other.overdue);
        add(&mut self.late, other.late);
        add(&mut self.paused, other.paused);
        add(&mut self.parked, other.parked);
        add(&mut self.in_doubt, other.in_doubt);
        add(&mut self.damaged, other.damaged);
        combine(&mut self.oldest_ms, other.oldest_ms, Ord::min);
        combine(&mut self.refuses, other.refuses, |own, _| own);
        self.closed.extend(other.closed);
        self.missing.extend(other.missing);
        self.conditions.extend(other.conditions);
        consolidate(&mut self.conditions);
        self.unfinished.extend(other.unfinished);
        self.causes.extend(other.causes);
        self.warnings.extend(other.warnings);
        self.name_servers.extend(other.name_servers);
        self.journals.extend(other.journals);
        self.journals.sort_by_cached_key(|it| (it.journal.clone(), it.broker.clone()));
    }

    fn label(&mut self, proxy: &str) {
        self.conditions.iter_mut().for_each(|it| it.proxies = vec![proxy.to_owned()]);
        self.unfinished.iter_mut().for_each(|it| it.proxy = Some(proxy.to_owned()));
        self.causes.iter_mut().for_each(|cause| cause.proxy = Some(proxy.to_owned()));
        self.journals.iter_mut().for_each(|it| it.proxy = Some(proxy.to_owned()));
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Topics {
    pub(crate) topics: Vec<Topic>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Topic {
    pub(crate) topic: String,
    pub(crate) pending: u64,
    pub(crate) overdue: u64,
    pub(crate) parked: u64,
    /// The due time of the oldest late message.
    pub(crate) oldest_ms: Option<i64>,
    pub(crate) next_due: Option<String>,
    /// Deliveries per second during the last minute.
    pub(crate) per_second: f64,
    /// The rate limit of each proxy.
    pub(crate) limit: Option<u32>,
    pub(crate) paused: Option<Paused>,
    /// Missing without a `--max-pending`. With peers, it is that of the fullest proxy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) quota: Option<QuotaUse>,
    /// The quota that an operator has set in place of `--max-pending`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) max_pending: Option<u32>,
    /// Proxies that still deliver this paused topic.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) not_paused_at: Vec<String>,
    /// Proxies that lack this rate limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) not_limited_at: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Paused {
    pub(crate) since: String,
    pub(crate) until: String,
    pub(crate) reason: String,
    pub(crate) by: String,
}

/// A topic's `--max-pending` at one proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct QuotaUse {
    /// Rounded down.
    pub(crate) percent: u64,
    pub(crate) limit: u64,
}

impl std::fmt::Display for QuotaUse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}% of {}", self.percent, self.limit)
    }
}

impl Merge for Topic {
    fn merge(&mut self, other: Self) {
        add(&mut self.pending, other.pending);
        add(&mut self.overdue, other.overdue);
        add(&mut self.parked, other.parked);
        self.per_second = ((self.per_second + other.per_second) * 10.0).round() / 10.0;
        combine(&mut self.oldest_ms, other.oldest_ms, Ord::min);
        combine(&mut self.next_due, other.next_due, Ord::min);
        combine(&mut self.limit, other.limit, Ord::max);
        combine(&mut self.quota, other.quota, Ord::max);
        combine(&mut self.max_pending, other.max_pending, Ord::max);
        combine(&mut self.paused, other.paused, |own, _| own);
    }
}

impl Merge for Topics {
    fn merge(&mut self, other: Self) {
        merge_by(&mut self.topics, other.topics, |it| it.topic.clone());
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Brokers {
    pub(crate) brokers: Vec<Broker>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Broker {
    pub(crate) broker: String,
    /// The address of the broker's master, if it has one.
    pub(crate) address: Option<String>,
    pub(crate) overdue: u64,
    pub(crate) parked: u64,
    pub(crate) oldest_ms: Option<i64>,
    pub(crate) failing_since: Option<String>,
    pub(crate) why: Option<String>,
    pub(crate) redirected_to: Option<String>,
    /// The redirect does not wait for a journal's lease.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) forced: bool,
}

impl Merge for Broker {
    fn merge(&mut self, other: Self) {
        add(&mut self.overdue, other.overdue);
        add(&mut self.parked, other.parked);
        combine(&mut self.oldest_ms, other.oldest_ms, Ord::min);
        combine(&mut self.failing_since, other.failing_since, Ord::min);
        combine(&mut self.address, other.address, |own, _| own);
        combine(&mut self.why, other.why, |own, _| own);
        self.forced |= other.forced;
        combine(&mut self.redirected_to, other.redirected_to, |own, _| own);
    }
}

impl Merge for Brokers {
    fn merge(&mut self, other: Self) {
        merge_by(&mut self.brokers, other.brokers, |it| it.broker.clone());
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Forecast {
    pub(crate) bars: Vec<Bar>,
    /// The resolution of the due times.
    pub(crate) exact_to_ms: i64,
    /// The peak delivery rate since startup.
    pub(crate) fastest_per_second: f64,
    /// How many messages are due after the last bar.
    pub(crate) later: u64,
    /// The `from` of a forecast that starts with the first of those messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) later_from_ms: Option<i64>,
    /// Set if the topic may be mistyped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) warning: Option<String>,
}

impl Forecast {
    /// Counts the bars that start at or after `to_ms` as later messages, and removes them.
    pub(crate) fn end_at(&mut self, to_ms: i64) {
        let kept = self.bars.partition_point(|bar| bar.from_ms < to_ms);
        let removed = self.bars.split_off(kept);
        for bar in &removed {
            add(&mut self.later, bar.due);
        }
        if let Some(first) = removed.iter().find(|bar| bar.due > 0) {
            self.later_from_ms = Some(first.from_ms);
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Bar {
    pub(crate) from_ms: i64,
    pub(crate) to_ms: i64,
    pub(crate) due: u64,
    /// How many of the messages become due while their topic is paused.
    pub(crate) paused: u64,
}

impl Merge for Bar {
    fn merge(&mut self, other: Self) {
        add(&mut self.due, other.due);
        add(&mut self.paused, other.paused);
    }
}

impl Merge for Forecast {
    fn merge(&mut self, other: Self) {
        self.exact_to_ms = self.exact_to_ms.max(other.exact_to_ms);
        self.fastest_per_second += other.fastest_per_second;
        merge_by(&mut self.bars, other.bars, |it| it.to_ms);
        add(&mut self.later, other.later);
        combine(&mut self.later_from_ms, other.later_from_ms, Ord::min);
    }
}

/// The delayed sends recorded by `--mode observe`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Observations {
    pub(crate) observed: Vec<Observation>,
    /// Messages that did not fit into the list.
    pub(crate) others: u64,
}

/// What `--mode hold` would do with an observed send.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ObservedAction {
    /// Rewrite a half message, and hold it when it is committed.
    Change,
    #[default]
    Hold,
    Refuse,
}

impl ObservedAction {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Change => "change",
            Self::Hold => "hold",
            Self::Refuse => "refuse",
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Observation {
    pub(crate) client: String,
    pub(crate) topic: String,
    /// What `--mode hold` would do.
    pub(crate) would: ObservedAction,
    /// The delay property, or the kind of rejection.
    pub(crate) by: String,
    pub(crate) messages: u64,
    pub(crate) longest_delay: String,
    pub(crate) last_ms: i64,
    pub(crate) remark: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) proxy: Option<String>,
}

impl Merge for Observations {
    fn merge(&mut self, other: Self) {
        self.observed.extend(other.observed);
        add(&mut self.others, other.others);
    }

    fn label(&mut self, proxy: &str) {
        self.observed.iter_mut().for_each(|it| it.proxy = Some(proxy.to_owned()));
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Config {
    /// The effective value of each flag.
    pub(crate) config: BTreeMap<String, String>,
    /// Unless `--delay-levels` is given: the table of each master, which applies instead of the one
    /// in `config`. Null for a broker whose table is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) broker_delay_levels: Option<BTreeMap<String, Option<String>>>,
}

fn add(sum: &mut u64, more: u64) {
    *sum = sum.saturating_add(more);
}

/// Merges rows with equal keys and appends the others.
pub(super) fn merge_by<T: Merge, K: Eq + Hash>(own: &mut Vec<T>, others: Vec<T>, key: fn(&T) -> K) {
    let positions: HashMap<_, _> = own.iter().map(key).zip(0..).collect();
    for other in others {
        match positions.get(&key(&other)) {
            Some(&position) => own[position].merge(other),
            None => own.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_forecast_counts_later_messages_only_if_every_proxy_does() {
        let of_proxy = |later, later_from_ms| Forecast {
            bars: vec![Bar { from_ms: 0, to_ms: 10, due: 1, paused: 0 }],
            later,
            later_from_ms,
            ..Forecast::default()
        };
        let mut all = of_proxy(0, None);
        all.merge(of_proxy(2, Some(70)));
        all.merge(of_proxy(3, Some(50)));
        assert_eq!((all.bars[0].due, all.later, all.later_from_ms), (3, 5, Some(50)));
    }

    #[test]
    fn merging_adds_counts_and_keeps_the_earliest_time() {
        let topic = |name: &str, pending, oldest_ms| Topic {
            topic: name.into(),
            pending,
            oldest_ms,
            ..Topic::default()
        };
        let mut all = Topics { topics: vec![topic("t", 2, Some(9)), topic("u", 1, None)] };
        all.merge(Topics {
            topics: vec![topic("v", 1, None), topic("u", 1, Some(4)), topic("t", 3, Some(7))],
        });
        assert_eq!(
            all.topics,
            [topic("t", 5, Some(7)), topic("u", 2, Some(4)), topic("v", 1, None)]
        );
    }
}
