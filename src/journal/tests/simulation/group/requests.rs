//! How a proxy handles a send and a change by key. The steps are those of the session and the timer
//! service; the journal and the choice of the owners are the real ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::CLIENT_TIMEOUT;
use super::network::Sockets;
use crate::api::journal::JournalScope;
use crate::clock::EpochMs;
use crate::journal::host::JournalStore;
use crate::journal::queue::state::Mode;
use crate::journal::tests::hold;
use crate::journal::tests::simulation::ledger::{Ledger, Violation, index_of};
use crate::journal::tests::simulation::workload::Application;
use crate::journal::tests::simulation::world::{Defect, Shared, TICK};
use crate::peers::{Extent, Member, Missing, Owners};
use crate::store::{Hold, KeyChange, KeyRequest, LaneKey, LookupHashes, Outcome, Replicator};

const STEP_TIMEOUT: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_millis(400);

pub(super) struct SendRequest {
    pub(super) index: usize,
    pub(super) due_ms: EpochMs,
    pub(super) is_named: bool,
    pub(super) sent_at: Duration,
}

/// A cancel by key, or the withdrawal of a name's earlier messages. Clones are its attempts.
#[derive(Clone)]
pub(super) struct Change {
    key: String,
    /// It leaves the messages from this index on.
    below: usize,
    /// The index of the first message that was sent after it was confirmed.
    first_later: Arc<AtomicUsize>,
}

impl Change {
    pub(super) fn new(key: &str, below: usize) -> Self {
        Self { key: key.to_owned(), below, first_later: Arc::new(usize::MAX.into()) }
    }

    pub(super) fn confirm(&self, ledger: &mut Ledger) {
        tracing::debug!(key = self.key, "change confirmed");
        self.first_later.store(ledger.messages.len(), Ordering::Relaxed);
        ledger.outcome.changes += 1;
        for message in ledger.messages.iter_mut().take(self.below).filter(|it| it.key == self.key) {
            message.is_covered = true;
        }
    }

    fn selects(&self, hold: &Hold) -> bool {
        hold.keys.split(|byte| *byte == b' ').any(|key| key == self.key.as_bytes())
            && index_of(hold) < self.below
    }
}

#[derive(Clone)]
pub(super) struct Proxy {
    pub(super) app: Application,
    pub(super) sockets: Sockets,
}

fn address_of(machine: usize) -> String {
    format!("10.0.0.{machine}:9878")
}

impl Proxy {
    fn shared(&self) -> &Shared {
        &self.app.store.disk.shared
    }

    /// Returns whether it gets code 0.
    pub(super) async fn send(self, request: SendRequest) -> bool {
        let SendRequest { index, due_ms, is_named, sent_at } = request;
        let accepted_ms = self.shared().wall_ms();
        let (key, broker) = {
            let message = &self.shared().ledger.lock().messages[index];
            (message.key.clone(), message.broker.clone())
        };
        let journal = &self.app.journal;
        let is_cut_off = journal.await_lease(&broker).await.is_err();
        let is_late = self.app.changed_at.lock().get(&key).is_some_and(|at| *at > sent_at);
        if is_late || is_cut_off || (is_named && journal.may_be_replaced(&broker)) {
            return false;
        }
        // A change reaches such a message only from the next read of the queue on.
        let is_following = journal.queues.of_lane(&broker).mode() != Mode::Journaled;
        // The check of late sends knows no names, and a send without a response may take effect.
        let is_abandoned = is_named && self.shared().state.lock().now >= sent_at + CLIENT_TIMEOUT;
        // After a start during the broker's outage, a standby may own the queue and record nothing.
        let state = journal.queues.of_lane(&broker).state();
        let is_unread = !state.history.has_been_owned && state.problem.is_some();
        let may_escape = is_following || is_abandoned || is_unread;
        self.shared().ledger.lock().messages[index].may_escape = may_escape;
        let (sender, outcome) = oneshot::channel();
        let callback = journal.confirm_hold(&broker, Box::new(|it| drop(sender.send(it))));
        let template = hold(index as u64);
        let lane = LaneKey { broker, ..template.lane.clone() };
        let hold = Hold { due_ms, accepted_ms, lane, keys: key.into(), ..template };
        self.app.store.hold(hold, callback);
        let is_held = matches!(outcome.await, Ok(Outcome::Held(_)));
        if is_held {
            self.shared().ledger.lock().acknowledge(index);
        }
        is_held
    }

