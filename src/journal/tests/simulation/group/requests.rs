//! How a proxy handles a send and a change by key. Its own part imitates the session and the timer
//! service. The coordinator, the fan-out, the choice of the owners and the journal are the real ones.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::CLIENT_TIMEOUT;
use super::network::Sockets;
use super::peer_link::PeerRequest;
use crate::api::Merged;
use crate::api::changes::{self, Changed, Results};
use crate::api::client::Request;
use crate::api::messages::MatchedBy;
use crate::api::problem::Problem;
use crate::clock::EpochMs;
use crate::coordinator::{self, Coordinator, CopyChange, Kind};
use crate::journal::host::JournalStore;
use crate::journal::queue::state::Mode;
use crate::journal::tests::hold;
use crate::journal::tests::simulation::ledger::{Ledger, Violation, index_of};
use crate::journal::tests::simulation::workload::Application;
use crate::journal::tests::simulation::world::{Defect, Shared, TICK};
use crate::peers::{Extent, FanOut};
use crate::store::{Held, Hold, KeyChange, KeyRequest, LaneKey, LookupHashes, Outcome, Replicator};
use crate::util::deadline::Deadline;

pub(super) struct SendRequest {
    pub(super) index: usize,
    pub(super) due_ms: EpochMs,
    pub(super) is_named: bool,
    pub(super) sent_at: Duration,
}

/// A cancel by key, or the withdrawal of a name's earlier messages. Clones are its attempts.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Change {
    key: String,
    /// It leaves the messages from this index on.
    below: usize,
    /// Its index in [`Ledger::first_later`].
    number: usize,
}

impl Change {
    pub(super) fn new(ledger: &mut Ledger, key: String, below: usize) -> Self {
        ledger.first_later.push(usize::MAX);
        Self { key, below, number: ledger.first_later.len() - 1 }
    }

    pub(super) fn confirm(&self, ledger: &mut Ledger) {
        tracing::debug!(key = self.key, "change confirmed");
        ledger.first_later[self.number] = ledger.messages.len();
        ledger.outcome.changes += 1;
        for message in ledger.messages.iter_mut().take(self.below).filter(|it| it.key == self.key) {
            message.is_covered = true;
        }
    }
}

pub(super) fn has_key(hold: &Hold, key: &str) -> bool {
    hold.keys.split(|byte| *byte == b' ').any(|it| it == key.as_bytes())
}

/// A proxy's part of a change. It names no messages, because the store keeps no history.
pub(super) fn part(by: MatchedBy, is_decided: bool) -> Changed {
    let undecided = || Results::without_id(changes::Outcome::Undecided, None);
    Changed::new(by, if is_decided { Results::default() } else { undecided() })
}

struct ChangeByKey<'a> {
    proxy: &'a Proxy,
    change: &'a Change,
}

impl Kind for ChangeByKey<'_> {
    type Part = Changed;

    const EXPECTS_MATCH: bool = false;

    async fn run_here(&self) -> Result<Changed, Problem> {
        Ok(part(MatchedBy::Key, self.proxy.execute(self.change).await))
    }

    fn request(&self, _: &str) -> Request {
        PeerRequest::Change(self.change.clone()).encode()
    }

    fn copies(&self) -> Option<CopyChange<'_>> {
        None
    }

    async fn ask_owners(&self, peers: &mut FanOut) -> Result<Merged<Changed>, Problem> {
        let mut merged = coordinator::ask(peers, self).await.merge()?;
        if self.proxy.shared().defect == Some(Defect::NoOwnerCheck) {
            merged.unanswered.clear();
        }
        Ok(merged)
    }
}

#[derive(Clone)]
pub(super) struct Proxy {
    pub(super) app: Application,
    pub(super) sockets: Sockets,
}

impl Proxy {
    pub(super) fn shared(&self) -> &Shared {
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
        let callback =
            journal.confirm_hold(&broker, Deadline::NONE, Box::new(|it| drop(sender.send(it))));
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
        let deadline = Deadline::after(self.sockets.limits().deadline);
        let mut peers = self.fan_out(Extent::Names).until(deadline);
        let kind = ChangeByKey { proxy: &self, change: &change };
        let verdict = Coordinator::new(&mut peers).change(&kind).await;
        let scopes = self.peers().table().last_scopes.clone();
        self.app.journal.context.parts.peers.set_last_scopes(scopes);
        tracing::debug!(key = change.key, response = ?verdict.as_ref().map(|it| &it.merged));
        verdict.is_ok_and(|it| it.is_confirmed)
    }

    pub(super) async fn change_for_peer(&self, change: &Change) -> Result<Changed, Problem> {
        coordinator::own_part(&ChangeByKey { proxy: self, change }).await
    }

    /// Returns whether this proxy's part is decided.
    async fn execute(&self, change: &Change) -> bool {
        let Application { journal, store, .. } = &self.app;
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
            return false;
        }
        let request = KeyRequest::new(Some(&hold(0).lane.topic), change.key.as_bytes(), None);
        let record =
            || journal.queues.record_changes(&|| vec![KeyChange { request, new_due_ms: None }]);
        let recorded = (self.shared().defect != Some(Defect::NoRecord)).then(record).flatten();
        let selects =
            |it: &Held| has_key(&it.hold, &change.key) && index_of(&it.hold) < change.below;
        let first_later = self.shared().ledger.lock().first_later[change.number];
        let is_withdrawn = self.withdraw(selects, first_later).await;
        if let Some(recorded) = recorded {
            recorded.await;
        }
        is_withdrawn
    }

    /// Returns whether every match has completed in time. No message from the index `first_later`
    /// on may match.
    pub(super) async fn withdraw(
        &self,
        matches: impl Fn(&Held) -> bool + Send + Sync,
        first_later: usize,
    ) -> bool {
        let queues = &self.app.journal.queues;
        let selects = |held: &Held| matches(held) && !queues.is_superseded(&held.hold.lane.broker);
        let mut open = BTreeSet::new();
        {
            let directory = self.app.store.disk.directory.lock();
            let unconfirmed = directory.unconfirmed.values().map(|(held, _)| held);
            let all = directory.messages.values().map(|it| &it.held).chain(unconfirmed);
            open.extend(all.filter(|held| selects(held)).map(|held| held.id));
        }
        let mut waiting = self.app.store.waiting(|_| true);
        waiting.retain(|found| selects(&found.held));
        for found in waiting {
            let message = index_of(&found.held.hold);
            if message >= first_later {
                self.shared().ledger.lock().report(Violation::ChangedLaterMessage { message });
            }
            self.app.cancel(found);
        }
        let deadline = Instant::now() + self.sockets.limits().step;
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
