//! What the roster, the name servers and a queue's worker together show about that queue.

use std::sync::atomic::Ordering;

use super::context::JournalContext;
use super::outbox::Mode;
use super::queue::Queue;
use super::worker::state::Location;
use crate::config::times::stamp;

impl JournalContext {
    /// Whether the queue is known to have neither messages nor an owner.
    pub(super) fn is_unused(&self, queue: &Queue) -> bool {
        let is_unused = queue.state.read().is_unused;
        is_unused || self.is_absent(queue)
    }

    /// Whether the queue may have messages that are neither here nor at a known owner.
    pub(super) fn is_unrecovered(&self, queue: &Queue) -> bool {
        let is_following = !queue.is_own() && queue.state.read().is_following();
        let is_interrupted = queue.state.read().tenure().is_load_interrupted;
        is_interrupted || (queue.mode() == Mode::Local && !is_following && !self.is_unused(queue))
    }

    pub(super) fn explain_loss(&self, queue: &Queue) -> Option<String> {
        let Queue { journal, broker, .. } = queue;
        let found = stamp(self.parts.overrides.snapshot().unacknowledged_loss_ms(journal, broker)?);
        Some(format!(
            "entries had expired, or were lost or unreadable, at {found}, so messages may be \
             missing; if the former owner's data directory exists, start a proxy on it. \
             `journal --acknowledge-loss {journal}` clears this report"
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

    /// Whether the queue cannot be read, but is known not to exist.
    pub(super) fn is_absent(&self, queue: &Queue) -> bool {
        queue.lacks_topic.load(Ordering::Acquire) && self.is_unreadable_and_unlisted(queue)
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
