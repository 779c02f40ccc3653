//! The lateness of deliveries, precise enough for percentiles.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;

use crate::domain::distribution::Distribution;

/// In milliseconds.
#[derive(Debug, Clone, Default)]
pub(crate) struct LatenessRecorder(Arc<Mutex<Recorded>>);

#[derive(Debug, Default)]
struct Recorded {
    earlier: Distribution,
    recent: Distribution,
}

impl LatenessRecorder {
    pub(super) fn record(&self, lateness: Duration) {
        self.0.lock().recent.add(lateness.as_millis().try_into().unwrap_or(u64::MAX), 1);
    }

    /// The deliveries since the previous call.
    pub(crate) fn take_recent(&self) -> Distribution {
        let mut recorded = self.0.lock();
        let recent = std::mem::take(&mut recorded.recent);
        recorded.earlier.add_all(&recent);
        recent
    }

    pub(crate) fn since_start(&self) -> Distribution {
        let recorded = self.0.lock();
        let mut all = recorded.earlier.clone();
        all.add_all(&recorded.recent);
        all
    }
}

/// Prometheus interpolates within a bucket, so they stay narrow for as long as a backlog can last.
pub(super) fn histogram() -> Histogram {
    Histogram::new([
        0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 3.0, 5.0,
        7.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0, 90.0, 120.0, 150.0, 180.0, 240.0, 300.0, 450.0,
        600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0, 5400.0, 7200.0, 10800.0, 14400.0, 21600.0,
        43200.0, 86400.0,
    ])
}
