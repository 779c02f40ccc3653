//! Controls the Java process that runs the stock clients: sends commands, and collects replies and
//! consumed messages. The protocol is documented in tests/clients/java/src/driver/Driver.java.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::child_guard::append_to;
use crate::cluster::{JVM_FLAGS, dir_variable, from_env, log_config};

const REPLY_TIMEOUT: Duration = Duration::from_secs(180);
/// The default in `Timeouts.java`.
pub const SEND_TIMEOUT_MS: i64 = 60_000;

/// A stock Java client version and its JVM flags.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    pub version: &'static str,
    pub flags: &'static [&'static str],
}

impl Client {
    pub const JAVA_4_3_0: Client = Client { version: "4.3.0", flags: &[] };
    pub const JAVA_4_9_7: Client = Client { version: "4.9.7", flags: &[] };
    /// Uses binary headers.
    pub const JAVA_4_9_7_BINARY: Client =
        Client { version: "4.9.7", flags: &["-Drocketmq.serialize.type=ROCKETMQ"] };
    /// Rebalances every 2 s instead of every 20 s.
    pub const JAVA_4_9_7_EAGER: Client =
        Client { version: "4.9.7", flags: &["-Drocketmq.client.rebalance.waitInterval=2000"] };
    pub const JAVA_5_3_3: Client = Client { version: "5.3.3", flags: &[] };
}

/// A Java driver process. It exits when its stdin closes, so it never outlives the test process.
pub struct Driver {
    stdin: Mutex<ChildStdin>,
    output: Arc<DriverOutput>,
    next_id: AtomicU64,
    process: Child,
}

/// The output received from the driver so far.
#[derive(Default)]
struct DriverOutput {
    state: Mutex<OutputState>,
    changed: Condvar,
}

#[derive(Default)]
struct OutputState {
    replies: HashMap<u64, Value>,
    messages: HashMap<String, Vec<Message>>,
    exited: bool,
}

/// A consumed message. Times are wall-clock milliseconds.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Message {
    pub topic: String,
    pub queue_id: i32,
    pub queue_offset: i64,
    pub msg_id: String,
    pub uniq_key: String,
    pub offset_msg_id: String,
    pub transaction_id: Option<String>,
    pub born_timestamp: i64,
    pub store_timestamp: i64,
    /// When the consumer received it; absent in query results.
    pub arrived_ms: Option<i64>,
    pub reconsume_times: i32,
    pub flag: i32,
    pub sys_flag: i32,
    pub body_length: usize,
    pub body_sha256: String,
    /// The body, if it is short and valid UTF-8.
    pub body: Option<String>,
    pub properties: BTreeMap<String, String>,
}

/// The outcome of a send. `result` is present on success, except for one-way sends.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Sent {
    pub ok: bool,
    /// Whether the status was `SEND_OK`. A transaction has no other part of a `result`.
    #[serde(default)]
    pub acknowledged: bool,
    pub exception: Option<String>,
    pub code: Option<i32>,
    pub text: Option<String>,
    /// The text of the innermost exception, which has the remark of a rejected transaction.
    #[allow(dead_code, reason = "read by the conformance suite")]
    pub cause: Option<String>,
    /// Wall-clock milliseconds just before the send; `answered_ms` is taken just after it returns.
    pub sent_ms: i64,
    pub answered_ms: i64,
    /// The id assigned by the client library, even if the send failed.
    pub uniq_key: Option<String>,
    /// The reply body, in request-reply mode.
    pub reply: Option<String>,
    #[serde(flatten)]
    pub result: Option<SendResult>,
}

/// The client library's `SendResult`.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SendResult {
    pub send_status: String,
    pub msg_id: String,
    pub offset_msg_id: String,
    pub offset_id: OffsetId,
    pub broker_name: String,
    pub queue_id: i32,
    pub queue_offset: i64,
    pub region_id: Option<String>,
    pub trace_on: bool,
    /// Available in clients since 5.3.2.
    pub recall_handle: Option<String>,
}

