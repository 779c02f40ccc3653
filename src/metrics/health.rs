//! The metrics from which alerts are derived.

use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::{ByWhy, Families, Metrics, escape_label, help, why, zeroed_counters};

/// A valid delayed send that the proxy could not hold.
#[derive(Debug, Clone)]
pub(crate) struct FailedSend {
    /// The time since boot.
    pub(crate) at: Duration,
    /// The label of its metric.
    pub(crate) why: &'static str,
    pub(crate) remark: String,
}

/// The names and values of a condition's labels.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ConditionLabels(pub(crate) Vec<(&'static str, String)>);

impl EncodeLabelSet for ConditionLabels {
    fn encode(&self, encoder: &mut LabelSetEncoder<'_>) -> std::fmt::Result {
        let escaped = self.0.iter().map(|(name, value)| (*name, escape_label(value)));
        escaped.collect::<Vec<_>>().encode(encoder)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct HealthMetrics {
    pub(crate) conditions: Family<ConditionLabels, Gauge>,
    pub(crate) ready: Gauge,
    pub(crate) failed_sends: ByWhy,
}

impl HealthMetrics {
    pub(super) fn new(f: &mut Families) -> Self {
        Self {
            conditions: f.add(help::HEALTH_CONDITION),
            ready: f.add(help::HEALTH_READY),
            failed_sends: f.register(help::STORE_FAILED_SENDS, zeroed_counters(&why::NOT_STORED)),
        }
    }
}

impl Metrics {
    /// For the generated reference: a labeled family is exported only once it has a series.
    #[doc(hidden)]
    pub fn create_condition_series(&self, code: &str) {
        let labels = vec![("code", code.to_owned()), ("severity", "info".to_owned())];
        drop(self.health.conditions.get_or_create(&ConditionLabels(labels)));
    }
}
