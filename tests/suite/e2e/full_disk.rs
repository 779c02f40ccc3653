//! On a full file system no accepted message is lost, deliveries continue and free up space, and
//! the proxy recovers without a restart.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rocketmq_timer_proxy::config;
use rocketmq_timer_proxy::store::{Depth, survey};

use super::cluster_binding::until_ready_reports;
use super::harness::{Proxy, START, TestClock, cluster_body, create_data_dir, until};
use crate::compat::http::Admin;
use crate::model_cluster::{self, QUEUE, TOPIC};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::tmpfs::Tmpfs;
use crate::support::{variable, with_timeout};

const MINUTE: i64 = 60_000;
const DAY: i64 = 24 * 60 * MINUTE;
/// Used in rotation, so that messages wait in memory and in the slot files of every level.
const DELAYS: [i64; 4] = [2 * MINUTE, 30 * MINUTE, 2 * DAY, 20 * DAY];
const BODY_BYTES: usize = 64 << 10;

/// Delivery counts by message number.
type DeliveryCounts = Arc<Mutex<BTreeMap<usize, usize>>>;

async fn broker(clock: &TestClock, deliveries: &DeliveryCounts) -> ScriptedPeer {
    let (clock, deliveries) = (clock.clone(), Arc::clone(deliveries));
    ScriptedPeer::start(move |seen| {
        let Some(body) = seen.bodies().pop() else { return Act::Reply(Reply::code(0)) };
        let text = std::str::from_utf8(&body).unwrap().trim_end_matches('.');
        if let Some((due, number)) = text.split_once(':') {
            assert!(due.parse::<i64>().unwrap() <= clock.now(), "{text} was delivered early");
            *deliveries.lock().unwrap().entry(number.parse().unwrap()).or_default() += 1;
        }
        Act::Reply(Reply::stored(0, 0))
    })
    .await
}

/// Sends numbered messages and records which are accepted.
struct Producer {
    client: RawClient,
    sent: usize,
    accepted: Vec<usize>,
}

impl Producer {
    /// Sends a delayed message. Returns the remark if it is rejected.
    async fn hold(&mut self, now: i64) -> Option<String> {
        let number = self.sent;
        self.sent += 1;
        let due = now + DELAYS[number % DELAYS.len()];
        let mut body = format!("{due}:{number}");
        body.extend(std::iter::repeat_n('.', BODY_BYTES - body.len()));
        let send = send_v2("Orders", 0, &format!("TIMER_DELIVER_MS\u{1}{due}"), body);
        let header = self.client.call(send, 1).await.header;
        match header.code {
            0 => self.accepted.push(number),
            code => assert_eq!(code, 2),
        }
        header.remark.map(|remark| String::from_utf8(remark.to_vec()).unwrap())
    }

