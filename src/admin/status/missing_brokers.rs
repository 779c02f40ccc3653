//! Names the `redirect` command for messages whose broker has no master.

use std::collections::BTreeMap;

use super::diagnosis::{FORCE_HINT, redirect_remedy};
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
        let hint = match to {
            Some(to) if cause.kind == CauseKind::NoLease && redirected.is_some() => {
                let forced = redirect_command(from, to).switch("--force");
                format!("if it is lost for good, run `{forced}`")
            }
            Some(to) if successor == Some(to) => format!(
                "{to} is new, but its store could not be matched with that of {from}; if it \
                 replaces {from}, run {command}"
            ),
            _ => format!("if it will not return under this name, run {command}"),
        };
        // A plain redirect is safe with a journal too: it needs the lease.
        cause.remedy = match to {
            Some(to) if redirected.is_none() => Some(redirect_remedy(from, to)),
            _ => None,
        };
        cause.why = format!("{} ({hint})", cause.why.trim_end_matches(FORCE_HINT));
    }
}
