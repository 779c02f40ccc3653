//! The bundled alerts and dashboard are valid and use only metrics that the proxy exports.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::child_guard::poll_until;
use crate::driver::Send;
use crate::harness::{self, assert_held};
use crate::proxy::start_proxy;

/// Per-topic metrics are sampled only every few seconds.
const METRICS_TIMEOUT: Duration = Duration::from_secs(120);
const PREFIX: &str = "rocketmq_timer_proxy_";

fn metric_names(text: &str) -> BTreeSet<&str> {
    let parts = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    parts.filter(|name| name.starts_with(PREFIX)).collect()
}

#[test]
fn alerts_and_dashboard_use_only_exported_metrics() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/monitoring");
    let promtool = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_PROMTOOL")
        .expect("run this test through tests/run.sh, which provides promtool");
    for (subcommand, file) in
        [(["check", "config"], "prometheus.yml"), (["test", "rules"], "alerts.test.yml")]
    {
        let output =
            Command::new(&promtool).args(subcommand).arg(file).current_dir(&dir).output().unwrap();
        assert!(output.status.success(), "{file}: {output:?}");
    }
    let harness = harness::lock();
    // The metrics of journal queues have no series without a journal.
    let flags = ["--journal", "--name", "monitored", "--accept-async-replication=false"];
    let proxy = start_proxy(&harness.cluster.namesrv, &flags);
    let is_owner = || (proxy.metric("journal_owned") > 0).then_some(());
    poll_until(METRICS_TIMEOUT, || "an owned journal".to_owned(), is_owner);
    let topic = harness.topic("Monitored", 1);
    let send = Send::new(&topic, "x").property("TIMER_DELAY_SEC", 3_600);
    assert_held(&harness.producer(&proxy.namesrv).must_send(&send), &proxy);
    // Per-topic metrics appear only after a message is held.
    // The broker has no slave, which is a condition.
    let is_complete =
        |page: &String| page.contains(&topic) && page.contains("journal-not-replicated");
    let of_topic = || Some(proxy.admin_get("/metrics")).filter(is_complete);
    let page = poll_until(METRICS_TIMEOUT, || "per-topic metrics".to_owned(), of_topic);
    let exported = metric_names(&page);
    for file in ["alerts.yml", "grafana.json"] {
        let text = std::fs::read_to_string(dir.join(file)).unwrap();
        let used = metric_names(&text);
        assert!(used.len() >= 6, "{file}: {used:?}");
        let unknown: Vec<_> = used.into_iter().filter(|name| !exported.contains(name)).collect();
        assert_eq!(unknown, [""; 0], "{file}");
    }
}
