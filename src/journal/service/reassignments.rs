//! Finds the queues whose messages a permanent redirect takes to another broker's queue.
//!
//! A series never leaves by its delivery. So it is also taken out of a forced queue, and out of the
//! queue of a removed proxy.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::bail;

use super::Journal;
use crate::api::journal::Role;
use crate::journal::queue::Queue;
use crate::journal::queue::state::Mode;
use crate::overrides::{Membership, Overrides};
use crate::shutdown::Stage;

/// A move of messages from an owned queue to this proxy's queue on the target of a redirect.
pub(crate) struct Reassignment {
    source: Arc<Queue>,
    target: Arc<Queue>,
    /// The source journal's queue on the target, where a former owner may have left replacements.
    former: Arc<Queue>,
    pub(crate) is_for_series: bool,
    source_mode_changes: u64,
    target_mode_changes: u64,
}

impl Journal {
    pub(crate) fn reassignments(&self) -> Vec<Reassignment> {
        let overrides = self.context.parts.overrides.snapshot();
        let of_queue = |source: Arc<Queue>| {
            let series_target = series_target(&source, &overrides);
            // A later redirect needs a pass of its own.
            let is_over = !overrides.is_permanent(&source.broker) && series_target.is_none();
            if is_over {
                *source.reassignment.lock() = None;
            }
            let permanent_target = self.permanent_target(&source, &overrides);
            let is_for_series = permanent_target.is_none();
            let target = self.queues.of_lane(permanent_target.or(series_target)?);
            let former = self.queues.get(&source.journal, &target.broker);
            let source_mode_changes = mode_changes(&source);
            let target_mode_changes = mode_changes(&target) + mode_changes(&former);
            Some(Reassignment {
                source,
                target,
                former,
                is_for_series,
                source_mode_changes,
                target_mode_changes,
            })
        };
        self.queues.all().into_iter().filter_map(of_queue).collect()
    }

    fn permanent_target<'a>(&self, queue: &Queue, overrides: &'a Overrides) -> Option<&'a String> {
        let applies = overrides.is_permanent(&queue.broker)
            && queue.role() == Role::Owner
            && self.context.parts.cluster.master(&queue.broker).is_some();
        if applies { overrides.redirects.get(&queue.broker) } else { None }
    }

    /// Whether a pass has taken the queue's cancels to the target, and has left no message behind.
    pub(in crate::journal) fn is_reassigned(&self, queue: &Queue, overrides: &Overrides) -> bool {
        self.permanent_target(queue, overrides).is_some()
            && queue.outbox.lock().is_writable()
            && *queue.reassignment.lock() == Some(Ok(()))
    }

    /// Fails with the cause unless messages can be reassigned now.
    pub(crate) fn check_reassignment(&self, reassignment: &Reassignment) -> anyhow::Result<()> {
        let Reassignment { source, target, former, .. } = reassignment;
        let overrides = self.context.parts.overrides.snapshot();
        // Do not wait for the `former` queue if another standby owns it.
        let is_other = |owner: &String| ![&former.journal, &target.journal].contains(&owner);
        let is_elsewhere = former.state().last_entry.owner.iter().any(is_other);
        let former = Some(former)
            .filter(|queue| !is_elsewhere && !queue.state().is_unused_or_absent(&overrides));
        let leased_source = Some(source).filter(|it| it.role() != Role::Forced);
        let wanted =
            self.permanent_target(source, &overrides).or(series_target(source, &overrides));
        for queue in leased_source.into_iter().chain([target]).chain(former) {
            if queue.role() != Role::Owner || !queue.outbox.lock().is_writable() {
                bail!(queue.unavailable());
            }
        }
        if self.context.parts.stopping.stage() != Stage::Running {
            bail!("the proxy is stopping")
        } else if wanted != Some(&target.broker) {
            bail!("the redirect has changed")
        } else if reassignment.has_lost_source() || reassignment.has_lost_target() {
            bail!("the journal was interrupted")
        } else if source.broker != target.broker && overrides.redirects.contains_key(&target.broker)
        {
            bail!("{} is redirected too: choose another target", target.broker)
        } else {
            Ok(())
        }
    }

    /// What an operator must know before removing a redirected broker that has messages.
    pub(in crate::journal) fn redirect_warning(&self, queue: &Queue) -> Option<String> {
        let broker = &queue.broker;
        let overrides = self.context.parts.overrides.snapshot();
        let problem = queue.reassignment.lock().clone().and_then(Result::err);
        if let Some((to, cause)) = series_target(queue, &overrides).zip(problem.as_ref()) {
            return Some(format!("cannot move its series to this proxy's queue on {to}: {cause}"));
        }
        let to = overrides.redirects.get(broker)?;
        if self.context.parts.cluster.master(broker).is_none() || queue.mode() != Mode::Journaled {
            return None;
        }
        Some(match (overrides.is_permanent(broker), problem) {
            (false, _) => format!(
                "keep {broker} until these messages are delivered, or repeat the redirect with \
                 --permanent, which reassigns them to the journal on {to}"
            ),
            (true, None) => format!("keep {broker} until these messages are reassigned to {to}"),
            (true, Some(cause)) => {
                format!("keep {broker}: cannot reassign these messages to {to}: {cause}")
            }
        })
    }

    /// `--journal-rate`, in bytes per second.
    pub(crate) fn rewrite_rate(&self) -> u64 {
        self.context.settings.rate
    }
}

impl Reassignment {
    /// The broker field of the lanes that the messages leave.
    pub(crate) fn source(&self) -> &str {
        &self.source.lane_broker
    }

    pub(crate) fn target(&self) -> &str {
        &self.target.broker
    }

    /// Whether the source queue has changed its mode. A completion may then be missing from it.
    pub(crate) fn has_lost_source(&self) -> bool {
        mode_changes(&self.source) != self.source_mode_changes
    }

    /// Whether a queue on the target has changed its mode. A replacement may then have been
    /// removed, or may never be journaled.
    pub(crate) fn has_lost_target(&self) -> bool {
        mode_changes(&self.target) + mode_changes(&self.former) != self.target_mode_changes
    }

    pub(crate) fn report(&self, result: anyhow::Result<()>) {
        let result = result.map_err(|err| format!("{err:#}"));
        let Queue { journal, broker, reassignment, commands, .. } = &*self.source;
        commands.awaits_reassignment.store(false, Ordering::Release);
        self.source.wake_waiters();
        // The other messages and the cancels are still in the source.
        if self.is_for_series && result.is_ok() {
            *reassignment.lock() = None;
            return;
        }
        let previous = reassignment.lock().replace(result.clone());
        if let Err(cause) = result
            && !matches!(previous, Some(Err(_)))
        {
            tracing::warn!(journal, broker, cause, "cannot reassign messages to another broker");
        }
    }
}

/// The broker on which this proxy's own queue takes the series of `queue`.
pub(in crate::journal) fn series_target<'a>(
    queue: &'a Queue,
    overrides: &'a Overrides,
) -> Option<&'a String> {
    let is_removed = overrides.membership(&queue.journal) == Some(Membership::Removed);
    match queue.role() {
        Role::Forced => overrides.redirects.get(&queue.broker),
        Role::Owner if is_removed && !queue.is_own() => Some(&queue.broker),
        _ => None,
    }
}

fn mode_changes(queue: &Queue) -> u64 {
    queue.state().mode_changes
}
