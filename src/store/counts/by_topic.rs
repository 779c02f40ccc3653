//! Counts pending messages by topic and due time, so that statistics and forecasts read no files.
//!
//! The writer counts holds and completions incrementally. The baseline is read once in the
//! background from a log snapshot, and added to the changes made since that snapshot.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use dashmap::DashMap;
use parking_lot::Mutex;

use crate::clock::EpochMs;
use crate::config::topic_scope::TopicScope;

/// Bucket widths. The next larger one is used when there are too many buckets.
const BUCKET_WIDTHS_MS: [i64; 5] = [10_000, 60_000, 600_000, 3_600_000, 86_400_000];
/// Scanning this many buckets blocks the writer for about 3 ms.
const MAX_BUCKETS: usize = 100_000;

/// Pending messages by topic and due time.
#[derive(Debug, Default)]
pub(crate) struct DueHistogram {
    /// Index into [`BUCKET_WIDTHS_MS`].
    width: usize,
    /// The nonzero counts by topic and bucket start. May be negative until the baseline is added.
    topics: HashMap<Bytes, HashMap<EpochMs, i64>>,
    /// The number of buckets of all topics.
    buckets: usize,
}

/// The pending messages of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicCount {
    pub(crate) topic: Bytes,
    pub(crate) pending: u64,
    /// Messages due before the query time, at a resolution of [`DueHistogram::width_ms`].
    pub(crate) overdue: u64,
    /// The earliest due time of the remaining messages, at the same resolution.
    pub(crate) next_ms: Option<EpochMs>,
}

// === impl DueHistogram ===

impl DueHistogram {
    pub(crate) fn add(&mut self, topic: &[u8], due_ms: EpochMs, count: i64) {
        let start_ms = due_ms - due_ms.rem_euclid(self.width_ms());
        let counts = match self.topics.get_mut(topic) {
            Some(counts) => counts,
            None => self.topics.entry(Bytes::copy_from_slice(topic)).or_default(),
        };
        self.buckets -= counts.len();
        let sum = counts.entry(start_ms).or_default();
        *sum += count;
        if *sum == 0 {
            counts.remove(&start_ms);
            counts.shrink_to(2 * counts.len());
        }
        self.buckets += counts.len();
        if counts.is_empty() {
            self.topics.remove(topic);
        }
        if self.buckets > MAX_BUCKETS && self.width + 1 < BUCKET_WIDTHS_MS.len() {
            self.widen(self.width + 1);
        }
    }

    fn widen(&mut self, width: usize) {
        let fine = std::mem::replace(self, Self { width, ..Self::default() });
        self.merge(&fine);
    }

    /// The current bucket width.
    pub(crate) fn width_ms(&self) -> i64 {
        BUCKET_WIDTHS_MS[self.width]
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.add_multiple(other, 1);
    }

    pub(crate) fn subtract(&mut self, other: &Self) {
        self.add_multiple(other, -1);
    }

    fn add_multiple(&mut self, other: &Self, factor: i64) {
        if other.width > self.width {
            self.widen(other.width);
        }
        for (topic, counts) in &other.topics {
            for (due_ms, count) in counts {
                self.add(topic, *due_ms, factor * count);
            }
        }
    }

    pub(crate) fn total(&self) -> u64 {
        u64::try_from(self.topics.values().flat_map(HashMap::values).sum::<i64>())
            .unwrap_or_default()
    }

    pub(crate) fn topic_names(&self) -> Vec<Bytes> {
        self.topics.keys().cloned().collect()
    }

    /// Returns the counts of all topics with pending messages.
    pub(crate) fn topics(&self, now_ms: EpochMs) -> Vec<TopicCount> {
        let topics = self.topics.iter().filter_map(|(topic, counts)| {
            let (mut pending, mut overdue, mut next_ms) = (0, 0, None::<EpochMs>);
            for (due_ms, count) in counts {
                pending += count;
                if due_ms + self.width_ms() <= now_ms {
                    overdue += count;
                } else {
                    let due_ms = (*due_ms).max(now_ms);
                    next_ms = Some(next_ms.map_or(due_ms, |next| next.min(due_ms)));
                }
            }
            let [pending, overdue] = [pending, overdue].map(|it: i64| it.max(0).cast_unsigned());
            (pending > 0).then(|| TopicCount { topic: topic.clone(), pending, overdue, next_ms })
        });
        topics.collect()
    }

    /// Counts the messages due in each of the consecutive ranges.
    pub(crate) fn forecast(&self, topics: &TopicScope, times: &[Range<EpochMs>]) -> Vec<u64> {
        let selected = self.topics.iter().filter(|(name, _)| topics.contains(name));
        let mut sums = vec![0i64; times.len()];
        for (due_ms, count) in selected.flat_map(|(_, counts)| counts) {
            let at = times.partition_point(|time| time.end <= *due_ms);
            if times.get(at).is_some_and(|time| time.start < due_ms + self.width_ms()) {
                sums[at] += count;
            }
        }
        sums.into_iter().map(|sum| u64::try_from(sum).unwrap_or_default()).collect()
    }
}

/// The thread-safe [`DueHistogram`] of a running store.
#[derive(Debug, Default)]
pub(crate) struct TopicCounter {
    state: Mutex<State>,
    /// The sum for each topic. A reader of the histogram does not block it.
    totals: DashMap<Bytes, i64>,
}

#[derive(Debug, Default)]
struct State {
    histogram: DueHistogram,
    /// Whether the baseline has been added.
    has_baseline: bool,
}

