//! What this proxy remembers about the proxies that are not its peers. Does no I/O.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::summary::{Claim, Summary, TopicUse};
use super::{POLL_INTERVAL, Rival};
use crate::upstream::discovery_groups::{Member, ProxyId};

/// How long the claims of a proxy outlast its connection. It covers a restart or a reboot.
const MAX_ABSENCE: Duration = Duration::from_secs(10 * 60);
/// After this many polls without a sign of a proxy, only its claims with messages count.
const MISSED_POLLS: u32 = 4;
/// Every proxy lists all others, so very many poll less often.
const INTERVAL_PER_PROXY: Duration = Duration::from_millis(20);
/// A first send may wait for a poll, and must still end before its client's timeout.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The time in which a proxy reads a new summary and acts on it.
const REACTION: Duration = Duration::from_millis(300);
/// By then, a summary has what its proxy has joined.
const SIGHTING_LIFETIME: Duration = Duration::from_secs(3);
/// Release 0.6.0 has no summary, and does not say when it leaves a topic.
const OLD_SIGHTING_LIFETIME: Duration = Duration::from_secs(60);
const MAX_PROXIES: usize = 1_000;
/// For all summaries together.
const MAX_CLAIMS: usize = 500_000;

pub(super) type IsInGroup<'a> = &'a dyn Fn(&ProxyId) -> bool;

/// One process of another proxy.
struct Other {
    label: String,
    seen_at: Instant,
    is_absent: bool,
    summary: Option<Summary>,
    /// When it was last listed in the group of each topic, since that summary.
    sightings: HashMap<u64, Instant>,
}

impl Other {
    fn published(&self, topic: u64) -> TopicUse {
        self.summary.as_ref().and_then(|it| it.topics.get(&topic)).copied().unwrap_or_default()
    }

    /// Assumes the worst of a proxy that has joined the topic's group and not said why.
    fn usage(&self, topic: u64) -> TopicUse {
        match self.published(topic) {
            TopicUse { claim: Claim::None, .. } if self.sightings.contains_key(&topic) => {
                TopicUse { claim: Claim::Named, has_changes: true, has_held: true }
            }
            TopicUse { has_held: false, .. } if self.is_absent => TopicUse::default(),
            published => published,
        }
    }
}

/// What outlasts a restart of this proxy.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedProxy {
    #[serde(flatten)]
    id: ProxyId,
    label: String,
    /// Has the revision 0, so that any published one replaces it.
    summary: String,
}

/// A proxy may turn out to be a peer at any time, so each decision asks again.
#[derive(Default)]
pub(super) struct Others(BTreeMap<ProxyId, Other>);

impl Others {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The others see about as many proxies, so this is their interval too.
    pub(super) fn poll_interval(&self) -> Duration {
        let present = self.0.values().filter(|it| !it.is_absent).count();
        let interval = INTERVAL_PER_PROXY.saturating_mul(present.try_into().unwrap_or(u32::MAX));
        interval.clamp(POLL_INTERVAL, MAX_POLL_INTERVAL)
    }

    /// The time in which the others learn of a change in this proxy's summary.
    pub(super) fn notice(&self) -> Duration {
        self.poll_interval() + REACTION
    }

    pub(super) fn rival(
        &self,
        topic: u64,
        least: Claim,
        is_in_group: IsInGroup<'_>,
    ) -> Option<Rival> {
        let mut all = self.0.iter();
        let (id, other) =
            all.find(|(id, it)| it.usage(topic).claim >= least && !is_in_group(id))?;
        Some(Rival { store: id.store, label: other.label.clone() })
    }

    /// Whether a proxy confirms changes of this topic from memory, and would stop on notice.
    pub(super) fn may_miss(&self, topic: u64, is_in_group: IsInGroup<'_>) -> bool {
        self.0.iter().any(|(id, other)| {
            let TopicUse { claim, has_changes, .. } = other.usage(topic);
            claim != Claim::None && has_changes && id.process.is_some() && !is_in_group(id)
        })
    }

    pub(super) fn is_wanted(&self, topic: u64) -> bool {
        self.0.values().any(|it| it.published(topic).has_changes)
    }