/// An offsetMsgId, decoded by the client library.
#[derive(Clone, Debug, Deserialize)]
pub struct OffsetId {
    pub address: String,
    pub offset: i64,
}

impl Sent {
    /// Returns the result. Panics if the send failed or was one-way.
    pub fn result(&self) -> &SendResult {
        self.result.as_ref().unwrap_or_else(|| panic!("the send has no result: {self:?}"))
    }
}

impl Driver {
    /// Starts a driver that keeps client logs and state in `home`.
    pub fn start(home: &Path, client: Client) -> Driver {
        // mqadmin requires this logging configuration.
        fs::create_dir_all(home.join("conf")).expect("the conf directory is created");
        fs::write(home.join("conf/logback_tools.xml"), log_config(&home.join("tools.log")))
            .expect("logback file is written");
        let jars = from_env(&dir_variable("JARS", client.version));
        let classes = from_env(&dir_variable("CLASSES", client.version));
        let mut process = Command::new("java")
            .args(JVM_FLAGS)
            .arg(format!("-Dcom.rocketmq.remoting.client.connect.timeout={SEND_TIMEOUT_MS}"))
            .args(client.flags)
            .env("ROCKETMQ_HOME", home)
            .arg(format!("-Duser.home={}", home.display()))
            .arg("-cp")
            .arg(format!("{}:{}/*", classes.display(), jars.display()))
            .arg("driver.Driver")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(append_to(&home.join("stderr.log")))
            .spawn()
            .expect("java starts");
        let stdin = process.stdin.take().expect("stdin is piped");
        let stdout = process.stdout.take().expect("stdout is piped");
        let output = Arc::new(DriverOutput::default());
        std::thread::spawn({
            let output = Arc::clone(&output);
            move || output.read_lines(stdout)
        });
        Driver { stdin: Mutex::new(stdin), output, next_id: AtomicU64::new(1), process }
    }

    /// Runs a command and asserts that it succeeds.
    pub fn call_ok(&self, command: &Value) -> Value {
        let reply = self.finish(self.begin(command));
        assert_eq!(reply["ok"], json!(true), "{command} failed: {reply}");
        reply
    }

    /// Sends a command without waiting. Pass the returned id to [`Driver::finish`].
    pub fn begin(&self, command: &Value) -> u64 {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut line = command.clone();
        line["id"] = json!(id);
        let mut stdin = self.stdin.lock().unwrap_or_else(PoisonError::into_inner);
        writeln!(stdin, "{line}").expect("the driver is running");
        id
    }

    /// Waits for the reply to command `id`.
    pub fn finish(&self, id: u64) -> Value {
        let describe = || format!("no reply to command {id}");
        self.output.wait(REPLY_TIMEOUT, describe, |state| state.replies.remove(&id))
    }

    /// Waits until `consumer` has received at least `count` messages, and returns all of them.
    pub fn messages(&self, consumer: &str, count: usize, timeout: Duration) -> Vec<Message> {
        let describe = || {
            let so_far = self.received(consumer);
            let bodies: Vec<_> =
                so_far.iter().filter_map(|message| message.body.as_deref()).collect();
            format!("{consumer} received {} of {count} messages: {bodies:?}", so_far.len())
        };
        self.output.wait(timeout, describe, |state| {
            state.messages.get(consumer).filter(|messages| messages.len() >= count).cloned()
        })
    }

    /// Waits, because a client that outlives its proxy may block the driver until a timeout.
    fn stop_client(&self, command: &str, name: &str) {
        let id = self.begin(&json!({"cmd": command, "name": name}));
        if !std::thread::panicking() {
            self.finish(id);
        }
    }

    fn received(&self, consumer: &str) -> Vec<Message> {
        self.output.state().messages.get(consumer).cloned().unwrap_or_default()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Err(e) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("cannot stop the driver: {e}");
        }
    }
}

impl DriverOutput {
    fn read_lines(&self, stdout: ChildStdout) {
        for line in BufReader::new(stdout).lines() {
            let Ok(line) = line else { break };
            let value: Value = serde_json::from_str(&line)
                .unwrap_or_else(|e| panic!("the driver printed invalid JSON ({e}): {line}"));
            self.record(value);
            self.changed.notify_all();
        }
        self.state().exited = true;
        self.changed.notify_all();
    }

