//! Continues a queue on a broker that has returned under a new name.
//!
//! The topic then has the entries of two queues. Each entry's tag covers its broker name, so each
//! queue skips the other's, and keeps its own owner and lease. A clone has such entries too, so the
//! proof of the same store is the last known entry, or a recorded rename.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use tokio::time::sleep;

use super::read::QueueTail;
use super::{POLL_INTERVAL, Worker};
use crate::api::journal::Role;
use crate::dispatch::overrides::redirect_command;
use crate::journal::connection::Connection;
use crate::journal::entry::{Entry, EntryCodec, digest, is_framed};
use crate::journal::queue::FormerNameHint;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RULED_OUT: usize = 16;
/// A retire entry makes standbys forget which transactions were held, so it waits until brokers
/// have stopped checking back, which takes about 15 minutes.
const MIN_CONTINUATION_MS: i64 = 3_600_000;

impl Worker {
    /// Whether the queue has ended on the other broker, or was not found there.
    pub(super) fn is_ruled_out(&self) -> bool {
        let Some(location) = &self.location else { return false };
        self.report(|it| it.ruled_out.contains(location))
    }

    fn rule_out(&self) {
        let Some(location) = &self.location else { return };
        self.report(|it| {
            it.ruled_out.retain(|other| other.broker != location.broker);
            it.ruled_out.drain(..it.ruled_out.len().saturating_sub(MAX_RULED_OUT - 1));
            it.ruled_out.push(location.clone());
        });
    }

    /// Adopts what has been recorded since the connection was opened. Returns false if the queue
    /// must be looked for on another broker.
    pub(super) fn follow_location(&mut self) -> bool {
        let Some(used) = &self.location else { return true };
        let latest = self.context.other_location(&self.queue);
        let Some(latest) = latest.filter(|it| it.broker == used.broker) else { return false };
        self.may_be_clone &= !latest.is_recorded;
        self.location = Some(latest);
        true
    }

    /// Returns whether the other broker has the queue. If not, fails unless this proxy knows none
    /// of its entries.
    pub(super) async fn find_at_location(
        &mut self,
        connection: &Connection,
    ) -> anyhow::Result<bool> {
        let Some(location) = self.location.clone() else { return Ok(true) };
        let is_unknown = self.view.last.is_none();
        let may_search = (is_unknown || location.is_recorded) && !self.is_ruled_out();
        if !(self.has_last_entry(connection).await?
            || (may_search && self.has_any_entry(connection).await?))
        {
            self.rule_out();
            let other = &location.broker;
            ensure!(is_unknown, "the broker has no master, and {other} does not have its journal");
            return Ok(false);
        }
        self.report(|it| it.ruled_out.retain(|other| other.broker != location.broker));
        if is_unknown {
            // An operator who follows the hint has confirmed the rename.
            let had_hint = self.clear_warnings_of(&location.broker);
            self.may_be_clone = !location.is_recorded && !had_hint;
        }
        Ok(true)
    }

    /// Why a standby must not load entries that only a redirect has led to.
    pub(super) fn explain_possible_clone(&self) -> Option<String> {
        let other = &self.location.as_ref().filter(|_| self.may_be_clone)?.broker;
        let broker = &self.queue.broker;
        Some(format!(
            "{other} has entries of this queue, but may be a clone that lacks later cancels and \
             deliveries. Start {broker} or the queue's owner. If {other} is {broker} under a new \
             name, run `journal --force-takeover {}`",
            self.queue.journal
        ))
    }

    /// Until this queue was known, the other queues in its topic took its entries for foreign ones.
    /// Returns whether the broker's own queue has suggested a redirect.
    fn clear_warnings_of(&self, broker: &str) -> bool {
        for queue in self.queues.all().iter().filter(|it| it.journal == self.queue.journal) {
            if self.context.other_location(queue).is_some_and(|it| it.broker == broker) {
                queue.report.lock().invalid_entries = 0;
            }
        }
        let queue = self.queues.get(&self.queue.journal, broker);
        let mut report = queue.report.lock();
        report.invalid_entries = 0;
        let had_hint = report.former_name_hint.as_ref().is_some_and(|hint| hint.is_of_last_entry);
        // The entry may be of yet another name.
        report.former_name_hint.take_if(|hint| {
            self.name_of_entry(hint.offset, &hint.entry, vec![self.queue.broker.clone()]).is_some()
        });
        had_hint
    }

