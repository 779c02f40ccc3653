//! Finds the queues whose messages a permanent redirect takes to another broker's queue.

use std::sync::Arc;

use super::outbox::Mode;
use super::queue::Queue;
use super::service::Journal;
use crate::api::journal::Role;
use crate::overrides::Overrides;
use crate::shutdown::Stage;

/// A move of messages from an owned queue to this proxy's queue on the target of a redirect.
pub(crate) struct Reassignment {
    source: Arc<Queue>,
    target: Arc<Queue>,
    /// The source journal's queue on the target, where a former owner may have left replacements.
    former: Arc<Queue>,
    source_mode_changes: u64,
    target_mode_changes: u64,
}

impl Journal {
    pub(crate) fn reassignments(&self) -> Vec<Reassignment> {
        let overrides = self.context.parts.overrides.snapshot();
        let of_queue = |source: Arc<Queue>| {
            // A later redirect needs a pass of its own.
            source.reassignment.lock().take_if(|_| !overrides.is_permanent(&source.broker));
            let target = self.queues.of_lane(self.permanent_target(&source, &overrides)?);
            let former = self.queues.get(&source.journal, &target.broker);
            let source_mode_changes = mode_changes(&source);
            let target_mode_changes = mode_changes(&target) + mode_changes(&former);
            Some(Reassignment { source, target, former, source_mode_changes, target_mode_changes })
        };
        self.queues.all().into_iter().filter_map(of_queue).collect()
    }

    fn permanent_target<'a>(&self, queue: &Queue, overrides: &'a Overrides) -> Option<&'a String> {
        let applies = overrides.is_permanent(&queue.broker)
            && queue.role() == Role::Owner
            && self.context.parts.cluster.master(&queue.broker).is_some();
        overrides.redirects.get(&queue.broker).filter(|_| applies)
    }

    /// Whether a pass has taken the queue's cancels to the target, and has left no message behind.
    pub(super) fn is_reassigned(&self, queue: &Queue, overrides: &Overrides) -> bool {
        self.permanent_target(queue, overrides).is_some()
            && queue.outbox.lock().is_writable()
            && *queue.reassignment.lock() == Some(Ok(()))
    }

    /// Fails with the cause unless messages can be reassigned now.
    pub(crate) fn check_reassignment(&self, reassignment: &Reassignment) -> Result<(), String> {
        let Reassignment { source, target, former, .. } = reassignment;
        let overrides = self.context.parts.overrides.snapshot();
        // Do not wait for the `former` queue if another standby owns it.
        let is_other = |owner: &String| ![&former.journal, &target.journal].contains(&owner);
        let is_elsewhere = former.state.read().last_entry.owner.iter().any(is_other);
        let former = Some(former).filter(|queue| !is_elsewhere && !self.context.is_unused(queue));
        for queue in [source, target].into_iter().chain(former) {
            if queue.role() != Role::Owner || !queue.outbox.lock().is_writable() {
                return Err(queue.unavailable());
            }
        }
        if self.context.parts.stopping.stage() != Stage::Running {
            Err("the proxy is stopping".to_owned())
        } else if self.permanent_target(source, &overrides) != Some(&target.broker) {
            Err("the redirect has changed".to_owned())
        } else if reassignment.has_lost_source() || reassignment.has_lost_target() {
            Err("the journal was interrupted".to_owned())
        } else if overrides.redirects.contains_key(&target.broker) {
            Err(format!("{} is redirected too: choose another target", target.broker))
        } else {
            Ok(())
        }
    }

    /// What an operator must know before removing a redirected broker that has messages.
    pub(super) fn redirect_warning(&self, queue: &Queue) -> Option<String> {
        let broker = &queue.broker;
        let overrides = self.context.parts.overrides.snapshot();
        let to = overrides.redirects.get(broker)?;
        self.context.parts.cluster.master(broker).filter(|_| queue.mode() == Mode::Journaled)?;
        let problem = queue.reassignment.lock().clone().and_then(Result::err);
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

    pub(crate) fn report(&self, result: Result<(), String>) {
        let Queue { journal, broker, reassignment, .. } = &*self.source;
        let previous = reassignment.lock().replace(result.clone());
        if let Some(cause) = result.err().filter(|_| !matches!(previous, Some(Err(_)))) {
            tracing::warn!(journal, broker, cause, "cannot reassign messages to another broker");
        }
    }
}

fn mode_changes(queue: &Queue) -> u64 {
    queue.outbox.lock().mode_changes
}
