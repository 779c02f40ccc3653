//! The steps of every cancel, replace and reschedule. A route adds only its selection.
//!
//! ```text
//! begin_change ─► the route selects ─► execute_change ─► results_of
//! ```

use std::time::Duration;

use futures_util::future::{OptionFuture, join3};
use tokio::time::Instant;

use super::TimerService;
use super::completeness::SendStage;
use super::resolve::Operation;
use super::target::Target;
use super::timer::Timer;
use crate::clock::since_boot;
use crate::store::KeyChange;
use crate::util::slowdown::RequestTimeout;

/// Outcomes that are still unknown after this time are reported as undecided. It is shorter than
/// the time for which a peer waits for the response.
pub(crate) const CHANGE_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(900);
/// Shorter than the clients' timeout of 3 s.
pub(super) const RECALL_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(2_500);
/// How long a request waits for a matching send that is being committed or stored.
pub(crate) const UNSTORED_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(600);

impl TimerService {
    /// Covers the sends that are not stored yet. Those in the network are rejected on arrival.
    pub(super) async fn begin_change(&self, targets: &mut [Target], max_wait: Duration) {
        self.recent_changes.record(targets.iter().filter_map(|it| it.key_hash), since_boot());
        self.check_before_lookup(targets, SendStage::Received, max_wait).await;
    }

    /// Applies the operation to the selected messages, and checks the selection meanwhile.
    pub(crate) async fn execute_change(
        &self,
        operation: Operation,
        targets: &mut [Target],
        selected: &mut [Timer],
        deadline: Instant,
    ) {
        // The proxies that this standby responds for may have unjournaled messages.
        let recorded = OptionFuture::from(self.store.record_changes(&|| {
            let requests = targets.iter().filter_map(|it| Some(it.scope.restrict(it.request?)));
            let change = |request| KeyChange { request, new_due_ms: operation.new_due_ms() };
            requests.flatten().map(change).collect()
        }));
        let check = self.check_after_lookup(targets);
        join3(check, self.apply(selected, operation, deadline), recorded).await;
    }
}
