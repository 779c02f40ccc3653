//! A new topic is created before its first message is acknowledged. If the broker rejects the
//! topic, the producer gets that rejection at send time.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rocketmq_timer_proxy::metrics::count;
use rocketmq_timer_proxy::remoting::command::Command;
use tokio::time::Instant;

use super::harness::{
    Proxy, START, TestClock, body_of, cluster_body, hold_all, is_ours, oneway, until,
};
use crate::support::client::{send_v1, send_v2};
use crate::support::peer::{Act, Reply, ScriptedPeer, Seen};
use crate::support::soon;

/// The queue id of topic probes. No topic has this queue.
const NO_QUEUE: &str = "2147483647";

/// A name server and broker that auto-create topics like stock RocketMQ.
struct Stock {
    state: Arc<Mutex<State>>,
    broker: ScriptedPeer,
    names: ScriptedPeer,
}

#[derive(Default)]
struct State {
    topics: BTreeSet<String>,
    /// Whether topics have nine queues instead of four.
    grown: bool,
    /// Overrides how the broker handles topic probes.
    says: Option<Act>,
}

impl Stock {
    async fn start() -> Self {
        let state: Arc<Mutex<State>> = Arc::default();
        let broker = ScriptedPeer::start({
            let state = Arc::clone(&state);
            move |seen| state.lock().unwrap().store(seen)
        })
        .await;
        let at = broker.address();
        let cluster = cluster_body(&[("broker-a", 0, &at)], "");
        let route = format!(
            r#"{{"brokerDatas":[{{"brokerAddrs":{{0:"{at}"}},"brokerName":"broker-a","cluster":"DefaultCluster"}}],"queueDatas":[{{"brokerName":"broker-a","perm":6,"writeQueueNums":4}}]}}"#
        );
        let names = ScriptedPeer::start({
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
        Self { state, broker, names }
    }

    async fn proxy(&self, clock: &TestClock) -> Proxy {
        let mut proxy = Proxy::start(self.names.address(), clock.clone()).await;
        proxy.ready().await;
        proxy
    }

    fn add(&self, topic: &str) {
        self.state.lock().unwrap().topics.insert(topic.to_owned());
    }

    fn has(&self, topic: &str) -> bool {
        self.state.lock().unwrap().topics.contains(topic)
    }

    fn says(&self, act: impl Into<Option<Act>>) {
        self.state.lock().unwrap().says = act.into();
    }

    /// The topic probes that the broker has received.
    fn questions(&self) -> Vec<Seen> {
        let mut seen = self.broker.requests();
        seen.retain(|seen| queue_and_topic(seen)[0] == NO_QUEUE);
        seen
    }
}

impl State {
    fn queues(&self) -> i32 {
        if self.grown { 9 } else { 4 }
    }

    /// Like a stock broker, validates and creates the topic before it checks the queue id.
    fn store(&mut self, seen: &Seen) -> Act {
        if !matches!(seen.code(), 10 | 310) {
            return Act::Reply(Reply::code(0));
        }
        let [queue, topic] = queue_and_topic(seen);
        if let Some(act) = self.says.clone().filter(|_| queue == NO_QUEUE) {
            return act;
        }
        self.topics.insert(topic);
        Act::Reply(match queue.parse().unwrap() {
            queue if queue < self.queues() => Reply::stored(queue, 0),
            queue => Reply::code(1).remark(&format!("request queueId[{queue}] is illegal, T")),
        })
    }
}

fn queue_and_topic(seen: &Seen) -> [String; 2] {
    let keys = if seen.code() == 10 { ["queueId", "topic"] } else { ["e", "b"] };
    keys.map(|key| seen.ext(key))
}

/// Due in five seconds.
fn delayed(topic: &str, body: &str) -> Command {
    send_v2(topic, 1, "KEYS\u{1}k\u{2}DELAY\u{1}2", body.to_owned())
}

#[tokio::test]
async fn a_new_topic_is_there_when_its_first_message_is_answered() {
    let (clock, stock) = (TestClock::new(), Stock::start().await);
    let proxy = stock.proxy(&clock).await;
    let sends = [
        (delayed("New", "a"), ["e", "i"]),
        (send_v1("Old", 1, "TIMER_DELAY_MS\u{1}5000", "b"), ["queueId", "properties"]),
    ];
    for ((send, [queue, properties]), topic) in sends.into_iter().zip(["New", "Old"]) {
        assert!(!stock.has(topic));
        assert!(is_ours(&proxy.client().await.call(send.clone(), 1).await));
        assert!(stock.has(topic));
        // The probe uses the producer's header fields and stores nothing.
        let question = stock.questions().pop().unwrap().request;
        let mut expected = send.header.ext;
        expected.set(queue.into(), NO_QUEUE.into());
        expected.set(properties.into(), "".into());
        assert_eq!(question.header.ext, expected);
        assert_eq!((question.header.flag, question.body.len()), (0, 0));
    }
    // No probe is needed for later messages, or for topics that the name server knows.
    stock.add("Known");
    let more = ["New", "Old", "Known", "Known"].map(|topic| delayed(topic, "c"));
    hold_all(&mut proxy.client().await, more.to_vec()).await;
    assert_eq!(stock.questions().len(), 2);
    clock.advance(5_000);
    proxy.delivered(6).await;
    proxy.stop().await;
}

#[tokio::test]
async fn while_a_topic_is_asked_for_only_its_own_messages_wait() {
    let (clock, stock) = (TestClock::new(), Stock::start().await);
    stock.add("Known");
    stock.says(Act::Never);
    let proxy = stock.proxy(&clock).await;
    let mut client = proxy.client().await;
    let held = &proxy.metrics.store_accepted;
    let mut topics = 0;
    // Messages wait at most 500 ms for a probe. Retry if a busy machine takes longer than that.
    loop {
        let (topic, before) = (format!("New{topics}"), held.get());
        topics += 1;
        assert!(topics < 20, "the probe blocks unrelated sends");
        for n in 0..50 {
            client.send(delayed(&topic, &n.to_string()), n).await;
        }
        for (opaque, send) in [(50, delayed("Known", "x")), (51, send_v2("New", 0, "", "plain"))] {
            assert_eq!(client.call(send, opaque).await.header.code, 0);
        }
        let only_the_known_one = held.get() == before + 1;
        let question = stock.questions().into_iter().find(|seen| seen.ext("b") == topic).unwrap();
        stock.broker.answer(&question, &Reply::code(1).remark("request queueId[9] is illegal"));
        for n in 0..50 {
            assert!(is_ours(&client.answer(n).await));
        }
        if only_the_known_one {
            break;
        }
    }
    clock.advance(5_000);
    proxy.delivered(51 * topics).await;
    let sends = stock.broker.requests_of(310);
    let last = sends.iter().filter(|seen| seen.ext("b") == format!("New{}", topics - 1));
    let came: Vec<_> = last.map(body_of).filter(|body| !body.is_empty()).collect();
    let sent: Vec<_> = (0..50).map(|n: i32| n.to_string()).collect();
    assert_eq!(came, sent, "messages must be held in send order");
    proxy.stop().await;
}

#[tokio::test]
async fn whoever_has_nothing_to_say_refuses_nothing() {
    let (clock, stock) = (TestClock::new(), Stock::start().await);
    let proxy = stock.proxy(&clock).await;
    let mut client = proxy.client().await;
    let busy = Reply::code(2).remark("[REJECTREQUEST]system busy");
    let acl = "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";
    let unsigned = Reply::code(1).remark(acl);
    let acts = [Act::Never, Act::Reset, Act::Reply(busy), Act::Reply(unsigned)];
    for (opaque, act) in (0..).zip(acts) {
        stock.says(act);
        let topic = format!("New{opaque}");
        let asked = Instant::now();
        assert!(is_ours(&client.call(delayed(&topic, "x"), opaque).await));
        assert!(asked.elapsed() < Duration::from_secs(2), "{:?}", asked.elapsed());
        assert!(!stock.has(&topic));
    }
    // The topics are created once the broker recovers, except the one that needs a signature.
    stock.says(None);
    until("the topics to be created", || (0..3).all(|n| stock.has(&format!("New{n}")))).await;
    assert!(!stock.has("New3"));
    clock.advance(5_000);
    proxy.delivered(4).await;
    proxy.stop().await;
}

#[tokio::test]
async fn a_topic_that_the_broker_refuses_is_refused_in_its_words() {
    let (clock, stock) = (TestClock::new(), Stock::start().await);
    let proxy = stock.proxy(&clock).await;
    let mut client = proxy.client().await;
    let no = [
        (17, "topic[New] not exist, apply first please!"),
        (16, "Sending message to topic[New] is forbidden."),
        (13, "the message is illegal"),
        (1, "The specified topic contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"),
    ];
    for (code, words) in no {
        stock.says(Act::Reply(Reply::code(code).remark(words)));
        let answer = client.call(delayed("New", "x"), code).await;
        let remark = answer.header.remark.unwrap_or_default();
        assert_eq!((answer.header.code, &*remark), (code, words.as_bytes()));
    }
    assert_eq!(count(&proxy.metrics.intercept_refused, "topic"), 4);
    assert_eq!(proxy.metrics.store_accepted.get(), 0);
    // A one-way producer cannot see a rejection, so the message is held and attempted when due.
    client.send(oneway(delayed("New", "x")), 0).await;
    until("the message to be held", || proxy.metrics.store_accepted.get() == 1).await;
    // A newly created topic works immediately.
    stock.add("New");
    hold_all(&mut client, vec![delayed("New", "x")]).await;
    clock.set(START + 5_000);
    proxy.delivered(2).await;
    proxy.stop().await;
}

/// System topics have routes like any other topic.
#[tokio::test]
async fn a_topic_of_the_brokers_own_is_refused_at_once() {
    let (clock, stock) = (TestClock::new(), Stock::start().await);
    let topic = "SCHEDULE_TOPIC_XXXX";
    stock.add(topic);
    let remark = format!("Sending message to topic[{topic}] is forbidden.");
    stock.says(Act::Reply(Reply::code(16).remark(&remark)));
    let proxy = stock.proxy(&clock).await;
    let mut client = proxy.client().await;
    let answer = client.call(delayed(topic, "x"), 1).await;
    assert_eq!((answer.header.code, answer.header.remark.unwrap()), (16, remark.into()));
    drop(client);
    proxy.stop().await;
}

/// The broker would reject the message too, but only at delivery.
#[tokio::test]
async fn a_queue_that_the_topic_does_not_have_is_refused_until_it_has_it() {
    let (clock, stock) = (TestClock::new(), Stock::start().await);
    stock.add("T");
    let proxy = stock.proxy(&clock).await;
    let mut client = proxy.client().await;
    let to = |queue| send_v2("T", queue, "DELAY\u{1}2", "x".to_owned());
    assert!(is_ours(&client.call(to(3), 1).await));
    let refused = client.call(to(4), 2).await;
    let remark = String::from_utf8(refused.header.remark.clone().unwrap().to_vec()).unwrap();
    let words = "queueId[4] is illegal: broker broker-a has 4 queues of the topic T";
    assert_eq!((refused.header.code, remark.as_str()), (1, words));
    stock.state.lock().unwrap().grown = true;
    // Retry, because the route is cached briefly.
    let mut tries = 3..;
    let held = async { while client.call(to(4), tries.next().unwrap()).await.header.code != 0 {} };
    soon("the new queue", held).await;
    clock.advance(5_000);
    proxy.delivered(2).await;
    proxy.stop().await;
}
