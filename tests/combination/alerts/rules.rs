//! The alerts cover the condition codes, and the runbook and the faults cover the alerts.

use std::collections::BTreeSet;

use test_support::conditions::{alerts, severities_by_code};

use super::read_source;

#[test]
fn each_page_or_ticket_is_selected_by_exactly_one_alert() {
    let source = read_source("src/api/status/codes.rs");
    let urgent = severities_by_code(&source).into_iter().filter(|(_, it)| *it != "Info");
    let mut codes: Vec<_> = urgent.map(|(code, _)| code).collect();
    // It stands for a peer's unknown code, which that peer exports under its real name.
    codes.retain(|code| *code != "other");
    let rules = read_source("deploy/monitoring/alerts.yml");
    let mut selected: Vec<_> = alerts(&rules).into_iter().flat_map(|(_, codes)| codes).collect();
    codes.sort_unstable();
    selected.sort_unstable();
    assert_eq!(selected, codes);
}

#[test]
fn the_runbook_names_each_alert_and_no_other() {
    let rules = read_source("deploy/monitoring/alerts.yml");
    let runbook = read_source("docs/guide/troubleshooting.md");
    let named: BTreeSet<_> = runbook.split('`').filter(|it| it.starts_with("TimerProxy")).collect();
    let defined: BTreeSet<_> = alerts(&rules).into_iter().map(|(name, _)| name).collect();
    assert_eq!(named, defined);
}

#[test]
fn each_alert_and_each_of_its_codes_has_a_fault() {
    let modules = ["brokers", "disks", "journals", "messages", "proxies"];
    let tests =
        modules.map(|it| read_source(&format!("tests/combination/alerts/{it}.rs"))).concat();
    for (name, codes) in alerts(&read_source("deploy/monitoring/alerts.yml")) {
        assert!(tests.contains(&format!("\"{name} ")), "{name}");
        for code in codes {
            let is_cause = ["page", "ticket"]
                .iter()
                .any(|it| tests.contains(&format!("{name} {it} {code}\"")));
            assert!(is_cause || tests.contains(&format!("expect_effect({code:?})")), "{code}");
        }
    }
}
