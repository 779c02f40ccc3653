//! A stock name server and broker of any release and mode.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::acl;
use crate::child_guard::{ChildGuard, poll_until, tail};
use crate::cluster::broker_config::{
    BrokerPorts, LONG_TIMEOUTS, QUICK_CHECK_BACKS, identity, store_paths,
};
use crate::cluster::{
    BROKER_NAME, StockOptions, exchange, route, scratch_dir, start_broker, start_namesrv,
    start_stock, write_topics,
};
use crate::combination::{Combination, Mode};
use crate::ports::ReservedPorts;
use crate::timeout;

pub(crate) const STARTUP_TIMEOUT: Duration = Duration::from_secs(120);

/// A topic that every broker has, for sends that test whether it is ready.
pub(crate) const PROBE_TOPIC: &str = "Probe";
/// A broker that created this for the consumer would register anew, which undoes `wipeWritePerm`.
const READERS_RETRY_TOPIC: &str = "%RETRY%readers";
/// The name of a proxy with a journal, and its topic.
pub(crate) const JOURNAL_NAME: &str = "a";
pub(crate) const JOURNAL_TOPIC: &str = "RTP_JOURNAL_a";

/// Some faults of brokers need concurrent writes. Before 4.9.1, the default is one thread and a
/// spin lock, on which 16 threads would waste a small machine.
const SEND_THREADS: &str = "sendMessageThreadPoolNums=16\nuseReentrantLockWhenPutMessage=true\n";

/// Without this, a 5.x `SYNC_MASTER` does not wait for its slave.
const TWO_REPLICAS: &str = "totalReplicas=2\ninSyncReplicas=2\n";

/// What to start.
#[derive(Clone, Copy)]
pub(crate) struct Plan<'a> {
    pub(crate) combination: Combination,
    /// The broker's name.
    pub(crate) name: &'a str,
    /// Names and numbers of queues.
    pub(crate) topics: &'a [(&'a str, usize)],
    /// Further lines of `broker.conf`, which take precedence.
    pub(crate) settings: &'a str,
}

/// The running servers, killed on drop.
pub(crate) struct Stock {
    pub(crate) combination: Combination,
    pub(crate) namesrv: String,
    /// The content of `plain_acl.yml`, in the ACL mode.
    pub(crate) accounts: Option<String>,
    topics: Vec<(String, usize)>,
    /// The master first.
    brokers: Vec<Broker>,
    /// Its directory holds the brokers' stores, so that they survive restarts.
    namesrv_process: ChildGuard,
    dledger_port: ReservedPorts,
}

struct Broker {
    ports: BrokerPorts,
    config: PathBuf,
    process: Option<ChildGuard>,
}

impl Stock {
    /// Returns once the master is registered. A slave may connect later.
    pub(crate) fn start(plan: Plan<'_>) -> Self {
        let combination = plan.combination;
        let (namesrv, namesrv_process) = start_namesrv(&options(combination));
        let mut names: Vec<_> = plan.topics.iter().map(|&(name, _)| name).collect();
        names.extend([PROBE_TOPIC, JOURNAL_TOPIC]);
        let topics = plan.topics.iter().chain(&[(PROBE_TOPIC, 1), (READERS_RETRY_TOPIC, 1)]);
        let mut stock = Self {
            combination,
            namesrv,
            accounts: (combination.mode == Mode::Acl).then(|| acl::accounts(&names)),
            topics: topics.map(|&(name, queues)| (name.to_owned(), queues)).collect(),
            brokers: Vec::new(),
            namesrv_process,
            dledger_port: ReservedPorts::new(1),
        };
        let settings = master_settings(combination, &stock.dledger_port) + plan.settings;
        stock.add_broker(plan.name, &settings);
        stock.await_master(plan.name);
        if combination.mode == Mode::Sync {
            stock.add_broker(plan.name, &format!("brokerId=1\nbrokerRole=SLAVE\n{TWO_REPLICAS}"));
        }
        stock
    }

    /// The master's address.
    pub(crate) fn broker(&self) -> String {
        self.brokers[0].ports.address()
    }

    /// The version code in the header of the master's responses.
    pub(crate) fn version_code(&self) -> i64 {
        const GET_BROKER_CONFIG: u16 = 26;
        let ask = || exchange(&self.broker(), GET_BROKER_CONFIG, "{}")?.0["version"].as_i64();
        poll_until(timeout(), || "the broker's version code".into(), ask)
    }

    /// Kills the master, and starts it at the same address with further settings.
    pub(crate) fn restart(&mut self, settings: &str) {
        let master = &mut self.brokers[0];
        master.process = None;
        let text = fs::read_to_string(&master.config).unwrap();
        fs::write(&master.config, format!("{text}\n{settings}\n")).unwrap();
        self.spawn(0);
    }

    pub(crate) fn kill_slave(&mut self) {
        self.brokers[1].process = None;
    }

