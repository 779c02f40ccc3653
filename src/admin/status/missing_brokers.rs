//! Names the `redirect` command for messages whose broker has no master.

use std::collections::BTreeMap;

use super::diagnosis::{FORCE_HINT, redirect_remedy, remove_force_hint};
use crate::api::status::{Cause, CauseKind};
use crate::dispatch::renames::MissingBrokers;
use crate::overrides::{Overrides, default_target, redirect_command, suggest_redirect};

/// `masters` has the cluster of each master.
pub(super) fn add_commands(
    causes: &mut [Cause],
    masters: &BTreeMap<String, String>,
    overrides: &Overrides,
    missing: &MissingBrokers,
) {
    for cause in causes {
        let Some(from) = &cause.broker else { continue };
        if overrides.is_forced(from) {
            remove_force_hint(cause);
            continue;
        }
        if let Some(cluster) = masters.get(from) {
            if cause.kind == CauseKind::BrokerFailing {
                let to = default_target(from, Some(cluster), masters);
                cause.remedy = to.map(|to| redirect_remedy(from, to));
            }
            continue;
        }
        let is_blocked = matches!(cause.kind, CauseKind::NoLease | CauseKind::BrokerFailing);
        if !is_blocked || masters.is_empty() {
            continue;
        }
        let has_master = |name: &&String| masters.contains_key(*name);
        let known = missing.get(from);
        let redirected = overrides.redirects.get(from).filter(has_master);
        let successor = known.and_then(|it| it.likely_successor.as_ref()).filter(has_master);
        let same_cluster = default_target(from, known.map(|it| &it.cluster), masters);
        let to = redirected.or(successor).or(same_cluster);
        let command = suggest_redirect(from, to, masters);
        // A plain redirect needs the lease, which only a successor with the journal can grant.
        let needs_force =
            cause.kind == CauseKind::NoLease && (redirected.is_some() || successor.is_none());
        let hint = match to {
            None if needs_force => {
                format!("if it is lost for good, run {command}, and add --force")
            }
            Some(to) if needs_force => {
                let forced = redirect_command(from, to).switch("--force");
                format!("if it is lost for good, run `{forced}`")
            }
            Some(to) if successor == Some(to) => format!(
                "{to} is new, but its store could not be matched with that of {from}; if it \
                 replaces {from}, run {command}"
            ),
            _ => format!("if it will not return under this name, run {command}"),
        };
        cause.remedy = match to {
            Some(to) if redirected.is_none() && !needs_force => Some(redirect_remedy(from, to)),
            _ => None,
        };
        cause.why = format!("{} ({hint})", cause.why.trim_end_matches(FORCE_HINT));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overrides::Override;

    #[test]
    fn a_lost_journal_needs_a_forced_redirect_once() {
        let masters = BTreeMap::from([("b".to_owned(), "cluster".to_owned())]);
        let why = |overrides: &Overrides| {
            let mut causes = [Cause {
                kind: CauseKind::NoLease,
                broker: Some("a".into()),
                why: format!("no lease{FORCE_HINT}"),
                ..Cause::default()
            }];
            add_commands(&mut causes, &masters, overrides, &MissingBrokers::new());
            assert_eq!(causes[0].remedy, None);
            causes[0].why.clone()
        };
        let mut overrides = Overrides::default();
        assert_eq!(
            why(&overrides),
            "no lease (if it is lost for good, run `redirect a b --force`)"
        );
        overrides.set("a", Override::ForcedRedirect("b".into()), 1);
        assert_eq!(why(&overrides), "no lease");
    }
}
