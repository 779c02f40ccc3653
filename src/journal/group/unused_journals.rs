//! Finds the members that have failed before their first message, so that no request waits for them.
//!
//! Such a member has no queue that a standby could take over. But code 0 needs an entry, so a journal
//! that is unused after a request has begun has no message that the request must cover.

use futures_util::future::join_all;

use super::roster::Roster;
use crate::config::journal::parse_name;
use crate::journal::broker::connection::topic_of;
use crate::journal::broker::tail::Tail;
use crate::journal::broker::topic_routes::brokers_with_topic;
use crate::journal::queue::Queue;
use crate::overrides::Overrides;

impl Roster {
    /// Whether this proxy must not join the group yet, because its journal would count as unused
    /// although the store may have messages from a run without one.
    pub(super) fn must_list_before_joining(&self, overrides: &Overrides) -> bool {
        let name = &self.context.settings.name;
        overrides.membership(name).is_none()
            && !overrides.has_listings(name)
            && self.context.parts.cluster.has_several_clusters()
            && self.queues.may_have_unclaimed_messages()
    }

    /// Whether the journal has never had an entry. The result is not cached, because its proxy may
    /// return or be running out of reach.
    pub(crate) async fn is_unused(&self, journal: &str) -> bool {
        let context = &self.context;
        let cluster = &context.parts.cluster;
        let has_entries = |queue: &Queue| {
            let state = queue.state();
            state.last_entry.owner.is_some() || state.copy_count() > 0
        };
        let may_be_unused = cluster.has_several_clusters()
            && !cluster.is_blank()
            && is_unlisted_member(&context.parts.overrides.snapshot(), journal)
            && !self.queues.any_in_journal(journal, has_entries);
        if !may_be_unused {
            return false;
        }
        let topic = topic_of(journal);
        let Some(brokers) = brokers_with_topic(&context.parts.nameservers, &topic).await else {
            return false;
        };
        // The member may have failed between the creation of its topic and its claim.
        let tails =
            brokers.iter().map(|it| Tail::read(&*context.host.brokers, &topic, it, &context.keys));
        join_all(tails).await.iter().all(|tail| matches!(tail, Ok(Tail::Empty { end: 0 })))
    }
}

/// Whether this proxy has joined the group, and the roster has never had a queue of its journal.
pub(super) fn is_unlisted_member(overrides: &Overrides, name: &str) -> bool {
    overrides.is_member(name) && !overrides.has_listings(name) && parse_name(name).is_ok()
}
