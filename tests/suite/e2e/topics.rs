//! A new topic is created before its first message is acknowledged. If the broker rejects the
//! topic, the producer gets that rejection at send time.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::config::Settings;
use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;
use serde_json::json;

use super::harness::{Proxy, START, TestClock, body_of, hold_all, is_from_proxy, oneway, until};
use crate::support::client::{send_v1, send_v2};
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer};
use crate::support::route::Routes;
use crate::support::{FrozenTime, with_timeout};

/// The queue id of topic probes. No topic has this queue.
const PROBE_QUEUE_ID: &str = "2147483647";

/// A name server and broker that auto-create topics like stock RocketMQ.
struct FakeCluster {
    state: Arc<Mutex<State>>,
    broker: ScriptedPeer,
    namesrv: ScriptedPeer,
}

#[derive(Default)]
struct State {
    topics: BTreeSet<String>,
    /// Whether topics have nine queues instead of four.
    grown: bool,
    /// Overrides how the broker handles topic probes.
    probe_action: Option<Act>,
    /// When the broker started. Its commit log is empty.
    boot_ms: i64,
}

impl FakeCluster {
    async fn start() -> Self {
        let state: Arc<Mutex<State>> = Arc::default();
        let broker = ScriptedPeer::start({
            let state = Arc::clone(&state);
            move |seen| state.lock().unwrap().store(seen)
        })
        .await;
        let routes = Routes::single(&broker.address());
        let (route, cluster) = (routes.route_body(), routes.cluster_body());
        let namesrv = ScriptedPeer::start({
            let state = Arc::clone(&state);
            move |seen| {
                Act::Reply(match seen.code() {
                    105 if state.lock().unwrap().topics.contains(&seen.ext("topic")) => {
                        let queues = state.lock().unwrap().queues();
                        Reply::body(route.replace("Nums\":4", &format!("Nums\":{queues}")))
                    }
                    105 => Reply::code(17).remark("No topic route info in name server"),
                    106 => Reply::body(cluster.clone()),
                    _ => Reply::code(0),
                })
            }
        })
        .await;
        Self { state, broker, namesrv }
    }

    async fn proxy(&self, clock: &TestClock) -> Proxy {
        let mut proxy = Proxy::start(self.namesrv.address(), clock.clone()).await;
        proxy.ready().await;
        proxy
    }

    fn add(&self, topic: &str) {
        self.state.lock().unwrap().topics.insert(topic.to_owned());
    }

    fn has(&self, topic: &str) -> bool {
        self.state.lock().unwrap().topics.contains(topic)
    }

    fn set_probe_action(&self, act: impl Into<Option<Act>>) {
        self.state.lock().unwrap().probe_action = act.into();
    }

    /// The topic probes that the broker has received.
    fn probes(&self) -> Vec<ReceivedRequest> {
        let mut seen = self.broker.requests();
        seen.retain(|seen| queue_and_topic(seen)[0] == PROBE_QUEUE_ID);
        seen
    }
}

impl State {
    fn queues(&self) -> i32 {
        if self.grown { 9 } else { 4 }
    }

    /// Like a stock broker, validates and creates the topic before it checks the queue id.
    fn store(&mut self, seen: &ReceivedRequest) -> Act {
        if seen.code() == 28 {
            let table = json!({"table": {
                "bootTimestamp": self.boot_ms.to_string(),
                "commitLogMinOffset": "-1",
                "commitLogMaxOffset": "0",
            }});
            return Act::Reply(Reply::body(table.to_string()));
        }
        if !matches!(seen.code(), 10 | 310) {
            return Act::Reply(Reply::code(0));
        }
        let [queue, topic] = queue_and_topic(seen);
        if let Some(act) = self.probe_action.clone().filter(|_| queue == PROBE_QUEUE_ID) {
            return act;
        }
        let template = seen.ext(if seen.code() == 10 { "defaultTopic" } else { "c" });
        if !self.topics.contains(&topic) && template != "TBW102" {
            return Act::Reply(Reply::code(17).remark(&format!("topic[{topic}] not exist")));
        }
        self.topics.insert(topic);
        Act::Reply(match queue.parse().unwrap() {
            queue if queue < self.queues() => Reply::stored(queue, 0),
            queue => Reply::code(1).remark(&format!("request queueId[{queue}] is illegal, T")),
        })
    }
}

