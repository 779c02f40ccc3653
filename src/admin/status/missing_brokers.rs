//! Names the `redirect` command for messages whose broker has no master.

use std::collections::BTreeMap;

use super::diagnosis::{FORCE_HINT, redirect_remedy};
use crate::api::status::{Cause, CauseKind};
use crate::dispatch::overrides::{Overrides, redirect_command};
use crate::dispatch::renames::LikelySuccessors;

pub(super) fn add_commands(
    causes: &mut [Cause],
    masters: &BTreeMap<String, String>,
    overrides: &Overrides,
    successors: &LikelySuccessors,
) {
    for cause in causes {
        let Some(from) = cause.broker.as_ref().filter(|name| !masters.contains_key(*name)) else {
            continue;
        };
        let has_master = |name: &&String| masters.contains_key(*name);
        let redirected = overrides.redirects.get(from).filter(has_master);
        let successor = successors.get(from).filter(has_master);
        let Some(to) = redirected.or(successor).or(masters.keys().next()) else { continue };
        let command = redirect_command(from, to);
        let hint = match cause.kind {
            CauseKind::NoLease if redirected.is_some() => {
                format!("if it is lost for good, run `{command} --force`")
            }
            CauseKind::NoLease | CauseKind::BrokerFailing if successor == Some(to) => {
                format!(
                    "{to} is new, but may be another broker; if it replaces {from}, run `{command}`"
                )
            }
            CauseKind::NoLease | CauseKind::BrokerFailing => {
                format!("if it will not return under this name, run `{command}`")
            }
            _ => continue,
        };
        // A plain redirect is safe with a journal too: it needs the lease.
        cause.remedy = redirected.is_none().then(|| redirect_remedy(from, to));
        cause.why = format!("{} ({hint})", cause.why.trim_end_matches(FORCE_HINT));
    }
}
