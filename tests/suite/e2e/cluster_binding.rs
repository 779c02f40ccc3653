//! A data directory is bound to the first cluster it is used with. The proxy neither delivers its
//! messages to another cluster nor holds messages for one.

use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use serde_json::json;
use tempfile::TempDir;

use super::harness::{
    Proxy, RecordingBroker, START, TestClock, body_of, cluster_body, create_data_dir, hold_all,
    until,
};
use crate::support::client::{RawClient, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::{bytes, with_timeout};

const DUE: i64 = START + 5_000;

/// A cluster info body with one broker, `broker-<cluster>`, per (cluster, address) pair.
fn cluster_info(clusters: &[(&str, &str)]) -> String {
    let body_for = |(cluster, broker): &(&str, &str)| {
        let name = format!("broker-{cluster}");
        cluster_body(&[(&name, 0, broker)], "").replace("DefaultCluster", cluster)
    };
    match clusters {
        [] => r#"{"brokerAddrTable":{},"clusterAddrTable":{}}"#.to_owned(),
        [cluster] => body_for(cluster),
        // Merge only brokerAddrTable, which names each broker's cluster.
        [first, others @ ..] => others.iter().fold(body_for(first), |all, other| {
            let other = body_for(other);
            let entry = other.split_once("Table\":{").unwrap().1.split_once("},\"cluster").unwrap();
            all.replacen("Table\":{", &format!("Table\":{{{},", entry.0), 1)
        }),
    }
}

async fn start_namesrv(clusters: &[(&str, &str)]) -> ScriptedPeer {
    ScriptedPeer::name_server("{}", &cluster_info(clusters)).await
}

fn delayed(body: &str) -> Command {
    send_v2("Orders", 0, &format!("TIMER_DELIVER_MS\u{1}{DUE}"), format!("{DUE}:{body}"))
}

/// Waits until `/ready` reports exactly these conditions as missing.
pub(crate) async fn until_ready_reports(proxy: &Proxy, missing: &[&str]) {
    let expected = json!({"ready": missing.is_empty(), "missing": missing});
    with_timeout(&format!("{expected}"), async {
        while proxy.json("/ready").await.1 != expected {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

/// It may warn of the former cluster's broker, which stays in the broker table for a while.
async fn assert_ready(proxy: &Proxy) {
    proxy.settle().await;
    let (status, ready) = proxy.json("/ready").await;
    assert_eq!((status, &ready["missing"]), (200, &json!([])), "{ready}");
}

/// Creates a directory with one held message for `broker-old` in cluster `old`.
async fn dir_bound_to_old_cluster(old: &RecordingBroker, clock: &TestClock) -> Arc<TempDir> {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    // Use small segments, because each startup reads one.
    let data = dir.path().join("data");
    create_data_dir(&data, 2, 262_144);
    let namesrv = start_namesrv(&[("old", &old.peer.address())]).await;
    let mut proxy = Proxy::start_in(dir.clone(), vec![namesrv.address()], clock.clone()).await;
    proxy.ready().await;
    let mut client = RawClient::connect(proxy.port_of("broker-old", 0)).await;
    hold_all(&mut client, vec![delayed("for old")]).await;
    drop(client);
    proxy.stop().await;
    dir
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_delivers_to_nor_holds_for_another_cluster() {
    let clock = TestClock::new();
    let (old, new) = (RecordingBroker::start(&clock).await, RecordingBroker::start(&clock).await);
    let dir = dir_bound_to_old_cluster(&old, &clock).await;
    let namesrv = start_namesrv(&[("new", &new.peer.address())]).await;
    let mut proxy = Proxy::start_in(dir.clone(), vec![namesrv.address()], clock.clone()).await;
    proxy.ready().await;
    let mut client = RawClient::connect(proxy.port_of("broker-new", 0)).await;
    let rejected = client.call(delayed("refused"), 1).await;
    assert_eq!(rejected.header.code, 2);
    assert_eq!(
        rejected.header.remark.unwrap(),
        "the messages held here belong to cluster old, not to new: correct --namesrv or \
         --data-dir, or start once with --adopt-store to deliver them to new"
    );
    let plain = format!("{START}:plain");
    assert_eq!(client.call(send_v2("Orders", 0, "", plain.clone()), 2).await.header.code, 0);
    until_ready_reports(&proxy, &["ownCluster"]).await;
    clock.set(DUE);
    until("two attempts", || proxy.retries("no_master") >= 2).await;
    assert_eq!((old.count(), new.bodies()), (0, vec![plain]));
    drop(client);
    proxy.stop().await;

    // Restart with the original cluster.
    let namesrv = start_namesrv(&[("old", &old.peer.address())]).await;
    let proxy = Proxy::start_in(dir, vec![namesrv.address()], clock.clone()).await;
    proxy.delivered(1).await;
    assert_eq!((old.bodies(), new.count()), (vec![format!("{DUE}:for old")], 1));
    proxy.stop().await;
}

/// With no pending messages, nothing can be delivered to the wrong cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_directory_binds_to_any_cluster() {
    let clock = TestClock::new();
    let (old, new) = (RecordingBroker::start(&clock).await, RecordingBroker::start(&clock).await);
    let dir = dir_bound_to_old_cluster(&old, &clock).await;
    clock.set(DUE);
    let namesrv = start_namesrv(&[("old", &old.peer.address())]).await;
    let proxy = Proxy::start_in(dir.clone(), vec![namesrv.address()], clock.clone()).await;
    proxy.delivered(1).await;
    proxy.pending(0).await;
    proxy.stop().await;

    let namesrv = start_namesrv(&[("new", &new.peer.address())]).await;
    let mut proxy = Proxy::start_in(dir, vec![namesrv.address()], clock.clone()).await;
    proxy.ready().await;
    assert_ready(&proxy).await;
    let mut client = RawClient::connect(proxy.port_of("broker-new", 0)).await;
    hold_all(&mut client, vec![send_v2("Orders", 0, "DELAY\u{1}1", format!("{DUE}:more"))]).await;
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adopt_store_permanently_rebinds_the_directory() {
    let clock = TestClock::new();
    let (old, new) = (RecordingBroker::start(&clock).await, RecordingBroker::start(&clock).await);
    let dir = dir_bound_to_old_cluster(&old, &clock).await;
    clock.set(DUE);
    // The same broker name in another cluster.
    let body = cluster_info(&[("new", &new.peer.address())]).replace("broker-new", "broker-old");
    let namesrv = ScriptedPeer::name_server("{}", &body).await;
    let servers = vec![namesrv.address()];
    let adopt = |settings: &mut Settings| settings.adopt_store = true;
    let proxy = Proxy::with_settings(dir.clone(), servers.clone(), clock.clone(), adopt).await;
    proxy.delivered(1).await;
    proxy.pending(0).await;
    assert_eq!((old.count(), new.bodies()), (0, vec![format!("{DUE}:for old")]));
    proxy.stop().await;

    let mut proxy = Proxy::start_in(dir, servers, clock.clone()).await;
    proxy.ready().await;
    let mut client = RawClient::connect(proxy.port_of("broker-old", 0)).await;
    hold_all(&mut client, vec![send_v2("Orders", 0, "DELAY\u{1}1", format!("{START}:more"))]).await;
    assert_ready(&proxy).await;
    drop(client);
    proxy.stop().await;
}

/// Two default installations have the same names and differ only in their addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn same_name_at_other_addresses_is_another_cluster() {
    let clock = TestClock::new();
    let (old, new) = (RecordingBroker::start(&clock).await, RecordingBroker::start(&clock).await);
    let dir = dir_bound_to_old_cluster(&old, &clock).await;
    clock.set(DUE);
    let body = |at: &RecordingBroker| cluster_info(&[("old", &at.peer.address())]);
    let namesrv = ScriptedPeer::name_server("{}", &body(&new)).await;
    let servers = vec![namesrv.address()];
    let mut proxy = Proxy::start_in(dir.clone(), servers.clone(), clock.clone()).await;
    proxy.ready().await;
    until_ready_reports(&proxy, &["ownCluster"]).await;
    until("two attempts", || proxy.retries("no_master") >= 2).await;
    proxy.stop().await;
    assert_eq!((old.count(), new.count()), (0, 0));

    // It is the same cluster if the name server's address changes first and the broker's later.
    let first = body(&old);
    namesrv.script(move |_| Act::Reply(Reply::body(first.clone())));
    let proxy = Proxy::start_in(dir.clone(), servers.clone(), clock.clone()).await;
    proxy.delivered(1).await;
    proxy.stop().await;
    let second = body(&new);
    namesrv.script(move |_| Act::Reply(Reply::body(second.clone())));
    let mut proxy = Proxy::start_in(dir, servers, clock.clone()).await;
    proxy.ready().await;
    assert_ready(&proxy).await;
    proxy.stop().await;
    assert_eq!((old.count(), new.count()), (1, 0));
}

/// The proxy starts three times. The name server lists no cluster (as after its own restart), then
/// the old and a new cluster, then only the new one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_or_extended_cluster_list_is_not_a_mismatch() {
    let clock = TestClock::new();
    let (old, new) = (RecordingBroker::start(&clock).await, RecordingBroker::start(&clock).await);
    let dir = dir_bound_to_old_cluster(&old, &clock).await;
    clock.set(DUE);
    let (at_old, at_new) = (old.peer.address(), new.peer.address());
    let namesrv = start_namesrv(&[]).await;
    let servers = vec![namesrv.address()];
    let proxy = Proxy::start_in(dir.clone(), servers.clone(), clock.clone()).await;
    proxy.delivered(1).await;
    assert_eq!(old.count(), 1);
    proxy.stop().await;
    for clusters in [&[("old", &*at_old), ("new", &*at_new)][..], &[("new", &*at_new)]] {
        let body = cluster_info(clusters);
        namesrv.script(move |_| Act::Reply(Reply::body(body.clone())));
        let mut proxy = Proxy::start_in(dir.clone(), servers.clone(), clock.clone()).await;
        proxy.ready().await;
        assert_ready(&proxy).await;
        let mut client = RawClient::connect(proxy.port_of("broker-new", 0)).await;
        let due = clock.now() + 1_000;
        let send = send_v2("Orders", 0, "DELAY\u{1}1", format!("{due}:for new"));
        hold_all(&mut client, vec![send]).await;
        clock.set(due);
        proxy.delivered(1).await;
        drop(client);
        proxy.stop().await;
    }
    assert_eq!((old.count(), new.count()), (1, 2));
}

/// A client needs only a route to reach a broker, so it can send before the cluster is verified.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejects_holds_before_the_cluster_is_verified() {
    let clock = TestClock::new();
    let (old, new) = (RecordingBroker::start(&clock).await, RecordingBroker::start(&clock).await);
    let dir = dir_bound_to_old_cluster(&old, &clock).await;
    let route = format!(
        r#"{{"brokerDatas":[{{"brokerAddrs":{{0:"{}"}},"brokerName":"broker-new","cluster":"new"}}],"queueDatas":[]}}"#,
        new.peer.address()
    );
    let namesrv = ScriptedPeer::start(move |seen| match seen.code() {
        105 => Act::Reply(Reply::body(route.clone())),
        _ => Act::Never,
    })
    .await;
    let mut proxy = Proxy::start_in(dir, vec![namesrv.address()], clock.clone()).await;
    proxy.app.ready().await.unwrap();
    let request = Command::request(105, &[("topic", "Orders")], bytes(""));
    let response = proxy.namesrv_client().await.call(request, 1).await;
    let brokers = broker_addresses(&response.body).unwrap();
    let port = brokers.into_values().next().unwrap();
    let mut client = RawClient::connect(port).await;
    assert_eq!(client.call(delayed("refused"), 1).await.header.code, 2);
    client.call(send_v2("Orders", 0, "", format!("{START}:plain")), 2).await;
    assert_eq!(body_of(&new.peer.requests_of(310)[0]), format!("{START}:plain"));
    drop(client);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_messages_without_any_record_of_their_cluster_need_adoption() {
    let clock = TestClock::new();
    let old = RecordingBroker::start(&clock).await;
    let dir = dir_bound_to_old_cluster(&old, &clock).await;
    for file in ["cluster.json", "cluster.json.version", "brokers.json"] {
        std::fs::remove_file(dir.path().join("data").join(file)).unwrap();
    }
    let new = RecordingBroker::start(&clock).await;
    let body = cluster_info(&[("new", &new.peer.address())]).replace("broker-new", "broker-old");
    let namesrv = ScriptedPeer::name_server("{}", &body).await;
    let servers = vec![namesrv.address()];
    clock.set(DUE);
    for _ in 0..2 {
        let mut proxy = Proxy::start_in(dir.clone(), servers.clone(), clock.clone()).await;
        proxy.ready().await;
        until("two attempts", || proxy.retries("no_master") >= 2 || new.count() > 0).await;
        assert_eq!(new.count(), 0);
        until_ready_reports(&proxy, &["ownCluster"]).await;
        proxy.stop().await;
    }
    let adopt = |settings: &mut Settings| settings.adopt_store = true;
    let proxy = Proxy::with_settings(dir, servers, clock, adopt).await;
    proxy.delivered(1).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_has_never_seen_a_cluster_restarts_without_adoption() {
    let dir = Arc::new(tempfile::tempdir().unwrap());
    create_data_dir(&dir.path().join("data"), 2, 262_144);
    let namesrv = start_namesrv(&[]).await;
    for _ in 0..2 {
        let servers = vec![namesrv.address()];
        let mut proxy = Proxy::start_in(dir.clone(), servers, TestClock::new()).await;
        proxy.app.ready().await.unwrap();
        until_ready_reports(&proxy, &["broker"]).await;
        proxy.stop().await;
    }
}
