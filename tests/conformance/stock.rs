//! The stock cluster for a release and a mode.

use std::ops::{Deref, DerefMut};

use crate::child_guard::poll_until;
use crate::cluster::{Broker, BrokerIndex, Cluster, STARTUP_TIMEOUT, StockOptions, exchange};
use crate::combination::{Combination, Mode};
use crate::{acl, timeout};

pub(crate) const MASTER: BrokerIndex = 0;
/// Only the mode `sync` has one.
pub(crate) const SLAVE: BrokerIndex = 1;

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
    /// The content of `plain_acl.yml`, in the ACL mode.
    pub(crate) accounts: Option<String>,
    topics: Vec<(String, usize)>,
    cluster: Cluster,
}

impl Deref for Stock {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Stock {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Stock {
    /// Returns once the master is registered. A slave may connect later.
    pub(crate) fn start(plan: Plan<'_>) -> Self {
        let combination = plan.combination;
        let mut names: Vec<_> = plan.topics.iter().map(|&(name, _)| name).collect();
        names.extend([PROBE_TOPIC, JOURNAL_TOPIC]);
        let accounts = (combination.mode == Mode::Acl).then(|| acl::accounts(&names));
        let mut options = options(combination).with_quick_check_backs();
        options.settings += SEND_THREADS;
        options.accounts = accounts.as_ref().map(|it| acl::at_broker(combination, it));
        let topics = plan.topics.iter().chain(&[(PROBE_TOPIC, 1), (READERS_RETRY_TOPIC, 1)]);
        let mut stock = Self {
            combination,
            accounts,
            topics: topics.map(|&(name, queues)| (name.to_owned(), queues)).collect(),
            cluster: Cluster::new(options),
        };
        let settings = match combination.mode {
            Mode::Single => String::new(),
            Mode::Sync => format!("brokerRole=SYNC_MASTER\n{TWO_REPLICAS}"),
            Mode::Dledger => stock.dledger_settings(plan.name, 1).remove(0),
            Mode::Acl => acl::broker_settings(combination),
        };
        stock.spawn_with_topics(plan.name, &(settings + plan.settings));
        stock.await_master(MASTER);
        if combination.mode == Mode::Sync {
            let settings = format!("brokerId=1\nbrokerRole=SLAVE\n{TWO_REPLICAS}");
            stock.spawn_with_topics(plan.name, &settings);
        }
        stock
    }

    fn spawn_with_topics(&mut self, name: &str, settings: &str) {
        let index = self.add_broker(name, settings);
        self.write_topics(index);
        self.spawn_broker(index);
    }

    fn write_topics(&self, index: BrokerIndex) {
        let topics = self.topics.iter().map(|(name, queues)| (name.as_str(), *queues));
        self.brokers[index].write_topics(topics);
    }

    /// The version code in the header of the master's responses.
    pub(crate) fn version_code(&self) -> i64 {
        const GET_BROKER_CONFIG: u16 = 26;
        let ask = || exchange(&self.broker(), GET_BROKER_CONFIG, "{}")?.0["version"].as_i64();
        poll_until(timeout(), || "the broker's version code".into(), ask)
    }

    /// Kills the master, and starts it at the same address with further settings.
    pub(crate) fn restart(&mut self, settings: &str) {
        self.brokers[MASTER].settings += &format!("{settings}\n");
        self.spawn_broker(MASTER);
    }

    /// Kills the master, and starts it at the same address under another name.
    pub(crate) fn rename(&mut self, name: &str) {
        self.brokers[MASTER].name = name.to_owned();
        self.spawn_broker(MASTER);
    }

    /// From its next start on, the master has a store with only the topics.
    pub(crate) fn replace_store(&mut self) {
        self.brokers[MASTER].store = self.scratch();
        self.write_topics(MASTER);
    }

    /// Kills the master, and starts its slave with these settings in its place.
    pub(crate) fn promote_slave(&mut self, settings: &str) {
        self.brokers[MASTER].kill();
        self.brokers.swap(MASTER, SLAVE);
        self.restart(&format!("brokerId=0\n{settings}"));
    }

    /// Waits until the slave has what the master has now in the first queue of the topic.
    pub(crate) fn await_slave_copy(&self, topic: &str) {
        const GET_MAX_OFFSET: u16 = 30;
        let fields = format!(r#"{{"topic":"{topic}","queueId":"0"}}"#);
        let offset_at = |broker: &Broker| {
            let (response, _) = exchange(&broker.address(), GET_MAX_OFFSET, &fields)?;
            response["extFields"]["offset"].as_str()?.parse::<i64>().ok()
        };
        let of_master = offset_at(&self.brokers[MASTER]).unwrap();
        let has_copied = || offset_at(&self.brokers[SLAVE]).filter(|offset| *offset >= of_master);
        poll_until(STARTUP_TIMEOUT, || "the slave to catch up".into(), has_copied);
    }
}

/// The jars of a release.
pub(crate) fn options(combination: Combination) -> StockOptions {
    StockOptions::new(&format!("{}_broker", combination.release))
}
