//! This proxy's claims, and the decision for each request. Does no I/O.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::others::{IsInGroup, Others};
use super::summary::{Claim, MAX_TOPICS, Summary, TopicUse};
use super::{POLL_INTERVAL, Rival, Usage};
use crate::upstream::discovery_groups::topic_hash;

/// How long a topic without messages or requests stays in the table.
const RETENTION: Duration = Duration::from_secs(60 * 60);
/// How long `status` reports a refusal, if its cause lasts.
const REPORT_TIME: Duration = Duration::from_secs(10 * 60);
/// The time in which an admitted message reaches the store.
const STORE_TIME: Duration = Duration::from_secs(2);
/// The time in which a transaction is usually committed, with check-backs.
const COMMIT_TIME: Duration = Duration::from_secs(10 * 60);
/// Limits the requests to the brokers that the refusals of one topic cause.
const REFRESH_INTERVAL: Duration = Duration::from_millis(50);
/// The brokers' limit.
const MAX_TOPIC_BYTES: usize = 255;

/// Which claims without messages end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Release {
    /// Those that another proxy waits for, or that have long been unused.
    Wanted,
    All,
}

impl Usage {
    fn claim(self) -> Claim {
        match self {
            Self::Hold | Self::Change => Claim::Unnamed,
            Self::NamedChange | Self::NamedHold | Self::NamedTransaction => Claim::Named,
        }
    }

    /// For how long a message may still result from the request.
    fn duration(self) -> Duration {
        match self {
            Self::Change | Self::NamedChange => Duration::ZERO,
            Self::Hold | Self::NamedHold => STORE_TIME,
            Self::NamedTransaction => COMMIT_TIME,
        }
    }
}

struct Entry {
    topic: Bytes,
    claim: Claim,
    has_held: bool,
    /// Whether the topic's group has been listed since the claim and the first change.
    is_listed: bool,
    /// The requests that are listing the group.
    attempts: usize,
    /// The claim must last until then, even without messages.
    needed_until: Instant,
    changed_at: Option<Instant>,
    /// When the others will know of the claim, and of the first change.
    claim_noticed_at: Instant,
    change_noticed_at: Instant,
    next_refresh: Instant,
    refusal: Option<(Usage, Instant)>,
}

impl Entry {
    fn published(&self) -> TopicUse {
        let has_changes = self.changed_at.is_some();
        TopicUse { claim: self.claim, has_changes, has_held: self.has_held }
    }

    fn is_in_group(&self) -> bool {
        self.claim != Claim::None || self.attempts > 0
    }

    /// Returns whether that is a change.
    fn raise(&mut self, claim: Claim) -> bool {
        let is_higher = claim > self.claim;
        self.claim = self.claim.max(claim);
        is_higher
    }
}

/// What the brokers should know.
#[derive(Default)]
pub(super) struct Snapshot {
    /// The topics whose groups this proxy is in.
    pub(super) groups: BTreeSet<u64>,
    pub(super) summary: Summary,
    pub(super) is_complete: bool,
}

#[derive(Default)]
pub(super) struct Table {
    /// By the hash of the topic.
    own: HashMap<u64, Entry>,
    /// Increases with each change of the [`Snapshot`].
    pub(super) revision: u64,
    /// Whether the pending messages have been counted since the start.
    pub(super) is_complete: bool,
    /// When a broker last got a new summary.
    pub(super) published_at: Option<Instant>,
    pub(super) others: Others,
}

// === Requests ===

impl Table {
    /// Returns whether the request may go on without asking a broker.
    pub(super) fn try_use(
        &mut self,
        hash: u64,
        usage: Usage,
        now: Instant,
        is_in_group: IsInGroup<'_>,
    ) -> bool {
        let Some(entry) = self.own.get(&hash).filter(|it| it.is_listed) else { return false };
        let may_go_on = match usage {
            Usage::Hold => {
                now >= entry.claim_noticed_at || !self.others.may_miss(hash, is_in_group)
            }
            _ => entry.changed_at.is_some() && self.check(hash, usage, is_in_group).is_ok(),
        };
        if may_go_on {
            self.grant(hash, usage, now);
        }
        may_go_on
    }

