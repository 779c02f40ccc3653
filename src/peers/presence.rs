//! A journal's owner responds in place of a silent proxy, unless that proxy has recently announced
//! that it is running. It then has messages that are not in its journal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;

use super::Peers;
use crate::api::client::Request;
use crate::api::journal::JournalScope;
use crate::api::path;
use crate::api::peers::{PresenceAccepted, PresenceQuery};
use crate::clock::since_boot;
use crate::sync::Mutex;

/// The names are listed in a response header.
const MAX_PRESENT_PROXIES: usize = 100;
/// The limit at a proxy without a journal: half of the longest lease.
pub(super) const MAX_VALIDITY: Duration = Duration::from_secs(30);

/// When each announcement expires, on the [`since_boot`] clock.
#[derive(Default)]
pub(super) struct Announcements(Mutex<BTreeMap<String, Duration>>);

impl Announcements {
    /// Returns false if there are too many.
    fn insert(&self, name: String, expiry: Duration, now: Duration) -> bool {
        let mut all = self.0.lock();
        all.retain(|_, expiry| now < *expiry);
        if all.len() >= MAX_PRESENT_PROXIES && !all.contains_key(&name) {
            return false;
        }
        let known = all.entry(name).or_default();
        *known = expiry.max(*known);
        true
    }

    pub(super) fn names(&self, now: Duration) -> BTreeSet<String> {
        let all = self.0.lock();
        all.iter().filter(|(_, expiry)| now < **expiry).map(|(name, _)| name.clone()).collect()
    }
}

impl Peers {
    /// Returns for how long the announcement is valid. `None` if there are too many.
    pub(crate) fn accept_presence(&self, name: String, requested: Duration) -> Option<Duration> {
        let validity = requested.min(self.max_presence());
        let now = since_boot();
        self.announcements.insert(name, now + validity, now).then_some(validity)
    }

    /// Call it after the request that the scope describes. A proxy that announces itself later then
    /// finds the request's cancel records.
    pub(crate) fn add_presence(&self, scope: &mut JournalScope) {
        let now = since_boot();
        scope.present = self.announcements.names(now);
        let taken_over = || scope.owned.iter().filter(|journal| **journal != scope.name);
        if now < self.started_at + self.max_presence() {
            // The previous process may have accepted an announcement.
            let shared = scope.shared.keys().filter(|journal| **journal != scope.name);
            scope.present.extend(taken_over().chain(shared).cloned());
        }
        if taken_over().next().is_some() {
            scope.represented = self.members.represented_by(scope);
        }
    }

    /// Announces this proxy. Returns for how long after the call no proxy responds in its place.
    pub(crate) async fn announce_presence(
        self: &Arc<Self>,
        name: &str,
    ) -> Result<Duration, String> {
        let valid_ms = u64::try_from(self.max_presence().as_millis()).unwrap_or(u64::MAX);
        let query = PresenceQuery { name: name.to_owned(), valid_ms };
        let request = Request::new(Method::POST, path::PRESENCE).query(&query);
        let mut peers = self.fan_out();
        let responses = peers.gather(&request, async { Ok(PresenceAccepted { valid_ms }) }).await;
        let has_older_peer = responses.errors.iter().any(|(_, problem)| problem.is_not_found());
        let mut merged = responses.merge().map_err(|problem| problem.detail)?;
        let is_owner = |scope: &JournalScope| scope.owned.contains(name);
        let may_become_owner =
            |scope: &JournalScope| scope.followed.contains(name) || scope.changing.contains(name);
        if has_older_peer && peers.scopes().iter().any(|it| is_owner(it) || may_become_owner(it)) {
            return Err("a peer runs an earlier release".to_owned());
        }
        if peers.scopes().iter().any(is_owner) {
            // A silent proxy cannot take the journal over before the announcement expires.
            merged.unanswered.clear();
        }
        Ok(Duration::from_millis(merged.into_complete()?.valid_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_announcement_lasts_until_its_latest_expiry() {
        let all = Announcements::default();
        assert!(all.insert("a".into(), 5 * SECOND, SECOND));
        assert!(all.insert("a".into(), 3 * SECOND, 2 * SECOND));
        assert_eq!(Vec::from_iter(all.names(4 * SECOND)), ["a"]);
        assert!(all.names(5 * SECOND).is_empty());
    }

    #[test]
    fn only_expired_announcements_make_room() {
        let all = Announcements::default();
        for number in 0..MAX_PRESENT_PROXIES {
            assert!(all.insert(number.to_string(), 2 * SECOND, SECOND));
        }
        assert!(!all.insert("new".into(), 2 * SECOND, SECOND));
        assert!(all.insert("0".into(), 3 * SECOND, SECOND));
        assert!(all.insert("new".into(), 3 * SECOND, 2 * SECOND));
    }
}
