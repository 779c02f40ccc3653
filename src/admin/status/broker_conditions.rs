//! Derives broker conditions from the connection state, and from other conditions that involve a
//! broker.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::status::ConditionCode::{
    BrokerFailing, BrokerSettings, BrokerUnreachable, JournalNotRecovered, JournalStandbyBlocked,
    JournalUnavailable, NoBroker,
};
use crate::api::status::{Cause, Condition, ConditionParams, Severity};
use crate::clock::since_boot;
use crate::overrides::{Overrides, redirect_command};
use crate::upstream::broker_metadata::{MasterHealth, UsedClusters};

type Masters = BTreeMap<String, MasterHealth>;

/// The console translates it by its text.
const ALREADY_REDIRECTED: &str = "A redirect is already in effect. Restore the broker if you can.";
/// Likewise. Its command follows after a colon.
const REDIRECT_WITHOUT_JOURNAL: &str = "Start it, or make its brokerIP1 reachable from the proxy. \
     If it is lost for good, redirect its messages";

/// Appends the broker conditions to `all`, which must already have the other conditions. `causes`
/// supplies the `redirect` hint for a broker without a master. `journaled` has the masters of the
/// clusters that the journal serves.
pub(super) fn add(
    all: &mut Vec<Condition>,
    masters: &Masters,
    journaled: &BTreeSet<String>,
    causes: &[Cause],
) {
    let unreachable = |broker: &str| BrokerUnreachable.about(ConditionParams::of_broker(broker));
    let needs_broker = |it: &&Condition| {
        matches!(
            it.code,
            BrokerFailing | JournalUnavailable | JournalStandbyBlocked | JournalNotRecovered
        )
    };
    let needed = all.iter().filter(needs_broker).filter_map(|it| it.params.broker.clone());
    let unlisted: BTreeSet<_> = needed.filter(|broker| !masters.contains_key(broker)).collect();
    for broker in &unlisted {
        let cause =
            causes.iter().find(|it| it.topic.is_none() && it.broker.as_ref() == Some(broker));
        let detail = cause.map_or("the name servers list no master with this name", |it| &it.why);
        all.push(unreachable(broker).with_detail(detail));
    }
    if masters.is_empty() {
        all.push(NoBroker.condition());
    }
    for (broker, master) in masters {
        if let Some(problem) = master.reachability.problem(since_boot()) {
            all.push(unreachable(broker).with_detail(problem));
        }
        for warning in &master.warnings {
            all.push(BrokerSettings.about(ConditionParams::of_broker(broker)).with_detail(warning));
        }
    }
    demote_unused_clusters(all, masters, journaled);
}

/// Replaces each remedy that advises a redirect which is in effect, or a needless `--force`.
pub(super) fn adapt_redirect_remedies(
    all: &mut [Condition],
    overrides: &Overrides,
    has_journal: bool,
) {
    for condition in all {
        let Some(broker) = &condition.params.broker else { continue };
        let is_applied = match condition.code {
            BrokerUnreachable | JournalUnavailable if has_journal => overrides.is_forced(broker),
            BrokerUnreachable | BrokerFailing | JournalNotRecovered => {
                overrides.redirects.contains_key(broker)
            }
            _ => false,
        };
        if is_applied {
            ALREADY_REDIRECTED.clone_into(&mut condition.remedy);
        } else if condition.code == BrokerUnreachable && !has_journal {
            let command = redirect_command(broker, "NEW_BROKER");
            condition.remedy = format!("{REDIRECT_WITHOUT_JOURNAL}: `{command}`.");
        }
    }
}

/// The brokers that were unreachable when the name servers last listed a master.
#[derive(Default)]
pub(super) struct LastOutages(Vec<Condition>);

impl LastOutages {
    /// Keeps reporting an outage after the name servers have dropped the last master.
    pub(super) fn carry_over(&mut self, all: &mut Vec<Condition>, masters: &Masters) {
        if masters.is_empty() {
            all.extend(self.0.iter().cloned());
        } else {
            self.0 = all.iter().filter(|it| it.code == BrokerUnreachable).cloned().collect();
        }
    }
}

/// Whether no master of the clusters in use has ever accepted a connection.
pub(super) fn have_always_failed(masters: &Masters) -> bool {
    let used = UsedClusters::of(masters);
    let mut relevant = masters.values().filter(|it| used.may_include(&it.cluster));
    !masters.is_empty() && relevant.all(|it| it.reachability.has_always_failed())
}

pub(super) fn are_all_unreachable(masters: &Masters) -> bool {
    masters.values().all(|master| master.reachability.problem(since_boot()).is_some())
}

/// Once the clusters in use are known, lowers the broker conditions of the others to `Info`, unless
/// messages are affected.
fn demote_unused_clusters(all: &mut [Condition], masters: &Masters, journaled: &BTreeSet<String>) {
    let cluster_of = |it: &Condition| Some(&masters.get(it.params.broker.as_ref()?)?.cluster);
    let used = UsedClusters::of(masters);
    let affected: BTreeSet<_> =
        all.iter().filter(|it| it.count > 0).filter_map(cluster_of).collect();
    // A producer sends heartbeats to every broker with the default topic, so a connection says little.
    let busy = masters.iter().filter(|(name, it)| it.has_traffic || journaled.contains(*name));
    let busy: BTreeSet<_> = busy.map(|(_, it)| &it.cluster).collect();
    let is_unused = |cluster: &String| {
        let is_idle = !journaled.is_empty() && !busy.contains(cluster);
        (is_idle || !used.may_include(cluster)) && !affected.contains(cluster)
    };
    for condition in all {
        let is_about_broker = matches!(condition.code, BrokerUnreachable | BrokerSettings);
        if is_about_broker && cluster_of(condition).is_some_and(is_unused) {
            condition.severity = Severity::Info;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overrides::Override;

    #[test]
    fn a_remedy_advises_only_a_redirect_that_works_and_is_not_in_effect() {
        let mut overrides = Overrides::default();
        overrides.set("plain", Override::Redirect(Some("new".into())), 1);
        overrides.set("forced", Override::ForcedRedirect("new".into()), 1);
        let remedy = |broker: &str, has_journal: bool| {
            let mut all = [BrokerUnreachable.about(ConditionParams::of_broker(broker))];
            adapt_redirect_remedies(&mut all, &overrides, has_journal);
            all[0].remedy.clone()
        };
        assert!(remedy("other", true).contains("`redirect other NEW_BROKER --force`"));
        assert!(remedy("plain", true).contains("`redirect plain NEW_BROKER --force`"));
        assert!(remedy("other", false).ends_with("its messages: `redirect other NEW_BROKER`."));
        assert!(remedy("a|b", false).ends_with("`redirect 'a|b' NEW_BROKER`."));
        assert_eq!(remedy("plain", false), ALREADY_REDIRECTED);
        assert_eq!(remedy("forced", true), ALREADY_REDIRECTED);
    }
}