    /// The proxy that has the names of a topic keeps them while the others have only unnamed
    /// messages, which no name matches.
    pub(super) fn check(
        &self,
        hash: u64,
        usage: Usage,
        is_in_group: IsInGroup<'_>,
    ) -> Result<(), Rival> {
        if self.others.is_empty() {
            return Ok(());
        }
        let own = self.own.get(&hash).map_or(Claim::None, |it| it.claim);
        let least = own.clamp(Claim::Unnamed, usage.claim());
        self.others.rival(hash, least, is_in_group).map_or(Ok(()), Err)
    }

    pub(super) fn grant(&mut self, hash: u64, usage: Usage, now: Instant) {
        let Some(entry) = self.own.get_mut(&hash) else { return };
        self.revision += u64::from(entry.raise(usage.claim()));
        entry.needed_until = entry.needed_until.max(now + usage.duration());
        if !usage.duration().is_zero() {
            self.revision += u64::from(!std::mem::replace(&mut entry.has_held, true));
        }
        if usage != Usage::Hold {
            self.revision += u64::from(entry.changed_at.replace(now).is_none());
        }
    }

    /// Returns the topic's hash, unless the table has no room for it.
    fn insert(&mut self, topic: &[u8], now: Instant) -> Option<u64> {
        let hash = topic_hash(topic);
        if self.own.contains_key(&hash) {
            return Some(hash);
        } else if self.own.len() >= MAX_TOPICS || topic.len() > MAX_TOPIC_BYTES {
            return None;
        }
        let entry = Entry {
            topic: Bytes::copy_from_slice(topic),
            claim: Claim::None,
            has_held: false,
            is_listed: false,
            attempts: 0,
            needed_until: now,
            changed_at: None,
            claim_noticed_at: now,
            change_noticed_at: now,
            next_refresh: now,
            refusal: None,
        };
        self.own.insert(hash, entry);
        Some(hash)
    }

    /// Claims the topic whoever else has it. Returns when the others will know that.
    pub(super) fn begin_hold(&mut self, topic: &[u8], now: Instant) -> Option<Instant> {
        let hash = self.insert(topic, now)?;
        let entry = self.own.get_mut(&hash)?;
        if entry.claim == Claim::None {
            entry.claim_noticed_at = now + self.others.notice();
        }
        let noticed_at = entry.claim_noticed_at;
        self.grant(hash, Usage::Hold, now);
        Some(noticed_at)
    }

    /// Returns when the others will know that this proxy wants the topic.
    pub(super) fn begin_change(&mut self, topic: &[u8], now: Instant) -> Option<Instant> {
        let hash = self.insert(topic, now)?;
        let entry = self.own.get_mut(&hash)?;
        if entry.changed_at.replace(now).is_none() {
            entry.change_noticed_at = now + self.others.notice();
            // No other proxy has waited for this one to notice its messages.
            entry.is_listed = false;
            self.revision += 1;
        }
        Some(entry.change_noticed_at)
    }

    /// Returns whether it is time to ask the brokers about a known rival.
    pub(super) fn begin_refresh(&mut self, hash: u64, now: Instant) -> bool {
        let Some(entry) = self.own.get_mut(&hash) else { return false };
        let is_due = now >= entry.next_refresh;
        if is_due {
            entry.next_refresh = now + REFRESH_INTERVAL;
        }
        is_due
    }

    pub(super) fn begin_attempt(&mut self, hash: u64) {
        let Some(entry) = self.own.get_mut(&hash) else { return };
        self.revision += u64::from(!entry.is_in_group());
        entry.attempts += 1;
    }

    pub(super) fn finish_attempt(
        &mut self,
        hash: u64,
        usage: Usage,
        now: Instant,
        is_in_group: IsInGroup<'_>,
    ) -> Result<(), Rival> {
        self.check(hash, usage, is_in_group)?;
        self.grant(hash, usage, now);
        self.set_listed(hash);
        Ok(())
    }

    /// Returns whether this proxy must leave the topic's group.
    pub(super) fn end_attempt(&mut self, hash: u64) -> bool {
        let Some(entry) = self.own.get_mut(&hash) else { return false };
        entry.attempts = entry.attempts.saturating_sub(1);
        self.revision += u64::from(!entry.is_in_group());
        !entry.is_in_group()
    }

