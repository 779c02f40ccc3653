//! The dashboard's queries have results at Prometheus's default scrape interval of a minute.

use serde_json::Value;

use super::deployment::Deployment;
use super::prometheus::Files;
use super::{A, B, TOPICS, read_source};
use crate::endpoint::Endpoint;
use crate::scenario::{HOUR, Kind};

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
#[ignore = "run by tests/run.sh alerts"]
fn an_idle_proxy_fills_every_visible_panel() {
    let mut test = Deployment::new();
    test.start(A);
    monitor_for_two_scrapes(&mut test);
    assert_filled(&test, &panels(), |query| query);
}

#[test]
#[ignore = "run by tests/run.sh alerts"]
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

#[test]
#[ignore = "run by tests/run.sh alerts"]
fn a_takeover_is_not_charted_as_accepted() {
    let mut test = Deployment::new().pair();
    let has_accepted = |test: &Deployment| {
        let activity = Endpoint::of(test.proxy(A)).api("GET", "activity", "").json();
        activity["intervals"].as_array().unwrap().iter().any(|it| it["producedPerSecond"] != 0.0)
    };
    test.hold(B, TOPICS[0], Kind::Batch, HOUR);
    test.kill(B);
    // This gauge is sampled together with the activity.
    let pending =
        format!("rocketmq_timer_proxy_topic_pending{{instance={:?}}}", test.proxy(A).admin);
    test.await_series(&format!("{pending} >= 100"));
    assert!(!has_accepted(&test));
    test.hold(A, TOPICS[1], Kind::Batch, HOUR);
    test.wait_until("the batch in the chart", || has_accepted(&test));
}

/// Grafana's default is red from 80, and a range query keeps showing a dead proxy's last value.
#[test]
fn each_single_value_is_current_and_has_its_own_thresholds() {
    for panel in panels().iter().filter(|it| it["type"] == "stat") {
        assert!(panel["fieldConfig"]["defaults"]["thresholds"].is_object(), "{}", panel["title"]);
        assert_eq!(panel["targets"][0]["instant"], true, "{}", panel["title"]);
    }
}
