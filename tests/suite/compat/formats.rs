//! Data directories of earlier formats load completely: pending messages are found and delivered on
//! time, and completed ones are not. `formats/generate.rs` wrote the fixtures in `formats/N`.

mod generate;

use std::path::PathBuf;
use std::process::Command as Program;
use std::sync::Arc;

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use rocketmq_timer_proxy::store::{Completion, HistoryQuery, TimerId};
use serde_json::Value;
use tempfile::TempDir;

use self::generate::{FinalState, FixtureManifest, Message, fixtures_dir, open};
use crate::e2e::cluster_binding::until_ready_reports;
use crate::e2e::harness::{Proxy, RecordingBroker, TestClock, cluster_body, until};
use crate::support::bytes;
use crate::support::peer::ScriptedPeer;

/// Unpacks each fixture into its own temporary directory.
fn unpack_fixtures() -> Vec<(Arc<TempDir>, FixtureManifest)> {
    let entries = std::fs::read_dir(fixtures_dir()).unwrap().map(|entry| entry.unwrap().path());
    let formats: Vec<_> = entries.filter(|path| path.is_dir()).map(unpack).collect();
    assert!(!formats.is_empty());
    formats
}

fn unpack(format: PathBuf) -> (Arc<TempDir>, FixtureManifest) {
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
async fn old_format_keeps_pending_messages_and_history() {
    for (dir, contents) in unpack_fixtures() {
        let metrics = Metrics::new();
        let (store, _due) = open(&dir.path().join("data"), contents.made_ms, &metrics).await;
        until("the key index", || metrics.store_keys_ready.get() == 1).await;
        let pending =
            contents.messages.iter().filter(|message| message.fate == FinalState::Pending);
        assert_eq!(store.pending(), pending.count() as u64);
        for message in &contents.messages {
            let id = TimerId(message.id);
            let found = store.current().find_with_body(id).await.unwrap();
            let history = store.current().query_history(HistoryQuery::ids([id]), 1).await.unwrap();
            let end = history.first().map(|record| record.completion());
            let expected = match message.fate {
                FinalState::Pending => None,
                FinalState::Delivered => Some(Completion::Delivered),
                FinalState::Cancelled => Some(Completion::Cancelled),
            };
            assert_eq!(end, expected, "{message:?}");
            // A lookup may still return a recently completed message.
            let Some(found) = found.filter(|_| end.is_none()) else {
                assert_ne!(message.fate, FinalState::Pending, "{message:?}");
                continue;
            };
            let (held, lane) = (&found.hold, &found.hold.lane);
            let as_found = Message {
                id: found.id.0,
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
                let found = store
                    .current()
                    .lookup_key(Some(&lane.topic), key.as_bytes(), 100)
                    .await
                    .unwrap();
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
async fn old_format_messages_are_delivered_intact_and_in_order() {
    for (dir, contents) in unpack_fixtures() {
        let clock = TestClock::new();
        clock.set(contents.made_ms);
        let broker = RecordingBroker::start(&clock).await;
        let mut pending = contents.messages;
        pending.retain(|message| message.fate == FinalState::Pending);
        pending.sort_by_key(|message| (message.due_ms, message.id));

        let cluster = cluster_body(&[("broker-a", 0, &broker.peer.address())], "");
        let namesrv = ScriptedPeer::name_server("{}", &cluster).await;
        let mut proxy = Proxy::start_in(dir, vec![namesrv.address()], clock.clone()).await;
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
async fn old_format_state_files_are_loaded() {
    // No other test uses this address, so the recorded broker port is free.
    const LISTEN_IP: [u8; 4] = [127, 0, 0, 92];
    for (dir, contents) in unpack_fixtures() {
        let clock = TestClock::new();
        clock.set(contents.made_ms);
        let broker = RecordingBroker::start(&clock).await;
        // The broker's address has changed since the fixture was generated.
        let table = dir.path().join("data/brokers.json");
        let mut brokers: Value = serde_json::from_slice(&std::fs::read(&table).unwrap()).unwrap();
        brokers["brokers"][0]["address"] = broker.peer.address().into();
        std::fs::write(&table, brokers.to_string()).unwrap();
        let ports = std::fs::read(dir.path().join("data/endpoints.json")).unwrap();
        let ports: Value = serde_json::from_slice(&ports).unwrap();

        let use_own_ip = |settings: &mut Settings| {
            settings.listen = (LISTEN_IP, 0).into();
            settings.advertise = settings.listen.ip().to_string();
        };
        let unreachable_namesrv = vec!["127.0.0.1:1".to_owned()];
        let mut proxy =
            Proxy::with_settings(dir.clone(), unreachable_namesrv, clock.clone(), use_own_ip).await;
        proxy.ready().await;
        let port = proxy.port_of("broker-a", 0);
        assert_eq!(ports["endpoints"][0]["port"], port.port());
        let request = Command::request(105, &[("topic", "Orders")], bytes(""));
        let route = proxy.namesrv_client().await.call(request, 1).await;
        let masters: Vec<_> = broker_addresses(&route.body).unwrap().into_values().collect();
        assert_eq!(masters, [port.to_string()]);
        let pending =
            contents.messages.iter().filter(|message| message.fate == FinalState::Pending);
        clock.set(pending.map(|message| message.due_ms).min().unwrap());
        proxy.delivered(1).await;
        assert_eq!(broker.count(), 1);
        proxy.stop().await;

        let other = cluster_body(&[("broker-a", 0, &broker.peer.address())], "");
        let other = other.replace("DefaultCluster", "Other");
        let namesrv = ScriptedPeer::name_server("{}", &other).await;
        let mut proxy = Proxy::start_in(dir, vec![namesrv.address()], clock).await;
        proxy.ready().await;
        until_ready_reports(&proxy, &["ownCluster"]).await;
        proxy.stop().await;
    }
}
