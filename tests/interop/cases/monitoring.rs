//! The bundled alerts and dashboard are valid and use only metrics that the proxy exports.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::child_guard::await_start;
use crate::driver::Send;
use crate::harness::{self, assert_held};

/// Per-topic metrics are sampled only every few seconds.
const PATIENCE: Duration = Duration::from_secs(30);
const PREFIX: &str = "rocketmq_timer_proxy_";

fn names(text: &str) -> BTreeSet<&str> {
    let parts = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    parts.filter(|name| name.starts_with(PREFIX)).collect()
}

#[test]
fn alerts_and_dashboard_ask_for_what_there_is() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/monitoring");
    let promtool = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_PROMTOOL")
        .expect("run this test through tests/run.sh, which provides promtool");
    for (what, file) in [("check", "alerts.yml"), ("test", "alerts.test.yml")] {
        let output =
            Command::new(&promtool).args([what, "rules", file]).current_dir(&dir).output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "promtool {what} rules {file}: {said}");
    }
    let turn = harness::take();
    let (proxy, topic) = (turn.proxy(), turn.topic("Monitored", 1));
    let send = Send::new(&topic, "x").property("TIMER_DELAY_SEC", 3_600);
    assert_held(&turn.producer(&proxy.namesrv).must_send(&send), &proxy);
    // Per-topic metrics appear only after a message is held.
    let of_topic = || Some(proxy.page("/metrics")).filter(|page| page.contains(&topic));
    let page = await_start(PATIENCE, || "per-topic metrics".to_owned(), of_topic);
    let known = names(&page);
    for file in ["alerts.yml", "grafana.json"] {
        let text = std::fs::read_to_string(dir.join(file)).unwrap();
        let asked = names(&text);
        assert!(asked.len() >= 6, "{file}: {asked:?}");
        let unknown: Vec<_> = asked.into_iter().filter(|name| !known.contains(name)).collect();
        assert_eq!(unknown, [""; 0], "{file}");
    }
}
