//! Whether a master responds at its current address, as seen by [`super::config_poller`].

use std::time::Duration;

use crate::upstream::UpstreamError;

const SILENCE_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Default)]
pub(crate) struct Reachability {
    has_connected: bool,
    has_connected_at_any_address: bool,
    connect_error: Option<String>,
    /// When the first request since the last response was made.
    silent_since: Option<Duration>,
    /// The last attempt to read the configuration has ended without it.
    has_failed_read: bool,
}

impl Reachability {
    pub(in crate::upstream) fn on_address_change(&mut self) {
        self.has_connected = false;
        self.connect_error = None;
        self.silent_since = None;
        self.has_failed_read = false;
    }

    pub(in crate::upstream) fn on_connect(&mut self, error: Option<&UpstreamError>) {
        self.has_connected |= error.is_none();
        self.has_connected_at_any_address |= error.is_none();
        self.connect_error = error.map(ToString::to_string);
    }

    pub(in crate::upstream) fn on_request(&mut self, now: Duration) {
        self.silent_since.get_or_insert(now);
    }

    pub(in crate::upstream) fn on_response(&mut self) {
        self.silent_since = None;
    }

    pub(crate) fn problem(&self, now: Duration) -> Option<String> {
        let is_silent = self.silent_since.is_some_and(|since| now >= since + SILENCE_LIMIT);
        match &self.connect_error {
            Some(error) => Some(error.clone()),
            None if is_silent => Some("it does not respond to requests".to_owned()),
            None => None,
        }
    }

    pub(in crate::upstream) fn on_config_read(&mut self, is_complete: bool) {
        self.has_failed_read = !is_complete;
    }

    /// Why the configuration cannot be read at the moment.
    pub(in crate::upstream) fn config_problem(&self, now: Duration) -> Option<String> {
        match self.problem(now) {
            None if self.has_failed_read => Some("it does not return its configuration".to_owned()),
            problem => problem,
        }
    }

    pub(in crate::upstream) fn has_ever_connected(&self) -> bool {
        self.has_connected_at_any_address
    }

    /// Whether every attempt to connect has failed, so the address may be wrong.
    pub(crate) fn has_always_failed(&self) -> bool {
        self.connect_error.is_some() && !self.has_connected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_response_ends_a_silence() {
        let mut broker = Reachability::default();
        broker.on_request(Duration::ZERO);
        assert_eq!(broker.problem(SILENCE_LIMIT / 2), None);
        broker.on_connect(None);
        broker.on_request(SILENCE_LIMIT / 2);
        assert!(broker.problem(SILENCE_LIMIT).is_some() && !broker.has_always_failed());
        broker.on_response();
        assert_eq!(broker.problem(SILENCE_LIMIT), None);
    }
}
