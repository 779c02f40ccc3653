//! Looks for proxies that are not peers, and whose messages would stop this proxy's cancels.

use std::collections::BTreeSet;

use super::Checker;
use super::cluster::ClusterView;
use super::running_proxy::RunningProxy;
use crate::api::status::ConditionCode;
use crate::upstream::discovery_groups::{DiscoveryGroup, GroupError, members, rejection_condition};

const SUBJECT: &str = "other proxies";
const MAX_NAMED: usize = 5;

pub(super) async fn check(
    checker: &Checker<'_>,
    cluster: &ClusterView,
    running: Option<&RunningProxy>,
    token: Option<&str>,
) {
    let Checker { report, settings, signed, .. } = checker;
    if let Some(running) = running
        && let Some(shared) = running.condition(ConditionCode::SharedTopic, token).await
    {
        if running.stats.as_ref().is_some_and(|it| it.flag("peers") != settings.peers.join(",")) {
            return report.warn(SUBJECT, format!("with its current peers: {}", shared.sentence()));
        }
        return report.fail(SUBJECT, format!("{}. {}", shared.sentence(), shared.remedy));
    }
    if !settings.peers.is_empty() {
        return;
    }
    let mut others = BTreeSet::new();
    let mut rejecting = Vec::new();
    for (name, address) in cluster.masters() {
        let Ok(client) = cluster.connection(&address, signed).await else { continue };
        match members(&client, DiscoveryGroup::All).await {
            Ok(found) => others.extend(found.into_iter().map(|it| it.id)),
            Err(GroupError::Rejected(_)) => rejecting.push(name),
            Err(_) => {}
        }
    }
    if let Some(rejected) = rejection_condition(&rejecting) {
        report.warn(SUBJECT, format!("{}. {}", rejected.sentence(), rejected.remedy));
    }
    others.retain(|it| running.is_none_or(|own| own.store_id != it.store));
    let names = Vec::from_iter(others.iter().take(MAX_NAMED).map(ToString::to_string));
    if !names.is_empty() {
        let risk = "cancels and named sends fail for a topic that they have messages of; if \
            they have the same topics, list all proxies in --group or --peers";
        report.warn(SUBJECT, format!("{} on this cluster: {risk}", names.join(", ")));
    }
}
