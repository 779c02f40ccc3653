//! Decides when the proxy is ready. A rolling update on empty disks then replaces the next proxy,
//! so this one must not be ready while a peer has the only copy of a message.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::queue_readiness::{
    CopiesWait, PeerResponses, QueueReadiness, has_messages, is_recovering,
};
use super::roster::Roster;
use crate::api::journal::{JournalQueue, JournalScope};
use crate::clock::since_boot;
use crate::journal::queue::Queue;
use crate::journal::queue::state::{QueueName, QueueState};
use crate::overrides::Overrides;
use crate::peers::PeerSurvey;
use crate::store::LaneKey;

const SURVEY_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than the 30 s for which Kubernetes caches the addresses of the peers.
const MAX_GROUP_WAIT: Duration = Duration::from_secs(40);

pub(crate) struct Readiness {
    roster: Roster,
    /// Set once every queue of this proxy's name has been recovered, or cannot be for now.
    has_started: AtomicBool,
    /// Set once [`Self::join_group`] has finished.
    has_joined: AtomicBool,
    /// `None` until the peers have been asked.
    peer_responses: Mutex<Option<PeerResponses>>,
}

impl Readiness {
    pub(crate) fn new(roster: Roster) -> Self {
        let has_joined = roster.context.settings.standbys.is_empty().into();
        Self { roster, has_started: false.into(), has_joined, peer_responses: Mutex::default() }
    }

    pub(crate) fn is_starting(&self, relevant_queues: impl FnOnce() -> Vec<Arc<Queue>>) -> bool {
        if self.has_started() {
            return false;
        }
        // Check this before the queues, because the survey and the search may add queues.
        let awaits_others =
            self.awaits_survey() || self.awaits_group() || self.roster.awaits_search();
        let masters = self.roster.context.parts.cluster.masters();
        let roster = self.roster.context.parts.overrides.snapshot();
        let is_awaited = |queue: &Queue| queue.is_own() && is_recovering(&queue.state(), &roster);
        let awaits_copies = |queue: &Queue| self.copies_wait(queue, &queue.state()).is_some();
        let has_master = |queue: &Queue| masters.contains_key(&queue.broker);
        // Check the former queues last, because loading a queue restores the redirects.
        let is_starting = awaits_others
            || relevant_queues()
                .iter()
                .any(|it| (has_master(it) && is_awaited(it)) || awaits_copies(it))
            || self.roster.former_queues().iter().any(|(queue, _)| is_awaited(queue));
        self.has_started.fetch_or(!is_starting && !masters.is_empty(), Ordering::AcqRel);
        is_starting
    }

    pub(crate) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    /// Whether the directory has never been ready.
    pub(crate) fn is_new(&self) -> bool {
        !self.roster.context.host.has_been_ready && !self.has_started()
    }

    pub(crate) fn awaits_survey(&self) -> bool {
        self.is_new()
            && self.roster.context.parts.peers.is_enabled()
            && self.peer_responses.lock().is_none()
    }

    pub(crate) fn awaits_group(&self) -> bool {
        !self.has_joined.load(Ordering::Acquire)
    }

    /// With `--standbys`, only the roster tells the other proxies of this journal. Until they have
    /// it, they could confirm a cancel that misses its messages, and none would take it over.
    pub(crate) async fn join_group(self: Arc<Self>) {
        let context = &self.roster.context;
        let deadline = since_boot() + MAX_GROUP_WAIT;
        let mut has_warned = false;
        while self.awaits_group() {
            sleep(SURVEY_INTERVAL).await;
            let own = context.parts.overrides.current();
            let saved_by = context.parts.peers.announce(&own).await;
            let is_late = since_boot() >= deadline;
            if self.may_join(&own, &saved_by, is_late) {
                self.has_joined.store(true, Ordering::Release);
            } else if is_late && !has_warned {
                has_warned = true;
                tracing::warn!(
                    "not ready until a peer knows this journal; check the brokers, --peers and \
                     --standbys"
                );
            }
        }
    }

    /// `saved_by` has the scopes of the peers that have saved `own`.
    fn may_join(&self, own: &Overrides, saved_by: &[JournalScope], is_late: bool) -> bool {
        if is_late {
            return self.may_join_late(own, saved_by);
        }
        self.is_known_to_standby(own, saved_by) && self.has_reached_group(own, saved_by)
    }

