//! Decides when the proxy is ready. A rolling update on empty disks then replaces the next proxy,
//! so this one must not be ready while a peer has the only copy of a message.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use super::roster::Roster;
use crate::api::journal::{JournalQueue, JournalScope, Role};
use crate::clock::since_boot;
use crate::journal::queue::Queue;
use crate::journal::queue::outbox::Mode;
use crate::overrides::{Listing, Overrides};
use crate::peers::PeerSurvey;
use crate::store::LaneKey;
use crate::sync::Mutex;

const SURVEY_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than the 30 s for which Kubernetes caches the addresses of the peers.
const MAX_GROUP_WAIT: Duration = Duration::from_secs(40);

/// Why a queue keeps a proxy on a new directory from becoming ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CopiesWait {
    /// The queue is being read. No action is needed.
    Reading,
    /// The broker rejects the reads.
    Rejected,
    /// The owner may have messages that the entries lack.
    MissingEntries,
    /// The owner has messages from before its claim that it has not written yet.
    Backfill,
    /// The broker has lost the queue, and a peer has set its copies aside, or is about to.
    SetAside,
    /// The broker has no master, and a peer may have the messages.
    NoMaster,
    /// The brokers have lost the journal or never had it, and this peer may have its messages.
    SilentPeer(String),
}

fn has_messages(row: &JournalQueue) -> bool {
    row.messages > 0 || row.copies > 0
}

