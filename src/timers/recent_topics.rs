//! The topics with recent requests that must reach every proxy of the topic: named sends, cancels
//! and reschedules.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

const RETENTION: Duration = Duration::from_secs(10 * 60);
/// Twice the topics of the largest supported cluster. Further ones are ignored.
const MAX_TOPICS: usize = 10_000;
/// The brokers' limit.
const MAX_TOPIC_BYTES: usize = 255;

/// Times are on the [`crate::clock::since_boot`] clock.
#[derive(Default)]
pub(crate) struct RecentTopics(Mutex<State>);

#[derive(Default)]
struct State {
    last_request: HashMap<Bytes, Duration>,
    last_evacuation: Option<Duration>,
}

impl RecentTopics {
    pub(crate) fn record(&self, topic: &[u8], now: Duration) {
        let topics = &mut self.0.lock().last_request;
        if let Some(last) = topics.get_mut(topic) {
            *last = now;
        } else if topics.len() < MAX_TOPICS && topic.len() <= MAX_TOPIC_BYTES {
            topics.insert(Bytes::copy_from_slice(topic), now);
        }
    }

    pub(crate) fn record_evacuation(&self, now: Duration) {
        self.0.lock().last_evacuation = Some(now);
    }

    /// `None` during an evacuation, whose target shares the topics on purpose. That lasts until the
    /// requests of that time have expired.
    pub(crate) fn list(&self, now: Duration) -> Option<BTreeSet<Bytes>> {
        let mut state = self.0.lock();
        state.last_request.retain(|_, last| now < *last + RETENTION);
        if state.last_evacuation.is_some_and(|last| now < last + 2 * RETENTION) {
            return None;
        }
        Some(state.last_request.keys().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_expires_and_an_evacuation_hides_it() {
        let topics = RecentTopics::default();
        topics.record(b"old", Duration::ZERO);
        topics.record(b"new", Duration::ZERO);
        topics.record(b"new", RETENTION / 2);
        assert_eq!(topics.list(RETENTION), Some(BTreeSet::from(["new".into()])));
        topics.record_evacuation(RETENTION);
        assert_eq!(topics.list(RETENTION), None);
        assert_eq!(topics.list(3 * RETENTION), Some(BTreeSet::new()));
    }
}
