//! Merges the overrides of several proxies: for each topic or broker, the latest change wins.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Overrides, Pause};
use crate::clock::EpochMs;

/// How long a removal is remembered for peers that are down.
const REMOVAL_RETENTION_MS: i64 = 30 * 86_400_000;

type VersionMap = BTreeMap<String, EpochMs>;
/// One value per journal queue, keyed by journal and broker name. The key order depends on the map.
type ByQueue<T> = BTreeMap<String, BTreeMap<String, T>>;

/// When each override was last set or removed. Those of release 0.1.0 have no entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Versions {
    paused: BTreeMap<String, i64>,
    rates: BTreeMap<String, i64>,
    redirects: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    quotas: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    series_pauses: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    forced: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    permanent: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    renamed: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    name_targets: BTreeMap<String, i64>,
}

/// A new value for a topic or broker; `None` removes the override.
pub(crate) enum Override {
    Pause(Option<Pause>),
    SeriesPause(Option<Pause>),
    Rate(Option<u32>),
    Quota(Option<u32>),
    Redirect(Option<String>),
    /// A redirect that moves the messages to the target's journal.
    PermanentRedirect(String),
    /// A permanent redirect that does not wait for a journal's lease.
    ForcedRedirect(String),
    /// The current name of a renamed broker.
    Renamed(Option<String>),
    /// The address of an evacuation target for named messages. The override's name is its store id.
    NameTarget(Option<String>),
}

impl Overrides {
    pub(crate) fn set(&mut self, name: &str, value: Override, now_ms: EpochMs) {
        let Self { paused, series_pauses, rates, quotas, renamed, name_targets, versions, .. } =
            self;
        match value {
            Override::Pause(value) => set((paused, &mut versions.paused), name, value, now_ms),
            Override::SeriesPause(value) => {
                set((series_pauses, &mut versions.series_pauses), name, value, now_ms)
            }
            Override::Rate(value) => set((rates, &mut versions.rates), name, value, now_ms),
            Override::Quota(value) => set((quotas, &mut versions.quotas), name, value, now_ms),
            Override::Renamed(value) => set((renamed, &mut versions.renamed), name, value, now_ms),
            Override::NameTarget(value) => {
                set((name_targets, &mut versions.name_targets), name, value, now_ms)
            }
            Override::Redirect(to) => self.set_redirect(name, to, [false, false], now_ms),
            Override::PermanentRedirect(to) => {
                self.set_redirect(name, Some(to), [true, false], now_ms)
            }
            Override::ForcedRedirect(to) => {
                self.set_redirect(name, Some(to), [false, true], now_ms)
            }
        }
    }

    fn set_redirect(
        &mut self,
        from: &str,
        to: Option<String>,
        [is_permanent, is_forced]: [bool; 2],
        now_ms: EpochMs,
    ) {
        let Self { redirects, permanent, forced, versions, .. } = self;
        if is_permanent || permanent.contains_key(from) {
            let to = to.clone().filter(|_| is_permanent);
            set((permanent, &mut versions.permanent), from, to, now_ms);
        }
        if is_forced || forced.contains_key(from) {
            set((forced, &mut versions.forced), from, to.clone().filter(|_| is_forced), now_ms);
        }
        set((redirects, &mut versions.redirects), from, to, now_ms);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let (own, versions) = (&mut self.versions, &other.versions);
        merge((&mut self.paused, &mut own.paused), &other.paused, &versions.paused);
        let series_pauses = (&mut self.series_pauses, &mut own.series_pauses);
        merge(series_pauses, &other.series_pauses, &versions.series_pauses);
        merge((&mut self.rates, &mut own.rates), &other.rates, &versions.rates);
        merge((&mut self.quotas, &mut own.quotas), &other.quotas, &versions.quotas);
        merge((&mut self.redirects, &mut own.redirects), &other.redirects, &versions.redirects);
        merge((&mut self.forced, &mut own.forced), &other.forced, &versions.forced);
        merge((&mut self.permanent, &mut own.permanent), &other.permanent, &versions.permanent);
        merge((&mut self.renamed, &mut own.renamed), &other.renamed, &versions.renamed);
        let name_targets = (&mut self.name_targets, &mut own.name_targets);
        merge(name_targets, &other.name_targets, &versions.name_targets);
        keep_latest(&mut self.proxies, &other.proxies);
        keep_latest_by_queue(&mut self.moves, &other.moves);
        keep_latest_by_queue(&mut self.roster, &other.roster);
        keep_latest_by_queue(&mut self.losses, &other.losses);
        self.half_stamp_bound = self.half_stamp_bound.max(other.half_stamp_bound);
        self.rates.retain(|_, rate| *rate > 0);
    }

    /// Returns a copy with only what a standby needs before a takeover: the entries about journal
    /// queues and their proxies, and the bound of the stamps.
    pub(crate) fn locations(&self) -> Self {
        Self {
            renamed: self.renamed.clone(),
            moves: self.moves.clone(),
            roster: self.roster.clone(),
            proxies: self.proxies.clone(),
            losses: self.losses.clone(),
            half_stamp_bound: self.half_stamp_bound,
            versions: Versions { renamed: self.versions.renamed.clone(), ..Versions::default() },
            ..Self::default()
        }
    }

