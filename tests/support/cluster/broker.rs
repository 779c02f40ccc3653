//! One broker process of a stock cluster: a master, a slave or a member of a DLedger group.

use std::fs;
use std::path::PathBuf;

use serde_json::{Map, json};

use super::jvm::{self, ACCOUNTS_FILE, StockOptions};
use crate::child_guard::{ChildGuard, tail};
use crate::ports::ReservedPorts;

/// A change to a public field takes effect at the next start.
pub struct Broker {
    pub name: String,
    pub options: StockOptions,
    /// Lines of `broker.conf` that follow those of `options`. The last value of a setting applies.
    pub settings: String,
    pub store: PathBuf,
    process: Option<ChildGuard>,
    /// A broker also listens two ports below its own (VIP channel) and one above (replication).
    ports: ReservedPorts,
}

impl Broker {
    pub(super) fn new(name: &str, options: StockOptions, settings: &str, store: PathBuf) -> Self {
        Self {
            name: name.to_owned(),
            options,
            settings: format!("{settings}\n"),
            store,
            process: None,
            ports: ReservedPorts::new(4),
        }
    }

    pub fn port(&self) -> u16 {
        self.ports.first + 2
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port())
    }

    /// Gives the broker its topics, by name and number of queues, before it starts. That saves
    /// waiting for registrations, and for followers to copy them.
    pub fn write_topics<'a>(&self, topics: impl IntoIterator<Item = (&'a str, usize)>) {
        let mut table = Map::new();
        for (name, queues) in topics {
            let config = json!({
                "topicName": name, "perm": 6, "readQueueNums": queues, "writeQueueNums": queues,
            });
            table.insert(name.to_owned(), config);
        }
        let dir = self.store.join("config");
        fs::create_dir_all(&dir).expect("the config directory is created");
        let text = json!({ "topicConfigTable": table }).to_string();
        fs::write(dir.join("topics.json"), text).expect("topics.json is written");
    }

    pub(super) fn spawn(&mut self, namesrv: &str) {
        self.kill();
        let Self { name, options, settings, .. } = &*self;
        let config = format!(
            "brokerClusterName=stock\nbrokerName={name}\nbrokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\n\
             listenPort={listen}\nhaListenPort={replication}\nnamesrvAddr={namesrv}\n\
             storePathRootDir={store}\nstorePathCommitLog={store}/commitlog\n{common}\n{settings}\n",
            listen = self.port(),
            replication = self.port() + 1,
            store = self.store.display(),
            common = options.settings,
        );
        let class = "org.apache.rocketmq.broker.BrokerStartup";
        self.process = Some(jvm::spawn(options, class, &config));
    }

    /// Kills the process with SIGKILL. The store remains.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends the process a signal, such as `STOP`.
    pub fn signal(&self, name: &str) {
        self.process.as_ref().expect("the broker is running").signal(name);
    }

    /// Replaces `plain_acl.yml`, which a running broker reloads.
    pub fn set_accounts(&mut self, accounts: &str) {
        self.options.accounts = Some(accounts.to_owned());
        if let Some(process) = &self.process {
            fs::write(process.dir().join(ACCOUNTS_FILE), accounts).expect("the file is written");
        }
    }

    /// The end of the output and the logs. Empty if the broker is down.
    pub(super) fn logs(&self) -> String {
        let Some(process) = &self.process else { return String::new() };
        let files = ["output.log", "broker.log", "server.log"];
        let tails = files.map(|name| tail(&process.dir().join(name), 3_000));
        format!("=== {} at {} ===\n{}", self.name, self.address(), tails.concat())
    }
}
