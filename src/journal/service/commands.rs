//! The operator's commands: retire, drop a queue, compact, force a takeover, acknowledge a loss.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{anyhow, bail};

use super::reassignments::series_target;
use super::{CATCH_UP_TIMEOUT, Journal};
use crate::api::journal::Role;
use crate::clock::since_boot;
use crate::journal::group::queue_readiness::CopiesWait;
use crate::journal::queue::Queue;
use crate::journal::queue::state::{Mode, QueueState};
use crate::overrides::{Listing, Membership, Overrides, drop_command};
use crate::store::BrokerTotals;
use crate::util::shell::ShellCommand;

const RETIRE_TIMEOUT: Duration = Duration::from_secs(10);

impl Journal {
    fn named(&self, name: &str) -> anyhow::Result<Vec<Arc<Queue>>> {
        let queues = self.queues.of_journal(name);
        if queues.is_empty() {
            bail!("this proxy neither owns nor follows a journal named {name:?}");
        }
        Ok(queues)
    }

    /// The store's messages by [`Queue::lane_broker`].
    async fn count_messages(&self) -> anyhow::Result<BTreeMap<String, BrokerTotals>> {
        Ok(self.context.store().totals_by_broker(Box::new(|_, _| false)).await?)
    }

    /// Makes standbys drop their copies, and stops journaling until the next start.
    ///
    /// Several standbys may have taken over one queue each, so each retires those that it owns.
    pub(crate) async fn retire(&self, name: &str) -> anyhow::Result<()> {
        let mut queues = self.named(name)?;
        queues.iter().for_each(|queue| self.queues.loads.load_all_of(&queue.lane_broker));
        let is_loading = |it: &QueueState| *it.name.journal == *name && it.role() == Role::Loading;
        if self.wait_while(RETIRE_TIMEOUT, is_loading).await.is_some() {
            bail!("the messages of {name} are being loaded. Repeat the command");
        }
        self.await_forced_redirects(name).await;
        self.await_series_pass(name).await;
        // Another owner may have just retired its queue.
        let since = since_boot();
        self.queues.wake_all();
        let is_behind = |it: &QueueState| it.standby().is_some() && !it.is_current_as_of(since);
        let is_awaited = |it: &QueueState| *it.name.journal == *name && is_behind(it);
        self.wait_while(CATCH_UP_TIMEOUT.get(), is_awaited).await;
        let totals = self.count_messages().await?;
        let mut elsewhere = None;
        if queues.iter().any(|queue| !queue.is_own() && queue.role() == Role::Owner) {
            elsewhere = queues.iter().find_map(|queue| self.explain_other_owner(queue));
            queues.retain(|queue| self.explain_other_owner(queue).is_none());
        }
        for queue in &queues {
            self.check_retire(queue, totals.get(&queue.lane_broker))?;
        }
        queues.iter().for_each(|queue| queue.commands.wants_retire.store(true, Ordering::Release));
        self.queues.wake_all();
        let deadline = since_boot() + RETIRE_TIMEOUT;
        for queue in &queues {
            queue.wait_while(deadline, |state| state.role() != Role::Retired).await;
        }
        let is_active = |queue: &Queue| queue.role() != Role::Retired;
        queues.iter().for_each(|queue| queue.commands.wants_retire.store(false, Ordering::Release));
        for queue in queues.iter().filter(|queue| !is_active(queue)) {
            if !self.context.parts.overrides.snapshot().has_left_roster(name, &queue.broker) {
                self.roster
                    .unlist(name, &queue.broker, Listing::Ended)
                    .await
                    .map_err(explain_save)?;
            }
        }
        if elsewhere.is_none() && !queues.iter().any(|queue| queue.is_own() || is_active(queue)) {
            self.remove_proxy(name).await?;
        }
        self.flush_overrides().await;
        match (queues.iter().find(|queue| is_active(queue)), elsewhere) {
            (Some(queue), _) => bail!("{}. Repeat the command", queue.unavailable()),
            (None, Some(cause)) => bail!("this proxy's queues are retired, but {cause}"),
            (None, None) => Ok(()),
        }
    }

