//! Decides which condition follows from which, so that one fault is reported and alerted once.

use crate::api::status::ConditionCode::{
    AccountRejected, AddressServer, BrokerFailing, BrokerUnreachable, ClockAhead, CommitsOpen,
    Damage, DiskFull, DiskLow, DiskSlow, JournalCompactionPaused, JournalEntriesExpired,
    JournalLag, JournalLoadPaused, JournalLoss, JournalNotRecovered, JournalSetAside,
    JournalSlaveDown, JournalStandbyBlocked, JournalStarting, JournalTakenOver, JournalUnavailable,
    JournalUnprotected, KeyIndexFailed, MemoryFull, MessagesLate, MessagesParked, MessagesRejected,
    NoBroker, NoNameServer, OverridesNotWritable, PeerSettings, PeerUnreachable, QuotaExceeded,
    SendsRejected, SharedTopic, SlotsSetAside, Starting, StoreFailed, TopicNotWritable, TopicQuota,
    WrongCluster,
};
use crate::api::status::{Condition, ConditionCode, Severity};

/// The conditions that can lead to this one, the most specific first.
fn possible_causes(effect: ConditionCode) -> &'static [ConditionCode] {
    match effect {
        NoNameServer => &[AddressServer],
        NoBroker => &[WrongCluster, NoNameServer, BrokerUnreachable],
        BrokerUnreachable => &[WrongCluster],
        BrokerFailing => &[BrokerUnreachable, WrongCluster],
        DiskLow | KeyIndexFailed | OverridesNotWritable => &[StoreFailed, DiskFull],
        TopicQuota => &[QuotaExceeded],
        SlotsSetAside => &[Damage],
        PeerUnreachable => &[PeerSettings],
        SendsRejected => &[
            SharedTopic,
            WrongCluster,
            Starting,
            AccountRejected,
            KeyIndexFailed,
            BrokerUnreachable,
            JournalUnavailable,
        ],
        CommitsOpen => &[
            StoreFailed,
            DiskFull,
            DiskSlow,
            MemoryFull,
            WrongCluster,
            Starting,
            AccountRejected,
            KeyIndexFailed,
            BrokerUnreachable,
            JournalUnavailable,
            PeerSettings,
            PeerUnreachable,
        ],
        MessagesRejected => &[AccountRejected, TopicNotWritable],
        MessagesParked => &[MessagesRejected, AccountRejected],
        MessagesLate => &[
            WrongCluster,
            ClockAhead,
            BrokerUnreachable,
            BrokerFailing,
            JournalUnavailable,
            TopicNotWritable,
            MessagesRejected,
            StoreFailed,
            DiskFull,
            DiskSlow,
            OverridesNotWritable,
        ],
        _ => possible_journal_causes(effect),
    }
}

fn possible_journal_causes(effect: ConditionCode) -> &'static [ConditionCode] {
    match effect {
        JournalUnavailable => &[
            BrokerUnreachable,
            WrongCluster,
            AccountRejected,
            StoreFailed,
            DiskFull,
            DiskSlow,
            OverridesNotWritable,
            BrokerFailing,
        ],
        JournalStandbyBlocked => &[
            BrokerUnreachable,
            WrongCluster,
            AccountRejected,
            StoreFailed,
            DiskFull,
            DiskSlow,
            MemoryFull,
            OverridesNotWritable,
            JournalUnavailable,
            JournalEntriesExpired,
        ],
        JournalLoadPaused => &[StoreFailed, DiskFull, DiskSlow, MemoryFull, OverridesNotWritable],
        JournalCompactionPaused => &[BrokerUnreachable, JournalEntriesExpired],
        JournalSlaveDown | JournalNotRecovered => &[BrokerUnreachable],
        JournalUnprotected | JournalLag => &[
            BrokerUnreachable,
            JournalUnavailable,
            JournalStandbyBlocked,
            JournalEntriesExpired,
            JournalCompactionPaused,
            StoreFailed,
            DiskSlow,
        ],
        JournalStarting => {
            &[Starting, JournalUnavailable, JournalLoadPaused, JournalStandbyBlocked]
        }
        JournalSetAside => &[JournalLoss],
        JournalTakenOver => &[PeerUnreachable],
        _ => &[],
    }
}

