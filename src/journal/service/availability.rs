//! Decides how a send is handled while this proxy has no lease on its queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::api::peers::{Encryption, PeerStates};
use crate::clock::since_boot;
use crate::journal::Journal;
use crate::journal::queue::state::{Mode, QueueState};
use crate::journal::queue::{Queue, Unavailable};
use crate::net::fence::Fence;
use crate::remoting::command::Command;
use crate::shutdown::Stage;
use crate::util::slowdown::RequestTimeout;

/// How long a send waits for a new queue's topic and claim, in addition to `--journal-wait`.
const FIRST_CLAIM_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_200);

/// A send arrived after all of this proxy's leases had expired, or after a takeover of its queue. A
/// standby may be confirming changes, and the journal would not show whether they came before or
/// after the send.
pub(crate) struct CutOff;

/// Why a send must not be stored.
pub(crate) enum SendRefusal {
    /// Another proxy can take it.
    PeerServes,
    /// The queue on another broker may take it.
    Unwritable(Unavailable),
}

impl Queue {
    /// Waits while the worker creates the queue, as it does for the first message of a cluster.
    pub(super) async fn await_first_claim(&self, limit: Duration) {
        let is_claiming = |state: &QueueState| {
            let is_new = state.mode() == Mode::Local || state.handover_since.is_some();
            is_new
                && state.last_entry.owner.is_none()
                && state.problem.is_none()
                && self.outbox.lock().expects_lease()
        };
        self.wait_while(since_boot() + limit, is_claiming).await;
    }

    /// Whether a peer owns this queue, and this proxy cannot reach its broker.
    fn is_cut_off(&self) -> bool {
        let state = self.state();
        state.is_superseded && state.problem.is_some()
    }
}

impl Journal {
    /// Makes the broker's cluster a served one, ahead of a message for it.
    pub(crate) fn serve_cluster_of(&self, broker: &str) {
        self.queues.of_lane(broker);
    }

    pub(crate) fn served_masters(&self) -> BTreeSet<String> {
        self.roster.served_masters()
    }

    pub(crate) fn fence(&self) -> &Fence {
        &self.context.fence
    }

    pub(crate) fn encryption(&self) -> Encryption {
        self.context.keys.encryption()
    }

    pub(crate) fn update_encryption(&self, peers: &PeerStates) {
        if self.context.keys.has_account() {
            self.context.keys.transition.update(peers);
        }
    }

    /// Waits briefly for a lease, and fails if the send would not be journaled in time.
    pub(crate) async fn admit_send(&self, broker: &str, send: &Command) -> Result<(), SendRefusal> {
        let queue = self.queues.of_lane(broker);
        let is_healthy = {
            let outbox = queue.outbox.lock();
            outbox.is_writable() && outbox.may_confirm()
        };
        if is_healthy { Ok(()) } else { Box::pin(self.admit_without_lease(&queue, send)).await }
    }

    async fn admit_without_lease(&self, queue: &Queue, send: &Command) -> Result<(), SendRefusal> {
        queue.diagnostics.lock().has_delayed_a_send = true;
        if self.await_lease_on(queue).await.is_err() && self.is_cut_off_while_peer_serves() {
            return Err(SendRefusal::PeerServes);
        }
        let may_confirm = {
            let outbox = queue.outbox.lock();
            // This client takes code 11 for a failure, and each retry would be held as a new message.
            let risks_duplicate = send.header.is_resent_as_new_message() && outbox.is_catching_up();
            outbox.may_confirm() && !risks_duplicate
        };
        // A refusal would lose a one-way send.
        if may_confirm || send.is_oneway() {
            return Ok(());
        }
        Err(SendRefusal::Unwritable(Unavailable(queue.unavailable())))
    }

    /// Waits up to `--journal-wait` for a lease, so that a send during a handback gets code 0.
    /// After one such wait has failed, nobody waits until the queue is writable.
    pub(crate) async fn await_lease(&self, broker: &str) -> Result<(), CutOff> {
        self.await_lease_on(&self.queues.of_lane(broker)).await
    }

