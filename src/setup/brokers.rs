//! Compares the proxy's flags and clock with the brokers.

use std::collections::BTreeSet;

use super::findings::{Finding, Verdict};
use crate::clock::EpochMs;
use crate::config::Settings;
use crate::remoting::route::BrokerId;

/// More skew causes a warning, because it makes messages early or late by the same amount.
const MAX_CLOCK_SKEW_MS: i64 = 5_000;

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
        Some(ahead_ms) if ahead_ms.saturating_abs() < MAX_CLOCK_SKEW_MS => {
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

/// Derives the broker's current time from its boot time and uptime.
fn broker_time(body: &[u8]) -> Option<EpochMs> {
    let info: serde_json::Value = serde_json::from_slice(body).ok()?;
    let table = &info["table"];
    let boot_ms: EpochMs = table["bootTimestamp"].as_str()?.parse().ok()?;
    let runtime = table["runtime"].as_str()?;
    let numbers = runtime.split(|c: char| !c.is_ascii_digit());
    let mut numbers = numbers.filter_map(|text| text.parse::<u32>().ok().map(i64::from));
    let [days, hours, minutes, seconds] = std::array::from_fn(|_| numbers.next());
    boot_ms.checked_add(1_000 * (((days? * 24 + hours?) * 60 + minutes?) * 60 + seconds?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_broker_time_from_runtime_info() {
        let body = br#"{"table":{"bootTimestamp":"1800000000000","runtime":"[ 1 days, 2 hours, 3 minutes, 4 seconds ]"}}"#;
        assert_eq!(broker_time(body), Some(1_800_000_000_000 + 93_784_000));
        for body in ["", "{}", r#"{"table":{"bootTimestamp":"1","runtime":"[ 1 days ]"}}"#] {
            assert_eq!(broker_time(body.as_bytes()), None, "{body}");
        }
    }
}
