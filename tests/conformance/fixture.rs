//! A stock cluster with the Java clients that use it.

use std::ops::Deref;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::acl;
use crate::child_guard::poll_until;
use crate::cluster::STARTUP_TIMEOUT;
use crate::command::Output;
use crate::driver::{Client, Driver, Producer, Send};
use crate::ports::ReservedPorts;
use crate::proxy::{self, Proxy};
use crate::stock::{PROBE_TOPIC, Plan, Stock};

/// A Java process whose commands run concurrently, so that many clusters can share it.
pub(crate) struct Java {
    driver: Driver,
    _home: TempDir,
}

impl Java {
    pub(crate) fn start() -> Self {
        let home = tempfile::Builder::new().prefix("conformance-java").tempdir().unwrap();
        let flags = &["-Ddriver.concurrent=true", "-Drocketmq.client.logLevel=ERROR"];
        let driver = Driver::start(home.path(), Client { flags, ..Client::JAVA_4_9_7 });
        Self { driver, _home: home }
    }
}

impl Deref for Java {
    type Target = Driver;

    fn deref(&self) -> &Driver {
        &self.driver
    }
}

/// Starts clients and proxies with the credentials that the cluster needs.
pub(crate) struct Fixture<'a> {
    pub(crate) java: &'a Java,
    pub(crate) stock: Stock,
}

impl<'a> Fixture<'a> {
    /// Returns once a direct send gets `SEND_OK`, which needs a leader and a connected slave.
    pub(crate) fn start(java: &'a Java, plan: Plan<'_>) -> Self {
        let fixture = Self { java, stock: Stock::start(plan) };
        let producer = fixture.producer(&fixture.stock.namesrv);
        let probe = || producer.send(&Send::new(PROBE_TOPIC, "probe").with("keys", PROBE_TOPIC));
        let describe = || format!("a direct send: {:?}\n{}", probe(), fixture.stock.logs());
        poll_until(STARTUP_TIMEOUT, describe, || probe().acknowledged.then_some(()));
        fixture
    }

    pub(crate) fn proxy(&self, flags: &[&str]) -> Proxy {
        Proxy::start(&self.stock.namesrv, self.stock.accounts.as_deref(), flags)
    }

    /// Runs `check` with these flags, for a proxy with free ports and an empty directory.
    pub(crate) fn check(&self, flags: &[&str]) -> Output {
        let dir = tempfile::tempdir().unwrap();
        let ports = ReservedPorts::new(2);
        let own_flags = [
            format!("--namesrv={}", self.stock.namesrv),
            format!("--data-dir={}", dir.path().display()),
            format!("--listen={}", ports.address()),
            format!("--admin=127.0.0.1:{}", ports.first + 1),
        ];
        let mut arguments = vec!["check", "--broker-ports=0", "--min-free=0B"];
        arguments.extend((!flags.contains(&"--journal")).then_some("--journal=false"));
        arguments.extend(own_flags.iter().map(String::as_str));
        arguments.extend(flags);
        proxy::run(&arguments)
    }

    /// A producer in a group of its own, which can also send transactions, but creates no topics.
    pub(crate) fn producer(&self, namesrv: &str) -> Producer<'a> {
        let mut options = self.credentials();
        options["transactions"] = json!(true);
        options["timeoutMs"] = json!(20_000);
        // After a slow route request, a client would otherwise guess the queues from `TBW102`.
        options["createTopicKey"] = json!("NoTemplate");
        // A broker checks back only after a heartbeat.
        options["heartbeatMs"] = json!(1_000);
        Producer::start_with(self.java, namesrv, &options)
    }

    /// Runs a driver command with the clients' credentials, and returns its reply.
    pub(crate) fn call(&self, command: &Value) -> Value {
        let mut signed = self.credentials();
        signed.as_object_mut().unwrap().extend(command.as_object().unwrap().clone());
        self.java.finish(self.java.begin(&signed))
    }

    /// Stops the admin client and the consumer that commands have started for an address.
    pub(crate) fn disconnect(&self, namesrv: &str) {
        self.java.begin(&json!({ "cmd": "admin.stop", "namesrv": namesrv }));
    }

    fn credentials(&self) -> Value {
        if self.stock.accounts.is_some() { acl::client_credentials() } else { json!({}) }
    }
}

impl Drop for Fixture<'_> {
    fn drop(&mut self) {
        self.disconnect(&self.stock.namesrv);
    }
}
