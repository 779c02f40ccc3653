//! Finds the other broker names under which a queue's topic was written, and warns of those whose
//! messages no queue recovers.
//!
//! The entries on the broker are the evidence. A flag in each header says that they must be
//! searched, from the claim that would hide them until all their names are recorded. So the warning
//! survives restarts, takeovers and the loss of the disk.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::context::JournalContext;
use super::entry::{Entry, EntryCodec, is_framed};
use super::former_names::{FormerNames, Search};
use super::host::Connection;
use super::outbox::Mode;
use super::queue::{Queue, Queues};
use crate::dispatch::overrides::redirect_command;

/// The most that brokers return.
const PULL_COUNT: u64 = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the search checks whether the broker has deleted the entries.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);

impl JournalContext {
    /// The one of these broker names under which the entry is valid.
    pub(super) fn name_of_entry<'a>(
        &self,
        topic: &str,
        (offset, body): (u64, &Bytes),
        names: impl IntoIterator<Item = &'a String>,
    ) -> Option<String> {
        let is_its_name = |name: &&String| {
            let entry = EntryCodec::new(topic, name).open(offset, body, &self.keys);
            matches!(entry, Entry::Valid(_) | Entry::HandbackRequest(_))
        };
        names.into_iter().find(is_its_name).cloned()
    }

    /// The current name of the queue's broker.
    pub(super) fn current_name(&self, queue: &Queue) -> String {
        self.other_location(queue).map_or_else(|| queue.broker.clone(), |it| it.broker)
    }

    /// Whether the overrides lead a proxy with an empty disk to the queue of this name.
    pub(super) fn is_recorded_name(&self, queue: &Queue, name: &str) -> bool {
        let current = self.current_name(queue);
        let overrides = self.parts.overrides.snapshot();
        name == current || overrides.recorded_locations(&queue.journal, name).contains(&&current)
    }

    /// Whether the queue's next owner must search the topic.
    pub(super) fn has_unrecorded_names(&self, queue: &Queue) -> bool {
        let found = queue.report.lock().former_names.clone();
        found.next_offset().is_some()
            || found.names.keys().any(|name| !self.is_recorded_name(queue, name))
    }

    /// Empty if every entry in the topic belongs to a queue that this proxy has or looks for here.
    pub(super) fn former_name_warnings(&self, queues: &Queues, queue: &Queue) -> Vec<String> {
        let found = queue.report.lock().former_names.clone();
        if found.search == Search::NotNeeded {
            return Vec::new();
        }
        let current = self.current_name(queue);
        let is_followed = |other: &Queue| {
            other.mode() != Mode::Local
                || other.copies.load().as_ref().is_some_and(|copies| copies.len() > 0)
                || self.other_location(other).is_some_and(|it| it.broker == current)
        };
        let others = queues.of_journal(&queue.journal);
        let is_missing = |name: &&String| {
            !self.is_recorded_name(queue, name)
                && !others.iter().any(|other| other.broker == **name && is_followed(other))
        };
        let suggest = |name: &str| {
            format!(
                "the topic has entries from another broker name, whose messages are not \
                 recovered: if this broker was renamed, run `{}`",
                redirect_command(name, &current)
            )
        };
        let mut warnings: Vec<_> =
            found.names.keys().filter(is_missing).map(|name| suggest(name)).collect();
        match found.search {
            Search::Unnamed(_) => warnings.push(format!(
                "{}, with the name from the broker's earlier logs or configuration",
                suggest("FORMER_NAME")
            )),
            Search::At(_) => warnings.push(format!(
                "messages may be missing until the topic has been searched for former broker \
                 names{}",
                found.problem.map(|cause| format!(": {cause}")).unwrap_or_default()
            )),
            Search::NotNeeded | Search::Complete => {}
        }
        warnings
    }
}

/// Reads the topic on a connection of its own, so that it delays no heartbeat.
pub(super) struct FormerNameSearch {
    pub(super) context: Arc<JournalContext>,
    pub(super) queues: Arc<Queues>,
    pub(super) queue: Arc<Queue>,
}