    fn may_join_late(&self, own: &Overrides, saved_by: &[JournalScope]) -> bool {
        let context = &self.roster.context;
        // Any peer will do, because a rolling update enables the standbys last.
        let is_announced = self.is_listed(own) && !saved_by.is_empty();
        context.settings.stands_by_for_all() || context.host.has_been_ready || is_announced
    }

    fn is_known_to_standby(&self, own: &Overrides, saved_by: &[JournalScope]) -> bool {
        let settings = &self.roster.context.settings;
        let has_standby = saved_by.iter().any(|it| settings.standbys.contains(&it.name));
        // The standbys follow each other without the roster.
        settings.stands_by_for_all() || (self.is_listed(own) && has_standby)
    }

    /// Until every owner and holder has responded, named requests would be unconfirmed.
    fn has_reached_group(&self, own: &Overrides, saved_by: &[JournalScope]) -> bool {
        let settings = &self.roster.context.settings;
        let is_reached =
            |name: &str| name == settings.name || saved_by.iter().any(|it| it.name == name);
        own.listed_queues().all(|it| is_reached(it.owner))
            && saved_by.iter().flat_map(|it| &it.holders).all(|name| is_reached(name))
    }

    /// The standbys look for the first queue of a member that has none.
    fn is_listed(&self, own: &Overrides) -> bool {
        let name = &self.roster.context.settings.name;
        own.listed_queues().any(|it| it.journal == name.as_str())
            || (own.is_member(name) && self.roster.awaits_first_message())
    }

    /// Polls the peers until this proxy is ready for the first time.
    pub(crate) async fn survey_peers(self: Arc<Self>) {
        let parts = &self.roster.context.parts;
        while self.is_new() && parts.peers.is_enabled() {
            let survey = parts.peers.survey().await;
            // The synchronization with the peers reports the error.
            if parts.overrides.merge(&survey.overrides).await.is_ok() {
                self.record_survey(survey);
            }
            sleep(SURVEY_INTERVAL).await;
        }
    }

    pub(crate) fn record_survey(&self, survey: PeerSurvey) {
        let PeerSurvey { mut queues, silent, stopped, .. } = survey;
        let waits_for_peers = self.roster.context.settings.waits_for_peers;
        let is_followed = |row: &&JournalQueue| {
            has_messages(row)
                && self.roster.context.is_configured(&row.journal)
                && LaneKey::split_broker(&row.broker).1.is_none()
        };
        for row in queues.iter().filter(is_followed) {
            self.roster.queues.get(&row.journal, &row.broker);
        }
        let is_complete = silent.is_empty() && stopped.is_empty();
        // The first proxy of an installation finds its peers stopped.
        let awaited_stopped = if waits_for_peers { stopped.first() } else { None };
        let silent = silent.first().or(awaited_stopped).cloned();
        let mut responses = self.peer_responses.lock();
        if let Some(mut earlier) = responses.take()
            && !is_complete
        {
            // Keep the rows of the peers that have stopped responding.
            earlier.queues.retain(|old| queues.iter().all(|row| row.name != old.name));
            queues.extend(earlier.queues);
        }
        *responses = Some(PeerResponses { queues, silent });
    }

    /// `Some` while a peer may have messages that this new directory lacks.
    pub(crate) fn copies_wait(&self, queue: &Queue, state: &QueueState) -> Option<CopiesWait> {
        if !self.is_new() || queue.commands.skips_readiness_wait.load(Ordering::Acquire) {
            return None;
        }
        let context = &self.roster.context;
        let has_entries = |queue: &Queue| queue.state().last_entry.owner.is_some();
        let has_journal_entries = self.roster.queues.any_in_journal(&queue.journal, has_entries);
        let is_reachable = context.is_reachable(state);
        let peers = self.peer_responses.lock();
        let readiness = QueueReadiness {
            state,
            roster: &context.parts.overrides.snapshot(),
            proxy: &context.settings.name,
            peers: peers.as_ref(),
            is_reachable,
            has_journal_entries,
        };
        readiness.copies_wait()
    }

    /// Whether this directory is new, and a peer reports messages or copies for the queue.
    pub(crate) fn peer_reports_messages(&self, name: &QueueName) -> bool {
        if !self.is_new() {
            return false;
        }
        let peers = self.peer_responses.lock();
        peers.iter().flat_map(|it| it.rows_of(name)).any(has_messages)
    }
}