    fn entry(&mut self, member: &Member, now: Instant) -> Option<&mut Other> {
        if self.0.len() >= MAX_PROXIES && !self.0.contains_key(&member.id) {
            return None;
        }
        let new = || Other {
            label: member.label(),
            seen_at: now,
            is_absent: false,
            summary: None,
            sightings: HashMap::new(),
        };
        let other = self.0.entry(member.id.clone()).or_insert_with(new);
        other.seen_at = now;
        other.is_absent = false;
        Some(other)
    }

    /// For a member of the group of all proxies. Returns whether it has a newer summary.
    pub(super) fn see(&mut self, member: &Member, now: Instant) -> bool {
        let Some(other) = self.entry(member, now) else { return false };
        member.note.parse::<u64>().ok() > other.summary.as_ref().map(|it| it.revision)
    }

    pub(super) fn set_summary(&mut self, id: &ProxyId, summary: Summary) {
        let summaries = self.0.values().filter_map(|it| it.summary.as_ref());
        let has_room = summaries.map(|it| it.topics.len()).sum::<usize>() < MAX_CLAIMS;
        // Another broker may have been faster.
        if let Some(other) = self.0.get_mut(id)
            && other.summary.as_ref().map_or(has_room, |it| it.revision < summary.revision)
        {
            other.summary = Some(summary);
            other.sightings.clear();
        }
    }

    /// `users` are in the topic's group, and `all` in that of all proxies at the same broker.
    pub(super) fn record_list(
        &mut self,
        topic: u64,
        users: &[Member],
        all: &[Member],
        now: Instant,
    ) {
        // A proxy that is starting has no note yet, and may not have joined all its groups.
        for member in all.iter().filter(|it| !it.note.is_empty()) {
            if let Some(other) = self.0.get_mut(&member.id) {
                other.sightings.remove(&topic);
            }
        }
        for member in users {
            if let Some(other) = self.entry(member, now) {
                other.sightings.insert(topic, now);
            }
        }
    }

    /// Differs whenever [`Self::to_saved`] does.
    pub(super) fn version(&self) -> Vec<(Option<u64>, u64)> {
        let with_summary = self.0.iter().filter_map(|(id, it)| Some((id, it.summary.as_ref()?)));
        with_summary.map(|(id, summary)| (id.process, summary.revision)).collect()
    }

    /// Only the claims with messages, because no others count once their proxy has stopped.
    pub(super) fn to_saved(&self) -> Vec<SavedProxy> {
        let save = |(id, other): (&ProxyId, &Other)| {
            let held = other.summary.as_ref()?.topics.iter().filter(|(_, it)| it.has_held);
            let topics = held.map(|(hash, it)| (*hash, TopicUse { has_changes: false, ..*it }));
            let summary = Summary { revision: 0, topics: topics.collect() };
            let (id, label) = (id.clone(), other.label.clone());
            (!summary.topics.is_empty()).then(|| SavedProxy {
                id,
                label,
                summary: summary.encode(),
            })
        };
        self.0.iter().filter_map(save).collect()
    }

    /// Their absence counts from `now`, because they may have run until then.
    pub(super) fn restore(&mut self, saved: Vec<SavedProxy>, now: Instant) {
        for SavedProxy { id, label, summary } in saved.into_iter().take(MAX_PROXIES) {
            let (summary, sightings) = (Summary::parse(&summary), HashMap::new());
            self.0.insert(id, Other { label, seen_at: now, is_absent: true, summary, sightings });
        }
    }

    pub(super) fn forget(&mut self, store: u64) -> bool {
        self.0.extract_if(.., |id, _| id.store == store).count() > 0
    }

    pub(super) fn forget_absent(&mut self, names: &[String], now: Instant) {
        let interval = self.poll_interval();
        self.0.retain(|id, it| now < it.seen_at + 2 * interval || !names.contains(&id.name));
    }

