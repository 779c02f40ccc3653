//! One proxy of a pair, with its broker, relay and producer connection.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::TOPIC;
use super::interceptor::Interceptor;
use crate::backend::Backend;
use crate::child_guard::now_ms;
use crate::client::{Client, Transactions};
use crate::command::binary_under_test;
use crate::endpoint::Endpoint;
use crate::fault::FaultRelay;
use crate::http::Request;
use crate::model::Model;
use crate::process::{ProxyProcess, Settings};
use crate::proxy::{Timer, create_store};
use crate::scenario::Setup;
use crate::wire::Record;

pub(super) struct Node {
    /// Keeps its address while the proxy restarts. It has no target while the proxy is down,
    /// because another process may take the port.
    pub(super) relay: Arc<FaultRelay>,
    pub(super) interceptor: Interceptor,
    pub(super) process: ProxyProcess,
    pub(super) running: bool,
    pub(super) broker: Model,
    pub(super) client: Option<Client>,
    pub(super) transactions: Transactions,
    /// From each kill -9 until the next process was ready, in wall-clock milliseconds.
    pub(super) crashes: Vec<Range<i64>>,
    killed_ms: Option<i64>,
}

impl Node {
    pub(super) fn new(
        relay: FaultRelay,
        slave: &Model,
        configure: impl FnOnce(&mut Settings),
    ) -> Self {
        let broker = Model::start(Setup::default());
        broker.add_slave(slave);
        broker.create_topic(TOPIC);
        broker.create_topic(crate::timeouts::TOPIC);
        let mut settings = Settings::temporary(binary_under_test(crate::BINARY), broker.namesrv())
            .flags(&["--scrub-rate=0B"]);
        configure(&mut settings);
        create_store(&settings.data_dir, next_store());
        let process = ProxyProcess::start(settings);
        relay.set_target(Some(process.admin.clone()));
        Self {
            interceptor: Interceptor::install(&relay),
            relay: Arc::new(relay),
            process,
            running: true,
            broker,
            client: None,
            transactions: Transactions::default(),
            crashes: Vec::new(),
            killed_ms: None,
        }
    }

    /// Starts the proxy if it is down, on new ports.
    pub(super) fn start(&mut self) {
        if !self.running {
            self.process.settings.change_ports();
            self.process.start_again();
            self.relay.set_target(Some(self.process.admin.clone()));
            self.crashes.extend(self.killed_ms.take().map(|killed| killed..now_ms()));
            self.running = true;
        }
    }

    pub(super) fn kill(&mut self) {
        self.relay.set_target(None);
        self.process.kill();
        (self.running, self.client, self.killed_ms) = (false, None, Some(now_ms()));
    }

    /// Returns a function that kills the proxy from any thread. It is valid until [`Self::kill`]
    /// reaps the process.
    pub(super) fn killer(&self) -> impl Fn() + use<> {
        let pid = Pid::from_raw(self.process.pid().cast_signed()).unwrap();
        let relay = Arc::clone(&self.relay);
        move || {
            relay.set_target(None);
            kill_process(pid, Signal::KILL).unwrap();
        }
    }

    pub(super) fn stop_gracefully(&mut self) {
        self.client = None;
        self.process.stop();
        self.relay.set_target(None);
        self.running = false;
    }

    /// Restarts the proxy on an empty data directory.
    pub(super) fn replace_store(&mut self) {
        self.kill();
        std::fs::remove_dir_all(&self.process.settings.data_dir).unwrap();
        create_store(&self.process.settings.data_dir, next_store());
        self.start();
    }

    /// Reads `/api/v1/{path}` as a peer does, so that the response covers this proxy alone.
    pub(super) fn local(&self, path: &str) -> Option<Value> {
        let response = self.relay.forward(&Request::api("GET", path).local()).ok()?;
        (response.status == 200).then(|| response.json())
    }

    /// The messages that this proxy is responsible for delivering. `None` while it cannot tell.
    pub(super) fn owned(&self) -> Option<Vec<Timer>> {
        let listed = self.local("timers?limit=1000")?["messages"].take();
        let mut timers: Vec<Timer> = serde_json::from_value(listed).ok()?;
        timers.retain(|timer| timer.state != "in-doubt");
        Some(timers)
    }

    pub(super) fn in_doubt(&self) -> Option<u64> {
        Endpoint::of(&self.process).api("GET", "handoff", "").json()["inDoubt"].as_u64()
    }

    pub(super) fn delivered(&self) -> Vec<Record> {
        self.broker.read_topic(TOPIC)
    }
}

fn next_store() -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    // Larger numbers would put the first segment out of bounds.
    1 + COUNT.fetch_add(1, Ordering::Relaxed) % 2000
}
