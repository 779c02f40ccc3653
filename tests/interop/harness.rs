//! The shared cluster and Java driver, used by one test at a time, and common assertions.

use std::ops::Deref;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use serde_json::json;

use crate::child_guard::{now_ms, poll_until};
use crate::cluster::{BROKER_NAME, Cluster, StockOptions, route};
use crate::driver::{Client, Consumer, Driver, Message, Producer, Sent};
use crate::process::ProxyProcess;
use crate::proxy::{proxy_settings, start_proxy};

/// How long to wait for a message after its due time. Not a performance target. It must exceed the
/// 30 s heartbeat interval: if a 5.x consumer's first two heartbeats race, it may receive nothing
/// until the next one ("the subscription is not latest").
pub(crate) const RECEIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// The region id in send responses, from both the broker and the proxy.
pub(crate) const REGION: &str = "test-region";

/// A cluster and a Java driver. The shared instance lives for the whole test run.
pub(crate) struct Harness {
    pub(crate) cluster: Cluster,
    pub(crate) driver: Driver,
}

/// Exclusive access to the shared harness.
pub(crate) struct HarnessGuard {
    harness: &'static Harness,
    _lock: MutexGuard<'static, ()>,
}

/// Waits for exclusive access to the shared harness, and starts it on first use.
pub(crate) fn lock() -> HarnessGuard {
    static HARNESS: OnceLock<Harness> = OnceLock::new();
    static LOCK: Mutex<()> = Mutex::new(());
    // Ignore poisoning: each test creates its own topics, so a failure cannot affect the next test.
    let guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let start =
        || Harness::start_with(StockOptions { has_tls: true, ..StockOptions::new("4.9.7") });
    HarnessGuard { harness: HARNESS.get_or_init(start), _lock: guard }
}

impl HarnessGuard {
    /// Returns a reference that outlives the guard, for a test that unlocks during a long wait.
    pub(crate) fn shared(&self) -> &'static Harness {
        self.harness
    }
}

impl Deref for HarnessGuard {
    type Target = Harness;

    fn deref(&self) -> &Harness {
        self.harness
    }
}

/// Waits until the proxy serves routes. The first one waits for the disk, and after 3 s a producer
/// guesses its queues from `TBW102`.
fn with_routes(proxy: ProxyProcess) -> ProxyProcess {
    let first_route = || route(&proxy.namesrv, "TBW102").filter(|it| it.contains(BROKER_NAME));
    poll_until(RECEIVE_TIMEOUT, || "the proxy's first route".into(), first_route);
    proxy
}

impl Harness {
    /// Starts a new harness with the given broker version.
    pub(crate) fn start(broker: &str) -> Harness {
        Harness::start_with(StockOptions::new(broker))
    }

    fn start_with(mut options: StockOptions) -> Harness {
        // Tests check that SQL filters work, and that a hold's response has the broker's region.
        options.settings += &format!("enablePropertyFilter=true\nregionId={REGION}\n");
        Harness::new(Cluster::start_with(&options))
    }

    pub(crate) fn new(cluster: Cluster) -> Harness {
        let driver = Driver::start(&cluster.scratch(), Client::JAVA_4_9_7);
        Harness { cluster, driver }
    }

    /// Starts a separate driver, for another client version or other JVM flags.
    pub(crate) fn driver(&self, client: Client) -> Driver {
        Driver::start(&self.cluster.scratch(), client)
    }

    /// Starts a proxy without a journal in front of the cluster.
    pub(crate) fn proxy(&self) -> ProxyProcess {
        with_routes(start_proxy(&self.cluster.namesrv, &[]))
    }