    pub(super) fn prune(&mut self, now: Instant, is_in_group: IsInGroup<'_>) {
        let (interval, mut last_summary) = (self.poll_interval(), HashMap::new());
        for (id, other) in self.0.iter().filter(|(_, it)| it.summary.is_some()) {
            let seen_at = last_summary.entry(id.store).or_insert(other.seen_at);
            *seen_at = other.seen_at.max(*seen_at);
        }
        self.0.retain(|id, other| {
            let is_later = |at: &Instant| other.seen_at + interval < *at;
            let has_successor = last_summary.get(&id.store).is_some_and(is_later);
            now < other.seen_at + MAX_ABSENCE && !has_successor && !is_in_group(id)
        });
        for (id, Other { seen_at, is_absent, summary, sightings, .. }) in &mut self.0 {
            *is_absent = now >= *seen_at + MISSED_POLLS * interval;
            if id.process.is_none() {
                sightings.retain(|_, at| now < *at + OLD_SIGHTING_LIFETIME);
            } else if summary.is_some() {
                sightings.retain(|_, at| *seen_at < *at + SIGHTING_LIFETIME);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(process: Option<u64>, note: &str) -> Member {
        let id = ProxyId { store: 1, address: "b:9877".into(), name: String::new(), process };
        Member { id, note: note.to_owned(), source: None }
    }

    fn is_claimed_at(others: &mut Others, now: Instant) -> bool {
        others.prune(now, &|_| false);
        others.rival(0xa, Claim::Unnamed, &|_| false).is_some()
    }

    fn with_claim(now: Instant) -> Others {
        let (mut others, first) = (Others::default(), member(Some(1), "5"));
        assert!(others.see(&first, now));
        others.set_summary(&first.id, Summary::parse("5,a:nh").unwrap());
        others.set_summary(&first.id, Summary::parse("4").unwrap());
        assert!(!others.see(&first, now));
        others
    }

    #[test]
    fn the_notice_covers_a_poll_of_any_number_of_proxies() {
        let (mut others, now) = (Others::default(), Instant::now());
        assert_eq!(others.notice(), Duration::from_millis(800));
        for process in 0..500 {
            others.see(&member(Some(process), ""), now);
            assert!(others.poll_interval() < others.notice());
        }
        assert_eq!(others.notice(), Duration::from_millis(2_300));
    }

    #[test]
    fn the_claim_of_an_absent_proxy_expires() {
        let start = Instant::now();
        let mut others = with_claim(start);
        assert_eq!(others.rival(0xa, Claim::Unnamed, &|_| true), None, "it is a peer by now");
        assert!(is_claimed_at(&mut others, start + MAX_ABSENCE - POLL_INTERVAL));
        assert!(!is_claimed_at(&mut others, start + MAX_ABSENCE));
    }

    #[test]
    fn a_saved_claim_lasts_until_it_expires_or_a_summary_replaces_it() {
        let start = Instant::now();
        let text = serde_json::to_string(&with_claim(start).to_saved()).unwrap();
        let restored = || {
            let mut others = Others::default();
            others.restore(serde_json::from_str(&text).unwrap(), start);
            others
        };
        assert!(is_claimed_at(&mut restored(), start + MAX_ABSENCE - POLL_INTERVAL));
        assert!(!is_claimed_at(&mut restored(), start + MAX_ABSENCE));

        let (mut others, running) = (restored(), member(Some(1), "5"));
        assert!(others.see(&running, start));
        others.set_summary(&running.id, Summary::parse("5,a:n").unwrap());
        assert!(others.to_saved().is_empty());
    }

    #[test]
    fn only_the_summary_of_a_restarted_proxy_replaces_its_claims() {
        let start = Instant::now();
        let (mut others, later) = (with_claim(start), start + MAX_ABSENCE / 2);
        let starting = [member(Some(2), "")];
        assert!(!others.see(&starting[0], later));
        others.record_list(0xa, &[], &starting, later);
        assert!(is_claimed_at(&mut others, later));
        others.set_summary(&starting[0].id, Summary::default());
        assert!(!is_claimed_at(&mut others, later));
    }

    #[test]
    fn the_last_summary_of_a_stopping_proxy_overrides_an_earlier_list() {
        let now = Instant::now();
        let (mut others, listed) = (with_claim(now), [member(Some(1), "5")]);
        others.record_list(0xa, &listed, &listed, now);
        others.set_summary(&listed[0].id, Summary::parse("6").unwrap());
        assert!(!is_claimed_at(&mut others, now));
    }

    #[test]
    fn a_proxy_of_the_last_release_claims_by_its_groups() {
        let (mut others, start) = (Others::default(), Instant::now());
        let old = [member(None, "")];
        others.record_list(0xa, &old, &old, start);
        assert!(!others.may_miss(0xa, &|_| false), "no notice would stop it");
        others.record_list(0xa, &[], &old, start);
        assert!(is_claimed_at(&mut others, start + OLD_SIGHTING_LIFETIME / 2));
        assert!(!is_claimed_at(&mut others, start + OLD_SIGHTING_LIFETIME));
    }
}
