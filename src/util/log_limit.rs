//! Rate-limits log lines that peers can trigger, so that they cannot flood the log.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

/// The minimum time between lines of the same kind.
const APART: Duration = Duration::from_secs(1);
/// The minimum time between lines about the same topic.
const TOPIC_APART: Duration = Duration::from_secs(3_600);
/// Lines about further topics are suppressed.
const TOPICS: usize = 10_000;

/// Allows one log line per second for each kind. Kinds must come from a small fixed set.
#[derive(Debug, Default)]
pub struct Quiet(Mutex<HashMap<&'static str, Kind>>);

#[derive(Debug)]
struct Kind {
    logged: Duration,
    unlogged: u64,
}

impl Quiet {
    /// Returns `Some` if the caller may log now, with the number of lines of this kind that were
    /// suppressed since the last one. `now` is monotonic time.
    pub fn may_log(&self, kind: &'static str, now: Duration) -> Option<u64> {
        let mut kinds = self.0.lock();
        let Some(known) = kinds.get_mut(kind) else {
            let fresh = Kind { logged: now, unlogged: 0 };
            kinds.insert(kind, fresh);
            return Some(0);
        };
        if now.saturating_sub(known.logged) < APART {
            known.unlogged += 1;
            return None;
        }
        known.logged = now;
        Some(std::mem::take(&mut known.unlogged))
    }
}

/// Allows one log line per hour for each topic.
#[derive(Debug, Default)]
pub(crate) struct QuietTopics(Mutex<HashMap<Bytes, Duration>>);

impl QuietTopics {
    /// Whether the caller may log now. `now` is monotonic time.
    pub(crate) fn may_log(&self, topic: &[u8], now: Duration) -> bool {
        let mut topics = self.0.lock();
        let is_recent = |logged: Duration| now.saturating_sub(logged) < TOPIC_APART;
        if topics.get(topic).is_some_and(|logged| is_recent(*logged)) {
            return false;
        }
        if topics.len() >= TOPICS {
            topics.retain(|_, logged| is_recent(*logged));
        }
        let has_room = topics.len() < TOPICS;
        if has_room {
            topics.insert(Bytes::copy_from_slice(topic), now);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_an_hour_about_each_topic_of_so_many() {
        let (quiet, hour) = (QuietTopics::default(), TOPIC_APART);
        for (topic, at, may) in [
            ("a", hour, true),
            ("b", hour, true),
            ("a", hour * 2 - Duration::from_nanos(1), false),
            ("a", hour * 2, true),
            ("a", hour * 2, false),
        ] {
            assert_eq!(quiet.may_log(topic.as_bytes(), at), may, "{topic} {at:?}");
        }
        let lines = (0..2 * TOPICS).filter(|n| quiet.may_log(&n.to_be_bytes(), hour * 2));
        assert_eq!(lines.count(), TOPICS - 1);
        assert!(quiet.may_log(b"c", hour * 3), "expired topics are evicted");
    }

    #[test]
    fn one_line_a_second_for_each_kind_with_the_others_counted() {
        let quiet = Quiet::default();
        let at = Duration::from_millis;
        assert_eq!(quiet.may_log("a", at(0)), Some(0));
        assert_eq!(quiet.may_log("a", at(10)), None);
        assert_eq!(quiet.may_log("a", at(999)), None);
        assert_eq!(quiet.may_log("b", at(999)), Some(0));
        assert_eq!(quiet.may_log("a", at(1_000)), Some(2));
        assert_eq!(quiet.may_log("a", at(2_000)), Some(0));
    }
}
