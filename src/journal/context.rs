//! What the workers of all queues share, and what the roster, the name servers and a queue's worker
//! together show about that queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use rand::RngExt;

use super::format::keys::Keyring;
use super::format::owner_state::ProcessRecord;
use super::host::{Host, JournalStore, StoreFuture};
use super::queue::Queue;
use super::queue::outbox::Mode;
use super::worker::state::Location;
use crate::clock::{Clock, EpochMs};
use crate::config::journal::JournalSettings;
use crate::config::times::stamp;
use crate::dispatch::override_store::OverrideStore;
use crate::metrics::Metrics;
use crate::net::fence::Fence;
use crate::overrides::Membership;
use crate::peers::Peers;
use crate::remoting::stored;
use crate::shutdown::Stopping;
use crate::store::{Changed, Completion, Found, Held, Identity};
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::util::shell::ShellCommand;

/// The services that the journal depends on.
pub(crate) struct JournalParts {
    pub(crate) overrides: Arc<OverrideStore>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) cluster: Cluster,
    pub(crate) nameservers: NameServers,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Metrics,
    pub(crate) stopping: Stopping,
}

pub(super) struct JournalContext {
    pub(super) parts: JournalParts,
    pub(super) settings: JournalSettings,
    pub(super) host: Host,
    pub(super) keys: Keyring,
    pub(super) process: ProcessRecord,
    pub(super) started_ms: EpochMs,
    pub(super) fence: Fence,
    /// Set once deliveries have ended, so that the queues can be released.
    pub(super) is_closing: AtomicBool,
}

impl JournalContext {
    /// `lock`: see [`super::format::owner_state::lock_identity`].
    pub(super) fn new(
        parts: JournalParts,
        settings: JournalSettings,
        host: Host,
        keys: Keyring,
        lock: Option<String>,
    ) -> Self {
        let process = ProcessRecord { id: (host.new_rng)().random(), log_end: None, lock };
        let started_ms = parts.clock.wall_ms();
        Self {
            parts,
            settings,
            host,
            keys,
            process,
            started_ms,
            fence: Fence::default(),
            is_closing: AtomicBool::new(false),
        }
    }

    pub(super) fn store(&self) -> &dyn JournalStore {
        &*self.host.store
    }

    pub(super) async fn read_bodies(&self, mut messages: Vec<Held>) -> anyhow::Result<Vec<Held>> {
        for held in &mut messages {
            let found = self.store().find_with_body(held.id).await?;
            *held = found.context("a message has moved")?;
        }
        Ok(messages)
    }

