//! Handles the messages that a broker worker has found expired.

use std::sync::Arc;
use std::time::Duration;

use super::Dispatcher;
use crate::dispatch::expiry::Expirer;
use crate::dispatch::lane::Attempt;
use crate::dispatch::source::Source;
use crate::store::Held;

/// How long a message waits for another attempt to save it.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(5);

impl<S: Source> Dispatcher<S> {
    pub(crate) fn with_expirer(self, expirer: Arc<dyn Expirer>) -> Self {
        Self { expirer: Some(expirer), ..self }
    }

    pub(super) fn on_expired(&mut self, attempt: Attempt, held: &Held) {
        let due = attempt.due;
        self.suspects.clear(due.lsn);
        self.parts.metrics.dispatch_overdue.dec();
        let maybe_sent = self.unconfirmed.remove(&due.lsn);
        if let Some(expirer) = &self.expirer {
            expirer.complete(due, held, maybe_sent);
        }
        if let Some(state) = self.lanes.get_mut(&due.lane) {
            self.gates.refund(&state.key.topic);
            state.lane.expired(attempt);
        }
    }

    pub(super) fn on_expired_unsaved(&mut self, attempt: Attempt, now: Duration) {
        if let Some(state) = self.lanes.get_mut(&attempt.due.lane) {
            self.gates.refund(&state.key.topic);
            state.lane.postpone(attempt, now + SAVE_RETRY_DELAY);
        }
    }
}
