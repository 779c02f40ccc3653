//! Collects the background work that this proxy has not finished.
//!
//! Each component derives its entries from a state that starts as unfinished, and exists before its
//! task does. So an empty list never means that the work has not begun.

use super::StatusService;
use crate::admin::readiness::Latch;
use crate::domain::unfinished::{Unfinished, Work};

/// The unfinished work of a component that this module cannot depend on.
pub(crate) type WorkSource = Box<dyn Fn() -> Option<Unfinished> + Send + Sync>;

impl StatusService {
    /// The order matters: work is read before the work that it can cause.
    pub(super) async fn unfinished(&self) -> Vec<Unfinished> {
        let mut all = Vec::new();
        if self.readiness.has(Latch::Ports) && self.readiness.has(Latch::Recovered) {
            all.extend(self.timers.store.unfinished());
        } else {
            all.push(Unfinished::new(Work::Recovery));
        }
        all.extend(self.unfinished_broker_list());
        all.extend(self.peers.unfinished());
        all.extend(self.work_sources.iter().filter_map(|source| source()));
        let overrides = self.overrides.snapshot();
        // A removed broker stays in the broker table for a while.
        let is_removed =
            |it: &Unfinished| it.subject.iter().any(|name| overrides.is_permanent(name));
        all.extend(self.broker_registry.unfinished().into_iter().filter(|it| !is_removed(it)));
        if let Some(journal) = &self.journal {
            let mut work = journal.unfinished().await;
            // The journal's first survey of the peers is a synchronization too.
            work.retain(|it| !all.contains(it));
            all.extend(work);
        }
        let is_announced = self.peers.own_state.load().as_ref().is_some_and(|own| own.serving);
        if self.peers.is_enabled() && !is_announced && self.can_serve() {
            all.push(Unfinished::new(Work::Routes));
        }
        all
    }

    fn unfinished_broker_list(&self) -> Option<Unfinished> {
        let work = Unfinished::new(Work::BrokerList);
        if !self.cluster.has_polled() {
            Some(work)
        } else if !*self.cluster.answered().borrow() {
            let cause = format!("no name server responds ({})", self.nameservers.describe());
            Some(work.blocked_by(Some(cause)))
        } else if self.lacks_name_server() {
            // Readiness follows in a moment.
            Some(work)
        } else {
            None
        }
    }
}
