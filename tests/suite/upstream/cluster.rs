//! The table of real broker addresses.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::disk::Disk;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::route::BrokerId;
use rocketmq_timer_proxy::upstream::cluster::{Cluster, ClusterSettings};
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::nameservers::{NameServerSettings, NameServers};

use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::route::Routes;
use crate::support::with_timeout;

type Table = BTreeMap<BrokerId, String>;

fn broker(name: &str, id: i64) -> BrokerId {
    BrokerId { cluster: "C".to_owned(), name: name.to_owned(), id }
}

fn body(replicas: &[(&str, i64, &str)]) -> String {
    Routes::new(replicas).in_cluster("C").cluster_body()
}

const NO_BROKERS: &str = r#"{"brokerAddrTable":{},"clusterAddrTable":{}}"#;

/// Starts polling for a new directory, which then stays bound to the first cluster that it finds.
pub(crate) async fn start_cluster(nameservers: NameServers, settings: ClusterSettings) -> Cluster {
    let (disk, options) = (Disk::default(), ConnectOptions::default());
    let has_messages = Arc::new(|| Some(true));
    Cluster::start(&disk, nameservers, settings, options, has_messages, async { true })
        .await
        .unwrap()
}

async fn cluster(peer: &ScriptedPeer, gone_after: Duration, directory: &Path) -> Cluster {
    let nameservers = NameServers::new(
        &[peer.address()],
        NameServerSettings::default(),
        Metrics::new(),
        ConnectOptions::default(),
    );
    let settings = ClusterSettings {
        every: Duration::from_millis(20),
        gone_after,
        ..ClusterSettings::in_dir(directory)
    };
    start_cluster(nameservers, settings).await
}

async fn wait_for_table(cluster: &Cluster, expected: &[(BrokerId, &str)]) {
    let expected = expected.iter().map(|(b, a)| (b.clone(), (*a).to_owned()));
    let expected: Table = expected.collect();
    let mut watch = cluster.watch();
    let reached = watch.wait_for(|table| *table == expected);
    drop(with_timeout(&format!("{expected:?}"), reached).await.unwrap());
}

#[tokio::test]
async fn table_follows_name_server_responses() {
    let peer = ScriptedPeer::name_server("", &body(&[("a", 0, "h:1"), ("a", 1, "h:2")])).await;
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster(&peer, Duration::ZERO, directory.path()).await;
    wait_for_table(&cluster, &[(broker("a", 0), "h:1"), (broker("a", 1), "h:2")]).await;
    assert_eq!(cluster.master("a").as_deref(), Some("h:1"));
    assert_eq!(cluster.master("b"), None);
    assert_eq!(cluster.broker_at("h:2"), Some(broker("a", 1)));
    // The roles change: the old slave is the master now.
    let changed = body(&[("a", 0, "h:2")]);
    peer.script(move |_| Act::Reply(Reply::body(changed.clone())));
    wait_for_table(&cluster, &[(broker("a", 0), "h:2")]).await;
    assert_eq!(cluster.master("a").as_deref(), Some("h:2"));
}

#[tokio::test]
async fn missing_broker_is_removed_only_after_grace_period() {
    let peer = ScriptedPeer::name_server("", &body(&[("a", 0, "h:1")])).await;
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster(&peer, Duration::from_secs(3600), directory.path()).await;
    wait_for_table(&cluster, &[(broker("a", 0), "h:1")]).await;
    // A name server that was just restarted.
    peer.script(|_| Act::Reply(Reply::body(NO_BROKERS)));
    cluster.refresh().await;
    cluster.refresh().await;
    assert_eq!(cluster.master("a").as_deref(), Some("h:1"));
    let other = body(&[("b", 0, "h:3")]);
    peer.script(move |_| Act::Reply(Reply::body(other.clone())));
    cluster.refresh().await;
    wait_for_table(&cluster, &[(broker("a", 0), "h:1"), (broker("b", 0), "h:3")]).await;
}

#[tokio::test]
async fn broker_learned_from_route_lasts_until_next_poll() {
    let peer = ScriptedPeer::name_server("", NO_BROKERS).await;
    let directory = tempfile::tempdir().unwrap();
    let cluster = cluster(&peer, Duration::ZERO, directory.path()).await;
    cluster.refresh().await;
    let mut watch = cluster.watch();
    watch.mark_unchanged();
    cluster.learn(&Table::from([(broker("a", 0), "h:1".to_owned())]));
    with_timeout("the change", watch.changed()).await.unwrap();
    assert_eq!(*watch.borrow_and_update(), Table::from([(broker("a", 0), "h:1".to_owned())]));
    wait_for_table(&cluster, &[]).await;
}

#[tokio::test]
async fn saved_table_survives_restart_without_name_servers() {
    let directory = tempfile::tempdir().unwrap();
    let mut peer = ScriptedPeer::name_server("", &body(&[("a", 0, "h:1")])).await;
    let first = cluster(&peer, Duration::ZERO, directory.path()).await;
    first.refresh().await;
    assert_eq!(first.master("a").as_deref(), Some("h:1"));
    drop(first);
    peer.stop().await;
    let second = cluster(&peer, Duration::ZERO, directory.path()).await;
    assert_eq!(second.master("a").as_deref(), Some("h:1"));
    second.refresh().await;
    assert_eq!(second.master("a").as_deref(), Some("h:1"));
    // A newer response replaces the saved table.
    let newer = body(&[("a", 0, "h:9")]);
    let _peer = ScriptedPeer::start_at(peer.socket_address(), move |_| {
        Act::Reply(Reply::body(newer.clone()))
    })
    .await;
    wait_for_table(&second, &[(broker("a", 0), "h:9")]).await;
}

#[tokio::test]
async fn corrupt_file_and_invalid_responses_are_ignored() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("brokers.json");
    std::fs::write(&file, "{\"format\":1,\"brokers\":[{").unwrap();
    let peer = ScriptedPeer::name_server("", &body(&[("a", 0, "h:1")])).await;
    let cluster = cluster(&peer, Duration::ZERO, directory.path()).await;
    wait_for_table(&cluster, &[(broker("a", 0), "h:1")]).await;
    for reply in [Reply::code(1).remark("busy"), Reply::body("[1,2"), Reply::body("")] {
        peer.script(move |_| Act::Reply(reply.clone()));
        cluster.refresh().await;
        assert_eq!(cluster.master("a").as_deref(), Some("h:1"));
    }
}