fn queue_and_topic(seen: &ReceivedRequest) -> [String; 2] {
    let keys = if seen.code() == 10 { ["queueId", "topic"] } else { ["e", "b"] };
    keys.map(|key| seen.ext(key))
}

/// Due in five seconds.
fn delayed(topic: &str, body: &str) -> Command {
    send_v2(topic, 1, "KEYS\u{1}k\u{2}DELAY\u{1}2", body.to_owned())
}

#[tokio::test]
async fn creates_a_topic_before_acknowledging_its_first_message() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    let proxy = fake.proxy(&clock).await;
    let sends = [
        (delayed("New", "a"), ["e", "i"]),
        (send_v1("Old", 1, "TIMER_DELAY_MS\u{1}5000", "b"), ["queueId", "properties"]),
    ];
    for ((send, [queue, properties]), topic) in sends.into_iter().zip(["New", "Old"]) {
        assert!(!fake.has(topic));
        assert!(is_from_proxy(&proxy.client().await.call(send.clone(), 1).await));
        assert!(fake.has(topic));
        // The probe uses the producer's header fields and stores nothing.
        let probe = fake.probes().pop().unwrap().request;
        let mut expected = send.header.ext;
        expected.set(queue.into(), PROBE_QUEUE_ID.into());
        expected.set(properties.into(), "".into());
        assert_eq!(probe.header.ext, expected);
        assert_eq!((probe.header.flag, probe.body.len()), (0, 1));
    }
    // No probe is needed for later messages, or for topics that the name server knows.
    fake.add("Known");
    let more = ["New", "Old", "Known", "Known"].map(|topic| delayed(topic, "c"));
    hold_all(&mut proxy.client().await, more.to_vec()).await;
    assert_eq!(fake.probes().len(), 2);
    clock.advance(5_000);
    proxy.delivered(6).await;
    proxy.stop().await;
}

#[tokio::test]
async fn topic_probe_blocks_only_messages_for_that_topic() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    fake.add("Known");
    fake.set_probe_action(Act::Never);
    let proxy = fake.proxy(&clock).await;
    let mut client = proxy.client().await;
    // Messages wait at most 500 ms for a probe.
    tokio::time::pause();
    let frozen = FrozenTime::new();
    for n in 0..50 {
        client.send(delayed("Probed", &n.to_string()), n).await;
    }
    for (opaque, send) in [(50, delayed("Known", "x")), (51, send_v2("New", 0, "", "plain"))] {
        assert_eq!(client.call(send, opaque).await.header.code, 0);
    }
    assert_eq!(proxy.metrics.store_accepted.get(), 1);
    let is_probe = |seen: &ReceivedRequest| seen.ext("b") == "Probed";
    let log = fake.broker.until("the probe", |log| log.requests.iter().any(is_probe)).await;
    let probe = log.requests.into_iter().find(is_probe).unwrap();
    fake.add("Probed");
    fake.broker.respond(&probe, &Reply::code(1).remark("request queueId[9] is illegal"));
    tokio::time::resume();
    drop(frozen);
    for n in 0..50 {
        assert!(is_from_proxy(&client.response(n).await));
    }
    clock.advance(5_000);
    proxy.delivered(51).await;
    let sends = fake.broker.requests_of(310);
    let probed = sends.iter().filter(|seen| seen.ext("b") == "Probed");
    let received: Vec<_> = probed.map(body_of).filter(|body| body != "?").collect();
    let sent: Vec<_> = (0..50).map(|n: i32| n.to_string()).collect();
    assert_eq!(received, sent, "messages must be held in send order");
    proxy.stop().await;
}