    /// Kills the master, and starts its slave with these settings in its place.
    pub(crate) fn promote_slave(&mut self, settings: &str) {
        self.brokers[0].process = None;
        self.brokers.swap(0, 1);
        self.restart(&format!("brokerId=0\n{settings}"));
    }

    /// Starts another master, which has no topics of the plan. Dropping the guard kills it.
    pub(crate) fn add_empty_master(&self, name: &str) -> (String, ChildGuard) {
        start_broker(&options(self.combination), &self.namesrv, name)
    }

    /// Sends a signal to the master.
    pub(crate) fn signal(&self, name: &str) {
        self.brokers[0].process.as_ref().unwrap().signal(name);
    }

    pub(crate) fn kill_namesrv(&self) {
        self.namesrv_process.signal("KILL");
    }

    /// Waits until the slave has what the master has now in the first queue of the topic.
    pub(crate) fn await_slave_copy(&self, topic: &str) {
        const GET_MAX_OFFSET: u16 = 30;
        let fields = format!(r#"{{"topic":"{topic}","queueId":"0"}}"#);
        let offset_at = |broker: &Broker| {
            let (response, _) = exchange(&broker.ports.address(), GET_MAX_OFFSET, &fields)?;
            response["extFields"]["offset"].as_str()?.parse::<i64>().ok()
        };
        let of_master = offset_at(&self.brokers[0]).unwrap();
        let has_copied = || offset_at(&self.brokers[1]).filter(|offset| *offset >= of_master);
        poll_until(STARTUP_TIMEOUT, || "the slave to catch up".into(), has_copied);
    }

    /// Creates a store that has only the topics, and returns the settings that select it.
    pub(crate) fn new_store(&self, name: &str) -> String {
        store_paths(&self.create_store(name))
    }

    fn create_store(&self, name: &str) -> PathBuf {
        let store = self.namesrv_process.dir().join(name);
        write_topics(&store, self.topics.iter().map(|(name, queues)| (name.as_str(), *queues)));
        store
    }

    /// Waits until the name server lists the master under this name.
    pub(crate) fn await_master(&self, name: &str) {
        let wanted = [format!("\"{name}\""), format!("0:\"{}\"", self.broker())];
        let is_listed = |body: &String| {
            // Releases differ in whether they quote the broker id.
            let body = body.replace("\"0\":", "0:");
            wanted.iter().all(|text| body.contains(text))
        };
        let describe = || format!("{name} to register: {}", self.logs());
        poll_until(STARTUP_TIMEOUT, describe, || {
            route(&self.namesrv, PROBE_TOPIC).filter(is_listed)
        });
    }

    /// The end of the brokers' output and logs.
    pub(crate) fn logs(&self) -> String {
        let dirs = self.brokers.iter().filter_map(|it| it.process.as_ref()).map(ChildGuard::dir);
        let logs = |dir: &Path| {
            ["output.log", "broker.log", "server.log"].map(|name| tail(&dir.join(name), 3000))
        };
        dirs.flat_map(logs).collect()
    }

    fn add_broker(&mut self, name: &str, settings: &str) {
        let index = self.brokers.len();
        let ports = BrokerPorts::new();
        let store = self.create_store(&format!("store-{index}"));
        let identity = identity(name, &ports, &self.namesrv, &store);
        let text = [&identity, LONG_TIMEOUTS, QUICK_CHECK_BACKS, SEND_THREADS, settings].concat();
        let config = self.namesrv_process.dir().join(format!("broker-{index}.conf"));
        fs::write(&config, text).unwrap();
        self.brokers.push(Broker { ports, config, process: None });
        self.spawn(index);
    }

    fn spawn(&mut self, index: usize) {
        let mut options = options(self.combination);
        let accounts = self.accounts.as_ref().map(|it| acl::at_broker(self.combination, it));
        options.accounts = accounts.as_deref();
        let broker = &mut self.brokers[index];
        let class = "org.apache.rocketmq.broker.BrokerStartup";
        let home = scratch_dir("conformance-broker");
        broker.process = Some(start_stock(&options, class, &broker.config, home));
    }
}

/// The jars of a release.
pub(crate) fn options<'a>(combination: Combination) -> StockOptions<'a> {
    StockOptions::new(&format!("{}_broker", combination.release))
}

fn master_settings(combination: Combination, dledger_port: &ReservedPorts) -> String {
    match combination.mode {
        Mode::Single => String::new(),
        Mode::Sync => format!("brokerRole=SYNC_MASTER\n{TWO_REPLICAS}"),
        Mode::Dledger => format!(
            "enableDLegerCommitLog=true\ndLegerGroup={BROKER_NAME}\ndLegerSelfId=n0\n\
             dLegerPeers=n0-127.0.0.1:{}\n",
            dledger_port.first,
        ),
        Mode::Acl => acl::broker_settings(combination),
    }
}
