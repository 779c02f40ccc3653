//! A broker that returns under a new name gets its messages, if it has the same store.

use std::sync::{Arc, Mutex};

use bytes::BufMut;
use serde_json::{Value, json};

use super::address_server::{run, until_json};
use super::harness::{Proxy, TestClock, cluster_body, hold_all, until};
use super::timer_api::order;
use crate::support::client::RawClient;
use crate::support::peer::{Act, ReceivedRequest, Reply, ScriptedPeer, ack_sends};
use crate::support::route::Routes;

/// What a broker keeps on its disk.
#[derive(Clone, Default)]
struct Store {
    /// The store time of the first message.
    first_ms: Option<i64>,
    /// Each broker that has run on the store has created a topic with its name.
    topics: Vec<&'static str>,
    /// Whether requests for a message get code 2.
    is_busy: bool,
}

#[derive(Clone)]
struct Registration {
    name: &'static str,
    address: String,
    store: Store,
}

/// A name server, two machines that can each run a broker, and a proxy.
struct Site {
    registrations: Arc<Mutex<Vec<Registration>>>,
    namesrv: ScriptedPeer,
    machines: [ScriptedPeer; 2],
    clock: TestClock,
}

fn store(first_ms: i64) -> Store {
    Store { first_ms: Some(first_ms), ..Store::default() }
}

fn stored_message(stored_ms: i64) -> Vec<u8> {
    let mut message = Vec::new();
    message.put_i32(92);
    message.put_i32(-626_843_481);
    message.put_bytes(0, 48);
    message.put_i64(stored_ms);
    message.put_bytes(0, 24);
    message.put_slice(b"\x01T\0\0");
    message
}

fn broker_response(broker: &Registration, request: &ReceivedRequest) -> Act {
    let end = if broker.store.first_ms.is_some() { "92" } else { "0" };
    let info = json!({"table": {"commitLogMinOffset": "0", "commitLogMaxOffset": end}});
    Act::Reply(match (request.code(), broker.store.first_ms) {
        (26, _) => Reply::body(format!("brokerName={}\n", broker.name)),
        (28, _) => Reply::body(info.to_string()),
        (33, _) if broker.store.is_busy => Reply::code(2),
        (33, Some(first_ms)) => Reply::body(stored_message(first_ms)),
        _ => return ack_sends(request),
    })
}

fn namesrv_response(brokers: &[Registration], request: &ReceivedRequest) -> Reply {
    if request.code() == 106 {
        let masters: Vec<_> = brokers.iter().map(|it| (it.name, 0, &*it.address)).collect();
        return Reply::body(cluster_body(&masters, ""));
    }
    let topic = request.ext("topic");
    let has_topic = |it: &&Registration| topic == "Orders" || it.store.topics.contains(&&*topic);
    let masters: Vec<_> =
        brokers.iter().filter(has_topic).map(|it| (it.name, 0, &*it.address)).collect();
    match request.code() {
        105 if masters.is_empty() => Reply::code(17),
        105 => Reply::body(Routes::new(&masters).with_id_quote("\"").route_body()),
        _ => Reply::code(22),
    }
}

impl Site {
    async fn start() -> Self {
        let registrations = Arc::<Mutex<Vec<Registration>>>::default();
        let shared = Arc::clone(&registrations);
        let script = move |it: &_| Act::Reply(namesrv_response(&shared.lock().unwrap(), it));
        let namesrv = ScriptedPeer::start(script).await;
        let machines = [ScriptedPeer::broker().await, ScriptedPeer::broker().await];
        Self { registrations, namesrv, machines, clock: TestClock::new() }
    }

