//! Continues a queue on a broker that has returned under a new name.
//!
//! The topic then has the entries of two queues. Each entry's tag covers its broker name, so each
//! queue skips the other's, and keeps its own owner and lease. A redirect only says where to look:
//! the proof of the same store is a valid entry of the old name.

use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use tokio::time::sleep;

use super::read::QueueTail;
use super::{POLL_INTERVAL, Worker};
use crate::api::journal::Role;
use crate::dispatch::overrides::redirect_command;
use crate::journal::connection::Connection;
use crate::journal::entry::{Entry, EntryCodec};

const IDLE_INTERVAL: Duration = Duration::from_secs(1);

impl Worker {
    /// The target of the broker's redirect, if only that has a master.
    pub(super) fn redirect_target(&self) -> Option<String> {
        let parts = &self.context.parts;
        if parts.cluster.master(&self.queue.broker).is_some() {
            return None;
        }
        let target = parts.overrides.current().redirects.remove(&self.queue.broker)?;
        parts.cluster.master(&target).map(|_| target)
    }

    /// Whether the queue has ended at the redirect's target, or has never been there.
    pub(super) fn is_absent(&self) -> bool {
        self.host.is_some() && self.host == self.absent_at
    }

    /// Returns whether the redirect's target has the queue. If not, fails unless this proxy has
    /// none of its messages.
    pub(super) async fn find_at_target(&mut self, connection: &Connection) -> anyhow::Result<bool> {
        let Some(target) = self.host.clone() else { return Ok(true) };
        if self.has_known_entry(connection).await? || self.has_any_entry(connection).await? {
            self.absent_at = None;
            if self.view.last.is_none() {
                self.clear_warnings_of(&target);
            }
            return Ok(true);
        }
        self.absent_at.clone_from(&self.host);
        ensure!(
            self.view.last.is_none(),
            "the broker has no master, and {target} does not have its journal"
        );
        Ok(false)
    }

    /// Until this queue was known, the target's own queue took its entries for foreign ones.
    fn clear_warnings_of(&self, target: &str) {
        let queue = self.queues.get(&self.queue.journal, target);
        let mut report = queue.report.lock();
        report.former_name_hint = None;
        report.invalid_entries = 0;
    }

    async fn has_known_entry(&self, connection: &Connection) -> anyhow::Result<bool> {
        let Some(last) = &self.view.last else { return Ok(false) };
        let (min, max) = connection.bounds().await?;
        for offset in [last.offset, last.header.base.offset] {
            if (min..max).contains(&offset)
                && let Some(body) = connection.pull(offset, 1).await?.bodies.first()
                && matches!(self.codec.open(offset, body, &self.context.keys), Entry::Valid(_))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// This may read the whole topic, so it is done once, and a forced redirect does not wait.
    async fn has_any_entry(&self, connection: &Connection) -> anyhow::Result<bool> {
        if self.is_absent() {
            return Ok(false);
        }
        let is_forced = || self.context.parts.overrides.current().is_forced(&self.queue.broker);
        let forced = async {
            while !is_forced() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = forced, if self.state.is_some() => bail!("the broker has no master"),
            tail = self.read_tail(connection) => Ok(tail?.last.is_some()),
        }
    }

    /// Leaves a queue that has been retired under its former name: no new message can get into it.
    pub(super) fn leave_ended_queue(&mut self) {
        self.absent_at.clone_from(&self.host);
        self.drop_replay();
        self.view.last = None;
    }

    /// Waits for a change of the brokers or the redirect.
    pub(super) async fn idle(&mut self) -> anyhow::Result<()> {
        self.set_role(Role::Waiting);
        self.report(|it| it.problem = None);
        self.work_offline().await?;
        sleep(IDLE_INTERVAL).await;
        Ok(())
    }

    /// Whether the queue has a former name and no messages left.
    pub(super) fn should_end(&self) -> bool {
        self.host.is_some() && self.report(|it| it.is_empty)
    }

    /// The one of these broker names under which the entry is valid.
    fn name_of_entry(&self, offset: u64, body: &Bytes, names: Vec<String>) -> Option<String> {
        let topic = self.queue.topic();
        names.into_iter().find(|name| {
            let entry = EntryCodec::new(&topic, name).open(offset, body, &self.context.keys);
            matches!(entry, Entry::Valid(_) | Entry::HandbackRequest(_))
        })
    }

    /// Whether the entry belongs to this journal's queue under another known broker name.
    pub(super) fn is_of_other_queue(&self, offset: u64, body: &Bytes) -> bool {
        let mut queues = self.queues.all();
        queues.retain(|it| it.journal == self.queue.journal && it.broker != self.queue.broker);
        let names = queues.iter().map(|queue| queue.broker.clone()).collect();
        self.name_of_entry(offset, body, names).is_some()
    }

    /// Returns whether the topic has been used only under another broker name. If no queue of that
    /// name is known, as after the loss of the data directory, reports how to recover its messages.
    pub(super) async fn inspect_other_name(
        &self,
        connection: &Connection,
        tail: &QueueTail,
    ) -> bool {
        let Some((offset, body)) = tail.unauthentic.as_ref().filter(|_| tail.last.is_none()) else {
            return false;
        };
        if self.is_of_other_queue(*offset, body) {
            return true;
        }
        // A broker creates a topic with its own name, which stays after a rename.
        let topics = connection.topic_names().await.unwrap_or_default();
        if self.is_of_other_queue(*offset, body) {
            // The redirect has arrived during the request.
            return true;
        }
        let name = self.name_of_entry(*offset, body, topics);
        let broker = &self.queue.broker;
        let hint = format!(
            "the topic has entries from another broker name, whose messages are not recovered: if \
             this broker was renamed, run `{}`",
            redirect_command(name.as_deref().unwrap_or("FORMER_NAME"), broker)
        );
        tracing::error!(journal = self.queue.journal, broker, "{hint}");
        self.report(|it| it.former_name_hint = Some(hint));
        name.is_some()
    }
}
