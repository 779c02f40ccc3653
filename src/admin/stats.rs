//! The statistics of `/api/v1/stats`, read from the same metrics as `/metrics`.

use std::collections::BTreeMap;
use std::fmt;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};
use serde::Serialize;

use crate::config::Settings;
use crate::metrics::{ByWhy, Metrics};

/// The response of `/api/v1/stats`. Counters start at zero with each process.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Stats {
    /// The proxy's version.
    version: &'static str,
    /// Messages accepted and not yet confirmed by a broker.
    pending: u64,
    /// Pending messages that are due.
    overdue: u64,
    /// Overdue messages that are waiting for a broker's response.
    in_flight: u64,
    /// Messages stored and acknowledged to producers.
    accepted: u64,
    /// Messages confirmed by brokers.
    delivered: u64,
    /// Sends held, by delay property.
    held: BTreeMap<String, u64>,
    /// Sends rejected, by reason.
    refused: BTreeMap<String, u64>,
    /// Sends relayed despite a delay property, by reason.
    relayed: BTreeMap<String, u64>,
    /// One-way sends dropped, by reason.
    dropped: BTreeMap<String, u64>,
    /// Messages parked because their broker keeps rejecting them.
    parked: u64,
    lateness: Lateness,
    /// The effective configuration, by flag. It is missing rather than empty for a caller that may
    /// not see it, because a peer of release 0.6.0 would report the flags as unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    config: Option<BTreeMap<&'static str, String>>,
}

/// A histogram of the time between a message's due time and its delivery.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Lateness {
    count: u64,
    /// The median, at most about 3% too high; `None` before the first delivery.
    p50_ms: Option<f64>,
    /// The 99th percentile, with the same precision.
    p99_ms: Option<f64>,
    /// Cumulative counts.
    buckets: Vec<Bucket>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct Bucket {
    /// The inclusive upper bound; `None` for the last bucket, which is unbounded.
    le_ms: Option<f64>,
    count: u64,
}

impl Stats {
    /// Takes a snapshot of the metrics.
    pub(super) fn read(metrics: &Metrics, settings: Option<&Settings>) -> Result<Self, fmt::Error> {
        Ok(Self {
            version: env!("CARGO_PKG_VERSION"),
            pending: non_negative(&metrics.store_pending),
            overdue: non_negative(&metrics.dispatch_overdue),
            in_flight: non_negative(&metrics.dispatch_in_flight),
            accepted: metrics.store_accepted.get(),
            delivered: metrics.dispatch_delivered.get(),
            held: by_reason(&metrics.intercept_held)?,
            refused: by_reason(&metrics.intercept_refused)?,
            relayed: by_reason(&metrics.intercept_relayed)?,
            dropped: by_reason(&metrics.intercept_dropped)?,
            parked: non_negative(&metrics.dispatch_parked),
            lateness: Lateness::read(metrics)?,
            config: settings.map(|it| it.flags().into_iter().collect()),
        })
    }
}

impl Lateness {
    fn read(metrics: &Metrics) -> Result<Self, fmt::Error> {
        let (buckets, all) = (lateness_buckets(metrics)?, metrics.lateness.since_start());
        Ok(Self {
            count: buckets.last().map_or(0, |last| last.count),
            p50_ms: all.percentile(50),
            p99_ms: all.percentile(99),
            buckets,
        })
    }
}

/// A gauge can dip below zero between two updates.
fn non_negative(gauge: &Gauge) -> u64 {
    gauge.get().try_into().unwrap_or(0)
}

fn by_reason(family: &ByWhy) -> Result<BTreeMap<String, u64>, fmt::Error> {
    Ok(labelled_counts(family.clone())?.into_iter().collect())
}

fn lateness_buckets(metrics: &Metrics) -> Result<Vec<Bucket>, fmt::Error> {
    let bucket = |(limit, count): (String, u64)| {
        let seconds = limit.parse::<f64>().ok().filter(|limit| limit.is_finite());
        Bucket { le_ms: seconds.map(|seconds| seconds * 1_000.0), count }
    };
    Ok(labelled_counts(metrics.dispatch_lateness_seconds.clone())?
        .into_iter()
        .map(bucket)
        .collect())
}

/// The label value and count of each series of one metric. The client library exposes the members
/// of a family and the buckets of a histogram only through its encoder.
fn labelled_counts(metric: impl Metric) -> Result<Vec<(String, u64)>, fmt::Error> {
    let (mut registry, mut text) = (Registry::default(), String::new());
    registry.register("metric", "", metric);
    encode(&mut text, &registry)?;
    let series = text.lines().filter_map(|line| {
        let (label, count) = line.split_once('"')?.1.rsplit_once("\"} ")?;
        Some((label.to_owned(), count.parse().ok()?))
    });
    Ok(series.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(le_ms: f64, count: u64) -> Bucket {
        Bucket { le_ms: le_ms.is_finite().then_some(le_ms), count }
    }

    #[test]
    fn each_field_reads_its_own_metric() {
        let metrics = Metrics::new();
        metrics.store_pending.set(1);
        metrics.dispatch_overdue.set(2);
        metrics.dispatch_in_flight.set(-1);
        metrics.store_accepted.inc_by(4);
        metrics.dispatch_delivered.inc_by(5);
        metrics.dispatch_parked.set(6);
        metrics.intercept_refused.get_or_create(&crate::metrics::Why { why: "other" }).inc_by(7);
        metrics.dispatch_lateness_seconds.observe(0.5);
        let stats = Stats::read(&metrics, None).unwrap();
        let Stats { pending, overdue, in_flight, accepted, delivered, parked, .. } = stats;
        assert_eq!([pending, overdue, in_flight, accepted, delivered, parked], [1, 2, 0, 4, 5, 6]);
        assert_eq!(stats.refused["other"], 7);
        assert_eq!(stats.lateness.buckets.last(), Some(&bucket(f64::INFINITY, 1)));
    }
}
