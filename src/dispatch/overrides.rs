//! Operator overrides: topic pauses, topic rate limits and broker redirects.
//!
//! Persisted by [`super::override_store`] and enforced by [`super::dispatcher`].

mod locations;
mod losses;
mod proxies;
mod redirects;
mod replication;
mod roster;

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) use self::locations::QueueMove;
use self::losses::QueueLoss;
pub(crate) use self::proxies::Membership;
use self::proxies::ProxyEntry;
pub(crate) use self::redirects::{default_target, redirect_command, suggest_redirect};
pub(crate) use self::replication::Override;
use self::replication::Versions;
use self::roster::RosterEntry;
pub(crate) use self::roster::{ListedQueue, Listing, drop_command};
use super::attempt_bound::AttemptGate;
use super::permit::{DeliveryPermit, PermitSource};
use super::startup_gate::StartupGate;
use crate::clock::EpochMs;

/// All operator overrides, by topic or broker name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Overrides)]
pub(crate) struct Overrides {
    #[serde(default)]
    pub(crate) paused: BTreeMap<String, Pause>,
    /// Rate limits in messages per second, by topic.
    #[serde(default)]
    pub(crate) rates: BTreeMap<String, u32>,
    /// Target broker by source broker.
    #[serde(default)]
    pub(crate) redirects: BTreeMap<String, String>,
    /// The redirects that do not wait for a journal's lease: target broker by source broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) forced: BTreeMap<String, String>,
    /// The redirects that move messages to the target's journal: target broker by source broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) permanent: BTreeMap<String, String>,
    /// The current name of each renamed broker, by its former name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) renamed: BTreeMap<String, String>,
    /// The latest move of each journal queue of a renamed broker, by broker and journal.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) moves: BTreeMap<String, BTreeMap<String, QueueMove>>,
    /// The journal queues of this proxy's group, by journal and broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) roster: BTreeMap<String, BTreeMap<String, RosterEntry>>,
    /// The journal queues that have lost entries, by journal and broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) losses: BTreeMap<String, BTreeMap<String, QueueLoss>>,
    /// The proxies of this proxy's group, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) proxies: BTreeMap<String, ProxyEntry>,
    /// Release bbe34d13 has written this field. It is accepted and not kept.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) saved_files: BTreeMap<String, serde_json::Value>,
    /// The addresses of evacuation targets that are not peers and may have named messages, by store
    /// id. No name is confirmed while this map has an entry.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) name_targets: BTreeMap<String, String>,
    /// No named half message has a later stamp, in microseconds. Zero if there has been none.
    #[serde(default, skip_serializing_if = "crate::api::is_default")]
    pub(crate) half_stamp_bound: u64,
    #[serde(default)]
    pub(crate) versions: Versions,
    /// For each paused topic, a time after which this proxy has started no delivery. Not
    /// replicated.
    #[serde(default)]
    pub(crate) stopped_ms: BTreeMap<String, i64>,
}

/// An operator's pause of a topic's deliveries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub(crate) struct Pause {
    pub(crate) since_ms: i64,
    pub(crate) until_ms: i64,
    pub(crate) reason: String,
    pub(crate) by: String,
}

impl Overrides {
    /// Whether an operator has redirected this broker's messages with `--force`.
    pub(crate) fn is_forced(&self, broker: &str) -> bool {
        self.forced.get(broker).is_some_and(|to| self.redirects.get(broker) == Some(to))
    }

    /// Whether an operator has redirected this broker's messages with `--permanent` or `--force`.
    pub(crate) fn is_permanent(&self, broker: &str) -> bool {
        let is_current = |to| self.redirects.get(broker) == Some(to);
        self.permanent.get(broker).is_some_and(is_current) || self.is_forced(broker)
    }

    /// Drops expired pauses and old removal records.
    #[must_use]
    pub(crate) fn pruned(mut self, now_ms: EpochMs) -> Self {
        self.paused.retain(|_, pause| pause.until_ms > now_ms);
        self.stopped_ms.retain(|topic, _| self.paused.contains_key(topic));
        self.forget_old_removals(now_ms);
        self
    }
}

/// The consequence of an entry in [`Overrides::name_targets`], and its remedy.
pub(crate) fn explain_name_target(address: &str) -> String {
    format!(
        "named messages may have been evacuated to {address}, which is not a peer, so no named \
         send is confirmed here. Evacuate all peers before you send names there. When those \
         messages have completed, and no more are sent there, run `peers --remove {address}`"
    )
}

/// Whether a topic's messages may be delivered now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gate {
    /// No limit applies.
    Open,
    /// At most this many may start.
    Limited(usize),
    /// None may start; check again after this delay.
    Closed(Duration),
}

/// Maximum interval between checks of a pause, because the wall clock may change.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PERMIT_POLL: Duration = Duration::from_millis(50);
const ATTEMPT_BOUND_POLL: Duration = Duration::from_millis(1);
const STARTUP_POLL: Duration = Duration::from_millis(20);
/// Token bucket capacity, in seconds at the topic's rate.
const BURST_SECS: f64 = 0.05;

/// Enforces pauses, rate limits, leases and the startup gate.
#[derive(Default)]
pub(super) struct DeliveryGates {
    pub(super) overrides: Overrides,
    pub(super) startup: StartupGate,
    pub(super) permits: Option<PermitSource>,
    pub(super) attempts: Option<AttemptGate>,
    buckets: HashMap<Bytes, TokenBucket>,
}

