//! One name server, and the result of its latest request.

use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;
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
        match failure {
            Some(err) => self.on_failure(&err.to_string()),
            None => self.on_response(),
        }
    }

    pub(super) fn on_failure(&self, why: &str) {
        let mut health = self.health.lock();
        health.failure = Some(why.to_owned());
        if health.should_log(true) {
            tracing::warn!(name_server = self.address, why, "name server is down");
        }
    }

    fn on_response(&self) {
        let mut health = self.health.lock();
        health.failure = None;
        if health.should_log(false) {
            tracing::info!(name_server = self.address, "name server recovered");
        }
    }
}

impl ServerHealth {
    /// Whether to log this state. Only changes are logged, at a limited rate.
    fn should_log(&mut self, down: bool) -> bool {
        let now = Instant::now();
        let should_log = self.logged_down != down
            && self.logged.is_none_or(|at| now.saturating_duration_since(at) >= LOG_INTERVAL);
        if should_log {
            self.logged = Some(now);
            self.logged_down = down;
        }
        should_log
    }
}