#[tokio::test]
async fn inconclusive_probe_does_not_reject_the_send() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    let proxy = fake.proxy(&clock).await;
    let mut client = proxy.client().await;
    let busy = Reply::code(2).remark("[REJECTREQUEST]system busy");
    let acl = "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";
    let unsigned = Reply::code(1).remark(acl);
    // The ACL error ends the retries of a probe, so those of the others must not get it.
    let acts = [Act::Reply(unsigned), Act::Never, Act::Reset, Act::Reply(busy)];
    for (opaque, act) in (0..).zip(acts) {
        fake.set_probe_action(act);
        let topic = format!("New{opaque}");
        // The unit tests of the probe cache check the length of the wait, with paused time.
        assert!(is_from_proxy(&client.call(delayed(&topic, "x"), opaque).await));
        assert!(!fake.has(&topic));
    }
    // The topics are created once the broker recovers, except the one that needs a signature.
    fake.set_probe_action(None);
    until("the topics to be created", || (1..4).all(|n| fake.has(&format!("New{n}")))).await;
    assert!(!fake.has("New0"));
    clock.advance(5_000);
    proxy.delivered(4).await;
    proxy.stop().await;
}

#[tokio::test]
async fn passes_on_the_brokers_rejection_of_a_topic() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    let proxy = fake.proxy(&clock).await;
    let mut client = proxy.client().await;
    let rejections = [
        (17, "topic[New] not exist, apply first please!"),
        (16, "Sending message to topic[New] is forbidden."),
        (13, "the message is illegal"),
        (1, "The specified topic contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"),
    ];
    for (code, expected) in rejections {
        fake.set_probe_action(Act::Reply(Reply::code(code).remark(expected)));
        let response = client.call(delayed("New", "x"), code).await;
        let remark = response.header.remark.unwrap_or_default();
        assert_eq!((response.header.code, &*remark), (code, expected.as_bytes()));
    }
    assert_eq!(count(&proxy.metrics.intercept_refused, "topic"), 4);
    assert_eq!(proxy.metrics.store_accepted.get(), 0);
    // A one-way producer cannot see a rejection, so the message is held and attempted when due.
    client.send(oneway(delayed("New", "x")), 0).await;
    until("the message to be held", || proxy.metrics.store_accepted.get() == 1).await;
    // A newly created topic works immediately.
    fake.add("New");
    hold_all(&mut client, vec![delayed("New", "x")]).await;
    clock.set(START + 5_000);
    proxy.delivered(2).await;
    proxy.stop().await;
}

/// System topics have routes like any other topic.
#[tokio::test]
async fn rejects_a_system_topic_at_send_time() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    let topic = "SCHEDULE_TOPIC_XXXX";
    fake.add(topic);
    let remark = format!("Sending message to topic[{topic}] is forbidden.");
    fake.set_probe_action(Act::Reply(Reply::code(16).remark(&remark)));
    let proxy = fake.proxy(&clock).await;
    let mut client = proxy.client().await;
    let response = client.call(delayed(topic, "x"), 1).await;
    assert_eq!((response.header.code, response.header.remark.unwrap()), (16, remark.into()));
    drop(client);
    proxy.stop().await;
}

/// The broker would reject the message too, but only at delivery.
#[tokio::test]
async fn rejects_an_unknown_queue_until_it_exists() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    fake.add("T");
    let proxy = fake.proxy(&clock).await;
    let mut client = proxy.client().await;
    let to = |queue| send_v2("T", queue, "DELAY\u{1}2", "x".to_owned());
    assert!(is_from_proxy(&client.call(to(3), 1).await));
    let rejected = client.call(to(4), 2).await;
    let remark = String::from_utf8(rejected.header.remark.clone().unwrap().to_vec()).unwrap();
    let expected = "queueId[4] is illegal: broker broker-a has 4 queues for topic T";
    assert_eq!((rejected.header.code, remark.as_str()), (1, expected));
    fake.state.lock().unwrap().grown = true;
    // Retry, because the route is cached briefly.
    let mut tries = 3..;
    let held = async { while client.call(to(4), tries.next().unwrap()).await.header.code != 0 {} };
    with_timeout("the new queue", held).await;
    clock.advance(5_000);
    proxy.delivered(2).await;
    proxy.stop().await;
}