    /// Returns whether the change is confirmed.
    pub(super) async fn coordinate(self, change: Change) -> bool {
        let own = self.app.store.disk.machine;
        let names = self.shared().names.iter().enumerate().filter(|(machine, _)| *machine != own);
        let member = |(machine, name): (usize, &&str)| {
            let address = address_of(machine);
            let journal = Some((*name).to_owned());
            (
                format!("store-{machine}"),
                Member { address: address.parse().unwrap(), name: address, journal },
            )
        };
        let members: BTreeMap<_, _> = names.clone().map(member).collect();
        let mut known = self.app.peer_scopes.lock().clone();
        known.push(self.app.journal.scope(Extent::Names).scope);
        let owners = Owners { scopes: &known, members: &members, is_in_group: true };
        let ask = |machine: usize| {
            let change = change.clone();
            let is_asked =
                !owners.is_replaced(&Missing::Peer(address_of(machine).parse().unwrap()));
            let call = || self.sockets.call((Some(own), machine), |peer| peer.execute(change));
            let response = is_asked.then(call);
            async move { timeout(PEER_TIMEOUT, response?).await.ok()?.ok() }
        };
        let machines: Vec<_> = names.map(|(machine, _)| machine).collect();
        let remote = join_all(machines.iter().copied().map(ask).collect::<Vec<_>>());
        let (local, remote) = tokio::join!(biased; self.clone().execute(change.clone()), remote);
        let silent = machines.iter().zip(&remote).filter(|(_, response)| response.is_none());
        let silent: BTreeSet<_> = silent
            .map(|(machine, _)| Missing::Peer(address_of(*machine).parse().unwrap()))
            .collect();
        let (scopes, decided): (Vec<_>, Vec<bool>) =
            remote.into_iter().flatten().chain([local]).unzip();
        *self.app.peer_scopes.lock() = scopes[..scopes.len() - 1].to_vec();
        self.app.journal.context.parts.peers.set_last_scopes(self.app.peer_scopes.lock().clone());
        let missing =
            Owners { scopes: &scopes, members: &members, is_in_group: true }.missing(silent);
        tracing::debug!(key = change.key, ?missing, ?decided, "exchange");
        missing.is_empty() && !decided.contains(&false)
    }

    /// Returns what the response covers, and whether it is decided.
    async fn execute(self, change: Change) -> (JournalScope, bool) {
        let Application { journal, store, .. } = &self.app;
        let snapshot = journal.scope(Extent::Names);
        let now = self.shared().state.lock().now;
        if change.below == usize::MAX {
            self.app.changed_at.lock().insert(change.key.clone(), now);
        }
        store.sync().await.unwrap();
        let names = || LookupHashes::new([], [change.key.as_bytes()]);
        if let Some(load) = journal.queues.load_matches(&names) {
            load.await;
        }
        if let Some(find) = journal.queues.find_unreachable(&names)
            && !find.await.is_empty()
        {
            return (snapshot.finish(), false);
        }
        let request = KeyRequest::new(Some(&hold(0).lane.topic), change.key.as_bytes(), None);
        let record =
            || journal.queues.record_changes(&|| vec![KeyChange { request, new_due_ms: None }]);
        let recorded = (self.shared().defect != Some(Defect::NoRecord)).then(record).flatten();
        let is_withdrawn = self.withdraw(&change).await;
        if let Some(recorded) = recorded {
            recorded.await;
        }
        (snapshot.finish(), is_withdrawn)
    }

    /// Returns whether every match has completed in time.
    async fn withdraw(&self, change: &Change) -> bool {
        let queues = &self.app.journal.queues;
        let selects =
            |hold: &Hold| change.selects(hold) && !queues.is_superseded(&hold.lane.broker);
        let mut open = BTreeSet::new();
        {
            let directory = self.app.store.disk.directory.lock();
            let unconfirmed = directory.unconfirmed.values().map(|(held, _)| held);
            let all = directory.messages.values().map(|it| &it.held).chain(unconfirmed);
            open.extend(all.filter(|held| selects(&held.hold)).map(|held| held.id));
        }
        for found in self.app.store.waiting(selects) {
            let message = index_of(&found.held.hold);
            if message >= change.first_later.load(Ordering::Relaxed) {
                self.shared().ledger.lock().report(Violation::ChangedLaterMessage { message });
            }
            self.app.cancel(found);
        }
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            {
                let directory = self.app.store.disk.directory.lock();
                open.retain(|id| {
                    directory.messages.contains_key(id) || directory.unconfirmed.contains_key(id)
                });
            }
            if open.is_empty() || Instant::now() >= deadline {
                return open.is_empty();
            }
            sleep(TICK / 4).await;
        }
    }
}
