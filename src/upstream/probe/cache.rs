//! Coalesces and caches broker probes for [`super::topic`]. Messages wait briefly for the
//! probe of a key without a recent result. A key in steady use is probed again in the background.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::{DashMap, Entry};
use tokio::sync::{Semaphore, broadcast};
use tokio::time::{Instant, sleep, timeout};

use crate::task::spawn_boxed;
use crate::util::backoff::Backoff;
use crate::util::slowdown::RequestTimeout;

/// How long messages wait for a probe. Together with up to 2 s for the disk, this stays below the
/// clients' 3 s timeout.
pub(in crate::upstream) const FIRST_PROBE_TIMEOUT: RequestTimeout =
    RequestTimeout::from_millis(500);
/// Timeout for retries, which no message waits for.
pub(in crate::upstream) const RETRY_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(3);
/// Backoff after an inconclusive probe.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(32));
/// Consecutive inconclusive probes before giving up, which takes over a minute.
const MAX_ATTEMPTS: u32 = 8;
/// Per broker. Beyond this limit, messages are accepted without a probe.
const MAX_CONCURRENT_PROBES: usize = 256;
/// Per broker.
const MAX_CACHED_KEYS: usize = 10_000;

/// The probe results of one broker, by key.
pub(crate) struct ProbeCache<A> {
    entries: DashMap<Bytes, ProbeState>,
    permits: Arc<Semaphore>,
    pub(in crate::upstream) prober: A,
}

/// Runs the probes for a [`ProbeCache`].
pub(crate) trait Prober: Send + Sync + 'static {
    /// Additional input for a probe, such as a sample message.
    type Sample: Clone + Send + Sync + 'static;

    /// How long a successful result is cached.
    const CACHE_TTL: Duration;
    /// How long an expired result is still used while it is refreshed in the background.
    const STALE_TTL: Duration;

    /// The time from which a successful result's age counts.
    fn verified_at(&self, _key: &Bytes) -> Instant {
        Instant::now()
    }

    /// False while a probe is known to need a server that is down.
    fn can_conclude(&self) -> bool {
        true
    }

    /// Called before a message is accepted without any conclusive probe.
    fn on_accepted_unverified(&self, _key: &Bytes) {}

    /// Probes once. Returns `None` if the result is inconclusive, for example from a busy broker.
    fn probe(
        &self,
        key: &Bytes,
        sample: &Self::Sample,
    ) -> impl Future<Output = Option<ProbeVerdict>> + Send;
}

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProbeVerdict {
    /// There is no known reason to reject the message.
    Accepted,
    /// The broker would reject the message.
    Rejected {
        /// The response code.
        code: i32,
        /// The response remark.
        remark: String,
    },
}

enum ProbeState {
    /// Messages wait for the verdict of this probe.
    FirstProbe(broadcast::Sender<ProbeVerdict>),
    /// A background probe is running. Messages do not wait for it.
    Probing,
    /// The first message after this time triggers a new probe.
    CachedUntil(Instant),
}

// === impl ProbeCache ===

impl<A: Prober> ProbeCache<A> {
    pub(in crate::upstream) fn with_prober(prober: A) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_PROBES));
        Self { entries: DashMap::new(), permits, prober }
    }

    /// Whether a message can be held without starting or awaiting a probe.
    pub(crate) fn is_cached(&self, key: &Bytes) -> bool {
        match self.entries.get(key).as_deref() {
            Some(ProbeState::CachedUntil(until)) => Instant::now() < *until,
            Some(ProbeState::Probing) => true,
            Some(ProbeState::FirstProbe(_)) | None => false,
        }
    }

    /// Starts a probe if one is due. Returns the verdict to wait for, or `None` if the message is
    /// accepted at once.
    pub(crate) fn check(
        self: &Arc<Self>,
        key: &Bytes,
        sample: &A::Sample,
    ) -> Option<broadcast::Receiver<ProbeVerdict>> {
        if self.entries.len() >= MAX_CACHED_KEYS {
            self.entries.retain(|_, state| matches!(state, ProbeState::FirstProbe(_)));
        }
        let entry = self.entries.entry(key.clone());
        let expired_at = match &entry {
            Entry::Occupied(entry) => match entry.get() {
                ProbeState::FirstProbe(verdict) => return Some(verdict.subscribe()),
                ProbeState::CachedUntil(until) if Instant::now() >= *until => Some(*until),
                ProbeState::CachedUntil(_) | ProbeState::Probing => return None,
            },
            Entry::Vacant(_) => None,
        };
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            if expired_at.is_none() {
                self.prober.on_accepted_unverified(key);
            }
            return None;
        };
        let must_wait = match expired_at {
            Some(at) => at.elapsed() >= A::STALE_TTL && self.prober.can_conclude(),
            None => true,
        };
        let (sender, verdict) = broadcast::channel(1);
        entry.insert(if must_wait { ProbeState::FirstProbe(sender) } else { ProbeState::Probing });
        let (cache, key, sample) = (Arc::clone(self), key.clone(), sample.clone());
        spawn_boxed(async move {
            cache.run_probes(&key, &sample).await;
            drop(permit);
        });
        if must_wait { Some(verdict) } else { None }
    }

    /// Probes until a result is conclusive or the attempts run out. Callers wait only for the
    /// first.
    async fn run_probes(&self, key: &Bytes, sample: &A::Sample) {
        let (mut time_limit, mut backoff) = (FIRST_PROBE_TIMEOUT.get(), RETRY_BACKOFF);
        for _ in 0..MAX_ATTEMPTS {
            match timeout(time_limit, self.prober.probe(key, sample)).await.ok().flatten() {
                Some(ProbeVerdict::Accepted) => {
                    let until = self.prober.verified_at(key) + A::CACHE_TTL;
                    let cached = Some(ProbeState::CachedUntil(until));
                    return self.publish(key, ProbeVerdict::Accepted, cached);
                }
                Some(rejected) => return self.publish(key, rejected, None),
                None => {
                    if self.has_waiting_messages(key) {
                        self.prober.on_accepted_unverified(key);
                    }
                    self.publish(key, ProbeVerdict::Accepted, Some(ProbeState::Probing));
                }
            }
            sleep(backoff.next()).await;
            time_limit = RETRY_TIMEOUT.get();
        }
        let cached = ProbeState::CachedUntil(Instant::now() + A::CACHE_TTL);
        self.publish(key, ProbeVerdict::Accepted, Some(cached));
    }

    #[cfg(test)]
    pub(in crate::upstream) fn assume_accepted(&self, key: Bytes) {
        self.entries
            .insert(key, ProbeState::CachedUntil(Instant::now() + Duration::from_hours(24)));
    }

    fn has_waiting_messages(&self, key: &Bytes) -> bool {
        matches!(self.entries.get(key).as_deref(), Some(ProbeState::FirstProbe(_)))
    }

    /// Stores `next`, and passes the verdict to the waiting messages. `None` removes the entry.
    fn publish(&self, key: &Bytes, verdict: ProbeVerdict, next: Option<ProbeState>) {
        let Entry::Occupied(mut entry) = self.entries.entry(key.clone()) else { return };
        let previous = match next {
            Some(next) => entry.insert(next),
            None => entry.remove(),
        };
        if let ProbeState::FirstProbe(waiting) = previous {
            drop(waiting.send(verdict));
        }
    }
}

#[cfg(test)]
mod tests;
