//! The metrics of the request gate.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

use super::{metric_table, seconds_histogram};

metric_table! {
    pub(crate) struct GateMetrics, prefix "gate_" {
        /// Seconds for which a request waited before the proxy started or rejected it. It is 0 while
        /// the proxy has spare capacity, and requests are rejected at about 1.
        pub(crate) wait_seconds: Histogram = seconds_histogram(),
        /// Requests of clients and of the admin API that were rejected because the proxy was
        /// overloaded. A batch counts once.
        pub(crate) rejected: Counter,
        /// How many small messages the proxy works on at a time before further requests wait. It
        /// follows their latency.
        pub(crate) limit: Gauge,
    }
}