    async fn relay(&mut self) {
        assert_eq!(self.client.call(send_v2("Orders", 0, "", "plain"), 1).await.header.code, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_rejects_holds_loses_nothing_and_recovers() {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let _tmpfs = Tmpfs::mount(&data, 200);
    let format = r#"{"format":2,"store":"000000000000002a","segment_bytes":8388608}"#;
    std::fs::write(data.join("FORMAT"), format).unwrap();
    let (clock, deliveries) = (TestClock::new(), DeliveryCounts::default());
    let broker = broker(&clock, &deliveries).await;
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let mut proxy = Proxy::start_in(dir.clone(), vec![namesrv.address()], clock.clone()).await;
    proxy.ready().await;
    let client = proxy.client().await;
    let mut producer = Producer { client, sent: 0, accepted: Vec::new() };

    let rejection = loop {
        if let Some(rejection) = producer.hold(START).await {
            break rejection;
        }
    };
    assert!(rejection.starts_with("disk full: "), "{rejection}");
    // Relaying keeps working, whether or not more holds fit.
    for _ in 0..200 {
        producer.hold(START).await;
        producer.relay().await;
    }
    broker.clear_requests();

    // Restart while the disk is full.
    drop(producer.client);
    proxy.stop().await;
    let mut proxy = Proxy::start_in(dir.clone(), vec![namesrv.address()], clock.clone()).await;
    proxy.ready().await;
    producer.client = proxy.client().await;
    producer.relay().await;

    // Delivering the near messages frees up space.
    clock.set(START + DELAYS[0]);
    let near = producer.accepted.iter().filter(|number| *number % DELAYS.len() == 0).count();
    proxy.delivered(near).await;
    with_timeout("a hold to be accepted", async {
        while producer.hold(clock.now()).await.is_some() {
            // The far levels retry every 15 s.
            clock.advance(1_000);
        }
    })
    .await;
    for delay in DELAYS {
        clock.set(clock.now().max(START + delay + DAY));
        producer.relay().await;
    }
    clock.set(START + 100 * DAY);
    proxy.delivered(producer.accepted.len()).await;
    proxy.pending(0).await;
    let counts = std::mem::take(&mut *deliveries.lock().unwrap());
    assert!(counts.keys().eq(&producer.accepted), "missing or unexpected messages");
    assert!(counts.values().all(|times| *times == 1), "duplicate deliveries");
    until("free space", || {
        // Deleting a segment takes two checkpoints, 15 s apart.
        clock.advance(1_000);
        proxy.metrics.store_segments.get() <= 3
    })
    .await;
    drop(producer);
    proxy.stop().await;
    let found = survey(&data, Depth::Records, &mut |_, _| {}).unwrap();
    assert!(found.damaged.is_empty() && found.pending.is_empty(), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn not_ready_when_free_space_is_low_at_startup() {
    let broker = ScriptedPeer::broker().await;
    let cluster = cluster_body(&[("broker-a", 0, &broker.address())], "");
    let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
    let (dir, servers) = (Arc::new(tempfile::tempdir().unwrap()), vec![namesrv.address()]);
    let low = |settings: &mut config::Settings| settings.min_free = u64::MAX / 2;
    let mut proxy = Proxy::with_settings(dir, servers, TestClock::new(), low).await;
    proxy.ready().await;
    until_ready_reports(&proxy, &["storeHealthy"]).await;
    let mut client = proxy.client().await;
    let refused = client.call(send_v2("Orders", 0, "DELAY\u{1}1", "x"), 1).await;
    assert_eq!(refused.header.code, 2);
    assert_eq!(client.call(send_v2("Orders", 0, "", "plain"), 2).await.header.code, 0);
    drop(client);
    proxy.stop().await;
}

/// Takes all free space, as another program would.
fn fill(data: &Path) {
    let mut filler = std::fs::File::options().create(true).append(true).open(data.join("filler"));
    while filler.as_mut().unwrap().write_all(&[1; 64 << 10]).is_ok() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_journal_owner_that_restarts_on_a_full_disk_delivers_and_cancels() {
    let cluster = model_cluster::start();
    let dir = tempfile::tempdir().unwrap();
    let binary: PathBuf = variable("BINARY").unwrap_or_else(|| crate::BINARY.into());
    let settings = Settings::new(binary, cluster.namesrv_address(), dir.path())
        .flags(&["--journal", "--name=a"]);
    let data = settings.data_dir.clone();
    std::fs::create_dir(&data).unwrap();
    let _tmpfs = Tmpfs::mount(&data, 64);
    create_data_dir(&data, 2, 1 << 20);
    let mut proxy = ProxyProcess::start(settings);
    let admin = Admin::at(&proxy.admin);
    admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
    let mut producer = crate::producer::Producer::connect(&proxy.namesrv).await;
    for name in ["due-0", "due-1", "due-2", "cancelled-0", "cancelled-1", "cancelled-2"] {
        let properties = format!("UNIQ_KEY\u{1}{name}\u{2}TIMER_DELAY_SEC\u{1}3600\u{2}");
        producer.call(send_v2(TOPIC, QUEUE, &properties, name)).await;
    }
    drop(producer);

    for (round, is_crash) in [false, true, true].into_iter().enumerate() {
        fill(&data);
        if is_crash {
            proxy.kill();
        } else {
            proxy.stop();
        }
        fill(&data);
        proxy.start_again();
        admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
        // A repeated delivery must be recorded before the next crash.
        admin.wait_for("GET /metrics", &format!("store_pending {}\n", 6 - 2 * round)).await;
        fill(&data);
        admin.ok(&format!("DELETE /api/v1/timers/cancelled-{round}")).await;
        admin.ok(&format!(r#"PATCH /api/v1/timers/due-{round} {{"due": "now"}}"#)).await;
        admin.wait_for(&format!("GET /api/v1/timers/due-{round}"), r#""state":"delivered""#).await;
    }
    admin.wait_for("GET /metrics", "store_pending 0\n").await;
    let stored = cluster.deliveries();
    let bodies: Vec<_> = stored.iter().map(|it| String::from_utf8_lossy(&it.body)).collect();
    let counts =
        [0, 1, 2].map(|it| bodies.iter().filter(|body| **body == format!("due-{it}")).count());
    // The crash that follows a delivery may repeat it.
    assert!(matches!(counts, [1 | 2, 1 | 2, 1]), "{bodies:?}");
    assert_eq!(counts.iter().sum::<usize>(), bodies.len(), "{bodies:?}");
}