/// The peers' responses to the surveys.
struct PeerResponses {
    queues: Vec<JournalQueue>,
    /// A peer that has not responded and may have messages.
    silent: Option<String>,
}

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
        // Check this before the queues, because the survey may add queues.
        let awaits_peers = self.awaits_survey() || self.awaits_group();
        let masters = self.roster.context.parts.cluster.masters();
        let is_awaited = |queue: &Queue| queue.is_own() && self.is_recovering(queue);
        let has_master = |queue: &Queue| masters.contains_key(&queue.broker);
        // Check the former queues last, because loading a queue restores the redirects.
        let is_starting = awaits_peers
            || relevant_queues()
                .iter()
                .any(|it| (has_master(it) && is_awaited(it)) || self.copies_wait(it).is_some())
            || self.roster.former_queues().iter().any(|(queue, _)| is_awaited(queue));
        self.has_started.fetch_or(!is_starting && !masters.is_empty(), Ordering::AcqRel);
        is_starting
    }

    pub(crate) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    /// Whether the directory has never been ready.
    fn is_new(&self) -> bool {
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

    fn is_listed(&self, own: &Overrides) -> bool {
        own.listed_queues().any(|it| it.journal == self.roster.context.settings.name)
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

    fn record_survey(&self, survey: PeerSurvey) {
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
        let awaited_stopped = stopped.first().filter(|_| waits_for_peers);
        let silent = silent.first().or(awaited_stopped).cloned();
        let mut responses = self.peer_responses.lock();
        if let Some(mut earlier) = responses.take().filter(|_| !is_complete) {
            // Keep the rows of the peers that have stopped responding.
            earlier.queues.retain(|old| queues.iter().all(|row| row.name != old.name));
            queues.extend(earlier.queues);
        }
        *responses = Some(PeerResponses { queues, silent });
    }

    /// `Some` while a peer may have messages that this new directory lacks. A silent peer counts,
    /// because it may just be frozen.
    pub(crate) fn copies_wait(&self, queue: &Queue) -> Option<CopiesWait> {
        let context = &self.roster.context;
        let is_overruled = queue.commands.skips_readiness_wait.load(Ordering::Acquire);
        let mode = queue.mode();
        if !self.is_new() || is_overruled {
            return None;
        } else if self.has_lost_copies_at_peer(queue) {
            return Some(CopiesWait::SetAside);
        } else if !matches!(mode, Mode::Local | Mode::Retired) && context.lacks_acknowledged(queue)
        {
            return Some(CopiesWait::Backfill);
        } else if mode != Mode::Local {
            let silent = self.silent_peer().filter(|_| context.explain_loss(queue).is_some());
            return silent.map(CopiesWait::SilentPeer);
        }
        let is_reachable = context.parts.cluster.master(&queue.broker).is_some()
            || context.possible_location(queue).is_some();
        let state = queue.state.read();
        let is_unread = state.standby().is_none_or(|it| it.caught_up_at.is_none());
        let is_rejected = state.problem.is_some() && !state.broker.is_outage;
        let (lacks_backfill, is_used) = (state.last_entry.lacks_backfill, !state.is_unused);
        drop(state);
        let is_followed = !queue.is_own() && !context.is_absent(queue);
        if is_followed && self.may_lack_entries(queue) {
            Some(CopiesWait::MissingEntries)
        } else if is_unread && !is_reachable {
            self.peer_may_have_messages(queue).then_some(CopiesWait::NoMaster)
        } else if is_unread && is_followed {
            Some(if is_rejected { CopiesWait::Rejected } else { CopiesWait::Reading })
        } else if is_followed && is_used && (lacks_backfill || context.lacks_acknowledged(queue)) {
            Some(CopiesWait::Backfill)
        } else if queue.is_own() || self.is_known_journal(&queue.journal) {
            None
        } else {
            // The broker may have lost its store.
            self.silent_peer().map(CopiesWait::SilentPeer)
        }
    }

    /// A peer sets its copies aside only after it has read this proxy's claim of the emptied queue.
    fn has_lost_copies_at_peer(&self, queue: &Queue) -> bool {
        let has_loss = self.roster.context.explain_loss(queue).is_some();
        self.any_peer_reports(queue, |row| {
            row.set_aside || (has_loss && row.unrecovered && row.copies > 0)
        })
    }

    fn silent_peer(&self) -> Option<String> {
        self.peer_responses.lock().as_ref()?.silent.clone()
    }

    fn is_known_journal(&self, journal: &str) -> bool {
        let has_entries = |queue: &Arc<Queue>| queue.state.read().last_entry.owner.is_some();
        self.roster.context.parts.overrides.snapshot().has_listings(journal)
            || self.roster.queues.of_journal(journal).iter().any(has_entries)
    }

    fn may_lack_entries(&self, queue: &Queue) -> bool {
        let overrides = self.roster.context.parts.overrides.snapshot();
        let peer_reports_messages = self.peer_reports_messages(queue);
        let state = queue.state.read();
        // The broker may have lost its store.
        let is_empty = state.is_unused && state.last_entry.owner.is_none();
        match overrides.listing(&queue.journal, &queue.broker) {
            Some(Listing::Owned(_)) if is_empty => true,
            // Release 0cd96f6 has no roster.
            None if is_empty && peer_reports_messages => true,
            Some(Listing::Ended | Listing::Dropped) if state.is_unused => false,
            _ => state.standby().is_some_and(|it| it.lacks_copies),
        }
    }

    fn peer_may_have_messages(&self, queue: &Queue) -> bool {
        let overrides = self.roster.context.parts.overrides.snapshot();
        let Some(owner) = overrides.listed_owner(&queue.journal, &queue.broker) else {
            // Release 0cd96f6 has no roster.
            return self.peer_reports_messages(queue);
        };
        // A peer that has just started has not counted its messages yet.
        let has_claimed = |row: &JournalQueue| {
            !row.unrecovered && !matches!(row.role, Role::Standby | Role::Retired)
        };
        let is_unknown = match &*self.peer_responses.lock() {
            Some(responses) => responses.silent.is_some(),
            None => owner != self.roster.context.settings.name,
        };
        is_unknown || self.any_peer_reports(queue, |row| has_messages(row) || has_claimed(row))
    }

    /// Whether this directory is new, and a peer reports messages or copies for the queue.
    pub(crate) fn peer_reports_messages(&self, queue: &Queue) -> bool {
        self.is_new() && self.any_peer_reports(queue, has_messages)
    }

    /// Whether a peer's row for the queue meets the condition.
    fn any_peer_reports(&self, queue: &Queue, condition: impl Fn(&JournalQueue) -> bool) -> bool {
        let responses = self.peer_responses.lock();
        let mut rows = responses.iter().flat_map(|it| &it.queues);
        rows.any(|row| row.journal == queue.journal && row.broker == queue.broker && condition(row))
    }

    /// Whether one of this proxy's own queues may have messages that its store lacks.
    fn is_recovering(&self, queue: &Queue) -> bool {
        let is_unused = self.roster.context.is_unused(queue);
        let mode = queue.mode();
        let copies = queue.copies.load().as_ref().map(|copies| copies.len());
        let state = queue.state.read();
        if matches!(state.role, Role::Owner | Role::Retired | Role::Forced) {
            return false;
        } else if state.problem.is_none() || state.has_obstacle() || state.has_name_conflict {
            return true;
        }
        match mode {
            Mode::Local => {
                let has_read_all =
                    state.standby().is_some_and(|it| it.caught_up_at.is_some() && !it.lacks_copies);
                !(is_unused || (has_read_all && copies == Some(0)))
            }
            Mode::Journaled | Mode::Forced => !state.broker.is_outage || copies.is_some(),
            Mode::Removing(_) => true,
            Mode::Retired => false,
        }
    }
}
