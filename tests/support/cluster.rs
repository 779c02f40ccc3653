//! A stock name server and its brokers. They keep their ports and stores across restarts.

mod broker;
mod broker_config;
mod jvm;
pub mod replicated;
mod requests;

use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde_json::Value;

pub use self::broker::Broker;
pub use self::jvm::{JVM_FLAGS, StockOptions, dir_variable, from_env, log_config, scratch_dir};
use self::requests::{cluster_info, consumer_ports};
pub use self::requests::{exchange, exchange_with_body, port_of, route};
use crate::child_guard::{ChildGuard, poll_until};
use crate::ports::ReservedPorts;
use crate::tls::CertFiles;

/// The name in routes of a cluster's only broker.
pub const BROKER_NAME: &str = "stock-broker";

/// How long a server may take to start or stop.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(180);

/// An index into [`Cluster::brokers`].
pub type BrokerIndex = usize;

/// The servers are killed on drop, or when the test process exits. The fields drop in this order.
pub struct Cluster {
    /// `127.0.0.1:port` of the name server.
    pub namesrv: String,
    pub brokers: Vec<Broker>,
    /// For the name server's next start, and for the brokers that are added.
    pub options: StockOptions,
    namesrv_process: Option<ChildGuard>,
    /// Those of the name server and of DLedger groups.
    ports: Vec<ReservedPorts>,
    /// An idle process, whose guard removes the stores even if the cluster is never dropped.
    dir: ChildGuard,
}

/// What the name server lists about one broker process.
#[derive(Debug, Clone, Copy)]
struct Registration {
    /// 0 for a master, and -1 for a DLedger member without a role.
    broker_id: i64,
    has_master: bool,
}

impl Cluster {
    /// Starts a name server without brokers.
    pub fn new(options: StockOptions) -> Self {
        let port = ReservedPorts::new(1);
        let idle = ["sleep", "infinity"].map(String::from);
        let mut cluster = Self {
            namesrv: port.address(),
            brokers: Vec::new(),
            options,
            namesrv_process: None,
            ports: vec![port],
            dir: ChildGuard::spawn(&idle, &[], scratch_dir("stock-cluster")),
        };
        cluster.start_namesrv();
        cluster
    }

    /// Starts a name server and one master of this release, and waits for its registration.
    pub fn start(release: &str) -> Self {
        Self::start_with(&StockOptions::new(release))
    }

    /// Like [`Cluster::start`], with ACL enabled. `accounts` is the content of `plain_acl.yml`.
    pub fn start_with_acl(release: &str, accounts: &str) -> Self {
        Self::start_with(&StockOptions::new(release).with_acl(accounts))
    }

    /// Like [`Cluster::start`], with a TLS certificate for both servers.
    pub fn start_with_tls(release: &str, cert_files: &CertFiles) -> Self {
        let flags = vec![
            "-Dtls.test.mode.enable=false".to_owned(),
            format!("-Dtls.server.certPath={}", cert_files.cert.display()),
            format!("-Dtls.server.keyPath={}", cert_files.key.display()),
        ];
        Self::start_with(&StockOptions { flags, has_tls: true, ..StockOptions::new(release) })
    }

    pub fn start_with(options: &StockOptions) -> Self {
        let mut cluster = Self::new(options.clone());
        cluster.start_master(BROKER_NAME);
        cluster
    }

    pub fn start_namesrv(&mut self) {
        let config = format!("listenPort={}\nbindAddress=127.0.0.1\n", self.ports[0].first);
        let class = "org.apache.rocketmq.namesrv.NamesrvStartup";
        let process = jvm::spawn(&self.options, class, &config);
        let describe = || format!("the name server to listen: {}", process.output_tail());
        poll_until(STARTUP_TIMEOUT, describe, || TcpStream::connect(&self.namesrv).ok());
        self.namesrv_process = Some(process);
    }

    pub fn kill_namesrv(&mut self) {
        self.namesrv_process = None;
    }

