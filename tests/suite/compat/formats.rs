//! Data directories of earlier formats load completely: pending messages are found and delivered on
//! time, and completed ones are not. `formats/generate.rs` wrote the fixtures in `formats/N`.

mod generate;

use std::path::PathBuf;
use std::process::Command as Program;
use std::sync::Arc;

use rocketmq_timer_proxy::config::Config;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use rocketmq_timer_proxy::store::{End, TimerId};
use serde_json::Value;
use tempfile::TempDir;

use self::generate::{Contents, Fate, Message, folder, open};
use crate::e2e::cluster_binding::ready_says;
use crate::e2e::harness::{Proxy, TestClock, Witness, cluster_body, until};
use crate::support::bytes;
use crate::support::peer::ScriptedPeer;

/// Unpacks each fixture into its own temporary directory.
fn formats() -> Vec<(Arc<TempDir>, Contents)> {
    let entries = std::fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    let formats: Vec<_> = entries.filter(|path| path.is_dir()).map(unpack).collect();
    assert!(!formats.is_empty());
    formats
}

fn unpack(format: PathBuf) -> (Arc<TempDir>, Contents) {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let mut tar = Program::new("tar");
    tar.arg("-xzf").arg(format.join("data.tar.gz")).arg("-C").arg(data);
    assert!(tar.status().unwrap().success());
    let contents = std::fs::read(format.join("messages.json")).unwrap();
    (Arc::new(dir), serde_json::from_slice(&contents).unwrap())
}

#[tokio::test]
async fn every_message_of_an_earlier_release_is_found_and_what_had_ended_is_remembered() {
    for (dir, contents) in formats() {
        let metrics = Metrics::new();
        let (store, _due) = open(&dir.path().join("data"), contents.made_ms, &metrics).await;
        until("the key index", || metrics.store_keys_ready.get() == 1).await;
        let pending = contents.messages.iter().filter(|message| message.fate == Fate::Pending);
        assert_eq!(store.pending(), pending.count() as u64);
        for message in &contents.messages {
            let id = TimerId(message.id);
            let found = store.find(id).await.unwrap();
            let end = store.ended(id).await.unwrap().map(|ending| ending.end);
            let expected = match message.fate {
                Fate::Pending => None,
                Fate::Delivered => Some(End::Delivered),
                Fate::Cancelled => Some(End::Cancelled),
            };
            assert_eq!(end, expected, "{message:?}");
            // A lookup may still return a recently completed message.
            let Some(found) = found.filter(|_| end.is_none()) else {
                assert_ne!(message.fate, Fate::Pending, "{message:?}");
                continue;
            };
            let (held, lane) = (&found.held.hold, &found.held.hold.lane);
            let as_found = Message {
                id: found.held.id.0,
                due_ms: held.due_ms,
                topic: text(&lane.topic),
                queue: lane.queue,
                ordered: lane.ordered,
                unique_key: text(&held.unique_key),
                keys: text(&held.keys),
                ..message.clone()
            };
            assert_eq!(as_found, *message);
            assert_eq!(lane.broker, "broker-a");
            for key in message.keys.split(' ').chain([message.unique_key.as_str()]) {
                let found = store.find_key(Some(&lane.topic), key.as_bytes(), 100).await.unwrap();
                assert!(found.iter().any(|found| found.held.id == id), "{key} of {message:?}");
            }
        }
        store.close().await;
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_an_earlier_release_are_delivered_as_they_were_sent_and_in_order() {
    for (dir, contents) in formats() {
        let clock = TestClock::new();
        clock.set(contents.made_ms);
        let broker = Witness::start(&clock).await;
        let mut pending = contents.messages;
        pending.retain(|message| message.fate == Fate::Pending);
        pending.sort_by_key(|message| (message.due_ms, message.id));

        let cluster = cluster_body(&[("broker-a", 0, &broker.peer.address())], "");
        let names = ScriptedPeer::name_server("{}", &cluster).await;
        let mut proxy = Proxy::start_in(dir, vec![names.address()], clock.clone()).await;
        proxy.ready().await;
        for due in pending.chunk_by(|a, b| a.due_ms == b.due_ms) {
            let before = broker.count();
            clock.set(due[0].due_ms - 1);
            proxy.delivered(before).await;
            clock.set(due[0].due_ms);
            proxy.delivered(before + due.len()).await;
        }
        proxy.pending(0).await;
        let bodies: Vec<_> = pending.iter().map(|message| message.body.as_str()).collect();
        assert_eq!(broker.bodies(), bodies);
        for (seen, message) in broker.peer.requests_of(310).iter().zip(&pending) {
            let properties = seen.ext("i");
            for (name, value) in [("UNIQ_KEY", &message.unique_key), ("KEYS", &message.keys)] {
                assert!(properties.contains(&format!("{name}\u{1}{value}")), "{properties:?}");
            }
            assert_eq!(
                (seen.ext("b"), seen.ext("e")),
                (message.topic.clone(), message.queue.to_string())
            );
        }
        proxy.stop().await;
    }
}

/// With no reachable name server, the proxy has to rely on its JSON state files.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_earlier_releases_brokers_ports_routes_and_clusters_are_known() {
    // No other test uses this address, so the recorded broker port is free.
    const OWN: [u8; 4] = [127, 0, 0, 92];
    for (dir, contents) in formats() {
        let clock = TestClock::new();
        clock.set(contents.made_ms);
        let broker = Witness::start(&clock).await;
        // The broker's address has changed since the fixture was generated.
        let table = dir.path().join("data/brokers.json");
        let mut brokers: Value = serde_json::from_slice(&std::fs::read(&table).unwrap()).unwrap();
        brokers["brokers"][0]["address"] = broker.peer.address().into();
        std::fs::write(&table, brokers.to_string()).unwrap();
        let ports = std::fs::read(dir.path().join("data/endpoints.json")).unwrap();
        let ports: Value = serde_json::from_slice(&ports).unwrap();

        let at_home = |config: &mut Config| {
            config.listen = (OWN, 0).into();
            config.advertise = config.listen.ip().to_string();
        };
        let nobody = vec!["127.0.0.1:1".to_owned()];
        let mut proxy = Proxy::start_as(dir.clone(), nobody, clock.clone(), at_home).await;
        proxy.ready().await;
        let port = proxy.port_of("broker-a", 0);
        assert_eq!(ports["endpoints"][0]["port"], port.port());
        let ask = Command::request(105, &[("topic", "Orders")], bytes(""));
        let route = proxy.names_client().await.call(ask, 1).await;
        let masters: Vec<_> = broker_addresses(&route.body).unwrap().into_values().collect();
        assert_eq!(masters, [port.to_string()]);
        let pending = contents.messages.iter().filter(|message| message.fate == Fate::Pending);
        clock.set(pending.map(|message| message.due_ms).min().unwrap());
        proxy.delivered(1).await;
        assert_eq!(broker.count(), 1);
        proxy.stop().await;

        let other = cluster_body(&[("broker-a", 0, &broker.peer.address())], "");
        let other = other.replace("DefaultCluster", "Other");
        let names = ScriptedPeer::name_server("{}", &other).await;
        let mut proxy = Proxy::start_in(dir, vec![names.address()], clock).await;
        proxy.ready().await;
        ready_says(&proxy, &["ownCluster"]).await;
        proxy.stop().await;
    }
}