    /// Removes a message from the store, and records that `owner` has it.
    pub(super) fn transfer_to(&self, owner: &str, found: &Found) -> StoreFuture<'_, Changed> {
        let mut identity = Identity::with_tag(&found.held, stored::tag);
        identity.set_new_owner(owner);
        let (_, record) = identity.completion(Completion::Transferred, self.wall_ms());
        self.store().discard(found, record)
    }

    pub(super) fn wall_ms(&self) -> i64 {
        self.parts.clock.wall_ms()
    }

    /// Whether this process must give its queues up for good.
    pub(super) fn is_finished(&self) -> bool {
        self.is_closing.load(Ordering::Acquire) || self.store().has_failed()
    }

    /// Saves messages, with their bodies, to a new file for an operator to decide on.
    pub(super) async fn set_aside(
        &self,
        queue: &Queue,
        messages: Vec<Held>,
        cause: &str,
    ) -> anyhow::Result<()> {
        if messages.is_empty() {
            return Ok(());
        }
        let files = &self.host.files;
        let time = stamp(self.wall_ms()).replace(':', "-");
        let suffix: u32 = (self.host.new_rng)().random();
        let name = format!("{}-{time}-{suffix:08x}.jsonl", queue.journal);
        tracing::warn!(
            file = %files.set_aside_dir().join(&name).display(),
            messages = messages.len(),
            "{cause}; they are set aside"
        );
        files.set_aside(&name, messages).await.context("cannot write to journal/set-aside")
    }

    pub(super) fn is_configured(&self, name: &str) -> bool {
        let settings = &self.settings;
        settings.name == name || settings.configured_names().any(|it| it == name)
    }

    /// Whether the queue is known to have neither messages nor an owner.
    pub(super) fn is_unused(&self, queue: &Queue) -> bool {
        let is_unused = queue.state.read().is_unused;
        is_unused || self.is_absent(queue)
    }

    /// Whether the queue may have messages that are neither here nor at a known owner.
    pub(super) fn is_unrecovered(&self, queue: &Queue) -> bool {
        let is_following = !queue.is_own() && queue.state.read().is_following();
        let is_interrupted = queue.state.read().tenure().is_some_and(|it| it.is_load_interrupted);
        is_interrupted || (queue.mode() == Mode::Local && !is_following && !self.is_unused(queue))
    }

    pub(super) fn explain_loss(&self, queue: &Queue) -> Option<String> {
        let Queue { journal, broker, .. } = queue;
        let found = stamp(self.parts.overrides.snapshot().unacknowledged_loss_ms(journal, broker)?);
        let acknowledge = ShellCommand::new("journal").flag("--acknowledge-loss", journal);
        Some(format!(
            "entries had expired, or were lost or unreadable, at {found}, so messages may be \
             missing; if the former owner's data directory exists, start a proxy on it. \
             `{acknowledge}` clears this report"
        ))
    }

    /// Whether the queue is in the roster, is not recovered, and has no master to read it from.
    pub(super) fn is_missing(&self, queue: &Queue) -> bool {
        let overrides = self.parts.overrides.snapshot();
        overrides.listed_owner(&queue.journal, &queue.broker).is_some()
            && self.parts.cluster.master(&queue.broker).is_none()
            && self.possible_location(queue).is_none()
            && self.is_unrecovered(queue)
    }

    /// Whether the queue cannot be read, and nothing says that it has ever been used.
    pub(super) fn is_unreadable_and_unlisted(&self, queue: &Queue) -> bool {
        let overrides = self.parts.overrides.snapshot();
        let is_local = queue.mode() == Mode::Local && queue.copies.load().is_none();
        is_local
            && queue.state.read().is_unreadable()
            && overrides.listed_owner(&queue.journal, &queue.broker).is_none()
    }

    /// Whether the queue is that of a proxy in `--standbys` that has never run, as in a group of one.
    ///
    /// Reports omit such a queue. Its worker still records a problem, which [`Self::is_absent`] and
    /// readiness depend on.
    pub(super) fn is_of_future_standby(&self, queue: &Queue) -> bool {
        !queue.is_own()
            && self.settings.standbys.contains(&queue.journal)
            && self.is_unreadable_and_unlisted(queue)
            && self.is_unused(queue)
    }

    /// Whether the queue cannot be read, but is known not to exist.
    pub(super) fn is_absent(&self, queue: &Queue) -> bool {
        queue.lacks_topic.load(Ordering::Acquire) && self.is_unreadable_and_unlisted(queue)
    }

    /// Whether the proxy that the journal is named for is another member of the group, and may have
    /// messages that got code 0 and are not in the queue.
    pub(super) fn lacks_acknowledged(&self, queue: &Queue) -> bool {
        let is_lacking = !queue.is_own() && queue.state.read().last_entry.lacks_proxy_messages;
        let overrides = &self.parts.overrides;
        is_lacking && overrides.snapshot().membership(&queue.journal) != Some(Membership::Removed)
    }

    /// Where to look for the queue. `None` if its own broker has a master, or no candidate has one.
    pub(super) fn other_location(&self, queue: &Queue) -> Option<Location> {
        let has_master = |name: &&String| self.parts.cluster.master(name).is_some();
        if has_master(&&queue.broker) {
            return None;
        }
        let overrides = self.parts.overrides.snapshot();
        let recorded = overrides.recorded_locations(&queue.journal, &queue.broker);
        let recorded = recorded.into_iter().find(has_master);
        let broker = recorded.or(overrides.redirects.get(&queue.broker).filter(has_master))?;
        Some(Location {
            broker: broker.clone(),
            is_recorded: recorded.is_some(),
            moved_ms: overrides.last_move(&queue.journal, &queue.broker).map(|it| it.at_ms),
        })
    }

    /// The other broker that has the queue, or has not been ruled out yet.
    pub(super) fn possible_location(&self, queue: &Queue) -> Option<String> {
        let location = self.other_location(queue)?;
        let is_ruled_out = queue.state.read().broker.ruled_out.contains(&location);
        (!is_ruled_out).then_some(location.broker)
    }
}