    /// Restarts the first machines with these brokers.
    fn run(&self, brokers: &[(&'static str, Store)]) {
        let mut registrations = Vec::new();
        for ((name, store), machine) in brokers.iter().cloned().zip(&self.machines) {
            let broker = Registration { name, address: machine.address(), store };
            registrations.push(broker.clone());
            machine.script(move |request| broker_response(&broker, request));
            machine.close_all();
        }
        *self.registrations.lock().unwrap() = registrations;
    }

    /// Starts a proxy, and waits until it has saved `evidence` about the brokers' stores.
    async fn proxy(&self, evidence: &str) -> Proxy {
        let mut proxy = Proxy::start(self.namesrv.address(), self.clock.clone()).await;
        proxy.ready().await;
        let file = proxy.dir().path().join("data/broker-stores.json");
        let is_saved = || std::fs::read_to_string(&file).is_ok_and(|it| it.contains(evidence));
        until("the brokers' stores to be saved", is_saved).await;
        proxy
    }

    /// Changes the brokers while the proxy is stopped.
    async fn restart(&self, proxy: Proxy, brokers: &[(&'static str, Store)]) -> Proxy {
        let dir = proxy.dir();
        proxy.stop().await;
        self.run(brokers);
        let mut proxy =
            Proxy::start_in(dir, vec![self.namesrv.address()], self.clock.clone()).await;
        proxy.ready().await;
        proxy
    }

    /// The keys of the messages that each machine has received.
    fn deliveries(&self) -> [Vec<String>; 2] {
        let key = |it: &ReceivedRequest| it.ext("i")["KEYS\u{1}".len()..][..7].to_owned();
        self.machines.each_ref().map(|machine| {
            let mut sends = machine.requests_of(310);
            sends.retain(|it| !it.request.body.is_empty() && it.ext("e") == "0");
            sends.iter().map(key).collect()
        })
    }
}

async fn hold(proxy: &mut Proxy, broker: &str, number: u32) {
    proxy.discover_ports().await;
    let mut client = RawClient::connect(proxy.port_of(broker, 0)).await;
    hold_all(&mut client, vec![order(number, "close", 1_000 * number)]).await;
}

async fn until_redirects(proxy: &Proxy, expected: Value) {
    until_json(proxy, "/api/v1/overrides", |it| it["redirects"] == expected).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_follow_a_broker_through_repeated_renames() {
    let site = Site::start().await;
    site.run(&[("a", store(1))]);
    let mut proxy = site.proxy("digest").await;
    hold(&mut proxy, "a", 1).await;
    site.run(&[("b", store(1))]);
    until_redirects(&proxy, json!({"a": "b"})).await;
    hold(&mut proxy, "b", 2).await;

    let proxy = site.restart(proxy, &[("c", store(1))]).await;
    until_redirects(&proxy, json!({"a": "c", "b": "c"})).await;
    site.clock.advance(1_000);
    proxy.delivered(1).await;
    proxy.pending(1).await;

    let proxy = site.restart(proxy, &[("a", store(1))]).await;
    until_redirects(&proxy, json!({"b": "a", "c": "a"})).await;
    site.clock.advance(1_000);
    proxy.delivered(1).await;
    assert_eq!(site.deliveries()[0], ["order-1", "order-2"]);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_follow_the_store_when_renamed_brokers_swap_addresses() {
    let site = Site::start().await;
    site.run(&[("a", store(1)), ("b", store(2))]);
    let mut proxy = site.proxy("seenWith\": [\n").await;
    hold(&mut proxy, "a", 1).await;
    hold(&mut proxy, "b", 2).await;
    let proxy = site.restart(proxy, &[("c", store(2)), ("d", store(1))]).await;
    site.clock.advance(2_000);
    proxy.delivered(2).await;
    assert_eq!(site.deliveries(), [["order-2"], ["order-1"]]);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_without_messages_is_recognized_by_its_former_name() {
    let site = Site::start().await;
    site.run(&[("a", Store::default())]);
    let mut proxy = site.proxy("empty").await;
    hold(&mut proxy, "a", 1).await;
    let renamed = Store { topics: vec!["a"], ..Store::default() };
    let proxy = site.restart(proxy, &[("b", renamed.clone())]).await;
    site.clock.advance(1_000);
    proxy.delivered(1).await;

    // Another broker takes the former name, and must get its own messages.
    let mut proxy = site.restart(proxy, &[("b", renamed), ("a", store(9))]).await;
    until_redirects(&proxy, json!({})).await;
    hold(&mut proxy, "a", 2).await;
    site.clock.advance(2_000);
    proxy.delivered(1).await;
    assert_eq!(site.deliveries(), [["order-1"], ["order-2"]]);
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_the_redirect_if_it_may_be_another_broker() {
    let copied_topics = Store { topics: vec!["a"], ..store(2) };
    for (before, evidence, after) in
        [(store(1), "digest", copied_topics), (Store::default(), "empty", Store::default())]
    {
        let site = Site::start().await;
        site.run(&[("a", before)]);
        let mut proxy = site.proxy(evidence).await;
        hold(&mut proxy, "a", 1).await;
        let proxy = site.restart(proxy, &[("z", after), ("b", store(3))]).await;
        site.clock.advance(1_000);
        let hint = "could not be matched with that of a; if it replaces a, run `redirect a z`";
        let has_hint = |status: &Value| status["causes"][0]["why"].to_string().contains(hint);
        let status = until_json(&proxy, "/api/v1/status", has_hint).await;
        assert_eq!(status["causes"][0]["remedy"]["path"], "/api/v1/redirects?from=a&to=z");
        assert_eq!(site.deliveries().concat(), [""; 0]);

        let admin = proxy.app.admin.to_string();
        assert!(run(&["redirect", "a", "z", "--admin", &admin]).await.1);
        proxy.delivered(1).await;
        assert_eq!(site.deliveries()[0], ["order-1"]);
        proxy.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operators_redirect_takes_precedence() {
    let site = Site::start().await;
    site.run(&[("a", store(1)), ("x", store(2))]);
    let proxy = site.proxy("seenWith\": [\n").await;
    assert_eq!(proxy.http("PUT", "/api/v1/redirects?from=a&to=x", "").await.0, 200);
    assert_eq!(proxy.http("PUT", "/api/v1/redirects?from=old&to=a", "").await.0, 200);
    let proxy = site.restart(proxy, &[("b", store(1)), ("x", store(2))]).await;
    until_redirects(&proxy, json!({"a": "x", "old": "b"})).await;

    // The redirect of a missing broker takes along those that lead to it.
    let proxy = site.restart(proxy, &[("y", store(3)), ("x", store(2))]).await;
    assert_eq!(proxy.http("PUT", "/api/v1/redirects?from=b&to=y", "").await.0, 200);
    until_redirects(&proxy, json!({"a": "x", "b": "y", "old": "y"})).await;
    proxy.stop().await;
}

/// A 4.x broker keeps the spaces at the end of a line in its configuration file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_ends_in_a_space_is_the_brokers_own() {
    let site = Site::start().await;
    site.run(&[("a ", store(1))]);
    let mut proxy = site.proxy("digest").await;
    hold(&mut proxy, "a ", 1).await;
    site.clock.advance(1_000);
    proxy.delivered(1).await;
    proxy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_broker_is_asked_again_before_its_topics_count() {
    let site = Site::start().await;
    site.run(&[("a", store(1))]);
    let mut proxy = site.proxy("digest").await;
    hold(&mut proxy, "a", 1).await;
    let copied_topics = Store { topics: vec!["a"], ..store(2) };
    let busy = Store { is_busy: true, ..copied_topics.clone() };
    let earlier_requests = site.machines[0].requests_of(33).len();
    let proxy = site.restart(proxy, &[("z", busy)]).await;
    site.machines[0].until_requests(33, earlier_requests + 1).await;
    site.run(&[("z", copied_topics)]);
    site.clock.advance(1_000);
    let has_hint = |status: &Value| status["causes"].to_string().contains("could not be matched");
    until_json(&proxy, "/api/v1/status", has_hint).await;
    assert_eq!(site.deliveries().concat(), [""; 0]);
    proxy.stop().await;
}
