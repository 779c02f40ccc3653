//! Questions to a broker that messages wait for: the first ones for a short while, and none while the answer is fresh.
//! Called by [`super::topic_probe`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashmap::{DashMap, Entry};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::util::backoff::Backoff;

/// How long messages wait for an answer. With the 2 s that the disk may take it stays well
/// under the 3 s that clients wait.
pub(super) const PATIENCE: Duration = Duration::from_millis(500);
/// For an answer that no message waits for.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// After questions that come to nothing.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(32));
/// Questions in a row that come to nothing, for over a minute.
const TRIES: u32 = 8;
/// Questions to one broker at the same time; messages that need others pass meanwhile.
const AT_ONCE: usize = 256;
/// Answers remembered of one broker.
const REMEMBERED: usize = 10_000;

/// What one broker was asked, by what the question was about.
pub(crate) struct Asked<A> {
    known: DashMap<Bytes, Known>,
    questions: Arc<Semaphore>,
    pub(super) servers: A,
}

/// Whom to ask, and what.
pub(crate) trait Ask: Send + Sync + 'static {
    /// What a question needs besides: a message, for instance.
    type Example: Clone + Send + Sync + 'static;

    /// How long an answer is good for.
    const FRESH: Duration;

    /// Asks once; `None` where nobody knows or has the time to say.
    fn ask(
        &self,
        about: &Bytes,
        example: &Self::Example,
    ) -> impl Future<Output = Option<Verdict>> + Send;
}

/// What a broker says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing speaks against it.
    Fine,
    /// It takes no such message.
    Refused {
        /// Its code.
        code: i32,
        /// Its words.
        remark: String,
    },
}

/// What a message does once its broker was asked. Must not block.
pub(crate) type Then = Box<dyn FnOnce(Verdict) + Send + Sync>;

enum Known {
    /// New: the messages wait here, in order, for the first answer.
    New(Vec<Then>),
    /// Being asked for, which no message waits for.
    Asked,
    /// To be asked for with the first message after this.
    Until(Instant),
}

// === impl Asked ===

impl<A: Ask> Asked<A> {
    pub(super) fn asking(servers: A) -> Self {
        let questions = Arc::new(Semaphore::new(AT_ONCE));
        Self { known: DashMap::new(), questions, servers }
    }

    /// Whether a message can be held without a question.
    pub(crate) fn has(&self, about: &Bytes) -> bool {
        match self.known.get(about).as_deref() {
            Some(Known::Until(until)) => Instant::now() < *until,
            Some(Known::Asked) => true,
            Some(Known::New(_)) | None => false,
        }
    }

    /// Runs `then` when it is known what the broker says, or when that takes too long; for one question in the order of
    /// the calls.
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

    /// Asks until there is an answer. Only the first question has somebody waiting for it.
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

    /// Lets everything go on that waits, and notes what is known from now on; `None`: nothing.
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
            // What comes meanwhile waits behind these.
            drop(entry);
            for then in waiting {
                then(verdict.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests;
