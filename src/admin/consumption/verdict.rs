//! Decides what the brokers' answers say about one consumer group. Does no I/O.

use crate::api::consumption::{GroupReport, UnknownCause, Verdict};
use crate::upstream::consumer_queries::{Answer, Membership, StoredCopy};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) queue: i32,
    pub(super) offset: u64,
}

pub(super) struct GroupFacts {
    pub(super) position: Answer<Position>,
    /// Whether the broker's index has the message itself.
    pub(super) indexed: Answer<()>,
    pub(super) tag: Option<String>,
    pub(super) end_offset: Option<u64>,
    pub(super) membership: Answer<Membership>,
    pub(super) committed: Answer<Option<u64>>,
    pub(super) retry: Answer<Option<StoredCopy>>,
    pub(super) dead_letter: Answer<Option<StoredCopy>>,
}

impl GroupFacts {
    pub(super) fn judge(&self) -> GroupReport {
        let mut report = GroupReport {
            offline: self.membership == Ok(Membership::Offline),
            tag_excluded: self.is_tag_excluded(),
            retries: self.retry.clone().ok().flatten().map(|it| it.retries.max(1)),
            retries_unknown: self.retry.clone().err(),
            ..GroupReport::default()
        };
        match self.offsets() {
            Ok((message, committed)) => {
                report.passed = if committed > message { Verdict::Yes } else { Verdict::No };
                report.committed_offset = Some(committed);
                report.earlier_messages = message.checked_sub(committed);
                report.lag = self.end_offset.map(|end| end.saturating_sub(committed));
            }
            Err(why) => report.passed_unknown = Some(why),
        }
        match self.dead_letter_ms() {
            Ok(None) => report.dead_letter = Verdict::No,
            Ok(stored_ms) => {
                report.dead_letter = Verdict::Yes;
                report.dead_letter_ms = stored_ms;
            }
            Err(why) => report.dead_letter_unknown = Some(why),
        }
        report
    }

    /// The message's offset and the group's.
    fn offsets(&self) -> Answer<(u64, u64)> {
        // An offset from before the group began to broadcast would be stale.
        self.membership.clone()?;
        if self.is_broadcasting() {
            return Err(UnknownCause::Broadcasting.into());
        }
        let message = self.position.clone()?.offset;
        if self.end_offset.is_some_and(|end| end <= message) {
            return Err(UnknownCause::BeyondQueue.into());
        }
        let committed = self.committed.clone()?.ok_or(UnknownCause::NoOffset)?;
        Ok((message, committed))
    }

    fn dead_letter_ms(&self) -> Answer<Option<i64>> {
        if let Some(copy) = self.dead_letter.clone()? {
            return Ok(Some(copy.stored_ms));
        }
        // A broadcasting consumer drops a message that fails.
        if self.is_broadcasting() {
            return Err(UnknownCause::Broadcasting.into());
        }
        self.indexed.clone()?;
        Ok(None)
    }

    fn is_broadcasting(&self) -> bool {
        matches!(self.membership, Ok(Membership::Online { is_broadcasting: true, .. }))
    }

    fn is_tag_excluded(&self) -> bool {
        match (&self.membership, &self.tag) {
            (Ok(Membership::Online { tags, .. }), Some(tag)) => {
                !tags.is_empty() && !tags.contains(tag)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COPY: StoredCopy =
        StoredCopy { queue: 0, offset: 0, log_offset: 0, stored_ms: 99, retries: 2 };

    fn online(is_broadcasting: bool, tags: &[&str]) -> Membership {
        let tags = tags.iter().map(|it| (*it).to_owned()).collect();
        Membership::Online { is_broadcasting, tags }
    }

    /// The message has offset 5, in a queue of ten.
    fn facts(committed: u64) -> GroupFacts {
        GroupFacts {
            position: Ok(Position { queue: 0, offset: 5 }),
            indexed: Ok(()),
            tag: Some("close".into()),
            end_offset: Some(10),
            membership: Ok(online(false, &[])),
            committed: Ok(Some(committed)),
            retry: Ok(None),
            dead_letter: Ok(None),
        }
    }

    #[test]
    fn a_group_has_passed_a_message_once_its_offset_is_greater() {
        for (committed, expected) in [
            (2, (Verdict::No, Some(3), Some(8))),
            (5, (Verdict::No, Some(0), Some(5))),
            (6, (Verdict::Yes, None, Some(4))),
            (11, (Verdict::Yes, None, Some(0))),
        ] {
            let report = facts(committed).judge();
            assert_eq!((report.passed, report.earlier_messages, report.lag), expected);
            assert_eq!(report.dead_letter, Verdict::No);
        }
    }

    #[test]
    fn a_missing_fact_makes_the_progress_unknown() {
        use UnknownCause::{BeyondQueue, Broadcasting, Denied, NoOffset, NotIndexed, Unreachable};
        for (facts, cause) in [
            (GroupFacts { membership: Ok(online(true, &[])), ..facts(2) }, Broadcasting),
            (GroupFacts { membership: Err(Denied.into()), ..facts(2) }, Denied),
            (GroupFacts { position: Err(NotIndexed.into()), ..facts(2) }, NotIndexed),
            (GroupFacts { end_offset: Some(5), ..facts(2) }, BeyondQueue),
            (GroupFacts { committed: Ok(None), ..facts(2) }, NoOffset),
            (GroupFacts { committed: Err(Unreachable.into()), ..facts(2) }, Unreachable),
        ] {
            let report = facts.judge();
            assert_eq!((report.passed, report.lag), (Verdict::Unknown, None));
            assert_eq!(report.passed_unknown, Some(cause.into()));
        }
    }

    #[test]
    fn only_a_working_index_rules_out_a_dead_letter() {
        use UnknownCause::{Broadcasting, Denied, NotIndexed};
        let unindexed = || GroupFacts { indexed: Err(NotIndexed.into()), ..facts(6) };
        for (facts, cause) in [
            (unindexed(), NotIndexed),
            (GroupFacts { dead_letter: Err(Denied.into()), ..facts(6) }, Denied),
            (GroupFacts { membership: Ok(online(true, &[])), ..facts(6) }, Broadcasting),
        ] {
            let report = facts.judge();
            assert_eq!(report.dead_letter, Verdict::Unknown);
            assert_eq!(report.dead_letter_unknown, Some(cause.into()));
        }
        let failed =
            GroupFacts { dead_letter: Ok(Some(COPY)), retry: Ok(Some(COPY)), ..unindexed() };
        let report = failed.judge();
        assert_eq!((report.dead_letter, report.dead_letter_ms), (Verdict::Yes, Some(99)));
        assert_eq!(report.retries, Some(2));
    }

    #[test]
    fn a_subscription_to_other_tags_excludes_the_message() {
        let is_excluded = |tags: &[&str]| {
            GroupFacts { membership: Ok(online(false, tags)), ..facts(6) }.judge().tag_excluded
        };
        assert!(is_excluded(&["pay"]));
        assert!(!is_excluded(&["pay", "close"]));
        assert!(!is_excluded(&[]));
    }
}
