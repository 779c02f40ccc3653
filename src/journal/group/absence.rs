//! Finds the unreadable queues that have never existed, so that no request waits for them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::readiness::Readiness;
use super::roster::Roster;
use crate::journal::broker::topic_routes::{TopicRoute, look_up_topic};
use crate::journal::queue::Queue;
use crate::journal::service::Journal;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What decides whether the roster would list a queue that had been claimed.
#[derive(Debug, Clone, Copy)]
struct RosterEvidence {
    /// A listing follows its claim, so a new directory may learn of the queue only from its copies.
    may_have_copies_at_peer: bool,
    /// The roster lists a queue of the same journal, or one has been read and is unused.
    is_journal_known: bool,
    is_directory_current: bool,
    may_be_on_other_broker: bool,
}

impl RosterEvidence {
    /// Scans all queues.
    fn collect(roster: &Roster, readiness: &Readiness, queue: &Queue) -> Self {
        let Roster { context, queues } = roster;
        let state = queue.state();
        let overrides = context.parts.overrides.snapshot();
        Self {
            may_have_copies_at_peer: readiness.awaits_survey()
                || readiness.peer_reports_messages(&state.name),
            is_journal_known: overrides.listed_queues().any(|it| it.journal == queue.journal)
                || queues.any_in_journal(&queue.journal, |it| it.state().is_unused),
            is_directory_current: Journal::is_directory_current(&queues.all()),
            may_be_on_other_broker: context.possible_location(&state).is_some(),
        }
    }

    fn would_know_of_claim(self) -> bool {
        self.is_journal_known
            && self.is_directory_current
            && !self.may_have_copies_at_peer
            && !self.may_be_on_other_broker
    }
}

/// Tells each queue whether it is known never to have existed. Never returns.
pub(crate) async fn watch_absent_queues(roster: Roster, readiness: Arc<Readiness>) {
    let check = async |queue: &Arc<Queue>| {
        queue.set_broker_never_had_queue(is_absent(&roster, &readiness, queue).await);
    };
    loop {
        sleep(CHECK_INTERVAL).await;
        join_all(roster.queues.all().iter().map(check)).await;
    }
}

async fn is_absent(roster: &Roster, readiness: &Readiness, queue: &Queue) -> bool {
    let parts = &roster.context.parts;
    if !queue.state().is_unreadable_and_unlisted(&parts.overrides.snapshot()) {
        return false;
    }
    let route = match parts.cluster.master(&queue.broker) {
        Some(_) => Some(look_up_topic(&parts.nameservers, &queue.broker, &queue.topic()).await),
        None => None,
    };
    shows_absence(route, queue.is_own(), || RosterEvidence::collect(roster, readiness, queue))
}

/// Decides for a queue that cannot be read and is not in the roster. `route` is `None` if the
/// broker has no master.
fn shows_absence(
    route: Option<TopicRoute>,
    is_own: bool,
    evidence: impl FnOnce() -> RosterEvidence,
) -> bool {
    match route {
        Some(TopicRoute::Missing) => true,
        Some(TopicRoute::MayExist) => false,
        Some(TopicRoute::Unregistered) => evidence().would_know_of_claim(),
        None => is_own && evidence().would_know_of_claim(),
    }
}

#[cfg(test)]
mod tests {
    use super::TopicRoute::{MayExist, Missing, Unregistered};
    use super::*;

    #[test]
    fn the_queues_are_not_scanned_if_the_route_decides() {
        let unused = || panic!("the queues were scanned");
        for is_own in [true, false] {
            assert!(shows_absence(Some(Missing), is_own, unused));
            assert!(!shows_absence(Some(MayExist), is_own, unused));
        }
        assert!(!shows_absence(None, false, unused));
    }

    #[test]
    fn the_roster_decides_only_where_it_would_list_a_claim() {
        let complete = RosterEvidence {
            may_have_copies_at_peer: false,
            is_journal_known: true,
            is_directory_current: true,
            may_be_on_other_broker: false,
        };
        for (evidence, expected) in [
            (complete, true),
            (RosterEvidence { is_directory_current: false, ..complete }, false),
            (RosterEvidence { may_have_copies_at_peer: true, ..complete }, false),
            (RosterEvidence { is_journal_known: false, ..complete }, false),
            (RosterEvidence { may_be_on_other_broker: true, ..complete }, false),
        ] {
            for (route, is_own) in [(Some(Unregistered), false), (None, true)] {
                let is_absent = shows_absence(route, is_own, || evidence);
                assert_eq!(is_absent, expected, "{route:?}, {evidence:?}");
            }
        }
    }
}