    /// Adds a broker with these further lines of `broker.conf`, without starting it.
    pub fn add_broker(&mut self, name: &str, settings: &str) -> BrokerIndex {
        self.brokers.push(Broker::new(name, self.options.clone(), settings, self.scratch()));
        self.brokers.len() - 1
    }

    /// Adds and starts a master that has only the default topics.
    pub fn start_master(&mut self, name: &str) -> BrokerIndex {
        let index = self.add_broker(name, "");
        self.start_brokers(&[index]);
        index
    }

    /// Returns once they are registered, and each of their names has a master.
    pub fn start_brokers(&mut self, indexes: &[BrokerIndex]) {
        for index in indexes {
            self.spawn_broker(*index);
        }
        for index in indexes {
            self.await_registration(*index);
        }
    }

    /// Kills the broker if it is running, and starts it without waiting.
    pub fn spawn_broker(&mut self, index: BrokerIndex) {
        self.brokers[index].spawn(&self.namesrv);
    }

    /// A graceful shutdown, as by `mqshutdown`.
    pub fn stop_broker(&mut self, index: BrokerIndex) {
        let broker = &self.brokers[index];
        broker.signal("TERM");
        // The store removes this file after its last flush.
        let marker = broker.store.join("abort");
        self.await_broker(index, "to shut down", |listed| listed.is_none() && !marker.exists());
        self.brokers[index].kill();
    }

    /// Waits until the name server lists the broker, and a master of its name.
    pub fn await_registration(&self, index: BrokerIndex) {
        self.await_broker(index, "to register", |listed| listed.is_some_and(|it| it.has_master));
    }

    /// Waits until the name server lists the broker as a master.
    pub fn await_master(&self, index: BrokerIndex) {
        let is_master = |it: Registration| it.broker_id == 0;
        self.await_broker(index, "to register as master", |listed| listed.is_some_and(is_master));
    }

    fn await_broker(
        &self,
        index: BrokerIndex,
        what: &str,
        is_done: impl Fn(Option<Registration>) -> bool,
    ) {
        let describe = || format!("{} {what}: {}", self.brokers[index].name, self.logs());
        let poll = || is_done(self.registrations()[index]).then_some(());
        poll_until(STARTUP_TIMEOUT, describe, poll);
    }

    /// Indexed like the brokers.
    fn registrations(&self) -> Vec<Option<Registration>> {
        let info = cluster_info(&self.namesrv).unwrap_or_default();
        self.brokers.iter().map(|broker| find_registration(&info, broker)).collect()
    }

    /// The address of the first broker.
    pub fn broker(&self) -> String {
        self.brokers[0].address()
    }

    /// The port of [`Cluster::broker`].
    pub fn broker_port(&self) -> u16 {
        self.brokers[0].port()
    }

    /// Whether a consumer of the group is registered with the first broker.
    pub fn has_consumer(&self, group: &str) -> bool {
        consumer_ports(&self.broker(), group).is_some_and(|ports| !ports.is_empty())
    }

    /// Creates a directory that is removed with the cluster.
    pub fn scratch(&self) -> PathBuf {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        self.directory(&format!("scratch-{}", NEXT.fetch_add(1, Ordering::Relaxed)))
    }

    /// Like [`Cluster::scratch`], with a name.
    pub fn directory(&self, name: &str) -> PathBuf {
        let directory = self.dir.dir().join(name);
        fs::create_dir_all(&directory).expect("the directory is created");
        directory
    }

    /// The end of the output and the logs of each running broker.
    pub fn logs(&self) -> String {
        self.brokers.iter().map(Broker::logs).collect()
    }
}

fn find_registration(info: &Value, broker: &Broker) -> Option<Registration> {
    let addresses = info["brokerAddrTable"][&broker.name]["brokerAddrs"].as_object()?;
    // By its port, because `brokerIP1` may be set.
    let is_own = |address: &Value| address.as_str().and_then(port_of) == Some(broker.port());
    let (id, _) = addresses.iter().find(|(_, address)| is_own(address))?;
    Some(Registration { broker_id: id.parse().ok()?, has_master: addresses.contains_key("0") })
}
