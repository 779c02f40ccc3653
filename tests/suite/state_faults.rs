//! Fails each operation on the state files of the running binary in turn, and all that follow it.
//! When the fault has ended, the proxy must work again without a restart. What it has acknowledged
//! must survive a crash.
//!
//! By default, the seed selects one in eight pairs of an operation and an error. With
//! `ROCKETMQ_TIMER_PROXY_TEST_ALL_FAULTS=true`, each operation gets each error.

mod injector;
mod node;
mod stalled_hold;

use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt, StreamExt, stream};
use rustix::io::Errno;

use self::injector::Fault;
use self::node::Node;
use crate::e2e::harness::until;
use crate::model_cluster::{self, QUEUE, TOPIC};
use crate::support::client::send_v2;
use crate::support::model::{self, Model};
use crate::support::seed::seed;
use crate::support::variable;
use crate::support::wire::request::VIEW;
use crate::support::wire::response::BUSY;

const ERRORS: [Errno; 3] = [Errno::MFILE, Errno::NOSPC, Errno::IO];
/// Not a multiple of three, so that the errors alternate.
const SAMPLE_STRIDE: u64 = 8;
/// Most of them are waiting for a retry.
const CONCURRENT_CASES: usize = 8;
/// A save opens, writes, syncs and renames the file and its version file.
const MIN_OPERATIONS: i32 = 10;

