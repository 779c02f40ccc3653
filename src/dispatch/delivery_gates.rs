//! Decides whether a lane may deliver now.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;

use super::attempt_bound::AttemptGate;
use super::permit::{DeliveryPermit, PermitSource};
use super::startup_gate::StartupGate;
use crate::clock::EpochMs;
use crate::overrides::Overrides;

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
/// A topic that delivers as fast as its limit allows empties its bucket at least once per second.
const THROTTLED_PERIOD: Duration = Duration::from_secs(5);
/// How long a topic without a lane remembers its pause. Its lanes can be empty for a moment while
/// the store still has messages that the pause has held back.
const PAUSE_RETENTION_MS: i64 = 3_600_000;

/// Enforces pauses, rate limits, leases and the startup gate.
pub(super) struct DeliveryGates {
    pub(super) overrides: Overrides,
    startup: StartupGate,
    pub(super) permits: Option<PermitSource>,
    buckets: HashMap<Bytes, TokenBucket>,
    /// When a pause has last held back each topic's due messages.
    pub(super) last_paused_ms: HashMap<Bytes, EpochMs>,
}

/// The rate limiter of one topic. Each message costs one token.
#[derive(Debug)]
struct TokenBucket {
    tokens: f64,
    updated: Duration,
    emptied: Option<Duration>,
}

impl DeliveryGates {
    pub(super) fn new(
        overrides: Overrides,
        startup: StartupGate,
        permits: Option<PermitSource>,
    ) -> Self {
        Self {
            overrides,
            startup,
            permits,
            buckets: HashMap::new(),
            last_paused_ms: HashMap::new(),
        }
    }

    pub(super) fn set_overrides(&mut self, overrides: Overrides) {
        (self.overrides, self.buckets) = (overrides, HashMap::new());
    }

    /// Forgets the pauses that can no longer explain a backlog.
    pub(super) fn prune_pauses(&mut self, wall: EpochMs, has_lanes: impl Fn(&Bytes) -> bool) {
        let oldest_ms = wall.saturating_sub(PAUSE_RETENTION_MS);
        self.last_paused_ms.retain(|topic, paused_ms| *paused_ms >= oldest_ms || has_lanes(topic));
    }

    pub(super) fn check_lane(
        &mut self,
        attempts: &mut AttemptGate,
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
        if is_open && !attempts.allows(now, wall) {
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
            self.last_paused_ms.insert(topic.clone(), wall);
            return Gate::Closed(Duration::from_millis(remaining_ms).min(PAUSE_CHECK_INTERVAL));
        }
        // Only a hand-edited file can have a rate of 0.
        let rate = rates.get(name).map(|rate| f64::from(*rate).max(1.0));
        let Some(rate) = rate else { return Gate::Open };
        let first = TokenBucket { tokens: 1.0, updated: now, emptied: None };
        let bucket = self.buckets.entry(topic.clone()).or_insert(first);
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
            if bucket.tokens < 1.0 {
                bucket.emptied = Some(bucket.updated);
            }
        }
    }

    /// Whether the topic's rate limit, rather than a broker or the proxy, sets its pace.
    pub(super) fn is_throttled(&self, topic: &Bytes, now: Duration) -> bool {
        let emptied = self.buckets.get(topic).and_then(|it| it.emptied);
        emptied.is_some_and(|at| now < at + THROTTLED_PERIOD)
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
    use std::collections::BTreeMap;

    use super::*;
    use crate::overrides::Pause;

    const S: Duration = Duration::from_secs(1);

    fn gates() -> DeliveryGates {
        let pause = Pause {
            since_ms: 0,
            until_ms: 10_500,
            reason: "stock-taking".to_owned(),
            by: "ann".to_owned(),
        };
        let overrides = Overrides {
            paused: BTreeMap::from([("waits".to_owned(), pause)]),
            rates: BTreeMap::from([("slow".to_owned(), 100), ("crawls".to_owned(), 2)]),
            ..Overrides::default()
        };
        DeliveryGates::new(overrides, StartupGate::default(), None)
    }

    #[test]
    fn paused_topic_is_blocked_until_pause_expires() {
        let mut gates = gates();
        let topic = Bytes::from_static(b"waits");
        assert_eq!(gates.check(&topic, S, 0), Gate::Closed(PAUSE_CHECK_INTERVAL));
        assert_eq!(gates.check(&topic, S, 10_499), Gate::Closed(Duration::from_millis(1)));
        assert_eq!(gates.check(&topic, S, 10_500), Gate::Open);
        assert_eq!(gates.last_paused_ms.get(&topic), Some(&10_499));
        assert_eq!(gates.check(&Bytes::from_static(b"other"), S, 0), Gate::Open);
        assert_eq!(gates.overrides.clone().pruned(10_500).paused.len(), 0);
        assert_eq!(gates.overrides.clone().pruned(10_499), gates.overrides);
    }

    #[test]
    fn a_pause_is_forgotten_once_it_is_old_and_its_topic_has_no_lanes() {
        let topic = Bytes::from_static(b"waits");
        for (age_ms, has_lanes, is_kept) in [
            (PAUSE_RETENTION_MS, false, true),
            (PAUSE_RETENTION_MS + 1, true, true),
            (PAUSE_RETENTION_MS + 1, false, false),
        ] {
            let mut gates = gates();
            assert_eq!(gates.check(&topic, S, 500), Gate::Closed(PAUSE_CHECK_INTERVAL));
            gates.prune_pauses(500 + age_ms, |_| has_lanes);
            assert_eq!(gates.last_paused_ms.contains_key(&topic), is_kept, "{age_ms} {has_lanes}");
        }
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
            assert!(gates.is_throttled(&topic, now));
            assert!(!gates.is_throttled(&topic, now + 2 * THROTTLED_PERIOD));
        }
    }
}