    /// A worker applies a forced redirect only after its next attempt to reach the broker.
    async fn await_forced_redirects(&self, name: &str) {
        let overrides = self.context.parts.overrides.snapshot();
        let is_unapplied = |state: &QueueState| {
            let is_waiting = state.mode() == Mode::Journaled && state.role() == Role::Waiting;
            *state.name.journal == *name && is_waiting && overrides.is_forced(&state.name.broker)
        };
        self.wait_while(RETIRE_TIMEOUT, is_unapplied).await;
    }

    async fn await_series_pass(&self, name: &str) {
        let overrides = self.context.parts.overrides.snapshot();
        let queues = self.queues.of_journal(name);
        for queue in &queues {
            let has_pass = series_target(queue, &overrides).is_some();
            queue.commands.awaits_reassignment.store(has_pass, Ordering::Release);
        }
        let deadline = since_boot() + RETIRE_TIMEOUT;
        for queue in &queues {
            let is_awaited = &queue.commands.awaits_reassignment;
            queue.wait_while(deadline, |_| is_awaited.load(Ordering::Acquire)).await;
        }
    }

    /// Removes a proxy from the group after a standby has retired its journal. Requests then no
    /// longer need its response.
    async fn remove_proxy(&self, name: &str) -> anyhow::Result<()> {
        let overrides = &self.context.parts.overrides;
        let name = name.to_owned();
        let now_ms = overrides.now_ms();
        let remove =
            move |all: &mut Overrides| all.set_membership(&name, Membership::Removed, now_ms);
        overrides.change(remove).await.map_err(explain_save)
    }

    fn explain_other_owner(&self, queue: &Queue) -> Option<String> {
        let state = queue.state();
        if !state.is_following() || state.is_unused {
            return None;
        }
        let owner = state.last_entry.owner.as_ref()?;
        Some(format!("{owner} owns the journal {}: retire it there", queue.journal))
    }

    fn check_retire(&self, queue: &Queue, totals: Option<&BrokerTotals>) -> anyhow::Result<()> {
        let Queue { journal, broker, .. } = queue;
        let state = queue.state();
        let roster = self.context.parts.overrides.snapshot();
        if let Some(cause) = self.explain_other_owner(queue) {
            bail!(cause);
        } else if self.context.is_missing(&state) {
            bail!(
                "the messages of {journal} on {broker} are not recovered: start that broker, or \
                 give them up with `{}`",
                drop_command(journal, broker)
            );
        }
        let has_no_master = self.context.parts.cluster.master(broker).is_none();
        let has_left = roster.has_left_roster(journal, broker);
        let is_free = state.is_unused_or_absent(&roster)
            || (has_no_master && state.mode() == Mode::Local)
            || (has_left && totals.is_none() && state.role() == Role::Waiting);
        // The role of a forced queue is `Waiting` for a moment after each attempt to connect.
        let is_forced = state.mode() == Mode::Forced;
        if !matches!(state.role(), Role::Owner | Role::Retired) && !is_forced && !is_free {
            let cause = queue.unavailable();
            bail!("{cause}. For a broker that is gone, run `redirect --force` first");
        }
        match totals {
            Some(BrokerTotals { messages, .. }) if !queue.is_own() => bail!(
                "{messages} messages of {journal} are still pending here: evacuate them, or wait \
                 until they are delivered. Its series move to this proxy after `{}`",
                ShellCommand::new("peers").flag("--remove", journal)
            ),
            _ => Ok(()),
        }
    }

    /// Stops waiting for one queue. It deletes nothing: a queue that becomes readable is recovered.
    pub(crate) async fn drop_queue(&self, name: &str, broker: &str) -> anyhow::Result<()> {
        let overrides = self.context.parts.overrides.snapshot();
        let is_known = overrides.listing(name, broker).is_some()
            || self.orphans.describe().iter().any(|it| it.journal == name && it.broker == broker);
        let queue = self.queues.of_journal(name).into_iter().find(|it| it.broker == broker);
        if let Some(queue) = queue {
            self.check_drop(&queue).await?;
        } else if !is_known {
            bail!("this proxy knows no journal {name:?} on a broker {broker:?}");
        }
        self.roster.unlist(name, broker, Listing::Dropped).await.map_err(explain_save)?;
        tracing::warn!(journal = name, broker, "an operator has dropped a journal queue");
        self.flush_overrides().await;
        Ok(())
    }

