//! Memory, disk, startup and latency follow the pending messages, not those that have passed.

use std::path::Path;
use std::time::Duration;

use rocketmq_timer_proxy::clock::{Clock, SystemClock};
use rocketmq_timer_proxy::remoting::command::Command;

use super::binary::{discover_broker, settings};
use super::harness::{hold_all, namesrv_for};
use super::memory::anonymous_bytes;
use crate::compat::http::Admin;
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::ScriptedPeer;
use crate::support::process::ProxyProcess;

const MIB: usize = 1 << 20;
const PENDING: usize = 200_000;
const BATCH: usize = 100;
const SAMPLES: usize = 100;
/// The terms of the capacity guide for one of these messages.
const PENDING_BYTES: usize = 2 * 900;
const CANCEL_BYTES: usize = 56 + 30;
const HISTORY_BYTES: usize = 50 + 2 * 23 + 45;

fn hold(number: usize) -> Command {
    let delay = 86_400 * (20 + number % 10);
    let properties = format!(
        "KEYS\u{1}order-{number}\u{2}UNIQ_KEY\u{1}{number:032X}\u{2}TIMER_DELAY_SEC\u{1}{delay}"
    );
    send_v2("Orders", 0, &properties, vec![b'x'; 200])
}

fn cancel(number: usize) -> Command {
    send_v2("Orders", 0, &format!("TIMER_DEL_UNIQKEY\u{1}{number:032X}"), "x")
}

fn dir_bytes(dir: &Path) -> usize {
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => dir_bytes(&entry.path()),
        metadata => metadata.map_or(0, |it| it.len() as usize),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

async fn median(samples: usize, mut request: impl AsyncFnMut()) -> Duration {
    let mut times = Vec::new();
    for _ in 0..samples {
        let clock = SystemClock::new();
        request().await;
        times.push(clock.monotonic());
    }
    times.sort();
    times[samples / 2]
}

#[derive(Debug)]
struct Costs {
    memory_mib: usize,
    disk_mib: usize,
    hold: Duration,
    cancel: Duration,
    import: Duration,
    /// Until a lookup succeeds.
    start: Duration,
}

struct Run {
    proxy: ProxyProcess,
    client: RawClient,
    sent: usize,
    cancelled: usize,
}

impl Run {
    async fn hold(&mut self, count: usize) {
        hold_all(&mut self.client, (self.sent..).take(count).map(hold).collect()).await;
        self.sent += count;
    }

    async fn cancel_oldest(&mut self, count: usize) {
        hold_all(&mut self.client, (self.cancelled..).take(count).map(cancel).collect()).await;
        self.cancelled += count;
    }

    async fn replace_all_pending(&mut self) {
        for _ in 0..PENDING / BATCH {
            self.hold(BATCH).await;
            self.cancel_oldest(BATCH).await;
        }
    }

    async fn measure(&mut self) -> Costs {
        let admin = Admin::at(&self.proxy.admin);
        let export = admin.ok("GET /api/v1/export?limit=1").await.body;
        let line = export.lines().find(|line| line.contains("order-")).unwrap();
        let import = format!("POST /api/v1/import {line}\n");
        let lookup = format!("GET /api/v1/timers?topic=Orders&key=order-{}", self.sent - 1);
        let costs = Costs {
            memory_mib: anonymous_bytes(&self.proxy) / MIB,
            disk_mib: dir_bytes(&self.proxy.settings.data_dir) / MIB,
            hold: median(SAMPLES, async || self.hold(1).await).await,
            cancel: median(SAMPLES, async || self.cancel_oldest(1).await).await,
            import: median(SAMPLES, async || drop(admin.ok(&import).await)).await,
            start: median(3, async || {
                self.proxy.restart();
                admin.wait_for(&lookup, "pending").await;
            })
            .await,
        };
        self.client = RawClient::connect(discover_broker(&self.proxy).await.0).await;
        println!("after {} cancels: {costs:?}", self.cancelled);
        costs
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes; run tests/run.sh soak turnover"]
async fn costs_stay_the_same_while_ten_times_the_pending_messages_pass() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let proxy = ProxyProcess::start(settings(&namesrv, dir.path()));
    let client = RawClient::connect(discover_broker(&proxy).await.0).await;
    let mut run = Run { proxy, client, sent: 0, cancelled: 0 };
    for _ in 0..PENDING / BATCH {
        run.hold(BATCH).await;
    }
    // The key index needs this many entries to fill its cache.
    for _ in 0..3 {
        run.replace_all_pending().await;
    }
    let first = run.measure().await;
    for _ in 0..10 {
        run.replace_all_pending().await;
    }
    let last = run.measure().await;

    let formula =
        512 * MIB + PENDING * PENDING_BYTES + run.cancelled * (CANCEL_BYTES + HISTORY_BYTES);
    assert!(last.disk_mib <= formula / MIB, "the formula gives {} MiB", formula / MIB);
    assert!(last.memory_mib <= first.memory_mib * 3 / 2);
    let times = |costs: &Costs| [costs.hold, costs.cancel, costs.import, costs.start];
    assert!(times(&first).into_iter().zip(times(&last)).all(|(first, last)| last <= 2 * first));
}
