//! The alerts cover the condition codes, and the runbook and the faults cover the alerts.

use super::read_source;

/// Each text between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Vec<&'a str> {
    text.split(start).skip(1).map(|rest| rest.split(end).next().unwrap()).collect()
}

/// The name of each alert, with the codes that it selects.
fn alerts(rules: &str) -> Vec<(&str, Vec<&str>)> {
    let mut all = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let selection = rule.split(" unless ").next().unwrap();
        let patterns = between(selection, ":cause{code=", "}");
        let codes = patterns.iter().flat_map(|it| it.trim_matches(['~', '"']).split('|'));
        all.push((rule.lines().next().unwrap(), codes.collect()));
    }
    assert!(!all.is_empty());
    all
}

#[test]
fn each_page_or_ticket_is_selected_by_exactly_one_alert() {
    let source = read_source("src/api/status/codes.rs");
    let table = source.split_once("\ncondition_codes! {").unwrap().1;
    let definitions = between(table, " = \"", "title:");
    let urgent = definitions.iter().filter(|it| !it.contains("severity: Info"));
    let mut codes: Vec<_> = urgent.map(|it| it.split('"').next().unwrap()).collect();
    // It stands for a peer's unknown code, which that peer exports under its real name.
    codes.retain(|code| *code != "other");
    let rules = read_source("deploy/monitoring/alerts.yml");
    let mut selected: Vec<_> = alerts(&rules).into_iter().flat_map(|(_, codes)| codes).collect();
    codes.sort_unstable();
    selected.sort_unstable();
    assert_eq!(selected, codes);
}

#[test]
fn the_runbook_has_each_alert_with_its_codes() {
    let rules = read_source("deploy/monitoring/alerts.yml");
    let runbook = read_source("docs/guide/troubleshooting.md");
    for (name, codes) in alerts(&rules) {
        let rows = between(&runbook, &format!("| `{name}` |"), "|");
        assert_eq!(rows.len(), 1, "{name}");
        assert_eq!(Vec::from_iter(rows[0].split('`').skip(1).step_by(2)), codes, "{name}");
    }
    assert_eq!(runbook.matches("\n| `TimerProxy").count(), alerts(&rules).len());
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