/// `scenario` returns the node whose operations have been counted.
async fn sweep(scenario: impl AsyncFn(&Model, Fault) -> Node) {
    let run = async |fault| {
        let cluster = model_cluster::start();
        scenario(&cluster, fault).await.injector.operations()
    };
    let operations = run(Fault::NONE).await;
    assert!(operations >= MIN_OPERATIONS, "only {operations} operations were intercepted");
    let all = (1..=operations).flat_map(|first| ERRORS.map(|errno| Fault { errno, first }));
    let stride = if variable("ALL_FAULTS").unwrap_or(false) { 1 } else { SAMPLE_STRIDE };
    let faults = all.skip((seed() % stride) as usize).step_by(stride as usize);
    let check = async |fault| {
        let has_failed = AssertUnwindSafe(run(fault)).catch_unwind().await.is_err();
        Vec::from_iter(has_failed.then_some(fault))
    };
    let failed = stream::iter(faults).map(check).buffer_unordered(CONCURRENT_CASES).concat().await;
    println!("{operations} operations");
    assert!(failed.is_empty(), "{failed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause() {
    const PAUSE: &str = r#"PUT /api/v1/pauses?topic=Orders {"for": "2h", "reason": "repair"}"#;
    sweep(async |cluster, fault| {
        let mut node = Node::new(cluster, "/steering.json", fault);
        node.start().await;
        node.injector.begin();
        let is_acknowledged = node.admin().call(PAUSE).await.status == 200;
        node.injector.end();
        if !is_acknowledged {
            node.admin().ok(PAUSE).await;
        }
        node.start().await;
        node.admin().wait_for("GET /api/v1/topics", "repair").await;
        node
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_peer() {
    sweep(async |cluster, fault| {
        let mut peer = Node::new(cluster, "/peers.json", Fault::NONE);
        peer.start().await;
        let address = peer.address().to_owned();
        let mut node = Node::new(cluster, "/peers.json", fault);
        node.settings.flags = vec![format!("--peers={address}")];
        node.start_with_fault().await;
        node.outlast_fault("peers.json", &address).await;
        let peers = node.admin().ok("GET /api/v1/peers").await.json();
        drop(peer);
        node.start().await;
        let store = peers["peers"][0]["store"].as_str().unwrap();
        node.admin().wait_for("GET /api/v1/peers", store).await;
        node
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_cluster_binding() {
    sweep(async |cluster, fault| {
        let mut node = Node::new(cluster, "/cluster.json", fault);
        node.start_with_fault().await;
        node.hold(&["held"]).await;
        node.outlast_fault("cluster.json", "Shop").await;
        let other = model_cluster::start();
        node.settings.upstream = other.namesrv_address();
        node.start().await;
        node.admin().wait_for("GET /ready", "ownCluster").await;
        node.expect_pending(1).await;
        node
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_level_table_that_changes_at_run_time() {
    sweep(async |cluster, fault| {
        let mut node = Node::new(cluster, "/broker-levels.json", fault);
        cluster.report_levels(1, "7s");
        node.start().await;
        node.admin().wait_for("GET /api/v1/config", r#""broker-a":"7s""#).await;
        node.injector.begin();
        cluster.report_levels(1, "1s");
        node.outlast_fault("broker-levels.json", "7s").await;
        node.start().await;
        node.admin().wait_for("GET /api/v1/config", r#""broker-a":"7s""#).await;
        node
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_commit() {
    const HALF: &str = "UNIQ_KEY\u{1}order\u{2}TIMER_DELAY_SEC\u{1}86400\u{2}\
                        TRAN_MSG\u{1}true\u{2}PGROUP\u{1}group\u{2}";
    sweep(async |cluster, fault| {
        let mut node = Node::new(cluster, "/open-commits.json", fault);
        node.start().await;
        let mut producer = node.producer().await;
        producer.call(send_v2(TOPIC, QUEUE, HALF, "body")).await;
        node.injector.begin();
        cluster.inject(&[VIEW], model::Fault::Reject(BUSY));
        producer.leave_commit_open(&cluster.half_messages()[0]).await;
        node.outlast_fault("open-commits.json", "broker-a").await;
        node.start().await;
        cluster.heal();
        node.expect_state("order", "pending").await;
        until("the end of the transaction", || !cluster.transaction_ends().is_empty()).await;
        node.expect_pending(1).await;
        node
    })
    .await;
}

/// Returns the source and the target.
async fn evacuate(cluster: &Model, faults: [Fault; 2]) -> [Node; 2] {
    let mut nodes = faults.map(|fault| Node::new(cluster, "/handoffs", fault));
    for node in &mut nodes {
        node.start().await;
        node.admin().ok("GET /api/v1/timers").await;
    }
    let [source, target] = &mut nodes;
    source.hold(&["moved", "cancelled"]).await;
    source.admin().ok("DELETE /api/v1/timers/cancelled").await;
    let request = format!("POST /api/v1/evacuate?to={}", target.address());
    source.injector.begin();
    target.injector.begin();
    let is_acknowledged = source.admin().call(&request).await.status == 200;
    source.injector.end();
    target.injector.end();
    if !is_acknowledged {
        let response = source.admin().poll(&request, |it| it.status == 200).await;
        assert_eq!(response.status, 200, "{response:?}");
    }
    source.start().await;
    target.start().await;
    source.expect_pending(0).await;
    source.admin().wait_for("GET /api/v1/handoff", r#""inDoubt":0"#).await;
    target.expect_state("moved", "pending").await;
    target.expect_pending(1).await;
    nodes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handoff_at_its_source() {
    sweep(async |cluster, fault| {
        let [source, _] = evacuate(cluster, [fault, Fault::NONE]).await;
        source
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handoff_at_its_target() {
    sweep(async |cluster, fault| {
        let [_, target] = evacuate(cluster, [Fault::NONE, fault]).await;
        target
    })
    .await;
}

/// A start on a new directory claims the queue, and a later one resumes it.
async fn own_journal(cluster: &Model, fault: Fault, is_restart: bool) -> Node {
    let await_ownership = async |node: &Node| {
        node.admin().wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
    };
    let mut node = Node::new(cluster, "/journal/owned/", fault);
    node.settings.flags = ["--journal", "--name=a", "--journal-lease=1s"].map(String::from).into();
    if is_restart {
        node.start().await;
        await_ownership(&node).await;
    }
    node.start_with_fault().await;
    tokio::select! {
        () = await_ownership(&node) => node.injector.end(),
        () = node.injector.end_after_failure(|| false) => await_ownership(&node).await,
    }
    node.hold(&["held", "cancelled"]).await;
    node.admin().ok("DELETE /api/v1/timers/cancelled").await;
    node.start().await;
    await_ownership(&node).await;
    node.expect_state("held", "pending").await;
    node.expect_pending(1).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_journal_claim() {
    sweep(async |cluster, fault| own_journal(cluster, fault, false).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_journal_that_is_resumed() {
    sweep(async |cluster, fault| own_journal(cluster, fault, true).await).await;
}