    /// Starts a proxy that has a journal, as by default.
    pub(crate) fn default_proxy(&self) -> ProxyProcess {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        // Tests reuse ports, so the default name would recover an earlier test's messages.
        let name = format!("--name=test-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let mut settings = proxy_settings(&self.cluster.namesrv);
        settings.has_default_journal = true;
        with_routes(ProxyProcess::start(settings.flags(&[&name, "--journal-wait=2500ms"])))
    }

    /// Creates a uniquely named topic and waits for its route.
    pub(crate) fn topic(&self, name: &str, queues: u32) -> String {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        let topic = format!("{name}-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        self.driver.call_ok(&json!({
            "cmd": "topic.create", "namesrv": self.cluster.namesrv, "topic": topic, "queues": queues,
        }));
        topic
    }

    /// Starts a producer that uses `namesrv`.
    pub(crate) fn producer(&self, namesrv: &str) -> Producer<'_> {
        Producer::start(&self.driver, namesrv)
    }

    /// Starts a consumer that bypasses the proxy.
    pub(crate) fn direct_consumer(&self, topic: &str) -> Consumer<'_> {
        Consumer::start(&self.driver, &self.cluster.namesrv, topic)
    }

    /// The max offset of a queue, queried directly from the broker.
    pub(crate) fn max_offset(&self, topic: &str, queue: u32) -> i64 {
        let reply = self.driver.call_ok(&json!({
            "cmd": "offset.max", "namesrv": self.cluster.namesrv, "broker": BROKER_NAME,
            "topic": topic, "queue": queue,
        }));
        reply["offset"].as_i64().expect("an offset")
    }

    /// The number of messages that the broker has stored in a topic, including duplicates.
    pub(crate) fn stored_count(&self, topic: &str, queues: u32) -> i64 {
        (0..queues).map(|queue| self.max_offset(topic, queue)).sum()
    }

    /// Queries the broker's index by unique key.
    pub(crate) fn query_unique(&self, topic: &str, key: &str) -> Vec<Message> {
        self.query("query.unique", topic, key)
    }

    /// Queries the broker's index by message key.
    pub(crate) fn query_key(&self, topic: &str, key: &str) -> Vec<Message> {
        self.query("query.key", topic, key)
    }

    fn query(&self, command: &str, topic: &str, key: &str) -> Vec<Message> {
        let reply = self.driver.call_ok(&json!({
            "cmd": command, "namesrv": self.cluster.namesrv, "topic": topic, "key": key,
        }));
        serde_json::from_value(reply["messages"].clone()).expect("messages")
    }
}

/// Returns the message with this body. Panics unless there is exactly one.
pub(crate) fn find<'a>(messages: &'a [Message], body: &str) -> &'a Message {
    let mut with_body = messages.iter().filter(|message| message.body.as_deref() == Some(body));
    let found = with_body.next().unwrap_or_else(|| panic!("no message {body:?}"));
    assert_eq!(with_body.count(), 0, "{body:?} was received more than once");
    found
}

/// The range that contains a message's due time. For a relative delay, a test cannot know exactly
/// when the proxy received the send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DueWindow {
    pub(crate) earliest_ms: i64,
    pub(crate) latest_ms: i64,
}

impl DueWindow {
    /// An absolute time.
    pub(crate) fn at(ms: i64) -> DueWindow {
        DueWindow { earliest_ms: ms, latest_ms: ms }
    }

    /// A delay relative to the arrival at the proxy, which is between the send and its response.
    pub(crate) fn after(sent: &Sent, delay_ms: i64) -> DueWindow {
        // A one-way send returns before it arrives.
        let latest_ms = if sent.acknowledged { sent.answered_ms + delay_ms } else { i64::MAX };
        DueWindow { earliest_ms: sent.sent_ms + delay_ms, latest_ms }
    }

    /// Asserts that the broker did not store the message early, and that a due time which the
    /// proxy has added to it is in the window. Lateness depends on the machine.
    pub(crate) fn check(self, message: &Message) {
        let early = self.earliest_ms - message.store_timestamp;
        assert!(early <= 0, "{:?} was stored {early} ms early: {message:?}", message.body);
        if let Some(due_ms) = message.properties.get("DUE_TIMESTAMP") {
            let due_ms: i64 = due_ms.parse().expect("a timestamp");
            let window = self.earliest_ms..=self.latest_ms;
            assert!(window.contains(&due_ms), "not due in {window:?}: {message:?}");
        }
    }

    /// The time remaining until the message is due, plus [`RECEIVE_TIMEOUT`].
    pub(crate) fn timeout(self) -> Duration {
        let ahead = u64::try_from(self.earliest_ms - now_ms()).unwrap_or(0);
        Duration::from_millis(ahead) + RECEIVE_TIMEOUT
    }
}

/// Asserts that the send was held: its id names a proxy port and has offset bit 62 set, which no
/// commit log offset reaches.
pub(crate) fn assert_held(sent: &Sent, proxy: &ProxyProcess) {
    let result = sent.result();
    let port = crate::cluster::port_of(&result.offset_id.address);
    assert!(
        port.is_some_and(|port| proxy.settings.has_broker_port(port)),
        "not a proxy port: {sent:?}"
    );
    assert_ne!(result.offset_id.offset & (1 << 62), 0, "bit 62 is not set: {sent:?}");
    assert_eq!(result.offset_msg_id.len(), 32, "{sent:?}");
    assert_eq!(result.queue_offset, 0, "{sent:?}");
}

/// Like [`assert_held`], for an absolute time. A send that arrives after that time is relayed.
pub(crate) fn assert_held_until(sent: &Sent, proxy: &ProxyProcess, due_ms: i64) {
    if sent.answered_ms < due_ms {
        assert_held(sent, proxy);
    }
}

/// Asserts that the send was relayed: its id has the broker's address and a commit log offset.
pub(crate) fn assert_relayed(sent: &Sent, cluster: &Cluster) {
    let result = sent.result();
    assert_eq!(result.offset_id.address, cluster.broker(), "{sent:?}");
    assert_eq!(result.offset_id.offset & (1 << 62), 0, "{sent:?}");
}
