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

/// What is known about a queue that cannot be read and is not in the roster.
#[derive(Debug, Clone, Copy)]
struct Evidence {
    /// `None` if the broker has no master.
    route: Option<TopicRoute>,
    is_own: bool,
    /// A listing follows its claim, so a new directory may learn of the queue only from its copies.
    may_have_copies_at_peer: bool,
    /// The roster lists a queue of the same journal, or one has been read and is unused.
    is_journal_known: bool,
    is_directory_current: bool,
    may_be_on_other_broker: bool,
}

impl Evidence {
    fn shows_absence(&self) -> bool {
        match self.route {
            Some(TopicRoute::Missing) => true,
            Some(TopicRoute::MayExist) => false,
            Some(TopicRoute::Unregistered) => self.would_know_of_claim(),
            None => self.is_own && self.would_know_of_claim(),
        }
    }

    fn would_know_of_claim(&self) -> bool {
        self.is_journal_known
            && self.is_directory_current
            && !self.may_have_copies_at_peer
            && !self.may_be_on_other_broker
    }
}

/// Tells each queue whether it is known never to have existed. Never returns.
pub(crate) async fn watch_absent_queues(roster: Roster, readiness: Arc<Readiness>) {
    let check = async |queue: &Arc<Queue>| {
        let evidence = collect_evidence(&roster, &readiness, queue).await;
        queue.set_never_had_queue(evidence.is_some_and(|it| it.shows_absence()));
    };
    loop {
        sleep(CHECK_INTERVAL).await;
        join_all(roster.queues.all().iter().map(check)).await;
    }
}

/// `None` if the queue can be read, or is known to have been used.
async fn collect_evidence(
    roster: &Roster,
    readiness: &Readiness,
    queue: &Queue,
) -> Option<Evidence> {
    let Roster { context, queues } = roster;
    let parts = &context.parts;
    if !queue.state().is_unreadable_and_unlisted(&parts.overrides.snapshot()) {
        return None;
    }
    let route = match parts.cluster.master(&queue.broker) {
        Some(_) => Some(look_up_topic(&parts.nameservers, &queue.broker, &queue.topic()).await),
        None => None,
    };
    let state = queue.state();
    let overrides = parts.overrides.snapshot();
    Some(Evidence {
        route,
        is_own: queue.is_own(),
        may_have_copies_at_peer: readiness.awaits_survey()
            || readiness.peer_reports_messages(&state.name),
        is_journal_known: overrides.listed_queues().any(|it| it.journal == queue.journal)
            || queues.any_in_journal(&queue.journal, |it| it.state().is_unused),
        is_directory_current: Journal::is_directory_current(&queues.all()),
        may_be_on_other_broker: context.possible_location(&state).is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::TopicRoute::{MayExist, Missing, Unregistered};
    use super::*;

    #[test]
    fn the_roster_decides_only_where_it_would_list_a_claim() {
        let stopped = Evidence {
            route: Some(Unregistered),
            is_own: false,
            may_have_copies_at_peer: false,
            is_journal_known: true,
            is_directory_current: true,
            may_be_on_other_broker: false,
        };
        let outdated = Evidence { is_directory_current: false, ..stopped };
        for (case, evidence, expected) in [
            ("stopped broker", stopped, true),
            ("topic in a route", Evidence { route: Some(MayExist), ..stopped }, false),
            ("outdated directory", outdated, false),
            ("registered without the topic", Evidence { route: Some(Missing), ..outdated }, true),
            ("copies at a peer", Evidence { may_have_copies_at_peer: true, ..stopped }, false),
            ("unknown journal", Evidence { is_journal_known: false, ..stopped }, false),
            ("redirected", Evidence { may_be_on_other_broker: true, ..stopped }, false),
            ("no master, peer's queue", Evidence { route: None, ..stopped }, false),
            ("no master, own queue", Evidence { route: None, is_own: true, ..stopped }, true),
            ("no master, outdated", Evidence { route: None, is_own: true, ..outdated }, false),
        ] {
            assert_eq!(evidence.shows_absence(), expected, "{case}");
        }
    }
}