    pub(super) fn is_listed(&self, hash: u64) -> bool {
        self.own.get(&hash).is_some_and(|it| it.is_listed)
    }

    pub(super) fn set_listed(&mut self, hash: u64) {
        if let Some(entry) = self.own.get_mut(&hash) {
            entry.is_listed = entry.claim != Claim::None;
        }
    }

    pub(super) fn record_refusal(&mut self, hash: u64, usage: Usage, now: Instant) {
        if let Some(entry) = self.own.get_mut(&hash) {
            entry.refusal = Some((usage, now));
        }
    }

    /// A topic without a claim gets one when its message is counted.
    pub(super) fn record_named_message(&mut self, hash: u64) {
        if let Some(entry) = self.own.get_mut(&hash).filter(|it| it.claim != Claim::None) {
            self.revision += u64::from(entry.raise(Claim::Named));
        }
    }

    pub(super) fn share_named_claim(&mut self, topic: &[u8], now: Instant) {
        let Some(hash) = self.insert(topic, now) else { return };
        let Some(entry) = self.own.get_mut(&hash) else { return };
        self.revision += u64::from(entry.raise(Claim::Named));
        entry.needed_until = entry.needed_until.max(now + POLL_INTERVAL / 2);
    }

    pub(super) fn forget(&mut self, store: u64) -> bool {
        let was_known = self.others.forget(store);
        if was_known {
            // It may still run, and the next request must not precede the poll that shows that.
            self.own.values_mut().for_each(|it| it.is_listed = false);
        }
        was_known
    }
}

// === Background work ===

impl Table {
    /// Makes the claims follow the pending messages. Returns whether any has changed.
    pub(super) fn update(&mut self, pending: &[Bytes], release: Release, now: Instant) -> bool {
        let before = self.revision;
        let pending: HashSet<_> = pending.iter().filter_map(|it| self.insert(it, now)).collect();
        for (hash, entry) in &mut self.own {
            let published = entry.published();
            if pending.contains(hash) {
                // Nothing is known about recovered, imported and inherited messages.
                if entry.claim == Claim::None || !self.is_complete {
                    entry.claim = Claim::Named;
                }
                entry.has_held = true;
                entry.needed_until = entry.needed_until.max(now);
            } else if entry.attempts == 0
                && (release == Release::All
                    || now >= entry.needed_until + RETENTION
                    || (now >= entry.needed_until && self.others.is_wanted(*hash)))
            {
                entry.claim = Claim::None;
                entry.has_held = false;
                entry.is_listed = false;
            }
            entry.changed_at.take_if(|at| release == Release::All || now >= *at + RETENTION);
            self.revision += u64::from(entry.published() != published);
        }
        self.own.retain(|_, it| it.is_in_group() || it.changed_at.is_some());
        self.revision += u64::from(!std::mem::replace(&mut self.is_complete, true));
        self.revision != before
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let groups = self.own.iter().filter(|(_, it)| it.is_in_group()).map(|(hash, _)| *hash);
        let topics = self.own.iter().map(|(hash, it)| (*hash, it.published()));
        let topics = topics.filter(|(_, it)| *it != TopicUse::default()).collect();
        Snapshot {
            groups: groups.collect(),
            summary: Summary { revision: self.revision, topics },
            is_complete: self.is_complete,
        }
    }

    pub(super) fn has_recent_changes(&self) -> bool {
        self.own.values().any(|it| it.changed_at.is_some())
    }

    pub(super) fn refusals(
        &self,
        now: Instant,
        is_in_group: IsInGroup<'_>,
    ) -> Vec<(String, Bytes)> {
        let refusal = |(hash, entry): (&u64, &Entry)| {
            let (usage, _) = entry.refusal.filter(|(_, at)| now < *at + REPORT_TIME)?;
            let rival = self.check(*hash, usage, is_in_group).err()?;
            Some((rival.label, entry.topic.clone()))
        };
        self.own.iter().filter_map(refusal).collect()
    }
}
