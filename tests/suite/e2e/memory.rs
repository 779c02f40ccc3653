//! The memory formula of the capacity guide holds for skewed workloads.

use std::path::Path;

use rocketmq_timer_proxy::remoting::command::Command;

use super::binary::{discover_broker, settings};
use super::harness::{hold_all, namesrv_for};
use crate::compat::http::Admin;
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::ScriptedPeer;
use crate::support::process::ProxyProcess;

const MIB: usize = 1 << 20;
const TERMS: [&str; 4] = [
    "About 70 MiB, plus bounded buffers",
    "32 B for each message that is due within minutes",
    "About 1 KiB for each topic",
    "Up to 40 B for each key in the newest 64 MiB of the log",
];
/// The part of the 70 MiB that the program's code takes. A debug build has more of it.
const CODE_BYTES: usize = 30 * MIB;

/// Messages that are due in four minutes.
#[derive(Debug)]
struct Workload {
    messages: usize,
    topics: usize,
    keys_per_message: usize,
}

impl Workload {
    fn send(&self, number: usize) -> Command {
        let first = number * self.keys_per_message;
        let keys: Vec<_> =
            (first..first + self.keys_per_message).map(|n| format!("{n:x}")).collect();
        let properties = format!("KEYS\u{1}{}\u{2}TIMER_DELAY_SEC\u{1}240", keys.join(" "));
        send_v2(&format!("{:0127}", number % self.topics), 0, &properties, "x")
    }

    /// Counts all keys as being in the newest part of the log.
    fn formula(&self) -> usize {
        let keys = self.messages * self.keys_per_message;
        70 * MIB + 32 * self.messages + 1_024 * self.topics + 40 * keys
    }
}

/// The resident memory that is not backed by files.
pub(super) fn anonymous_bytes(proxy: &ProxyProcess) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", proxy.pid())).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    value.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; run tests/run.sh soak memory"]
async fn skewed_workloads_fit_the_documented_memory() {
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guide/capacity.md");
    let guide = std::fs::read_to_string(guide).unwrap();
    assert!(TERMS.iter().all(|term| guide.contains(term)), "the formula has changed");
    let mut exceeded = Vec::new();
    for workload in [
        Workload { messages: 200_000, topics: 1, keys_per_message: 1 },
        Workload { messages: 20_000, topics: 20_000, keys_per_message: 1 },
        Workload { messages: 3_000, topics: 1, keys_per_message: 1_000 },
    ] {
        let broker = ScriptedPeer::broker().await;
        let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
        let dir = tempfile::tempdir().unwrap();
        let proxy = ProxyProcess::start(settings(&namesrv, dir.path()));
        let mut client = RawClient::connect(discover_broker(&proxy).await.0).await;
        let before = anonymous_bytes(&proxy);
        for first in (0..workload.messages).step_by(100) {
            hold_all(&mut client, (first..first + 100).map(|n| workload.send(n)).collect()).await;
        }
        let lookup = format!("GET /api/v1/timers?topic={:0127}&key=0", 0);
        Admin::at(&proxy.admin).wait_for(&lookup, "pending").await;
        let after = anonymous_bytes(&proxy);
        let limit = workload.formula() - CODE_BYTES;
        println!("{workload:?}: from {} to {} of {} MiB", before / MIB, after / MIB, limit / MIB);
        exceeded.extend((after > limit).then_some(workload));
    }
    assert!(exceeded.is_empty(), "{exceeded:?}");
}