/// Whether the two conditions agree on every parameter that both have.
fn have_same_subject(cause: &Condition, effect: &Condition) -> bool {
    // A peer's parameters must match only for the takeover of its journal.
    if cause.code == PeerUnreachable && effect.code != JournalTakenOver {
        return true;
    }
    // If this proxy's journal fails on a broker, so do the journals that it follows there.
    if cause.code == JournalUnavailable && effect.code == JournalStandbyBlocked {
        return cause.params.broker == effect.params.broker;
    }
    let differs = |(name, value)| effect.params.pairs().any(|it| it.0 == name && it.1 != value);
    !cause.params.pairs().any(differs)
}

/// Sets `caused_by`. A cause inherits the highest severity of its effects, so that no page is
/// suppressed.
pub(super) fn link(conditions: &mut [Condition]) {
    conditions.sort_by_key(|it| it.code);
    let direct_cause = |effect: &Condition| {
        possible_causes(effect.code).iter().find_map(|code| {
            let start = conditions.partition_point(|it| it.code < *code);
            let mut candidates = conditions[start..].iter().take_while(|it| it.code == *code);
            Some(start + candidates.position(|cause| can_explain(cause, effect))?)
        })
    };
    let causes: Vec<_> = conditions.iter().map(direct_cause).collect();
    for (effect, cause) in causes.iter().enumerate() {
        let Some(root) = std::iter::successors(*cause, |at| causes[*at]).last() else { continue };
        conditions[effect].caused_by = Some(conditions[root].id.clone());
        conditions[root].severity = conditions[root].severity.min(conditions[effect].severity);
    }
}

fn can_explain(cause: &Condition, effect: &Condition) -> bool {
    // An unused broker can explain only conditions about that broker.
    let is_unused = cause.severity == Severity::Info && cause.params.broker.is_some();
    have_same_subject(cause, effect) && !(is_unused && effect.params.broker.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::status::ConditionParams;

    #[test]
    fn no_condition_can_follow_from_itself() {
        let mut codes = ConditionCode::ALL.to_vec();
        for _ in ConditionCode::ALL {
            codes = codes.into_iter().flat_map(possible_causes).copied().collect();
            codes.sort();
            codes.dedup();
        }
        assert_eq!(codes, []);
    }

    /// It would take the severity of its effect, and no alert selects it.
    #[test]
    fn no_informational_code_is_a_cause() {
        for cause in ConditionCode::ALL.iter().copied().flat_map(possible_causes) {
            assert_ne!(cause.definition().severity, Severity::Info, "{cause:?}");
        }
    }

    #[test]
    fn a_dead_broker_explains_only_its_own_effects() {
        let of = |code: ConditionCode, broker| code.about(ConditionParams::of_queue("a", broker));
        let mut all = [
            JournalStarting.condition(),
            of(JournalUnprotected, "x"),
            of(JournalUnavailable, "x"),
            of(JournalLoss, "x"),
            of(JournalUnprotected, "y"),
            BrokerUnreachable.about(ConditionParams::of_broker("x")),
        ];
        link(&mut all);
        let roots = all.iter().filter(|it| it.caused_by.is_none()).map(|it| it.code);
        assert_eq!(Vec::from_iter(roots), [BrokerUnreachable, JournalUnprotected, JournalLoss]);
        let causes = all.iter().filter_map(|it| it.caused_by.as_deref());
        assert_eq!(Vec::from_iter(causes), ["broker-unreachable?broker=x"; 3]);
    }

    #[test]
    fn a_ticket_becomes_a_page_with_its_effect() {
        let mut all = [NoNameServer.condition(), NoBroker.condition()];
        link(&mut all);
        assert_eq!(all[0].severity, Severity::Page);
        assert_eq!(all[1].caused_by.as_deref(), Some("no-name-server"));
    }
}
