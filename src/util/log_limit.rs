//! Rate-limits log lines that peers can trigger, so that they cannot flood the log.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

/// The minimum time between lines of the same kind.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between lines about the same topic.
const MIN_TOPIC_INTERVAL: Duration = Duration::from_secs(3_600);
/// Lines about further topics are suppressed.
const MAX_TOPICS: usize = 10_000;

/// Allows one log line per second for each kind. Kinds must come from a small fixed set.
#[derive(Debug, Default)]
pub struct LogLimiter(Mutex<HashMap<&'static str, KindState>>);

#[derive(Debug, Default)]
struct KindState {
    quiet_until: Duration,
    suppressed: u64,
}

impl LogLimiter {
    /// Returns `Some` if the caller may log now, with the number of lines of this kind that were
    /// suppressed since the last one. `now` is monotonic time.
    pub fn may_log(&self, kind: &'static str, now: Duration) -> Option<u64> {
        let mut kinds = self.0.lock();
        let state = kinds.entry(kind).or_default();
        if now < state.quiet_until {
            state.suppressed += 1;
            return None;
        }
        state.quiet_until = now.saturating_add(MIN_INTERVAL);
        Some(std::mem::take(&mut state.suppressed))
    }
}

/// Allows one log line per hour for each topic.
#[derive(Debug, Default)]
pub(crate) struct TopicLogLimiter(Mutex<HashMap<Bytes, Duration>>);

impl TopicLogLimiter {
    /// Whether the caller may log now. `now` is monotonic time.
    pub(crate) fn may_log(&self, topic: &[u8], now: Duration) -> bool {
        let mut topics = self.0.lock();
        let is_recent = |logged: Duration| now.saturating_sub(logged) < MIN_TOPIC_INTERVAL;
        if topics.get(topic).is_some_and(|logged| is_recent(*logged)) {
            return false;
        }
        if topics.len() >= MAX_TOPICS {
            topics.retain(|_, logged| is_recent(*logged));
        }
        let has_capacity = topics.len() < MAX_TOPICS;
        if has_capacity {
            topics.insert(Bytes::copy_from_slice(topic), now);
        }
        has_capacity
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_line_per_hour_for_a_bounded_set_of_topics() {
        let (limiter, hour) = (TopicLogLimiter::default(), MIN_TOPIC_INTERVAL);
        for (topic, at, allowed) in [
            ("a", hour, true),
            ("b", hour, true),
            ("a", hour * 2 - Duration::from_nanos(1), false),
            ("a", hour * 2, true),
            ("a", hour * 2, false),
        ] {
            assert_eq!(limiter.may_log(topic.as_bytes(), at), allowed, "{topic} {at:?}");
        }
        let lines = (0..MAX_TOPICS + 10).filter(|n| limiter.may_log(&n.to_be_bytes(), hour * 2));
        assert_eq!(lines.count(), MAX_TOPICS - 1);
        assert!(limiter.may_log(b"c", hour * 3), "expired topics are evicted");
    }

    #[test]
    fn allows_one_line_per_second_and_counts_suppressed_lines() {
        let limiter = LogLimiter::default();
        let at = Duration::from_millis;
        assert_eq!(limiter.may_log("a", at(0)), Some(0));
        assert_eq!(limiter.may_log("a", at(10)), None);
        assert_eq!(limiter.may_log("a", at(999)), None);
        assert_eq!(limiter.may_log("b", at(999)), Some(0));
        assert_eq!(limiter.may_log("a", at(1_000)), Some(2));
        assert_eq!(limiter.may_log("a", at(2_000)), Some(0));
    }
}