    async fn check_drop(&self, queue: &Queue) -> anyhow::Result<()> {
        let Queue { journal, broker, .. } = queue;
        let totals = self.count_messages().await?;
        if !matches!(queue.role(), Role::Waiting | Role::Forced) {
            bail!(
                "the journal {journal} on {broker} can be read; an empty queue is dropped \
                 automatically once its broker is removed"
            )
        } else if let Some(BrokerTotals { messages, .. }) = totals.get(&queue.lane_broker) {
            bail!(
                "{messages} messages for {broker} are pending here: deliver them with `redirect \
                 --force`, and the queue is then dropped automatically"
            )
        } else if let Some(other) = self.context.possible_location(&queue.state()) {
            bail!("{other} may have the queue of {broker}: {}", queue.unavailable())
        } else {
            Ok(())
        }
    }

    /// Clears the report that a journal's messages may be missing.
    pub(crate) async fn acknowledge_loss(&self, name: &str) -> anyhow::Result<()> {
        let overrides = &self.context.parts.overrides;
        if overrides.snapshot().brokers_with_loss(name).is_empty() {
            bail!("no loss is reported for a journal named {name:?}");
        }
        let journal = name.to_owned();
        overrides
            .change(move |all| all.acknowledge_losses(&journal))
            .await
            .map_err(explain_save)?;
        self.flush_overrides().await;
        Ok(())
    }

    /// Starts a compaction pass in each owned queue of a journal.
    pub(crate) fn compact(&self, name: &str) -> anyhow::Result<()> {
        let queues = self.named(name)?;
        let owned: Vec<_> = queues.iter().filter(|queue| queue.role().is_owner()).collect();
        if owned.is_empty() {
            bail!(queues[0].unavailable());
        }
        owned
            .iter()
            .for_each(|queue| queue.commands.wants_compaction.store(true, Ordering::Release));
        self.queues.wake_all();
        Ok(())
    }

    /// Lets blocked queues be claimed despite their obstacles, and accepts that messages of former
    /// names are missing. The owner must still be silent for the takeover timeout.
    ///
    /// A queue that cannot be read keeps its checks for when its broker returns: the operator has
    /// not seen their results yet.
    pub(crate) fn force_takeover(&self, name: &str) -> anyhow::Result<()> {
        let queues = self.named(name)?;
        let mut has_effect = false;
        for queue in &queues {
            let state = queue.state();
            let ends_wait = self
                .readiness
                .copies_wait(queue, &state)
                .is_some_and(|it| it != CopiesWait::Reading);
            let had_ended_wait =
                queue.commands.skips_readiness_wait.fetch_or(ends_wait, Ordering::AcqRel);
            has_effect |= ends_wait;
            let is_new_proxy = ends_wait || had_ended_wait;
            // A standby that ends its readiness wait must not claim from a running owner. A rolling
            // update stops that owner next, and the queue lacks its messages.
            let must_spare_owner = is_new_proxy && state.may_have_running_owner();
            if state.has_obstacle() && !must_spare_owner {
                queue.commands.skips_unreadable.store(true, Ordering::Release);
                has_effect = true;
            }
        }
        if has_effect {
            return Ok(());
        }
        if let Some(queue) = queues.iter().find(|queue| queue.state().problem.is_some()) {
            bail!("a forced takeover does not help: {}", queue.unavailable());
        }
        bail!("nothing blocks a takeover of {name}; it happens once its owner is silent")
    }
}

fn explain_save(err: std::io::Error) -> anyhow::Error {
    anyhow!("cannot write steering.json: {err}. Repeat the command")
}
