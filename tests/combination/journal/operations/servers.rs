//! The stock cluster of a site, with a consumer that reads the topic at each broker.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use test_support::tmpfs::Tmpfs;

use super::consumer::Consumer;
use super::{BROKER_A, BROKER_B};
use crate::accounts::{Account, acl_file};
use crate::child_guard::poll_until;
use crate::client::{CLIENT_TIMEOUT, Client, RoutedBroker, Transactions, brokers};
use crate::cluster::{BrokerIndex, Cluster, StockOptions};
use crate::journal::TOPIC;
use crate::runner::TIMEOUT;
use crate::scenario::QUEUES;
use crate::wire::{Packet, Record, response};

pub(super) const RELEASE_4: &str = "4.9.7";
pub(super) const RELEASE_5: &str = "5.3.3_broker";
const UPDATE_BROKER_CONFIG: i32 = 25;

const JVM_FLAGS: [&str; 3] = ["-Xms64m", "-Xmx320m", "-XX:MaxDirectMemorySize=512m"];

/// The fields drop in this order.
pub(super) struct Servers {
    pub(super) consumer: Consumer,
    disks: Vec<Tmpfs>,
    cluster: Cluster,
}

impl Deref for Servers {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Servers {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Servers {
    /// A name server without brokers. A broker uses the accounts once it has `aclEnable`.
    pub(super) fn new(release: &str) -> Self {
        let options = StockOptions {
            flags: JVM_FLAGS.map(String::from).into(),
            accounts: Some(acl_file()),
            ..StockOptions::new(release).with_quick_check_backs()
        };
        Self { consumer: Consumer::start(), disks: Vec::new(), cluster: Cluster::new(options) }
    }

    /// Brokers 0 and 1 are `broker-a` and `broker-b`.
    pub(super) fn with_two_masters(settings: &str) -> Self {
        let mut this = Self::new(RELEASE_4);
        let masters = [BROKER_A, BROKER_B].map(|name| this.add(name, settings));
        this.start_brokers(&masters);
        this
    }

    /// Prepares a broker that has the topic, without starting it.
    pub(super) fn add(&mut self, name: &str, settings: &str) -> BrokerIndex {
        let index = self.add_with_topic(name, settings, TOPIC);
        self.consumer.subscribe(name, self.cluster.brokers[index].address());
        index
    }

    pub(super) fn add_with_topic(
        &mut self,
        name: &str,
        settings: &str,
        topic: &str,
    ) -> BrokerIndex {
        let index = self.add_broker(name, settings);
        self.brokers[index].write_topics([(topic, QUEUES as usize)]);
        index
    }

    /// Gives a broker that has never run a file system of its own.
    pub(super) fn mount_disk(&mut self, index: BrokerIndex, mib: usize) {
        let broker = &self.cluster.brokers[index];
        self.disks.push(Tmpfs::mount(&broker.store, mib));
        broker.write_topics([(TOPIC, QUEUES as usize)]);
    }

    /// The brokers of the topic, according to the name server.
    pub(super) fn route(&self) -> BTreeMap<String, RoutedBroker> {
        brokers(&self.namesrv, TOPIC)
    }

    pub(super) fn writable_brokers(&self) -> Vec<String> {
        self.route().into_iter().filter(|(_, it)| it.is_writable).map(|(name, _)| name).collect()
    }

    pub(super) fn delivered(&self) -> Vec<Record> {
        self.consumer.records()
    }
}

/// Sends a request of `mqadmin`, without the cost of its JVM, until it succeeds.
pub(super) fn administer(address: &str, request: Packet) -> Packet {
    let request = Account::Operator.sign(request);
    let call =
        || Client::connect(address, Transactions::default())?.call(request.clone(), CLIENT_TIMEOUT);
    let describe = || format!("a response to {request:?}; it is {:?}", call());
    poll_until(TIMEOUT, describe, || call().filter(|it| it.code == response::OK))
}

/// As `mqadmin updateBrokerConfig`.
pub(super) fn update_setting(address: &str, setting: &str) {
    administer(address, Packet::new(UPDATE_BROKER_CONFIG, &[]).with_body(setting.to_owned()));
}