    fn record(&self, value: Value) {
        if let Some(id) = value["id"].as_u64() {
            self.state().replies.insert(id, value);
            return;
        }
        let consumer = value["consumer"].as_str().expect("an event names its consumer").to_owned();
        let message = serde_json::from_value(value.clone())
            .unwrap_or_else(|e| panic!("invalid message event ({e}): {value}"));
        self.state().messages.entry(consumer).or_default().push(message);
    }

    fn wait<T>(
        &self,
        timeout: Duration,
        describe: impl Fn() -> String,
        mut ready: impl FnMut(&mut OutputState) -> Option<T>,
    ) -> T {
        let deadline = Instant::now() + timeout;
        let mut state = self.state();
        loop {
            if let Some(value) = ready(&mut state) {
                return value;
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() || state.exited {
                let exited = state.exited;
                drop(state);
                panic!("{} (driver exited: {exited}, timeout: {timeout:?})", describe());
            }
            state = self
                .changed
                .wait_timeout(state, remaining)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
        }
    }

    fn state(&self) -> MutexGuard<'_, OutputState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === Clients ===

/// A producer in the driver, stopped on drop.
pub struct Producer<'a> {
    driver: &'a Driver,
    name: String,
}

impl<'a> Producer<'a> {
    /// A producer without retries, so that each send is one frame.
    pub fn start(driver: &'a Driver, namesrv: &str) -> Producer<'a> {
        Producer::start_with(driver, namesrv, &json!({}))
    }

    /// Like [`Producer::start`], with extra `producer.start` fields such as createTopicKey or vip.
    pub fn start_with(driver: &'a Driver, namesrv: &str, extra: &Value) -> Producer<'a> {
        let name = unique_name("producer");
        let mut command = extra.clone();
        command["cmd"] = json!("producer.start");
        command["name"] = json!(name);
        command["namesrv"] = json!(namesrv);
        driver.call_ok(&command);
        Producer { driver, name }
    }

    /// The producer group.
    pub fn group(&self) -> String {
        format!("producers-{}", self.name)
    }

    /// Starts threads that send continuously and retry each message until it succeeds.
    pub fn start_load(&self, threads: u32, send: &Send) -> Load<'_> {
        let mut command = send.0.clone();
        command.insert("cmd".into(), json!("load.start"));
        command.insert("producer".into(), json!(self.name));
        command.insert("threads".into(), json!(threads));
        self.driver.call_ok(&Value::Object(command));
        Load(self)
    }

    /// Sends and waits for success or failure.
    pub fn send(&self, send: &Send) -> Sent {
        self.finish(self.begin(send))
    }

    /// Recalls a held message by its handle.
    pub fn recall(&self, topic: &str, handle: &str) -> Value {
        let command = json!({
            "cmd": "recall", "producer": self.name, "topic": topic, "handle": handle,
        });
        self.driver.finish(self.driver.begin(&command))
    }

    /// Sends and asserts success.
    pub fn must_send(&self, send: &Send) -> Sent {
        let sent = self.send(send);
        assert!(sent.ok, "{:?} failed: {sent:?}", send.0);
        sent
    }

    /// Starts a send without waiting. Pass the returned id to [`Producer::finish`].
    pub fn begin(&self, send: &Send) -> u64 {
        let mut command = send.0.clone();
        command.insert("cmd".into(), json!("send"));
        command.insert("producer".into(), json!(self.name));
        self.driver.begin(&Value::Object(command))
    }

    /// Waits for the outcome of send `id`.
    pub fn finish(&self, id: u64) -> Sent {
        let reply = self.driver.finish(id);
        serde_json::from_value(reply.clone()).unwrap_or_else(|e| panic!("{e}: {reply}"))
    }
}

impl Drop for Producer<'_> {
    fn drop(&mut self) {
        self.driver.stop_client("producer.stop", &self.name);
    }
}

/// A running load generator.
pub struct Load<'a>(&'a Producer<'a>);

/// The statistics of a finished [`Load`].
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LoadStats {
    /// Number of messages sent. Each one eventually succeeded.
    pub sent: i64,
    /// Number of failed attempts.
    pub failed: i64,
    pub slowest_ms: i64,
    /// The outcome of the slowest attempt.
    pub slowest: String,
}

impl Load<'_> {
    /// Stops after each thread has sent its current message.
    pub fn stop(self) -> LoadStats {
        let reply = self.0.driver.call_ok(&json!({"cmd": "load.stop", "producer": self.0.name}));
        serde_json::from_value(reply.clone()).unwrap_or_else(|e| panic!("{e}: {reply}"))
    }
}

