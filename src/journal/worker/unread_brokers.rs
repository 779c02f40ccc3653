//! Delays a claim until the journal's queues on the other brokers have been read. After the loss of
//! a disk, only they can tell that this copy is outdated, or that this broker's name was reused.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::{Standby, Worker};
use crate::dispatch::overrides::Listing;
use crate::journal::outbox::Mode;
use crate::journal::topic_routes::lacks_topic;

/// Why a claim must wait.
pub(super) enum Wait {
    /// Another queue is being read.
    Reading,
    /// It may last until an operator acts.
    Blocked(String),
}

/// A broker whose queue may record a move.
struct UnreadBroker {
    name: String,
    /// `None` while it is being read.
    problem: Option<String>,
}

impl Worker {
    /// `None` if no other broker can object to a claim.
    pub(super) async fn await_unread_brokers(&self, standby: &Standby) -> Option<Wait> {
        let has_copies = standby.has_copies();
        let is_forced = self.queue.skips_unreadable.load(Ordering::Acquire);
        if is_forced || !(has_copies || self.view.last.is_none()) {
            return None;
        }
        let topic = self.queue.topic();
        let mut unread = Vec::new();
        for broker in self.unread_brokers() {
            let nameservers = &self.context.parts.nameservers;
            if broker.problem.is_none() || !lacks_topic(nameservers, &broker.name, &topic).await {
                unread.push(broker);
            }
        }
        let Some((other, cause)) =
            unread.iter().find_map(|it| Some((&it.name, it.problem.as_ref()?)))
        else {
            return (!unread.is_empty()).then_some(Wait::Reading);
        };
        let risk = match has_copies {
            true => "restore delivered or cancelled messages",
            false => "hide messages",
        };
        Some(Wait::Blocked(format!(
            "waiting for the journal on {other}, which may record that this queue has moved \
             ({cause}). Repair {other}, or run `journal --force-takeover {}`, which can {risk} if \
             a broker was renamed",
            self.queue.journal
        )))
    }

    fn unread_brokers(&self) -> Vec<UnreadBroker> {
        let cluster = &self.context.parts.cluster;
        let mut listed: BTreeSet<_> =
            cluster.watch().borrow().keys().map(|broker| broker.name.clone()).collect();
        listed.remove(&self.queue.broker);
        let overrides = self.context.parts.overrides.snapshot();
        listed.retain(|it| overrides.listing(&self.queue.journal, it) != Some(Listing::Dropped));
        let masters = cluster.masters();
        let queues = self.queues.of_journal(&self.queue.journal);
        let inspect = |name: String| {
            let queue = queues.iter().find(|it| it.broker == name);
            // This directory has saved what the queues that it owns have recorded.
            if queue.is_some_and(|it| it.mode() != Mode::Local) {
                return None;
            }
            let report = queue.map(|it| it.report.lock().clone());
            let is_searching = report.as_ref().is_some_and(|it| it.former_names.is_searching());
            let is_read = report.as_ref().is_some_and(|it| it.has_been_read);
            if is_read && !(is_searching && self.view.last.is_none()) {
                return None;
            } else if !masters.contains_key(&name) {
                let problem = Some("the broker has no master".to_owned());
                return Some(UnreadBroker { name, problem });
            }
            // A master of another cluster has no queue of this journal.
            cluster.master(&name)?;
            let report = report?;
            let problem = if is_read { report.former_names.problem } else { report.problem };
            Some(UnreadBroker { name, problem })
        };
        listed.into_iter().filter_map(inspect).collect()
    }
}
