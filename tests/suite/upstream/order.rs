//! Topics with an order configuration.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rocketmq_timer_proxy::disk::Disk;
use rocketmq_timer_proxy::metrics::Metrics;
use rocketmq_timer_proxy::upstream::connect_options::ConnectOptions;
use rocketmq_timer_proxy::upstream::nameservers::{NameServerSettings, NameServers};
use rocketmq_timer_proxy::upstream::order::{self, OrderSettings, OrderTopics};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::support::peer::{Act, Reply, ScriptedPeer};
use crate::support::with_timeout;

type Topics = watch::Receiver<Arc<OrderTopics>>;

fn start(peer: &ScriptedPeer, dir: &Path) -> (Topics, AbortOnDropHandle<()>) {
    let nameservers = NameServers::new(
        &[peer.address()],
        NameServerSettings::default(),
        Metrics::new(),
        ConnectOptions::default(),
    );
    let every = Duration::from_millis(20);
    let settings = OrderSettings { every, ..OrderSettings::in_dir(dir) };
    let (topics, task) = order::watch(Disk::default(), nameservers, settings).unwrap();
    (topics, AbortOnDropHandle::new(tokio::spawn(task)))
}

fn sorted(topics: &OrderTopics) -> Vec<String> {
    let text = |topic: &bytes::Bytes| String::from_utf8(topic.to_vec()).unwrap();
    let mut topics: Vec<_> = topics.iter().map(text).collect();
    topics.sort_unstable();
    topics
}

async fn wait_for_topics(topics: &mut Topics, expected: &[&str]) {
    let reached = topics.wait_for(|topics| sorted(topics) == expected);
    drop(with_timeout(&format!("{expected:?}"), reached).await.unwrap());
}

const TWO_TOPICS: &str = r#"{"table":{"ledger":"broker-a:4;broker-b:4","INST%pay":"broker-a:2"}}"#;

#[tokio::test]
async fn topics_follow_responses_and_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    let peer = ScriptedPeer::start(|_| Act::Reply(Reply::body(TWO_TOPICS))).await;
    let (mut topics, task) = start(&peer, dir.path());
    wait_for_topics(&mut topics, &["INST%pay", "ledger"]).await;
    let polls = &peer.own_requests_of(219)[0];
    assert_eq!(polls.ext("namespace"), "ORDER_TOPIC_CONFIG");
    // The result is persisted before the next poll.
    let polls = peer.own_requests_of(219).len();
    peer.until_own_requests(219, polls + 1).await;
    drop(task);
    // After the restart the saved topics apply, and failed polls do not clear them.
    peer.script(|_| Act::Close);
    let (mut topics, task) = start(&peer, dir.path());
    assert_eq!(sorted(&topics.borrow()), ["INST%pay", "ledger"]);
    let polls = peer.own_requests_of(219).len();
    peer.until_own_requests(219, polls + 1).await;
    // Code 1 is an exception in the name server.
    for code in [3, 1] {
        peer.script(move |_| Act::Reply(Reply::code(code).remark("java.lang.Error, x")));
        let polls = peer.own_requests_of(219).len();
        peer.until_own_requests(219, polls + 2).await;
        assert_eq!(sorted(&topics.borrow()), ["INST%pay", "ledger"], "{code}");
    }
    peer.script(|_| Act::Reply(Reply::code(22).remark("No config item, Namespace: x")));
    wait_for_topics(&mut topics, &[]).await;
    peer.script(|_| Act::Reply(Reply::body(TWO_TOPICS)));
    wait_for_topics(&mut topics, &["INST%pay", "ledger"]).await;
    drop(task);
}

#[tokio::test]
async fn a_file_that_cannot_be_read_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("order-topics.json");
    for text in ["nonsense", r#"{"format":9,"topics":["a"]}"#] {
        std::fs::write(&file, text).unwrap();
        let peer = ScriptedPeer::start(|_| Act::Reply(Reply::body(TWO_TOPICS))).await;
        let (mut topics, _task) = start(&peer, dir.path());
        assert_eq!(sorted(&topics.borrow()), [""; 0]);
        wait_for_topics(&mut topics, &["INST%pay", "ledger"]).await;
        let polls = peer.own_requests_of(219).len();
        peer.until_own_requests(219, polls + 1).await;
        let saved = std::fs::read_to_string(&file).unwrap();
        assert!(saved.contains("ledger"), "{saved}");
    }
}
