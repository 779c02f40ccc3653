//! The dashboard's queries have results at Prometheus's default scrape interval of a minute.

use serde_json::Value;

use super::deployment::Deployment;
use super::prometheus::Files;
use super::{A, read_source};
use crate::scenario::HOUR;

/// Precedes what a query shows while there is nothing to show.
const FALLBACK: &str = " or on () ";

fn monitor_for_two_scrapes(test: &mut Deployment) {
    let mut files = Files::shipped();
    assert!(files.config.contains("scrape_interval: 15s"));
    files.config = files.config.replace("scrape_interval: 15s", "");
    test.monitor_with(&files);
    test.await_series("sum_over_time(up[1h]) >= 2");
}

fn panels() -> Vec<Value> {
    let dashboard: Value =
        serde_json::from_str(&read_source("deploy/monitoring/grafana.json")).unwrap();
    dashboard["panels"].as_array().unwrap().clone()
}

fn assert_filled(test: &Deployment, panels: &[Value], select: fn(&str) -> &str) {
    for panel in panels.iter().filter(|it| it["type"] != "row") {
        let mut samples = Vec::new();
        for target in panel["targets"].as_array().unwrap() {
            let expression = target["expr"].as_str().unwrap().replace("$instance", ".*");
            samples.extend(test.prometheus().query(select(&expression)));
        }
        assert!(samples.iter().any(|it| it.value().is_finite()), "{}", panel["title"]);
    }
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn an_idle_proxy_fills_every_visible_panel() {
    let mut test = Deployment::new();
    test.start(A);
    monitor_for_two_scrapes(&mut test);
    assert_filled(&test, &panels(), |query| query);
}

#[test]
#[ignore = "run by tests/alerts.sh"]
fn a_busy_proxy_fills_every_panel_without_a_fallback() {
    let mut test = Deployment::new();
    test.broker.configure(|it| it.role = "ASYNC_MASTER");
    test.enable_journal(A);
    test.start(A);
    test.hold_everywhere(HOUR);
    test.traffic_delay_ms = Some(1_000);
    monitor_for_two_scrapes(&mut test);
    let mut all = panels();
    all.extend(panels().iter().filter_map(|row| row["panels"].as_array()).flatten().cloned());
    assert_filled(&test, &all, |query| query.split(FALLBACK).next().unwrap());
}
