//! The metrics of named and expiring messages.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

use super::Families;
use super::help::MetricInfo;

const EXPIRED_MESSAGES: MetricInfo = (
    "expired_messages",
    "Messages that were later than their expiry allows, and were saved in `expired/` instead of \
     being delivered",
);

const EXPIRED_FILES: MetricInfo =
    ("expired_files", "Files in `expired/` that have been neither sent nor deleted");

const EXPIRED_FAILED_SAVES: MetricInfo = (
    "expired_failed_saves",
    "Failures to save expired messages. They stay pending, and are not delivered",
);

#[derive(Debug, Clone)]
pub(crate) struct ExpiryMetrics {
    pub(crate) messages: Counter,
    pub(crate) files: Gauge,
    pub(crate) failed_saves: Counter,
}

impl ExpiryMetrics {
    pub(super) fn new(f: &mut Families) -> Self {
        Self {
            messages: f.add(EXPIRED_MESSAGES),
            files: f.add(EXPIRED_FILES),
            failed_saves: f.add(EXPIRED_FAILED_SAVES),
        }
    }
}