#[tokio::test]
async fn holds_messages_for_all_logical_queues_of_a_static_topic() {
    let (clock, broker) = (TestClock::new(), ScriptedPeer::broker().await);
    let routes = Routes::single(&broker.address());
    let route = routes.static_route_body(&["broker-b", "broker-a"].repeat(4));
    let namesrv = ScriptedPeer::name_server(&route, &routes.cluster_body()).await;
    let mut proxy = Proxy::start(namesrv.address(), clock.clone()).await;
    proxy.ready().await;
    let mut client = proxy.client().await;
    let to = |queue| send_v2("T", queue, "DELAY\u{1}2", "x".to_owned());
    hold_all(&mut client, [1, 3, 5, 7].map(to).into()).await;
    assert_eq!(client.call(to(8), 9).await.header.code, 1);
    clock.advance(5_000);
    proxy.delivered(4).await;
    let queues = BTreeSet::from_iter(broker.requests_of(310).iter().map(|seen| seen.ext("e")));
    assert_eq!(Vec::from_iter(queues), ["1", "3", "5", "7"]);
    proxy.stop().await;
}

#[tokio::test]
async fn deleted_topic_stays_deleted_and_its_messages_are_parked() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    let dir = Arc::new(tempfile::tempdir().unwrap());
    let namesrv = vec![fake.namesrv.address()];
    let park_at_once = |settings: &mut Settings| settings.park_after = Duration::ZERO;
    let mut proxy = Proxy::with_settings(dir, namesrv, clock.clone(), park_at_once).await;
    proxy.ready().await;
    let sends = vec![delayed("Gone", "a"), send_v1("Gone", 1, "DELAY\u{1}2", "b")];
    hold_all(&mut proxy.client().await, sends).await;
    assert!(fake.state.lock().unwrap().topics.remove("Gone"));

    clock.advance(5_000);
    until("both messages to be parked", || proxy.metrics.dispatch_parked.get() == 2).await;
    assert!(!fake.has("Gone"));
    let (_, status) = proxy.json("/api/v1/status").await;
    let why = status["causes"][0]["why"].as_str().unwrap();
    assert!(why.contains("topic[Gone] not exist"), "{why}");

    fake.add("Gone");
    assert_eq!(proxy.http("POST", "/api/v1/parked/redrive", "").await.0, 200);
    proxy.delivered(2).await;
    proxy.stop().await;
}

/// Without an account, the proxy cannot create a topic on a broker with ACL enabled.
#[tokio::test]
async fn delivery_creates_a_topic_that_could_not_be_created_before_a_restart() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    let denial = Reply::code(1).remark("org.apache.rocketmq.acl.common.AclException: no");
    fake.set_probe_action(Act::Reply(denial));
    let proxy = fake.proxy(&clock).await;
    hold_all(&mut proxy.client().await, vec![delayed("New", "x")]).await;
    let dir = proxy.dir();
    let file = dir.path().join("data/new-topics.json");
    let is_listed = || std::fs::read_to_string(&file).is_ok_and(|text| text.contains("New"));
    until("the topic to be saved", is_listed).await;
    proxy.stop().await;

    let mut proxy = Proxy::start_in(dir, vec![fake.namesrv.address()], clock.clone()).await;
    proxy.ready().await;
    clock.advance(5_000);
    proxy.delivered(1).await;
    assert!(fake.has("New"));
    until("the topic to count as existing", || !is_listed()).await;
    proxy.stop().await;
}

#[tokio::test]
async fn delivery_of_an_imported_message_creates_its_topic() {
    let clock = TestClock::new();
    let (old, new) = (FakeCluster::start().await, FakeCluster::start().await);
    let source = old.proxy(&clock).await;
    hold_all(&mut source.client().await, vec![delayed("Moved", "x")]).await;
    let (_, export) = source.get("/api/v1/export").await;
    source.stop().await;

    let target = new.proxy(&clock).await;
    assert_eq!(target.http("POST", "/api/v1/import", &export).await.0, 200);
    clock.advance(5_000);
    target.delivered(1).await;
    assert!(new.has("Moved"));
    target.stop().await;
}

#[tokio::test]
async fn delivery_creates_a_topic_that_was_lost_with_the_brokers_store() {
    let (clock, fake) = (TestClock::new(), FakeCluster::start().await);
    let proxy = fake.proxy(&clock).await;
    hold_all(&mut proxy.client().await, vec![delayed("Lost", "x")]).await;
    *fake.state.lock().unwrap() = State { boot_ms: START + 1_000, ..State::default() };
    fake.broker.close_all();
    clock.advance(5_000);
    proxy.delivered(1).await;
    assert!(fake.has("Lost"));
    proxy.stop().await;
}
