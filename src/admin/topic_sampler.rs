//! Samples the dispatcher periodically to compute delivery rates, per-topic metrics, the health
//! metrics and the activity log.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::activity::Sample;
use super::status::StatusService;
use crate::api::status::{Condition, Topic};
use crate::dispatch::admin_handle::Overview;
use crate::metrics::OfTopic;
use crate::metrics::health::ConditionLabels;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const SAMPLES_PER_MINUTE: usize = 12;
/// Limits label cardinality. Topics are chosen by lateness, then by size.
const MAX_TOPICS: usize = 100;

pub(crate) struct TopicSampler(pub(crate) Arc<StatusService>);

impl TopicSampler {
    pub(crate) async fn run(self) {
        let mut samples: VecDeque<(Instant, BTreeMap<Bytes, u64>)> = VecDeque::new();
        let (mut published, started) = (BTreeSet::new(), Instant::now());
        let mut conditions = HashSet::new();
        let mut tick = interval(SAMPLE_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.0.overrides.recheck_storage();
            let overview = self.0.overview().await;
            self.publish_health(overview.as_ref().unwrap_or(&Overview::default()), &mut conditions);
            let Ok(overview) = overview else { continue };
            let now = Instant::now();
            let current_rate = samples.back().map_or(0.0, |(at, before)| {
                rates(before, &overview.delivered, now.duration_since(*at)).values().sum()
            });
            samples.push_back((now, overview.delivered.clone()));
            if samples.len() > SAMPLES_PER_MINUTE + 1 {
                samples.pop_front();
            }
            if let Some((at, first)) = samples.front() {
                let by_topic = rates(first, &overview.delivered, now.duration_since(*at));
                self.0.rates.send_modify(|rates| {
                    rates.by_topic = by_topic;
                    rates.peak = rates.peak.max(current_rate);
                });
            }
            let sample = Sample::of(&self.0.metrics, now.duration_since(started));
            let late_ms = self.0.lateness_in(&overview);
            self.0.activity.lock().record(sample, self.0.timers.now_ms(), late_ms);
            self.publish_gauges(&overview, &mut published);
        }
    }

    /// Updates the series in place, so that no scrape misses an ongoing condition.
    fn publish_health(&self, overview: &Overview, published: &mut HashSet<ConditionLabels>) {
        let metrics = &self.0.metrics.health;
        let status = self.0.status_of(overview);
        metrics.ready.set(status.missing.is_empty().into());
        let conditions = &status.conditions;
        let current: HashSet<_> = conditions.iter().map(|it| labels_of(it, conditions)).collect();
        for labels in &current {
            metrics.condition.get_or_create(labels).set(1);
        }
        for stale in published.difference(&current) {
            metrics.condition.remove(stale);
        }
        *published = current;
    }

    /// Updates the gauges of the top topics and removes the series of all others.
    fn publish_gauges(&self, overview: &Overview, published: &mut BTreeSet<OfTopic>) {
        let now_ms = self.0.timers.now_ms();
        let Ok(counts) = self.0.counts() else { return };
        let all = self.0.topic_rows(&counts, overview);
        let mut labels = BTreeSet::new();
        for state in all.iter().take(MAX_TOPICS) {
            let label = OfTopic { topic: state.topic.clone() };
            self.set(&label, state, now_ms);
            labels.insert(label);
        }
        for stale in published.difference(&labels) {
            self.0.metrics.topics.all().into_iter().for_each(|family| {
                family.remove(stale);
            });
        }
        *published = labels;
    }

    fn set(&self, label: &OfTopic, state: &Topic, now_ms: i64) {
        let metrics = &self.0.metrics;
        let late_ms = state.oldest_ms.map_or(0, |oldest| now_ms.saturating_sub(oldest).max(0));
        let count = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        for (family, value) in metrics.topics.all().into_iter().zip([
            count(state.pending),
            count(state.overdue),
            late_ms / 1_000,
            count(state.parked),
            i64::from(state.paused.is_some()),
        ]) {
            family.get_or_create(label).set(value);
        }
    }
}

fn labels_of(condition: &Condition, all: &[Condition]) -> ConditionLabels {
    let mut labels =
        vec![("code", condition.code.definition().name), ("severity", condition.severity.as_str())];
    labels.extend(condition.params.pairs());
    let cause = all.iter().find(|it| condition.caused_by.as_ref() == Some(&it.id));
    labels.extend(cause.map(|it| ("cause", it.code.definition().name)));
    ConditionLabels(labels.into_iter().map(|(name, value)| (name, value.to_owned())).collect())
}

fn rates(
    before: &BTreeMap<Bytes, u64>,
    now: &BTreeMap<Bytes, u64>,
    elapsed: Duration,
) -> BTreeMap<Bytes, f64> {
    let seconds = elapsed.as_secs_f64();
    if seconds <= 0.0 {
        return BTreeMap::new();
    }
    let rate = |(topic, count): (&Bytes, &u64)| {
        let delta = count.saturating_sub(before.get(topic).copied().unwrap_or_default());
        (delta > 0).then(|| (topic.clone(), delta as f64 / seconds))
    };
    now.iter().filter_map(rate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_counts_deliveries_since_previous_sample() {
        let topic = |name: &'static str| Bytes::from_static(name.as_bytes());
        let before = BTreeMap::from([(topic("a"), 10), (topic("b"), 5)]);
        let now = BTreeMap::from([(topic("a"), 30), (topic("b"), 5), (topic("c"), 5)]);
        let rates = rates(&before, &now, Duration::from_secs(10));
        assert_eq!(rates, BTreeMap::from([(topic("a"), 2.0), (topic("c"), 0.5)]));
        assert!(super::rates(&before, &now, Duration::ZERO).is_empty());
    }
}