// === impl TopicCounter ===

impl TopicCounter {
    /// Adds `count` at each due time: positive for holds, negative for completions.
    pub(crate) fn add(&self, topic: &Bytes, dues: impl Iterator<Item = EpochMs>, count: i64) {
        let mut state = self.state.lock();
        let mut sum = 0;
        for due_ms in dues {
            state.histogram.add(topic, due_ms, count);
            sum += count;
        }
        self.add_total(topic, sum);
    }

    fn add_total(&self, topic: &[u8], count: i64) {
        let insert = || self.totals.entry(Bytes::copy_from_slice(topic)).or_default();
        let mut total = self.totals.get_mut(topic).unwrap_or_else(insert);
        *total += count;
        if *total == 0 {
            // The caller holds the state's lock, so the total cannot change in between.
            drop(total);
            self.totals.remove(topic);
        }
    }

    /// Too low until the baseline has been added.
    pub(crate) fn total(&self, topic: &[u8]) -> u64 {
        self.totals.get(topic).map_or(0, |total| u64::try_from(*total).unwrap_or(0))
    }

    /// Clears the counts. Called when the baseline snapshot is taken.
    pub(crate) fn reset(&self) {
        let mut state = self.state.lock();
        *state = State::default();
        self.totals.clear();
    }

    /// Adds the messages that were pending at [`TopicCounter::reset`].
    pub(crate) fn add_baseline(&self, histogram: &DueHistogram) {
        let mut state = self.state.lock();
        state.histogram.merge(histogram);
        for TopicCount { topic, pending, .. } in histogram.topics(0) {
            self.add_total(&topic, pending.cast_signed());
        }
        state.has_baseline = true;
    }

    /// Returns `None` until the baseline has been added.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&DueHistogram) -> T) -> Option<T> {
        let state = self.state.lock();
        if state.has_baseline { Some(read(&state.histogram)) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: i64 = 1_000;

    fn topic(name: &str) -> Bytes {
        Bytes::copy_from_slice(name.as_bytes())
    }

    #[test]
    fn adds_concurrent_changes_to_the_baseline() {
        let counter = TopicCounter::default();
        counter.add(&topic("a"), [5 * S].into_iter(), 1);
        assert_eq!(counter.read(|_| ()), None);
        counter.reset();
        // While the baseline is read, one of its messages completes and two new ones arrive.
        counter.add(&topic("a"), [95 * S].into_iter(), -1);
        counter.add(&topic("b"), [10 * S, 3 * S].into_iter(), 1);
        let mut before = DueHistogram::default();
        before.add(&topic("a"), 95 * S, 1);
        before.add(&topic("a"), 99 * S, 1);
        counter.add_baseline(&before);
        let mut topics = counter.read(|histogram| histogram.topics(10 * S)).unwrap();
        topics.sort_by(|a, b| a.topic.cmp(&b.topic));
        let count = |name, pending, overdue, next_ms| TopicCount {
            topic: topic(name),
            pending,
            overdue,
            next_ms: Some(next_ms),
        };
        assert_eq!(topics, [count("a", 1, 0, 90 * S), count("b", 2, 1, 10 * S)]);
        assert_eq!([b"a", b"b", b"c"].map(|topic| counter.total(topic)), [1, 2, 0]);
        let times = [0..10 * S, 10 * S..90 * S, 90 * S..200 * S];
        assert_eq!(
            counter.read(|histogram| histogram.forecast(&TopicScope::All, &times)),
            Some(vec![1, 1, 1])
        );
        assert_eq!(
            counter.read(|histogram| histogram.forecast(&TopicScope::one("b"), &times)),
            Some(vec![1, 1, 0])
        );
        assert_eq!(
            counter.read(|histogram| histogram.forecast(&TopicScope::one("c"), &times)),
            Some(vec![0, 0, 0])
        );
    }

    #[test]
    fn forgets_a_topic_after_its_last_message() {
        let counter = TopicCounter::default();
        let sizes = || (counter.totals.len(), counter.state.lock().histogram.topics.len());
        counter.add(&topic("a"), [5 * S, 95 * S].into_iter(), 1);
        counter.add(&topic("a"), [5 * S].into_iter(), -1);
        assert_eq!(sizes(), (1, 1));
        counter.add(&topic("a"), [95 * S].into_iter(), -1);
        assert_eq!(sizes(), (0, 0));
    }

    #[test]
    fn a_wider_baseline_also_widens_the_earlier_counts() {
        let mut histogram = DueHistogram::default();
        histogram.add(&topic("a"), 15 * S, 1);
        histogram.merge(&DueHistogram { width: 1, ..DueHistogram::default() });
        histogram.add(&topic("a"), 15 * S, -1);
        assert_eq!(histogram.topics, HashMap::new());
    }

    #[test]
    fn widens_buckets_when_there_are_too_many() {
        let mut histogram = DueHistogram::default();
        let all = 2 * MAX_BUCKETS as i64;
        (0..all).for_each(|i| histogram.add(&topic("a"), i * 10 * S, 1));
        assert_eq!(histogram.width_ms(), 60 * S);
        assert!(histogram.buckets <= MAX_BUCKETS);
        assert_eq!(histogram.topics(0)[0].pending, all as u64);
        (0..all).for_each(|i| histogram.add(&topic("a"), i * 10 * S, -1));
        assert_eq!((histogram.buckets, histogram.topics(0).len()), (0, 0));
    }
}