impl FormerNameSearch {
    fn found<T>(&self, update: impl FnOnce(&mut FormerNames) -> T) -> T {
        update(&mut self.queue.report.lock().former_names)
    }

    pub(super) async fn run(self) {
        let mut logged = Vec::new();
        loop {
            let known = self.known_names();
            if self.found(|it| it.next_offset().is_some() || !it.names.is_empty()) {
                let problem = self.search().await.err().map(|err| format!("{err:#}"));
                self.found(|it| it.problem.clone_from(&problem));
                self.log_new_warnings(&mut logged);
                if problem.is_some() {
                    sleep(RETRY_INTERVAL).await;
                    continue;
                }
            }
            // A redirect adds a queue, whose name may be that of the unnamed entry.
            let deadline = Instant::now() + EXPIRY_INTERVAL;
            while Instant::now() < deadline
                && !self.found(|it| it.is_searching())
                && !(self.found(|it| it.next_offset().is_some()) && self.known_names() != known)
            {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn log_new_warnings(&self, logged: &mut Vec<String>) {
        let Queue { journal, broker, .. } = &*self.queue;
        let warnings = self.context.former_name_warnings(&self.queues, &self.queue);
        for warning in warnings.iter().filter(|it| !logged.contains(it)) {
            tracing::error!(journal, broker, "{warning}");
        }
        *logged = warnings;
    }

    fn known_names(&self) -> Vec<String> {
        let mut names: Vec<_> = self.found(|it| it.names.keys().cloned().collect());
        names
            .extend(self.queues.of_journal(&self.queue.journal).iter().map(|it| it.broker.clone()));
        names
    }

    /// Reads on to the end of the topic, or to an entry without a known name.
    async fn search(&self) -> anyhow::Result<()> {
        let other = self.context.other_location(&self.queue).map(|it| it.broker);
        let topic = self.queue.topic();
        let connection = self.context.connect(&topic, &self.queue.broker, other.as_deref()).await?;
        let (mut min, max) = connection.bounds().await?;
        while let Some(next) = self.found(|it| it.next_offset()) {
            let start = next.max(min);
            let mut progress = Search::Complete;
            if start < max {
                let pulled = connection.pull(start, PULL_COUNT).await?;
                ensure!(
                    !pulled.bodies.is_empty() || pulled.min > start,
                    "the broker does not return the entry at offset {start}"
                );
                min = min.max(pulled.min);
                progress = self.add_names(&connection, start, &pulled.bodies).await;
            }
            self.found(|it| {
                // Unless the worker has restarted the search.
                if it.next_offset() == Some(next) {
                    it.search = progress;
                }
            });
            if matches!(progress, Search::Unnamed(_)) {
                return Ok(());
            }
        }
        self.found(|it| it.names.retain(|_, latest| *latest >= min));
        Ok(())
    }

    async fn add_names(&self, connection: &Connection, start: u64, bodies: &[Bytes]) -> Search {
        let topic = self.queue.topic();
        let codec = EntryCodec::new(&topic, &self.queue.broker);
        for (offset, body) in (start..).zip(bodies) {
            if !is_framed(body) || codec.open(offset, body, &self.context.keys) != Entry::Invalid {
                continue;
            }
            let name = self.context.identify(connection, &self.known_names(), (offset, body)).await;
            if !name.is_some_and(|name| self.found(|it| it.add(name, offset))) {
                return Search::Unnamed(offset);
            }
        }
        Search::At(start + bodies.len() as u64)
    }
}

impl JournalContext {
    /// The broker name of an entry: one of `known`, or else the name of a topic. A broker creates a
    /// topic with its own name, which stays after a rename.
    pub(super) async fn identify(
        &self,
        connection: &Connection,
        known: &[String],
        entry: (u64, &Bytes),
    ) -> Option<String> {
        if let Some(name) = self.name_of_entry(connection.topic(), entry, known) {
            return Some(name);
        }
        // An account may lack the permission. The entry is then reported without its name.
        let topics = connection.topic_names().await.ok()?;
        self.name_of_entry(connection.topic(), entry, &topics)
    }
}
