//! Keeps other proxies from responding in place of this one while it has a queue that it does not
//! own. Without that, it could deliver an unjournaled send whose retry is cancelled elsewhere.
//!
//! An owner responds for a proxy only if it has all of that proxy's queues. So a lease on any of
//! them is enough, and only a proxy without one announces itself to its peers.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::outbox::Mode;
use super::queue::Queue;
use super::service::Journal;
use super::unchecked_sends::{LATE_ARRIVAL_MS, Presence, UNKNOWN_START};
use crate::clock::{EpochMs, since_boot};

/// An announcement is valid for half a lease.
const RENEWALS_PER_LEASE: u32 = 10;
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy)]
pub(crate) struct LastAbsence {
    pub(crate) since_ms: EpochMs,
    pub(crate) ended_ms: EpochMs,
    /// On the [`since_boot`] clock.
    pub(crate) ended_at: Duration,
    /// Its sends may still arrive on any connection, not only on one from that time.
    pub(crate) is_recent: bool,
}

impl Journal {
    /// Set while another proxy may be responding to cancels in place of this one. No earlier cancel
    /// concerns a send that arrives now. The sends that are held meanwhile are checked in the store.
    pub(crate) fn absent_since_ms(&self, broker: &str) -> Option<EpochMs> {
        let since_ms = self.queues.of_lane(broker).outbox.lock().absent_since_ms()?;
        Some(self.estimate_start(since_ms))
    }

    /// A forwarder can keep a send across a restart, for as long as late sends are expected.
    fn estimate_start(&self, since_ms: EpochMs) -> EpochMs {
        since_ms.max(self.context.started_ms.saturating_sub(LATE_ARRIVAL_MS))
    }

    pub(crate) fn last_absence(&self, broker: &str) -> Option<LastAbsence> {
        self.context.host.peer_cancels.as_ref()?;
        let queue = self.queues.of_lane(broker);
        let outbox = queue.outbox.lock();
        let end = outbox.unchecked().last_return()?;
        let is_recent = outbox.unchecked().recent_return(since_boot()).is_some();
        let since_ms = outbox.unchecked().checked_since_ms().unwrap_or(UNKNOWN_START);
        let since_ms = self.estimate_start(since_ms);
        Some(LastAbsence { since_ms, ended_ms: end.wall_ms, ended_at: end.since_boot, is_recent })
    }

    /// The latest time at which a standby may have had all queues of this proxy, on the
    /// [`since_boot`] clock. `None` if that was more than two minutes ago.
    pub(crate) fn last_absent_at(&self) -> Option<Duration> {
        self.context.host.peer_cancels.as_ref()?;
        let last_absent_at = |queue: &Arc<Queue>| {
            let outbox = queue.outbox.lock();
            let now = since_boot();
            let returned_at = outbox.unchecked().recent_return(now).map(|end| end.since_boot);
            outbox.absent_since_ms().map(|_| now).or(returned_at)
        };
        let mut queues = self.queues.of_journal(&self.context.settings.name);
        queues
            .retain(|it| !matches!(it.mode(), Mode::Retired | Mode::Forced) && !self.is_unused(it));
        queues.iter().map(last_absent_at).min().flatten()
    }

    /// Returns only if the proxy has no peers.
    pub(super) async fn maintain_presence(self: Arc<Self>) {
        let interval = (self.context.settings.lease / RENEWALS_PER_LEASE).min(MAX_RENEWAL_INTERVAL);
        while self.context.host.peer_cancels.is_some() {
            let own = self.queues.of_journal(&self.context.settings.name);
            let failure = self.renew_presence(&own).await.err();
            for queue in &own {
                report(queue, failure.as_deref());
            }
            sleep(interval).await;
        }
    }

    async fn renew_presence(&self, own: &[Arc<Queue>]) -> Result<(), String> {
        let lease = self.context.settings.lease;
        for queue in own.iter().filter(|queue| self.is_absent(queue)) {
            let observed = self.context.now();
            let until = observed.since_boot + lease;
            let presence = Presence { observed, since_ms: Some(UNKNOWN_START), until };
            queue.outbox.lock().record_presence(presence);
        }
        let lease_end = own.iter().filter_map(|queue| queue.outbox.lock().expiry()).max();
        self.extend_presence(own, lease_end.unwrap_or_default());
        let needs_renewal = |queue: &Arc<Queue>| {
            let outbox = queue.outbox.lock();
            let is_ending = outbox.unchecked().present_until() < since_boot() + lease / 2;
            *outbox.mode() == Mode::Local && is_ending
        };
        if own.iter().any(needs_renewal) {
            let sent = since_boot();
            let peers = &self.context.parts.peers;
            let validity = peers.announce_presence(&self.context.settings.name).await?;
            self.extend_presence(own, sent + validity);
        }
        Ok(())
    }

    fn extend_presence(&self, own: &[Arc<Queue>], until: Duration) {
        let observed = self.context.now();
        for queue in own.iter().filter(|_| observed.since_boot < until) {
            queue.outbox.lock().record_presence(Presence { observed, since_ms: None, until });
        }
    }
}

fn report(queue: &Queue, failure: Option<&str>) {
    let is_waiting = queue.mode() == Mode::Local && queue.outbox.lock().absent_since_ms().is_some();
    let mut report = queue.report.lock();
    let Queue { journal, broker, .. } = queue;
    let problem = failure.filter(|_| is_waiting && report.totals.messages > 0).map(|cause| {
        format!(
            "unjournaled messages are not delivered until this proxy owns the queue, because a \
             standby may be cancelling their retries: {cause}. Start or upgrade that proxy, or run \
             `journal --force-takeover {journal}`, which can deliver cancelled messages"
        )
    });
    if let Some(cause) = problem.as_ref().filter(|_| report.presence_problem.is_none()) {
        tracing::warn!(journal, broker, cause, "cannot announce this proxy to its peers");
    }
    report.presence_problem = problem;
}