    async fn has_last_entry(&self, connection: &Connection) -> anyhow::Result<bool> {
        let Some(last) = &self.view.last else { return Ok(false) };
        let (min, max) = connection.bounds().await?;
        if !(min..max).contains(&last.offset) {
            return Ok(false);
        }
        let pulled = connection.pull(last.offset, 1).await?;
        Ok(pulled.bodies.first().is_some_and(|body| digest(body) == last.digest))
    }

    /// An unreadable entry may be this queue's, so it counts. The search may read the whole topic,
    /// so a forced redirect does not wait for it.
    async fn has_any_entry(&self, connection: &Connection) -> anyhow::Result<bool> {
        let is_forced = || self.context.parts.overrides.current().is_forced(&self.queue.broker);
        let forced = async {
            while !is_forced() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = forced, if self.state.is_some() => bail!("the broker has no master"),
            tail = self.read_tail(connection) => {
                tail.map(|it| it.last.is_some() || it.unreadable.is_some())
            }
        }
    }

    /// Leaves a queue that has been retired under its former name: no new message can get into it.
    pub(super) fn leave_ended_queue(&mut self) {
        self.rule_out();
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

    /// Whether the queue has a former name, and is no longer needed. A requested compaction would
    /// drop the completed transactions from it anyway.
    pub(super) fn should_end(&self) -> bool {
        if self.location.is_none() || !self.report(|it| it.is_empty) {
            return false;
        }
        let age_ms = self.last_move().map(|it| self.context.wall_ms().saturating_sub(it.at_ms));
        age_ms >= Some(MIN_CONTINUATION_MS) || self.queue.wants_compaction.load(Ordering::Acquire)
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
        let Some((offset, body)) = tail.tag_mismatch.as_ref().filter(|_| tail.last.is_none())
        else {
            return false;
        };
        self.report_other_name(connection, *offset, body, true).await
    }

    /// Repeats that report after a restart, for as long as the broker keeps the entries.
    pub(super) async fn inspect_first_entry(&self, connection: &Connection) -> anyhow::Result<()> {
        let has_hint = self.report(|it| it.former_name_hint.is_some());
        if self.state.is_none() || self.location.is_some() || has_hint {
            return Ok(());
        }
        let (min, max) = connection.bounds().await?;
        if min >= max {
            return Ok(());
        }
        let pulled = connection.pull(min, 1).await?;
        let Some(body) = pulled.bodies.first().filter(|body| is_framed(body)) else {
            return Ok(());
        };
        let known = self.context.parts.overrides.snapshot().possible_former_names();
        if matches!(self.codec.open(min, body, &self.context.keys), Entry::Invalid)
            && self.name_of_entry(min, body, known.into_iter().collect()).is_none()
        {
            self.report_other_name(connection, min, body, false).await;
        }
        Ok(())
    }

    /// Returns whether the name under which the entry was written is known.
    async fn report_other_name(
        &self,
        connection: &Connection,
        offset: u64,
        body: &Bytes,
        is_of_last_entry: bool,
    ) -> bool {
        if self.is_of_other_queue(offset, body) {
            return true;
        }
        // A broker creates a topic with its own name, which stays after a rename.
        let topics = connection.topic_names().await.unwrap_or_default();
        if self.is_of_other_queue(offset, body) {
            // The redirect has arrived during the request.
            return true;
        }
        let name = self.name_of_entry(offset, body, topics);
        let broker = &self.queue.broker;
        let mut hint = format!(
            "the topic has entries from another broker name, whose messages are not recovered: if \
             this broker was renamed, run `{}`",
            redirect_command(name.as_deref().unwrap_or("FORMER_NAME"), broker)
        );
        if name.is_none() {
            hint += ", with the name from the broker's earlier logs or configuration";
        }
        tracing::error!(journal = self.queue.journal, broker, "{hint}");
        let hint = FormerNameHint { text: hint, offset, entry: body.clone(), is_of_last_entry };
        self.report(|it| it.former_name_hint = Some(hint));
        name.is_some()
    }
}