    async fn await_lease_on(&self, queue: &Queue) -> Result<(), CutOff> {
        let is_writable = || queue.outbox.lock().is_writable();
        if is_writable() {
            return Ok(());
        }
        queue.await_first_claim(FIRST_CLAIM_TIMEOUT.get()).await;
        if is_writable() {
            return Ok(());
        }
        let is_cut_off = self.is_cut_off() || queue.is_cut_off();
        if !is_cut_off {
            let (end, lease) = (queue.outbox.lock().stored_end(), self.context.settings.lease);
            queue.skipped_changes.lock().on_send_without_lease(end, lease);
        }
        let deadline = since_boot() + self.context.settings.wait;
        let expects_lease = |_: &QueueState| queue.outbox.lock().expects_lease();
        if queue.wait_while(deadline, expects_lease).await.is_none() {
            queue.outbox.lock().give_up_on_lease();
            queue.wake_waiters();
        }
        if is_cut_off && !is_writable() { Err(CutOff) } else { Ok(()) }
    }

    /// The hashes of the peers' queues that this proxy would claim after a release, and has room
    /// for, by journal.
    pub(crate) fn queues_to_take_over(&self) -> BTreeMap<String, BTreeSet<u64>> {
        let mut all = BTreeMap::<String, BTreeSet<u64>>::new();
        let store = self.context.store();
        if self.context.parts.stopping.stage() != Stage::Running || store.rejection().is_some() {
            return all;
        }
        for queue in self.queues.all().iter().filter(|it| !it.is_own()) {
            let state = queue.state();
            if state.is_following() && state.has_caught_up() && !state.lacks_copies() {
                all.entry(queue.journal.clone()).or_default().insert(queue.hash());
            }
        }
        all.retain(|journal, _| store.has_room_for(self.queues.copied_bytes(journal)));
        all
    }

    /// Whether this proxy should leave its clients to a peer that can serve them.
    pub(crate) fn is_cut_off_while_peer_serves(&self) -> bool {
        self.context.parts.peers.has_serving_peer() && self.is_cut_off_from_any()
    }

    /// Whether this proxy has lost all its leases, or cannot reach a broker that a peer can.
    pub(crate) fn is_cut_off_from_any(&self) -> bool {
        let queues = self.queues.of_journal(&self.context.settings.name);
        self.is_cut_off() || queues.iter().any(|queue| queue.is_cut_off())
    }

    /// The broker of each queue that a peer has taken over, and its stale messages in this store.
    pub(crate) fn stale_messages(&self) -> Vec<(String, u64)> {
        let queues = self.queues.all().into_iter().filter(|it| it.state().is_superseded);
        queues.map(|it| (it.broker.clone(), it.totals().messages)).collect()
    }

    pub(in crate::journal) fn update_superseded(&self, queue: &Queue) {
        let has_lost_lease =
            queue.mode() == Mode::Journaled && queue.outbox.lock().lease_period().is_none();
        let peers = &self.context.parts.peers;
        if !has_lost_lease {
            queue.set_superseded(false);
        } else if let Some(is_owned) = peers.is_owned_by_peer(&queue.journal, queue.hash()) {
            queue.set_superseded(is_owned);
        }
    }

    /// Whether a standby may be confirming changes without this proxy.
    pub(crate) fn may_be_replaced(&self, broker: &str) -> bool {
        let queue = self.queues.of_lane(broker);
        let state = queue.state();
        let may_have_standby = match state.mode() {
            Mode::Journaled | Mode::Removing(_) => !queue.outbox.lock().is_writable(),
            Mode::Local => state.has_other_owner(),
            Mode::Forced | Mode::Retired => false,
        };
        may_have_standby && self.context.host.has_peers
    }

    /// Whether this process has had leases on its own queues, and all of them have run out.
    fn is_cut_off(&self) -> bool {
        let queues = self.queues.of_journal(&self.context.settings.name);
        let claimed = queues.iter().filter(|queue| queue.mode() == Mode::Journaled);
        let lease_end_ms = claimed.filter_map(|queue| queue.outbox.lock().lease_end_ms()).max();
        lease_end_ms.is_some_and(|end_ms| end_ms < self.context.wall_ms())
            && queues.iter().all(|queue| !queue.outbox.lock().is_writable())
    }
}
