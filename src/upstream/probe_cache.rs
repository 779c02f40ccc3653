//! Coalesces and caches broker probes for [`super::topic_probe`]. Messages wait briefly for the
//! first probe of a key, and not at all once a result is cached.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::{DashMap, Entry};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::util::backoff::Backoff;

/// How long messages wait for a probe. Together with up to 2 s for the disk, this stays below the
/// clients' 3 s timeout.
pub(super) const PATIENCE: Duration = Duration::from_millis(500);
/// Timeout for retries, which no message waits for.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Backoff after an inconclusive probe.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(32));
/// Consecutive inconclusive probes before giving up, which takes over a minute.
const TRIES: u32 = 8;
/// Per broker. Beyond this limit, messages are accepted without a probe.
const AT_ONCE: usize = 256;
/// Per broker.
const REMEMBERED: usize = 10_000;

/// The probe results of one broker, by key.
pub(crate) struct Asked<A> {
    known: DashMap<Bytes, Known>,
    questions: Arc<Semaphore>,
    pub(super) servers: A,
}

/// Runs the probes for a [`ProbeCache`].
pub(crate) trait Ask: Send + Sync + 'static {
    /// Additional input for a probe, such as a sample message.
    type Example: Clone + Send + Sync + 'static;

    /// How long a successful result is cached.
    const FRESH: Duration;

    /// Probes once. Returns `None` if the result is inconclusive, for example from a busy broker.
    fn ask(
        &self,
        about: &Bytes,
        example: &Self::Example,
    ) -> impl Future<Output = Option<Verdict>> + Send;
}

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// There is no known reason to reject the message.
    Fine,
    /// The broker would reject the message.
    Refused {
        /// The response code.
        code: i32,
        /// The response remark.
        remark: String,
    },
}

/// Receives the verdict for a waiting message. Must not block.
pub(crate) type Then = Box<dyn FnOnce(Verdict) + Send + Sync>;

enum Known {
    /// Callbacks waiting for the first probe, in arrival order.
    New(Vec<Then>),
    /// A background probe is running. Messages do not wait for it.
    Asked,
    /// The first message after this time triggers a new probe.
    Until(Instant),
}

// === impl ProbeCache ===

impl<A: Ask> Asked<A> {
    pub(super) fn asking(servers: A) -> Self {
        let questions = Arc::new(Semaphore::new(AT_ONCE));
        Self { known: DashMap::new(), questions, servers }
    }

    /// Whether a message can be held without starting or awaiting a probe.
    pub(crate) fn has(&self, about: &Bytes) -> bool {
        match self.known.get(about).as_deref() {
            Some(Known::Until(until)) => Instant::now() < *until,
            Some(Known::Asked) => true,
            Some(Known::New(_)) | None => false,
        }
    }

    /// Runs `callback` when the verdict is known or the probe times out. Callbacks for the same key
    /// run in call order.
    pub(crate) fn ask(self: &Arc<Self>, about: &Bytes, example: &A::Example, then: Then) {
        if self.known.len() >= REMEMBERED {
            self.known.retain(|_, known| matches!(known, Known::New(_)));
        }
        let permit = Arc::clone(&self.questions).try_acquire_owned().ok();
        let mut then = Some(then);
        let asks = match self.known.entry(about.clone()) {
            Entry::Occupied(mut entry) => match entry.get_mut() {
                Known::New(waiting) => {
                    waiting.extend(then.take());
                    false
                }
                Known::Until(until) if Instant::now() >= *until && permit.is_some() => {
                    entry.insert(Known::Asked);
                    true
                }
                Known::Until(_) | Known::Asked => false,
            },
            Entry::Vacant(entry) if permit.is_some() => {
                entry.insert(Known::New(then.take().into_iter().collect()));
                true
            }
            Entry::Vacant(_) => false,
        };
        if let Some(then) = then {
            then(Verdict::Fine);
        }
        if asks {
            let (asked, about, example) = (Arc::clone(self), about.clone(), example.clone());
            tokio::spawn(async move {
                asked.settle(&about, &example).await;
                drop(permit);
            });
        }
    }

    /// Probes until a result is conclusive or the attempts run out. Callers wait only for the
    /// first.
    async fn settle(&self, about: &Bytes, example: &A::Example) {
        let (mut within, mut pauses) = (PATIENCE, PAUSES);
        for _ in 0..TRIES {
            match timeout(within, self.servers.ask(about, example)).await.ok().flatten() {
                Some(Verdict::Fine) => break,
                Some(refused) => return self.tell(about, &refused, None),
                None => self.tell(about, &Verdict::Fine, Some(Known::Asked)),
            }
            sleep(pauses.next()).await;
            within = ANSWER_WITHIN;
        }
        self.tell(about, &Verdict::Fine, Some(Known::Until(Instant::now() + A::FRESH)));
    }

    /// Runs all waiting callbacks, then stores `next`. `None` removes the entry.
    fn tell(&self, about: &Bytes, verdict: &Verdict, next: Option<Known>) {
        while let Entry::Occupied(mut entry) = self.known.entry(about.clone()) {
            let waiting = match entry.get_mut() {
                Known::New(waiting) => std::mem::take(waiting),
                Known::Asked | Known::Until(_) => Vec::new(),
            };
            if waiting.is_empty() {
                match next {
                    Some(next) => drop(entry.insert(next)),
                    None => drop(entry.remove()),
                }
                return;
            }
            // Callbacks added in the meantime run after these.
            drop(entry);
            for then in waiting {
                then(verdict.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests;