    /// Whether merging `other` would change anything.
    pub(crate) fn is_behind(&self, other: &Self, now_ms: EpochMs) -> bool {
        let mut merged = self.clone();
        merged.merge(other);
        merged.pruned(now_ms) != self.clone().pruned(now_ms)
    }

    /// Number of overrides and remembered removals.
    pub(crate) fn entry_count(&self) -> usize {
        let Versions { paused, rates, quotas, redirects, renamed, name_targets, .. } =
            &self.versions;
        let moves: usize = self.moves.values().map(BTreeMap::len).sum();
        let queues: usize = self.roster.values().map(BTreeMap::len).sum();
        let losses: usize = self.losses.values().map(BTreeMap::len).sum();
        let journal_entries = moves + queues + losses + self.proxies.len();
        paused.len()
            + self.versions.series_pauses.len()
            + rates.len()
            + quotas.len()
            + redirects.len()
            + renamed.len()
            + name_targets.len()
            + journal_entries
    }

    pub(super) fn forget_old_removals(&mut self, now_ms: EpochMs) {
        let oldest_ms = now_ms.saturating_sub(REMOVAL_RETENTION_MS);
        let versions = &mut self.versions;
        forget_removals((&self.paused, &mut versions.paused), oldest_ms);
        // An ended pause still covers an occurrence that an outage has delayed.
        self.series_pauses.retain(|_, pause| pause.until_ms > oldest_ms);
        forget_removals((&self.series_pauses, &mut versions.series_pauses), oldest_ms);
        forget_removals((&self.rates, &mut versions.rates), oldest_ms);
        forget_removals((&self.quotas, &mut versions.quotas), oldest_ms);
        forget_removals((&self.redirects, &mut versions.redirects), oldest_ms);
        forget_removals((&self.forced, &mut versions.forced), oldest_ms);
        forget_removals((&self.permanent, &mut versions.permanent), oldest_ms);
        forget_removals((&self.renamed, &mut versions.renamed), oldest_ms);
        forget_removals((&self.name_targets, &mut versions.name_targets), oldest_ms);
        self.forget_queues_that_left_before(oldest_ms);
        self.forget_unlisted_proxies(oldest_ms);
    }
}

/// The new version is at least `at_ms`, and later than the last one even if clocks differ.
fn set<T>(
    (values, versions): (&mut BTreeMap<String, T>, &mut VersionMap),
    name: &str,
    value: Option<T>,
    at_ms: EpochMs,
) {
    let next = versions.get(name).map_or(at_ms, |last| at_ms.max(last.saturating_add(1)));
    versions.insert(name.to_owned(), next);
    values.remove(name);
    values.extend(value.map(|value| (name.to_owned(), value)));
}

fn merge<T: Ord + Clone>(
    (values, versions): (&mut BTreeMap<String, T>, &mut VersionMap),
    others: &BTreeMap<String, T>,
    other_versions: &VersionMap,
) {
    let version = |times: &VersionMap, name| times.get(name).copied().unwrap_or_default();
    for name in others.keys().chain(other_versions.keys()).collect::<BTreeSet<_>>() {
        // The values break ties, so that all proxies choose the same.
        let other = (version(other_versions, name), others.get(name));
        if other > (version(versions, name), values.get(name)) {
            versions.remove(name);
            set((values, versions), name, other.1.cloned(), other.0);
        }
    }
}

fn forget_removals<T>(
    (values, versions): (&BTreeMap<String, T>, &mut VersionMap),
    oldest_ms: EpochMs,
) {
    versions.retain(|name, at_ms| *at_ms > oldest_ms || values.contains_key(name));
}

/// Keeps the greater value for each name. `T` must be ordered by its time of change.
fn keep_latest<T: Ord + Clone>(own: &mut BTreeMap<String, T>, others: &BTreeMap<String, T>) {
    for (name, other) in others {
        if Some(other) > own.get(name) {
            own.insert(name.clone(), other.clone());
        }
    }
}

fn keep_latest_by_queue<T: Ord + Clone>(own: &mut ByQueue<T>, others: &ByQueue<T>) {
    for (name, others) in others.iter().filter(|(_, others)| !others.is_empty()) {
        keep_latest(own.entry(name.clone()).or_default(), others);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_change_wins_in_either_order() {
        let with = |(rate, at_ms)| {
            let mut overrides = Overrides::default();
            overrides.set("t", Override::Rate(rate), at_ms);
            overrides
        };
        for (loser, winner) in
            [((Some(9), 1), (Some(5), 2)), ((Some(9), 1), (None, 2)), ((None, 2), (Some(9), 2))]
        {
            let (mut loser, winner) = (with(loser), with(winner));
            assert!(loser.is_behind(&winner, 3) && !winner.is_behind(&loser, 3));
            loser.merge(&winner);
            assert_eq!(loser, winner);
        }
        let mut slow_clock = with((Some(9), 100));
        slow_clock.set("t", Override::Rate(None), 50);
        assert!(!slow_clock.is_behind(&with((Some(9), 100)), 100));
        assert_eq!(slow_clock.pruned(200 + REMOVAL_RETENTION_MS), Overrides::default());
    }
}
