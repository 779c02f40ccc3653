//! One name server, and the result of its latest request.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::upstream::UpstreamError;

#[derive(Debug)]
pub(in crate::upstream) struct NameServer {
    /// Never reused, not even if the address is listed again.
    pub(in crate::upstream) id: usize,
    pub(in crate::upstream) address: String,
    health: Mutex<ServerHealth>,
}

#[derive(Debug, Default)]
struct ServerHealth {
    /// The error, if the latest request failed.
    failure: Option<String>,
    /// When the server's state was last logged.
    logged: Option<Instant>,
    logged_down: bool,
}

/// Minimum interval between log lines about one server. A suppressed state change is logged after a
/// later request, if it still applies.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

impl NameServer {
    pub(super) fn new(id: usize, address: String) -> Self {
        Self { id, address, health: Mutex::default() }
    }

    /// The address, with the error of the latest request if that has failed.
    pub(super) fn describe(&self) -> String {
        match &self.health.lock().failure {
            Some(failure) => format!("{} ({failure})", self.address),
            None => self.address.clone(),
        }
    }

    pub(super) fn record_result(&self, failure: Option<&UpstreamError>) {
        self.set_failure(failure.map(ToString::to_string));
    }

    /// `None` means that the server has responded. Only changes are logged, at a limited rate.
    pub(super) fn set_failure(&self, failure: Option<String>) {
        let mut health = self.health.lock();
        let has_changed = health.logged_down != failure.is_some();
        if has_changed && health.logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            health.logged = Some(Instant::now());
            health.logged_down = failure.is_some();
            match failure.as_deref() {
                Some(why) => tracing::warn!(name_server = self.address, why, "name server is down"),
                None => tracing::info!(name_server = self.address, "name server recovered"),
            }
        }
        health.failure = failure;
    }
}
