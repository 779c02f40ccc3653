//! Each broker uses ports P and P-2. No range, pin or saved file may make two brokers share a port.

use std::collections::{BTreeMap, BTreeSet};

use rocketmq_timer_proxy::config::BrokerPorts;
use rocketmq_timer_proxy::namesrv::endpoints::EndpointSettings;
use rocketmq_timer_proxy::remoting::route::BrokerId;
use rocketmq_timer_proxy::upstream::cluster::Cluster;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::{broker, endpoint_settings, own_ip, start_endpoints};

/// 20 broker groups, each with a master and two slaves.
fn brokers() -> Vec<BrokerId> {
    let ids = (0..20).flat_map(|n| (0..3).map(move |id| (format!("broker-{n}"), id)));
    ids.map(|(name, id)| broker(&name, id)).collect()
}

/// Opens ports for all `brokers`, and returns the assignments.
async fn open_ports(settings: &EndpointSettings, brokers: &[BrokerId]) -> BTreeMap<BrokerId, u16> {
    let (sender, mut created) = mpsc::channel(256);
    let endpoints = start_endpoints(settings.clone(), Cluster::fixed(BTreeMap::new()), sender);
    endpoints.ensure(brokers).await.unwrap();
    let assigned = endpoints.ports();
    drop(endpoints);
    // Every listener is bound to its assigned port, and no port is used twice.
    let mut bound = BTreeSet::new();
    let mut count = 0;
    while let Some(endpoint) = created.recv().await {
        let ports = endpoint.listeners.each_ref().map(|l| l.listener.local_addr().unwrap().port());
        assert_eq!(ports, [endpoint.port, endpoint.port - 2], "{:?}", endpoint.broker);
        assert_eq!(assigned.get(&endpoint.broker), Some(&endpoint.port));
        assert!(ports.iter().all(|port| bound.insert(*port)), "{:?} overlaps", endpoint.broker);
        count += 1;
    }
    assert_eq!(count, assigned.len());
    assigned
}

fn saved(ports: &[(BrokerId, u16)]) -> Vec<u8> {
    let entries = ports.iter().map(|(broker, port)| -> Value {
        let BrokerId { cluster, name, id } = broker;
        json!({"cluster": cluster, "name": name, "id": id, "port": port})
    });
    json!({"format": 1, "endpoints": entries.collect::<Vec<_>>()}).to_string().into_bytes()
}

#[tokio::test]
async fn pairs_never_collide_with_pinned_ports() {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = endpoint_settings(directory.path(), BrokerPorts::Range(27_000, 27_299));
    // One pin at each end of the range, one spanning two groups of four, and one outside.
    let map = "broker-0:0=27002,broker-1:0=27299,broker-2:0=27101,broker-3:0=27500";
    settings.map = map.parse().unwrap();
    let all = brokers();
    let assigned = open_ports(&settings, &all).await;
    assert_eq!(assigned.len(), all.len());
    let pinned = ["broker-0", "broker-1", "broker-2", "broker-3"].map(|n| assigned[&broker(n, 0)]);
    assert_eq!(pinned, [27_002, 27_299, 27_101, 27_500]);
    let chosen = assigned.values().filter(|port| **port != 27_500);
    assert!(chosen.clone().all(|port| (27_002..=27_299).contains(port)), "{assigned:?}");
    assert_eq!(open_ports(&settings, &all).await, assigned, "the same after a restart");
}

/// The file was edited, or the flags have changed since it was written.
#[tokio::test]
async fn reassigns_conflicting_or_out_of_range_saved_ports() {
    let range = BrokerPorts::Range(28_000, 28_099);
    let [a, b, c, d, e, f] = ["a", "b", "c", "d", "e", "f"].map(|name| broker(name, 0));
    let saved_ports = [
        (a.clone(), 28_010),
        // In order: a VIP port equal to a's port, a duplicate, a VIP port out of range, a main port
        // out of range, and an invalid port.
        (b.clone(), 28_012),
        (c.clone(), 28_010),
        (d.clone(), 28_001),
        (e.clone(), 29_000),
        (f.clone(), 1),
    ];
    let directory = tempfile::tempdir().unwrap();
    let settings = endpoint_settings(directory.path(), range);
    std::fs::write(&settings.file, saved(&saved_ports)).unwrap();
    let all = [&a, &b, &c, &d, &e, &f].map(BrokerId::clone);
    let assigned = open_ports(&settings, &all).await;
    assert_eq!((assigned.len(), assigned[&a]), (6, 28_010), "the first broker keeps its port");
    assert!(assigned.values().all(|port| (28_002..=28_099).contains(port)), "{assigned:?}");
    // The corrected assignments are persisted.
    let text = std::fs::read(&settings.file).unwrap();
    let file: Value = serde_json::from_slice(&text).unwrap();
    for entry in file["endpoints"].as_array().unwrap() {
        let id = broker(entry["name"].as_str().unwrap(), 0);
        assert_eq!(entry["port"], json!(assigned[&id]), "{id:?}");
    }
    assert_eq!(open_ports(&settings, &all).await, assigned);
}

/// Another process has bound one port of a pair.
#[tokio::test]
async fn skips_pair_with_one_port_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let settings = endpoint_settings(directory.path(), BrokerPorts::Range(28_200, 28_207));
    let _vip = TcpListener::bind((own_ip(), 28_200)).await.unwrap();
    let _main = TcpListener::bind((own_ip(), 28_207)).await.unwrap();
    let two = [broker("a", 0), broker("b", 0)];
    let assigned = open_ports(&settings, &two).await;
    let ports: BTreeSet<_> = assigned.into_values().collect();
    assert_eq!(ports, BTreeSet::from([28_203, 28_206]));
}
