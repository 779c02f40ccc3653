//! The metrics from which alerts are derived.

use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, LabelSetEncoder};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::{Metrics, metric_table};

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
        self.0.encode(encoder)
    }
}

metric_table! {
    pub(crate) struct HealthMetrics, prefix "health_" {
        /// 1 for each condition that `status` lists for this proxy, updated every 5 s. Labels:
        /// `code`, `severity` (`page`, `ticket` or `info`), and where they apply `broker`, `topic`,
        /// `journal`, `peer` and `cause` (the code of the condition that it follows from). Alert on
        /// those without a cause.
        pub(crate) condition: Family<ConditionLabels, Gauge>,
        /// 1 while `/ready` returns 200, updated every 5 s.
        pub(crate) ready: Gauge,
    }
}

impl Metrics {
    /// For the generated reference: a labeled family is exported only once it has a series.
    #[doc(hidden)]
    pub fn create_condition_series(&self, code: &str) {
        let labels = vec![("code", code.to_owned()), ("severity", "info".to_owned())];
        drop(self.health.condition.get_or_create(&ConditionLabels(labels)));
    }
}
