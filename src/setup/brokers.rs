//! Compares the proxy's flags and clock with the brokers.

use std::collections::{BTreeMap, BTreeSet};

use super::findings::{Finding, Verdict};
use crate::clock::EpochMs;
use crate::clock::steady::MAX_SKEW_MS;
use crate::config::Settings;
use crate::remoting::route::BrokerId;
use crate::upstream::broker_clock::broker_time;
use crate::upstream::broker_metadata::BrokerRegistry;

/// The address of each master that this proxy's clients may use.
pub(super) fn masters_in_use(brokers: &BrokerRegistry) -> BTreeMap<String, String> {
    let mut masters = brokers.cluster.masters();
    // The name servers may also list other teams' clusters.
    let health = brokers.health(None);
    if health.values().any(|master| master.has_clients) {
        masters.retain(|name, _| health.get(name).is_some_and(|master| master.has_clients));
    }
    masters
}

/// Finds the flags that have no effect with these brokers.
pub(crate) fn check_broker_flags(
    settings: &Settings,
    brokers: &BTreeSet<BrokerId>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    if brokers.is_empty() {
        return findings;
    }
    for (name, id, _) in settings.broker_map.entries() {
        if !brokers.iter().any(|broker| broker.name == name && broker.id == id) {
            let problem = format!("{name}:{id} has no effect: no such broker is registered");
            findings.push(Finding::new(Verdict::Warning, "--broker-map", problem));
        }
    }
    let names: BTreeSet<_> = brokers.iter().map(|broker| &broker.name).collect();
    if settings.failover_after.is_enabled() && names.len() == 1 {
        let problem = "has no effect while the cluster has only one master";
        findings.push(Finding::new(Verdict::Warning, "--failover-after", problem));
    }
    findings
}

/// `runtime_info` is the response to GET_BROKER_RUNTIME_INFO, which arrived at `now_ms`.
pub(crate) fn check_clock(subject: &str, runtime_info: &[u8], now_ms: EpochMs) -> Finding {
    match broker_time(runtime_info).map(|broker_ms| now_ms.saturating_sub(broker_ms)) {
        None => Finding::new(Verdict::Passed, subject, "reachable"),
        Some(ahead_ms) if ahead_ms.saturating_abs() <= MAX_SKEW_MS => {
            Finding::new(Verdict::Passed, subject, "reachable, clocks in sync")
        }
        Some(ahead_ms) => {
            let seconds = ahead_ms / 1_000;
            let problem = format!(
                "the local clock differs from the broker's by {seconds:+} s; synchronize both with NTP"
            );
            Finding::new(Verdict::Warning, subject, problem)
        }
    }
}