/// The rate limiter of one topic. Each message costs one token.
#[derive(Debug)]
struct TokenBucket {
    tokens: f64,
    updated: Duration,
}

impl DeliveryGates {
    pub(super) fn new(overrides: Overrides) -> Self {
        Self { overrides, ..Self::default() }
    }

    pub(super) fn set_overrides(&mut self, overrides: Overrides) {
        (self.overrides, self.buckets) = (overrides, HashMap::new());
    }

    pub(super) fn check_lane(
        &mut self,
        permit: Option<&DeliveryPermit>,
        topic: &Bytes,
        now: Duration,
        wall: EpochMs,
    ) -> Gate {
        if permit.is_some_and(|permit| !permit.allows(wall)) {
            return Gate::Closed(PERMIT_POLL);
        }
        let gate = self.check(topic, now, wall);
        let is_open = !matches!(gate, Gate::Closed(_));
        if is_open && self.attempts.as_mut().is_some_and(|it| !it.allows(now, wall)) {
            return Gate::Closed(ATTEMPT_BOUND_POLL);
        }
        gate
    }

    fn check(&mut self, topic: &Bytes, now: Duration, wall: EpochMs) -> Gate {
        if self.startup.is_closed() {
            return Gate::Closed(STARTUP_POLL);
        }
        let Overrides { paused, rates, .. } = &self.overrides;
        if paused.is_empty() && rates.is_empty() {
            return Gate::Open;
        }
        let Ok(name) = std::str::from_utf8(topic) else { return Gate::Open };
        let remaining_ms = paused.get(name).map_or(0, |pause| pause.until_ms.saturating_sub(wall));
        if let Ok(remaining_ms @ 1..) = u64::try_from(remaining_ms) {
            return Gate::Closed(Duration::from_millis(remaining_ms).min(PAUSE_CHECK_INTERVAL));
        }
        // Only a hand-edited file can have a rate of 0.
        let rate = rates.get(name).map(|rate| f64::from(*rate).max(1.0));
        let Some(rate) = rate else { return Gate::Open };
        let bucket =
            self.buckets.entry(topic.clone()).or_insert(TokenBucket { tokens: 1.0, updated: now });
        let capacity = (rate * BURST_SECS).max(1.0);
        let elapsed = now.saturating_sub(bucket.updated).as_secs_f64();
        (bucket.tokens, bucket.updated) = ((bucket.tokens + elapsed * rate).min(capacity), now);
        match bucket.tokens {
            count if count >= 1.0 => Gate::Limited(count as usize),
            count => Gate::Closed(Duration::from_secs_f64((1.0 - count) / rate)),
        }
    }

    /// Charges `count` started deliveries to the topic's rate limit.
    pub(super) fn consume(&mut self, topic: &Bytes, count: usize) {
        if let Some(bucket) = self.buckets.get_mut(topic) {
            bucket.tokens -= count as f64;
        }
    }

    /// Returns the rate limit token of a delivery that was started but not sent.
    pub(super) fn refund(&mut self, topic: &Bytes) {
        if let Some(bucket) = self.buckets.get_mut(topic) {
            bucket.tokens += 1.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: Duration = Duration::from_secs(1);

    fn gates() -> DeliveryGates {
        let pause = Pause {
            since_ms: 0,
            until_ms: 10_500,
            reason: "stock-taking".to_owned(),
            by: "ann".to_owned(),
        };
        DeliveryGates::new(Overrides {
            paused: BTreeMap::from([("waits".to_owned(), pause)]),
            rates: BTreeMap::from([("slow".to_owned(), 100), ("crawls".to_owned(), 2)]),
            ..Overrides::default()
        })
    }

    #[test]
    fn paused_topic_is_blocked_until_pause_expires() {
        let mut gates = gates();
        let topic = Bytes::from_static(b"waits");
        assert_eq!(gates.check(&topic, S, 0), Gate::Closed(PAUSE_CHECK_INTERVAL));
        assert_eq!(gates.check(&topic, S, 10_499), Gate::Closed(Duration::from_millis(1)));
        assert_eq!(gates.check(&topic, S, 10_500), Gate::Open);
        assert_eq!(gates.check(&Bytes::from_static(b"other"), S, 0), Gate::Open);
        assert_eq!(gates.overrides.clone().pruned(10_500).paused.len(), 0);
        assert_eq!(gates.overrides.clone().pruned(10_499), gates.overrides);
    }

    #[test]
    fn rate_limit_caps_deliveries() {
        for (name, rate) in [("slow", 100), ("crawls", 2)] {
            let mut gates = gates();
            let topic = Bytes::copy_from_slice(name.as_bytes());
            let (mut now, mut sent) = (S, 0);
            while now < 61 * S {
                now += match gates.check(&topic, now, 0) {
                    Gate::Limited(count) => {
                        sent += count;
                        gates.consume(&topic, count);
                        Duration::from_millis(3)
                    }
                    Gate::Closed(wait) => wait + Duration::from_micros(1),
                    Gate::Open => panic!("the topic must be rate limited"),
                };
            }
            assert!((60 * rate - 2..=60 * rate + 6).contains(&sent), "{name}: {sent} in a minute");
        }
    }
}