/// A push consumer in the driver, stopped on drop.
pub struct Consumer<'a> {
    driver: &'a Driver,
    name: String,
}

impl<'a> Consumer<'a> {
    /// Starts consuming from the first offset. Returns once queues are assigned.
    pub fn start(driver: &'a Driver, namesrv: &str, topic: &str) -> Consumer<'a> {
        Consumer::start_with(driver, namesrv, topic, &json!({}))
    }

    /// Like [`Consumer::start`], with extra `consumer.start` fields, for example the filter
    /// `{"expression": "A || B"}` or `{"sql": "k = 'v'"}`.
    pub fn start_with(
        driver: &'a Driver,
        namesrv: &str,
        topic: &str,
        extra: &Value,
    ) -> Consumer<'a> {
        let name = unique_name("consumer");
        let mut command = extra.clone();
        command["cmd"] = json!("consumer.start");
        command["name"] = json!(name);
        command["namesrv"] = json!(namesrv);
        command["topic"] = json!(topic);
        driver.call_ok(&command);
        Consumer { driver, name }
    }

    /// The consumer group.
    pub fn group(&self) -> String {
        format!("consumers-{}", self.name)
    }

    /// The messages received so far.
    pub fn received(&self) -> Vec<Message> {
        self.driver.received(&self.name)
    }

    /// Waits for at least `count` messages, and returns all that were received.
    pub fn messages(&self, count: usize, timeout: Duration) -> Vec<Message> {
        self.driver.messages(&self.name, count, timeout)
    }
}

impl Drop for Consumer<'_> {
    fn drop(&mut self) {
        self.driver.stop_client("consumer.stop", &self.name);
    }
}

fn unique_name(prefix: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    format!("{prefix}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// A builder for the driver's `send` command.
#[derive(Clone, Debug)]
pub struct Send(Map<String, Value>);

impl Send {
    /// A synchronous send with a text body.
    pub fn new(topic: &str, body: &str) -> Send {
        Send(Map::new()).with("topic", topic).with("body", body)
    }

    /// Sets a command field: mode, key, tags, keys, bodySize, flag, wait, delayLevel or timeoutMs.
    pub fn with(mut self, field: &str, value: impl Into<Value>) -> Send {
        self.0.insert(field.into(), value.into());
        self
    }

    /// Combines `sends` into one batch.
    pub fn batch(sends: &[Send]) -> Send {
        let all = sends.iter().map(|send| Value::Object(send.0.clone()));
        Send(Map::new()).with("batch", all.collect::<Vec<_>>())
    }

    /// Requests a delay. `kind` is the name of a `Message` setter or of a raw property.
    pub fn with_delay(self, kind: &str, value: &str) -> Send {
        if !kind.starts_with("set") {
            return self.property(kind, value);
        }
        let value: i64 = value.parse().expect("setters take numbers");
        if kind == "setDelayTimeLevel" {
            return self.with("delayLevel", value);
        }
        // The driver calls these by reflection, because older clients lack them.
        self.with("setters", json!({ kind: value }))
    }

    /// Sets a raw message property.
    pub fn property(mut self, name: &str, value: impl ToString) -> Send {
        let properties = self.0.entry("properties").or_insert_with(|| json!({}));
        properties[name] = json!(value.to_string());
        self
    }
}
